"""After a kill every client ends with the re-run's artifacts alone, whatever their ids look like."""

import asyncio

from tests.integration.support.chat_agent import CHAT
from tests.integration.support.stage import message, wait_for

IDS = ["chatcmpl-{uuid}", "report-{uuid}", "{task}-result", "{pid}", "answer"]


def texts(task):
    return [[part["text"] for part in each["parts"]] for each in task.get("artifacts", [])]


async def test_a_kill_leaves_only_the_answer_of_the_rerun(stage):
    agents = [stage.start_agent([*CHAT, "--first"]), stage.start_agent(CHAT)]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    paired = [stage.send(a, f"write {each}; first hold") for each in IDS]
    fewer = "write report-{uuid}; first write draft; first hold"
    streams = [stage.send(a, fewer, binding=binding) for binding in ("JSONRPC", "HTTP+JSON")]
    said = {"messageId": "m", "role": "user", "kind": "message", "parts": [{"kind": "text", "text": fewer}]}
    request = {"jsonrpc": "2.0", "id": 1, "method": "message/stream", "params": {"message": said}}
    legacy = asyncio.create_task(stage.web.post(a.url + a.rpc_path, json=request, timeout=30))
    blocking = asyncio.create_task(stage.rpc(a, "SendMessage", message(fewer)))

    async def all_written():
        tasks = (await stage.rpc(a, "ListTasks", {"includeArtifacts": True}))["tasks"]
        return sum(len(texts(each)) for each in tasks) == len(IDS) + 2 * 4

    await wait_for(all_written)
    agents[0].kill()
    await asyncio.gather(*(each.ended() for each in (*paired, *streams)))

    for seen in paired:
        assert [*seen.texts.values()] == ["new"]
    for seen in streams:
        assert [*seen.texts.values()] == ["new", ""]
    for seen in (*paired, *streams):
        assert seen.completed
        assert texts(await stage.task(b, seen.task_id)) == [["new"]]
    assert texts((await blocking)["task"]) == [["new"]]
    frames = (await legacy).text.replace(" ", "")
    assert '"parts":[]' in frames
    assert '"completed"' in frames
    await stage.verify()
