"""Where the stream of a resent follow-up message starts while its position is unknown."""

from __future__ import annotations

from contextlib import aclosing
from typing import NoReturn

import pytest

from bridge.consensus.quorum import VoterView
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis, tip_of
from bridge.lifecycle.envelope import MessageKey
from sidecar.base.records import HandoffRow, KeyRow
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.requests.intake import _sent

FENCE = Fence(1, "s")
QUESTION = [Draft(Kind.EVENT, b'{"event":{}}'), Draft(Kind.SUSPENDED, b"{}")]
ANSWER = Draft(Kind.INPUT, b'{"id":"m","digest":"intent"}')
JOURNAL = chain(genesis("t"), FENCE, 1, [*QUESTION, ANSWER, *QUESTION, ANSWER, *QUESTION])


@pytest.mark.parametrize(
    ("generation", "written", "committed"),
    [
        pytest.param(0, 2, 2, id="nobody has it"),
        pytest.param(0, 3, 2, id="its owner died before it was committed"),
        pytest.param(0, 3, 3, id="one voter knows more than the next"),
        pytest.param(1, 6, 5, id="its id was used before"),
    ],
)
async def test_an_answer_that_is_sent_again_is_shown_the_next_question(
    generation: int, written: int, committed: int
) -> None:
    question = 4 + 3 * generation

    async def read(task: str, after: int, *limits: int) -> list[Entry]:
        return JOURNAL[after : question + 1]

    def watch(task: str, after: int) -> NoReturn:
        pytest.fail("the client waits for a task that waits for the client")

    voter = VoterView(FENCE, tip_of("t", JOURNAL[:written]), committed)
    before = HandoffRow("t", voter, "s", released=False, terminal=False, state="", task_state="", status_at=0)
    key = KeyRow("key", generation, "t", "intent", answered=False)
    sent = _sent("t", 0, before, MessageKey("", "anonymous", "t", "m"), key, attached=True)
    async with aclosing(StreamHub(read, watch).tail("t", sent.after, since=sent.since)) as batches:
        assert [frame.seq async for batch in batches for frame in batch] == [question]
