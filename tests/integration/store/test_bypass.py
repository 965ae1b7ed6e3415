"""Bypass mode while the journal cannot be written, and observe-only mode."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.support.agents import free_port
from tests.integration.support.broken_disk import DISKS, Disk
from tests.integration.support.grpc_client import GrpcClient
from tests.integration.support.raw_agent import Json, RawAgent
from tests.integration.support.scripted import (
    CANCELED,
    COMPLETED,
    FAILED,
    INPUT_REQUIRED,
    WORKING,
    Play,
    stream,
    task,
)
from tests.integration.support.stage import V1, SidecarProcess, Stage, message, wait_for
from tests.integration.support.unstable_ids_agent import GRPC_TOO, MintingAgent
from tests.integration.tasks.test_adoption import TEN, text_of
from tests.matrix import matrix

PAST = "dhp-unjournalled"


@pytest.fixture(params=matrix(DISKS, ci=["read-only"]))
def disk(request: pytest.FixtureRequest, stage: Stage, tmp_path: Path) -> Iterator[Disk]:
    """Where the stage's store is."""
    with DISKS[request.param](tmp_path / "disk") as disk:
        stage.store = disk.store
        yield disk


async def ask(stage: Stage, sidecar: SidecarProcess, method: str, params: Json) -> tuple[str | None, Json]:
    """One JSON-RPC call: the header that says that nothing was journalled, and the answer."""
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    answer = await stage.web.post(sidecar.url + sidecar.rpc_path, json=body, headers=V1, timeout=30)
    return answer.headers.get(PAST), answer.json()


async def test_messages_go_past_a_journal_that_cannot_be_written(stage: Stage, disk: Disk) -> None:
    agent = stage.agent("input")
    sidecar = stage.sidecar(agent, store__on_failure="bypass")
    await stage.ready()
    past, before = await ask(stage, sidecar, "SendMessage", message("questions=1"))
    assert past is None
    known = before["result"]["task"]["id"]
    disk.fail()

    async def warned() -> bool:
        answer = await stage.web.get(sidecar.probe)
        return answer.status_code == 200 and "unjournalled" in str(answer.json().get("warnings"))

    await wait_for(warned)
    past, meanwhile = await ask(stage, sidecar, "SendMessage", message("questions=1"))
    assert past == "?1"
    unknown = meanwhile["result"]["task"]["id"]
    streamed = stage.send(sidecar, "questions=1")  # the stock client, over a stream
    await streamed.ended()
    over_rest = stage.send(sidecar, "questions=1", binding="HTTP+JSON")
    await over_rest.ended()
    for each in (unknown, streamed.task_id, over_rest.task_id):  # the agent's own tasks, by their own ids
        past, found = await ask(stage, sidecar, "GetTask", {"id": each})
        assert (past, found["result"]["id"]) == ("?1", each)
    past, found = await ask(stage, sidecar, "GetTask", {"id": known})
    assert (past, found["result"]["id"]) == (None, known)
    assert (await ask(stage, sidecar, "SendMessage", message("answer", taskId=known)))[1]["error"][
        "code"
    ] == -32603
    past, done = await ask(stage, sidecar, "SendMessage", message("answer", taskId=unknown))
    assert (past, done["result"]["task"]["status"]["state"]) == ("?1", COMPLETED)
    assert await stage.metric(sidecar, "bypassed") == 7
    assert await stage.task_ids() == [known]

    disk.mend()

    async def as_ever() -> bool:
        answer = await stage.web.get(sidecar.probe)
        return answer.status_code == 200 and not answer.json().get("warnings")

    await wait_for(as_ever)
    past, after = await ask(stage, sidecar, "SendMessage", message("questions=1"))
    assert past is None
    assert after["result"]["task"]["id"] in await stage.task_ids()
    past, found = await ask(stage, sidecar, "GetTask", {"id": unknown})  # now it is taken in
    assert (past, found["result"]["status"]["state"]) == (None, COMPLETED)
    assert unknown in await stage.task_ids()
    await stage.verify()


async def test_observe_mode_journals_everything_and_reruns_nothing(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each, mode="observe") for each in agents)
    await stage.ready()
    whole = stage.send(a, "steps=10 pace=0.01")
    await whole.ended()
    assert whole.completed
    assert (await stage.kinds(whole.task_id))[-1] in ("completed", "answered")
    lost = stage.send(a, "steps=10 pace=0.01 hold=5")
    await lost.at_least(4)
    agents[0].kill()
    await lost.ended()
    assert lost.state == FAILED
    assert "observe" in lost.said[-1]
    assert agents[1].journal() == []
    assert (await stage.task(b, lost.task_id))["status"]["state"] == FAILED
    await stage.verify()


async def test_observe_mode_leaves_its_agent_alone_on_shutdown(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, _ = (stage.sidecar(each, mode="observe", drain_s=0.2) for each in agents)
    await stage.ready()
    seen = stage.stream(a, "SendStreamingMessage", message("steps=10 pace=0.01 hold=5"))
    await seen.at_least(4)
    a.signal(signal.SIGTERM)
    assert await a.exited() == 0
    assert agents[0].journal("cancel") == []
    stage.go()
    await wait_for(lambda: agents[0].journal("done"))
    await stage.restart(a)

    async def read_to_its_end() -> bool:
        return text_of(await stage.task(a, seen.task_id)) == TEN

    await wait_for(read_to_its_end)
    assert len(agents[0].journal()) == 1
    assert agents[1].journal() == []
    await stage.verify()


async def test_observe_mode_never_withholds_a_message_from_its_agent(stage: Stage, disk: Disk) -> None:
    play = Play(SendStreamingMessage=stream(task(WORKING)), SendMessage=stream(task(WORKING)))
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url, mode="observe")
        await stage.ready()
        disk.fail()

        async def through() -> bool:
            seen = stage.stream(sidecar, "SendStreamingMessage", message("hi"))
            await seen.answered()
            return seen.task_id == "t1"

        await wait_for(through)
        disk.mend()


@pytest.mark.matrix
async def test_older_clients_and_grpc_pass_a_journal_that_cannot_be_written_too(stage: Stage, disk: Disk) -> None:
    older = [each | {"protocolVersion": "0.3"} for each in GRPC_TOO[:2]]
    async with MintingAgent(more=older) as agent:
        port = free_port()
        sidecar = stage.sidecar(agent.url, store__on_failure="bypass", grpc_port=port)
        await stage.ready()
        disk.fail()
        await wait_for(lambda: past_it(stage, sidecar))

        def of_0_3(text: str) -> Json:
            return {"messageId": "m", "role": "user", "parts": [{"kind": "text", "text": text}]}

        body = {"jsonrpc": "2.0", "id": 1, "method": "message/send", "params": {"message": of_0_3("one")}}
        answer = await stage.web.post(sidecar.url + sidecar.rpc_path, json=body)
        assert answer.headers.get(PAST) == "?1"
        begun = answer.json()["result"]
        assert (begun["kind"], begun["status"]["state"]) == ("task", "input-required")
        assert begun["id"] in agent.tasks
        got = await stage.web.get(f"{sidecar.url}/rest/v1/tasks/{begun['id']}")
        assert (got.headers.get(PAST), got.json()["id"]) == ("?1", begun["id"])
        streamed = stage.send(sidecar, "two", binding="GRPC")
        await streamed.ended()
        assert (streamed.state, streamed.task_id in agent.tasks) == (INPUT_REQUIRED, True)
        ask = GrpcClient(f"127.0.0.1:{port}")
        blocking = await ask("SendMessage", message("end", taskId=streamed.task_id))
        assert blocking["task"]["status"]["state"] == COMPLETED
        found = await ask("GetTask", {"id": blocking["task"]["id"]})
        assert found["id"] == blocking["task"]["id"]
        assert (await ask("GetTask", {"id": "nobody's"}))[0] == "NOT_FOUND"
        held = stage.send(sidecar, "hold", binding="GRPC")
        await wait_for(lambda: held.task_id)
        beside = stage.subscribe(sidecar, held.task_id, binding="GRPC")
        await wait_for(lambda: beside.task_id)
        assert (await ask("CancelTask", {"id": held.task_id}))["status"]["state"] == CANCELED
        await held.ended()
        await beside.ended()
        assert (held.state, beside.state) == (CANCELED, CANCELED)
        await ask.channel.close()
        disk.mend()
    assert await stage.task_ids() == []


async def past_it(stage: Stage, sidecar: SidecarProcess) -> bool:
    """Whether the sidecar says that messages go past the journal."""
    return "unjournalled" in (await stage.web.get(sidecar.probe)).text
