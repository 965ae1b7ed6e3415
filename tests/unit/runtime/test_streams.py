"""The stream of a follow-up message starts after that message, even at a sidecar with a stale journal."""

from __future__ import annotations

import pytest

from bridge.journal import Entry, Kind
from bridge.lifecycle import answered
from sidecar.base.errors import RpcError
from sidecar.runtime.journals.streams import StreamHub, input_label
from tests.unit.bridge.support.journals import TASK, journal

K = Kind
SUSPENDED = (K.SUSPENDED, {"state": "TASK_STATE_INPUT_REQUIRED"})
BLUE = input_label("m2", "blue")


def message_event(text: str) -> tuple[Kind, dict[str, object]]:
    return K.EVENT, {"event": {"message": text}}


async def shown(entries: list[Entry], after: int, since: str, page: int = 3) -> list[bytes | None]:
    async def read(task: str, seq: int, limit: int, most: int) -> list[Entry]:
        return [entry for entry in entries if entry.seq > seq][:page]

    hub = StreamHub(read, lambda task, after: pytest.fail("the client waits for a task that waits for it"))
    return [frame.event async for batch in hub.tail(TASK, after, since=since) for frame in batch]


async def test_a_question_that_was_answered_is_not_asked_again_by_a_late_position() -> None:
    """A client that is shown the old question as the outcome of its answer would answer twice."""
    before = (
        K.DISPATCHED,
        K.CLAIMED,
        K.BOUND,
        message_event("begun"),
        message_event("which colour?"),
        SUSPENDED,
        K.CLAIMED,
    )
    entries = journal(
        *before,
        (K.INPUT, {"id": "m2", "digest": "blue"}),
        K.BOUND,
        message_event("blue, then"),
        message_event("and size?"),
        SUSPENDED,
    )
    wanted = [b'{"message":"blue, then"}', b'{"message":"and size?"}']
    for after in range(8):  # whatever this host knew of the journal when the message came
        assert await shown(entries, after, BLUE) == wanted


async def test_a_task_that_ends_before_it_takes_the_message_in_refuses_it() -> None:
    end = (K.CANCELED, {"event": {"message": "canceled"}})
    entries = journal(K.DISPATCHED, K.CLAIMED, K.BOUND, message_event("begun"), SUSPENDED, end)
    with pytest.raises(RpcError, match="not delivered"):
        await shown(entries, 2, BLUE)


def refusal(position: int) -> tuple[Kind, dict[str, object]]:
    return K.ANSWERED, answered.encode(answered.InputRefused("m2", position, {"code": -32004, "message": "no"}))


ASKED = (K.DISPATCHED, K.CLAIMED, K.BOUND, message_event("which colour?"), SUSPENDED)
ANSWERS = ((K.INPUT, {"id": "m2", "digest": "blue"}), (K.INPUT, {"id": "m2", "digest": "red"}))


@pytest.mark.parametrize(
    "rest",
    [
        pytest.param((refusal(7), K.BOUND, message_event("and size?"), SUSPENDED), id="refused at once"),
        pytest.param(
            (K.BOUND, message_event("and size?"), SUSPENDED, refusal(7)), id="refused after the question"
        ),
    ],
)
async def test_of_two_messages_with_one_id_each_sender_gets_its_own_outcome(rest: tuple[object, ...]) -> None:
    entries = journal(*ASKED, *ANSWERS, *rest)
    assert await shown(entries, 0, BLUE, page=20) == [b'{"message":"and size?"}']

    async def read(*_: object) -> list[Entry]:
        return entries

    tail = StreamHub(read, lambda task, after: pytest.fail("it waits")).tail(
        TASK, 0, since=input_label("m2", "red")
    )
    with pytest.raises(RpcError, match="no"):
        await anext(tail)
