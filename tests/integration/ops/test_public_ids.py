"""Operators see and type the id that the agent gave a task, whatever its journals are called."""

import json

from sidecar.testing.processes import wait_for
from tests.integration.ops.test_admin_commands import order
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message

TASK = "order-2027-01-08-000017-of-the-shop"


async def completes(exchange):
    """Gives every message to one task, even after its end."""
    task = {"id": TASK, "contextId": "c", "status": {"state": "TASK_STATE_COMPLETED"}}
    await exchange.answer(exchange.frame({"task": task} if "message" in exchange.rpc["params"] else task))


async def test_commands_and_logs_have_only_the_clients_id(stage):
    async with RawAgent(completes) as agent:
        sidecar = stage.sidecar(agent.url, log__level="info")
        await stage.ready()
        assert (await stage.rpc(sidecar, "SendMessage", message("hello")))["task"]["id"] == TASK
        journal = (await stage.handoff(TASK)).task_id
        for words in (["tasks"], ["verify"], ["show", TASK[:9]], ["show", journal[:8]]):
            status, out = await order(stage, None, *words, "--json")
            assert (status, json.loads(out)["task"]) == (0, TASK), out
        assert json.loads((await order(stage, None, "evidence", TASK))[1])["task"] == TASK
        status, out = await order(stage, sidecar, "cancel", TASK[:9])
        assert (status, f"dhp-sidecar show {TASK}" in out, journal[:8] in out) == (1, True, False), out
        await wait_for(lambda: any(f"task {TASK}: completed" in line for line in sidecar.lines()))
        (export := stage.directory / "task.jsonl").write_text((await order(stage, None, "export", TASK))[1])
        status, out = await order(stage, None, "verify", "--file", str(export))
        assert (status, TASK in out) == (0, True), out


async def test_an_erasure_covers_the_messages_after_the_end_and_keeps_the_id(stage):
    async with RawAgent(completes) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        for text, ids in (("first-secret", {}), ("second-secret", {"taskId": TASK})):
            assert (await stage.rpc(sidecar, "SendMessage", message(text, **ids)))["task"]["id"] == TASK
        first = json.loads((await order(stage, None, "show", TASK, "--json"))[1])["follows"]
        assert "first-secret" in (await order(stage, None, "export", first, "--include-secrets"))[1]
        status, out = await order(stage, sidecar, "erase", TASK[:9], "--yes", "--json")
        assert (status, json.loads(out)["task"]) == (0, TASK), out
        status, out = await order(stage, None, "verify", "--json")
        assert (status, [json.loads(line)["task"] for line in out.splitlines()]) == (0, [TASK, TASK]), out
        assert json.loads((await order(stage, None, "show", TASK, "--json"))[1])["task"] == TASK
        files = [each for each in stage.directory.glob(f"{stage.store.name}*") if each.is_file()]
        assert files
        assert not [each for each in files if b"-secret" in each.read_bytes()]
