"""A run under a sidecar, without one, and resumed: which events go out and what they carry."""

from __future__ import annotations

from typing import Any

import pytest
from a2a.server.agent_execution import RequestContext
from a2a.server.context import ServerCallContext
from a2a.server.events import EventQueue
from a2a.types import (
    Message,
    Part,
    Role,
    SendMessageRequest,
    Task,
    TaskState,
)
from google.protobuf import json_format

from bridge.a2a.protocol.extension import CHECKPOINT, EFFECT, RUN
from sidecar.worker import NOT_DONE, DurableRun, UnknownOutcome, durable_run
from sidecar.worker.ledger import from_wire

Json = dict[str, Any]
FIRST: Json = {"attempt": 1, "fence": 1, "task": "public-1"}


class Recorded(EventQueue):
    """Keeps what an executor sends."""

    def __init__(self) -> None:
        self.events: list[Any] = []

    async def enqueue_event(self, event: Any) -> None:
        kept = type(event)()
        kept.CopyFrom(event)
        self.events.append(kept)


def resumed(checkpoint: Any = None, receipts: Any = ()) -> Json:
    return {**FIRST, "attempt": 2, "fence": 2, "resume": {"checkpoint": checkpoint, "receipts": list(receipts)}}


def context(run: Json | None = None, task: Task | None = None) -> RequestContext:
    message = Message(role=Role.ROLE_USER, message_id="m", parts=[Part(text="go")])
    if run is not None:
        message.metadata.update({RUN: run, "own": "kept"})
    return RequestContext(
        ServerCallContext(),
        SendMessageRequest(message=message),
        task_id=task.id if task else "agent-1",
        context_id=task.context_id if task else "ctx",
        task=task,
    )


async def start(run: Json | None = None, task: Task | None = None) -> tuple[DurableRun, list[Any]]:
    queue = Recorded()
    started = await durable_run(context(run, task), queue)
    sent = queue.events
    if task is None:
        assert isinstance(sent[0], Task)
        del sent[0]
    return started, sent


def marks(event: Any) -> Json:
    found: Json = from_wire(json_format.MessageToDict(event.metadata))
    return found


async def paid(key: str) -> Json:
    return {"paid": key}


async def test_a_checkpoint_rides_on_the_chunk_or_status_that_it_covers() -> None:
    run, sent = await start(FIRST)
    await run.add_artifact(
        [Part(text="a")], "rows", name="r", metadata={"m": 1}, append=False, checkpoint={"n": 1}
    )
    await run.update_status(TaskState.TASK_STATE_WORKING, metadata={"x": 1}, checkpoint={"n": 2})
    chunk, status = sent
    assert marks(chunk) == {CHECKPOINT: {"n": 1}}
    assert from_wire(json_format.MessageToDict(chunk.artifact.metadata)) == {"m": 1}
    assert marks(status) == {CHECKPOINT: {"n": 2}, "x": 1}


@pytest.mark.parametrize("state", [None, float("nan"), {"big": 2**60}, object()])
async def test_an_unstorable_state_is_refused_before_anything_is_sent(state: object) -> None:
    run, sent = await start(FIRST)
    with pytest.raises(ValueError, match="checkpoint"):
        await run.checkpoint(state)
    assert sent == []


async def test_an_effect_is_intended_before_its_call_and_receipted_after() -> None:
    run, sent = await start(FIRST)
    seen: list[int] = []

    async def call(key: str) -> str:
        seen.append(len(sent))
        return key

    assert await run.effect("pay", call) == "public-1/pay"
    assert await run.effect("pay", call) == "public-1/pay"
    assert seen == [1]
    assert [marks(e)[EFFECT]["phase"] for e in sent] == ["intended", "done"]
    assert marks(sent[1])[EFFECT] == {
        "step": "pay",
        "phase": "done",
        "key": "public-1/pay",
        "result": "public-1/pay",
    }


async def test_a_recorded_receipt_is_returned_without_a_call() -> None:
    done = {"step": "pay", "phase": "done", "key": "k", "result": {"id": 7}}
    run, sent = await start(resumed(receipts=[done]))

    async def never(_: str) -> Json:
        raise AssertionError("called again")

    assert await run.effect("pay", never) == {"id": 7}
    assert sent == []
    assert run.receipts == {"pay": {"id": 7}}


async def test_an_effect_without_receipt_is_unknown_and_is_reported_to_the_sidecar() -> None:
    run, sent = await start(resumed(receipts=[{"step": "pay", "phase": "intended", "key": "k"}]))
    with pytest.raises(UnknownOutcome, match="'pay'") as caught:
        await run.effect("pay", paid)
    assert (caught.value.step, caught.value.key) == ("pay", "k")
    assert marks(sent[0])[EFFECT] == {"step": "pay", "phase": "unknown", "key": "k"}


async def test_reconcile_is_called_with_the_key_of_the_intent() -> None:
    run, sent = await start(resumed(receipts=[{"step": "pay", "phase": "intended", "key": "k"}]))
    keys: list[str] = []

    async def happened(key: str) -> Json:
        keys.append(key)
        return {"id": 3}

    assert await run.effect("pay", paid, key="another", reconcile=happened) == {"id": 3}
    assert keys == ["k"]
    assert [marks(e)[EFFECT]["phase"] for e in sent] == ["done"]


async def test_an_effect_that_reconcile_finds_undone_runs_under_the_same_key() -> None:
    run, sent = await start(resumed(receipts=[{"step": "pay", "phase": "intended", "key": "k"}]))

    async def did_not(_: str) -> Any:
        return NOT_DONE

    assert await run.effect("pay", paid, reconcile=did_not) == {"paid": "k"}
    assert [marks(e)[EFFECT]["phase"] for e in sent] == ["intended", "done"]


async def test_a_call_that_raised_is_unknown_for_the_same_run_too() -> None:
    run, _ = await start(FIRST)

    async def breaks(_: str) -> None:
        raise ConnectionError

    with pytest.raises(ConnectionError):
        await run.effect("pay", breaks)
    with pytest.raises(UnknownOutcome):
        await run.effect("pay", paid)
