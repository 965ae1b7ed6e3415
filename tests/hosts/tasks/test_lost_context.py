"""When a conversation's host dies, the interrupted turn and the next one are flagged as having lost context."""

from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.chat_agent import CHAT
from tests.integration.support.stage import wait_for
from tests.integration.tasks.test_lost_context import answer, reason, say


async def test_another_host_flags_the_conversation(stage):
    agents = [stage.start_agent([*CHAT, "--first"]), stage.start_agent(CHAT), stage.start_agent(CHAT)]
    await stage.ready()
    hosts = cluster(stage, agents)
    await stage.ready()
    context = (await say(stage, hosts[0], "name Ada"))["contextId"]
    remembered = await say(stage, hosts[0], "who", contextId=context)
    assert (answer(remembered), reason(remembered)) == ("Ada", None)
    seen = stage.send(hosts[0], "who; first hold", contextId=context)
    await wait_for(lambda: seen.text)
    hosts[0].kill()
    agents[0].kill()

    async def completed():
        return (await stage.task(hosts[1], seen.task_id)).get("status", {}).get("state") == "TASK_STATE_COMPLETED"

    await wait_for(completed)
    assert reason(await stage.task(hosts[2], seen.task_id)) == "other_agent"
    assert reason(await say(stage, hosts[2], "who", contextId=context)) == "other_agent"
    await verify(stage, hosts[1:])
