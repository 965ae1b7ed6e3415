"""Whether a task's sender has seen its id, and which runs have reached an agent."""

import pytest

from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Draft, Fence, Kind, chain
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.answered import Hooked, ResponseSent, SenderBack, SenderLost, Sending
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.sender import RETRIED, UNCONFIRMED, content_of, doubt_entry, metadata_of

RUN = {"endpoint": "e", "task": "", "context": "", "fresh": True}
EVENT, END = (Kind.EVENT, {"event": {}}), (Kind.COMPLETED, {})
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


def test_a_retry_differs_only_in_its_message_id_and_metadata():
    one, two = ({"message": {"messageId": name, "parts": [1]}, "metadata": {"table": 4}} for name in "ab")
    other = two | {"metadata": {"table": 5}}
    assert content_of(one) == content_of(other) != content_of(two | {"message": {"parts": [2]}})
    assert metadata_of(one) == metadata_of(two) != metadata_of(other)


@pytest.mark.parametrize(
    ("blocks", "items", "session"),
    [
        (True, [EVENT, Hooked()], "front"),
        (False, [EVENT], ""),
        (False, [SenderLost(), EVENT], "front"),
        (True, [END], ""),
        (True, [SenderLost(), END], "front"),
        (True, [SenderLost(), END, ResponseSent("m")], ""),
        (True, [SenderLost(), (Kind.EXPIRED, {})], ""),
        (True, [SenderLost(), (Kind.CANCEL, {})], ""),
        (True, [SenderLost(), SenderBack("front")], ""),
        (True, [SenderLost(), SenderBack("front", "next", True), SenderBack("front", "last", True)], "next"),
        (True, [SenderLost(), END, SenderBack("front", "next", True)], ""),
    ],
)
def test_a_sender_lacks_the_id_until_it_may_have_been_sent_it(blocks, items, session):
    assert add(running(blocks=blocks), *items).sender.session == session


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


def test_a_doubt_asks_for_a_review_that_names_its_cause():
    (calls := CallLedger()).apply(doubt_entry(RETRIED))
    assert (calls.review()["reason"], RETRIED in calls.review()["detail"]) == (UNCONFIRMED, True)


@pytest.mark.parametrize(
    ("signs", "charged", "has_gap"),
    [([], 1, False), ([Sending()], 6, True), ([Hooked()], 6, False), ([(Kind.CALL, PAYMENT)], 6, True)],
)
def test_a_run_that_is_lost_before_it_reaches_an_agent_costs_nothing(signs, charged, has_gap):
    handoff, claim = add(running(), Hooked()), (Kind.CLAIMED, {"owner": "a"})
    for _ in range(5):
        add(handoff, claim, (Kind.BOUND, RUN | {"announces": True}), *signs)
    add(handoff, claim)
    assert (handoff.charged, handoff.coverage.has_gap) == (charged, has_gap)
