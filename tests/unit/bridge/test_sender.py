"""Whether a task's sender has seen its id, and which runs have reached an agent."""

import pytest

from bridge.journal import Draft, Fence, Kind, chain
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.answered import SenderLost
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.sender import RETRIED, UNCONFIRMED

RUN = {"endpoint": "e", "task": "", "context": "", "fresh": True}
PAYMENT = {"phase": "intent", "call": 1, "label": "pay", "effect": "once", "target": "bank"}


def add(handoff, *items):
    """Appends entries and records. A claim is that of a new session."""
    for item in items:
        kind, body = item if isinstance(item, tuple) else (Kind.ANSWERED, answered.encode(item))
        number = handoff.fence.n + (kind in (Kind.CLAIMED, Kind.DISPATCHED))
        handoff.apply(chain(handoff.tip, Fence(number, f"s{number}"), 7, [Draft(kind, write(body))])[0])
    return handoff


def running(**sender):
    dispatched = {"task": "t", "handoff": "h", "sender": {"session": "front", "blocks": True, **sender}}
    return add(
        Handoff.absent("t"), (Kind.DISPATCHED, dispatched), (Kind.CLAIMED, {"owner": "a"}), (Kind.BOUND, RUN)
    )


@pytest.mark.parametrize(
    ("call", "has_acted"),
    [
        (PAYMENT, True),
        (PAYMENT | {"is_books": True}, False),
        (PAYMENT | {"effect": "none"}, False),
        ({"phase": "outside", "use": ["wrote", "f"], "rule": ""}, True),
        ({"phase": "outside", "use": ["wrote", "f"], "rule": "cache"}, False),
        ({"phase": "unrecorded", "address": "a:1", "repeatable": True}, False),
        ({"phase": "values"}, False),
    ],
)
def test_an_equal_message_stops_an_orphan_unless_that_has_acted_since_the_loss(call, has_acted):
    sender = add(running(), (Kind.CALL, PAYMENT), SenderLost(), (Kind.CALL, call), SenderLost(True)).sender
    assert (sender.has_acted, sender.doubt) == (has_acted, "" if has_acted else RETRIED)


@pytest.mark.parametrize("reason", [UNCONFIRMED, "diverged"])
def test_only_its_own_review_ends_a_doubt(reason):
    sender = add(running(repeats="other"), (Kind.REVIEW, {"reason": reason}), (Kind.RESOLVED, {})).sender
    assert (sender.is_confirmed, "task other" in sender.doubt) == (reason == UNCONFIRMED, reason != UNCONFIRMED)
