"""A turn is flagged if, and only if, it runs at an agent process that has not seen the earlier turns."""

import asyncio
import io
import json

from bridge.a2a.protocol.extension import FORGOTTEN
from sidecar.ops import inspect
from sidecar.ops.readonly import open_journals
from tests.integration.support.chat_agent import CHAT
from tests.integration.support.stage import message, wait_for


async def say(stage, door, text, **ids):
    return (await stage.rpc(door, "SendMessage", message(text, **ids)))["task"]


def reason(holder):
    return holder.get("metadata", {}).get(FORGOTTEN, {}).get("reason")


def answer(task):
    return task["artifacts"][-1]["parts"][0]["text"]


async def warnings(stage, task_id):
    def show():
        with open_journals(stage.store) as shelf:
            inspect.show(shelf, inspect.CommandOutput(out, io.BytesIO()), task_id)

    out = io.StringIO()
    await asyncio.to_thread(show)
    # These agents call their model unrecorded, which has a warning and tests of its own.
    lines = out.getvalue().replace("this re-run may repeat what is not recorded.", "").splitlines()
    return [*filter(None, (line.split("warning")[1].strip() for line in lines if " warning " in line))]


def logged(sidecar, words):
    return [json.loads(line)["task"] for line in sidecar.lines() if words in line]


async def test_a_takeover_flags_the_turn_and_all_later_ones(stage):
    agents = [stage.start_agent([*CHAT, "--first"]), stage.start_agent(CHAT)]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    opened = (await say(stage, a, "name Ada"))["contextId"]
    for first in (
        await say(stage, a, "name Bo", contextId="named"),
        await say(stage, a, "name Cy", contextId="idle"),
    ):
        assert reason(first) is None
    remembered = await say(stage, b, "who", contextId=opened)
    assert (answer(remembered), reason(remembered)) == ("Ada", None)

    hit = [stage.send(a, "who; first hold", contextId=context) for context in (opened, "named")]
    first_turns = [stage.send(a, "name Di; who; first hold", **ids) for ids in ({}, {"contextId": "new"})]
    await wait_for(lambda: all(each.text for each in (*hit, *first_turns)))
    agents[0].kill()
    for seen in hit:
        await seen.ended()
        assert (seen.text, reason(seen.frames[-1].event["statusUpdate"])) == ("unknown", "other_agent")
        assert reason(await stage.task(a, seen.task_id)) == "other_agent"
        (warning,) = await warnings(stage, seen.task_id)
        assert warning.startswith("conversation forgotten (other_agent)")
    for seen in first_turns:
        await seen.ended()
        task = await stage.task(a, seen.task_id)
        later = await say(stage, b, "who", contextId=task["contextId"])
        assert (reason(task), reason(later), answer(later)) == (None, None, "Di")
    assert await stage.metric(b, "conversations_forgotten") == 2
    assert sorted(logged(b, "conversation forgotten")) == sorted(each.task_id for each in hit)

    for context in (opened, opened, "idle", "idle"):
        assert reason(await say(stage, b, "who", contextId=context)) == "other_agent"
    reply = await stage.rpc(b, "SendMessage", message("reply", contextId=opened))
    assert reason(reply["message"]) == "other_agent"
    await stage.verify()


async def test_a_restart_that_no_sidecar_saw_is_recognised_by_the_missing_task(stage):
    agent = stage.start_agent(CHAT)
    sidecar = stage.sidecar(agent)
    await stage.ready()
    context = (await say(stage, sidecar, "name Ada"))["contextId"]
    for process in (sidecar, agent):
        process.kill()
    await stage.restart(agent)
    await stage.restart(sidecar)
    seen = stage.send(sidecar, "who", contextId=context)
    await seen.ended()
    assert reason(seen.frames[-1].event["statusUpdate"]) == "agent_restarted"
    assert len(await warnings(stage, seen.task_id)) == 1
    assert reason(await say(stage, sidecar, "who", contextId=context)) == "agent_restarted"
    await stage.verify()
