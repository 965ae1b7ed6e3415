"""What the next owner of a run learns about its unprompted messages."""

import pytest

from bridge.journal import Kind
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from sidecar.runtime.execution.follow_ups import marked_forwards
from tests.unit.bridge.support.journals import TASK, journal

BODY = {"id": "m", "digest": "d", "message": {}}
INPUT = (Kind.INPUT, BODY)
HELD, SENT = (
    (Kind.ANSWERED, answered.encode(answered.Forwarding(answered.input_key(BODY), stage)))
    for stage in ("held", "sent")
)
REFUSED = (Kind.ANSWERED, answered.encode(answered.InputRefused("m", 4, {"code": 1})))

JOURNALS = {
    "a reattachment": ([INPUT, HELD, (Kind.BOUND, {"marks": True})], [BODY], ["held"]),
    "a new run": ([INPUT, SENT, (Kind.BOUND, {"fresh": True})], [BODY], []),
    "a question": ([INPUT, HELD, Kind.SUSPENDED], [], []),
    "a refusal": ([INPUT, HELD, REFUSED], [], []),
    "an equal message": ([INPUT, SENT, INPUT, HELD], [BODY, BODY], ["settled", "held"]),
    "an answer": ([Kind.SUSPENDED, INPUT], [], []),
    "an answer during a re-run": ([INPUT], [], []),
    "an older release": ([INPUT], [BODY], ["sent"]),
    "an older release and a checkpoint": ([INPUT, (Kind.STEP, {"state": 1})], [], ["sent"]),
}


@pytest.mark.parametrize(("entries", "unasked", "stages"), JOURNALS.values(), ids=JOURNALS)
def test_only_a_message_that_was_never_sent_is_held(entries, unasked, stages):
    handoff = Handoff.fold(TASK, journal(Kind.DISPATCHED, Kind.CLAIMED, Kind.BOUND, *entries, Kind.CLAIMED))
    assert [stage for _, stage in marked_forwards(handoff, unasked)] == stages
