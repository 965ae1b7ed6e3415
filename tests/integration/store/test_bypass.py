"""Bypass mode while the journal cannot be written, and observe-only mode."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.support.broken_disk import DISKS, Disk
from tests.integration.support.raw_agent import Json
from tests.integration.support.scripted import (
    COMPLETED,
    FAILED,
)
from tests.integration.support.stage import V1, SidecarProcess, Stage, message, wait_for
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
    assert await stage.metric(sidecar, "bypassed") == 4
    assert await stage.task_ids() == [known]

    disk.mend()

    async def as_ever() -> bool:
        answer = await stage.web.get(sidecar.probe)
        return answer.status_code == 200 and not answer.json().get("warnings")

    await wait_for(as_ever)
    past, after = await ask(stage, sidecar, "SendMessage", message("questions=1"))
    assert past is None
    assert after["result"]["task"]["id"] in await stage.task_ids()
    past, found = await ask(stage, sidecar, "GetTask", {"id": unknown})  # it stays the agent's own
    assert (past, found["result"]["status"]["state"]) == ("?1", COMPLETED)
    assert unknown not in await stage.task_ids()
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


async def past_it(stage: Stage, sidecar: SidecarProcess) -> bool:
    """Whether the sidecar says that messages go past the journal."""
    return "unjournalled" in (await stage.web.get(sidecar.probe)).text
