"""The fold for the handoffs of workers that are not A2A agents."""

from __future__ import annotations

from typing import Any

import pytest

from bridge.errors import BrokenChain
from bridge.journal import NO_FENCE, Draft, Entry, Fence, Kind, chain, tip_of
from bridge.jsontext import write
from bridge.lifecycle.envelope import Contract
from bridge.lifecycle.work import (
    Lease,
    Work,
    dispatched_work,
    intent_of_work,
)

PLAIN = Contract(output_schema=None, budget={"max_steps": 3}, deadline=None)
INTENT = intent_of_work("count", {"message": "not an agent's"}, PLAIN)
BODY = dispatched_work(INTENT)
TASK = BODY["task"]
ONE, TWO = Fence(1, "a"), Fence(2, "b")


def journal(*later: tuple[Fence, Kind, dict[str, Any]], body: dict[str, Any] = BODY) -> list[Entry]:
    entries: list[Entry] = []
    for fence, kind, said in ((NO_FENCE, Kind.DISPATCHED, body), *later):
        entries += chain(tip_of(TASK, entries), fence, 0, [Draft(kind, write(said))])
    return entries


def claimed(fence: Fence) -> list[tuple[Fence, Kind, dict[str, Any]]]:
    return [(fence, Kind.CLAIMED, {"owner": fence.session}), (fence, Kind.BOUND, {"fresh": True})]


def test_usage_accumulates_across_owners_until_the_end() -> None:
    work = Work.fold(
        TASK,
        journal(
            *claimed(ONE),
            (ONE, Kind.SPEND, {"steps": 2, "usd": 0.5}),
            (ONE, Kind.STEP, {"receipts": [{"step": "pay", "phase": "done", "key": "k"}]}),
            (ONE, Kind.STEP, {"state": {"n": 1}, "receipts": []}),
            (ONE, Kind.ORPHANED, {"reason": "released", "ms": 70}),
            *claimed(TWO),
        ),
    )
    assert (work.used.steps, work.used.usd, work.used.ms, work.checkpoints) == (2, 0.5, 70, 1)
    assert (work.checkpoint, work.end, work.exhausted_cap, work.intent["kind"]) == ({"n": 1}, {}, "", "count")
    assert [mark["step"] for mark in work.marks] == ["pay"]
    assert (work.after({"steps": 1}), work.after({"steps": 2})) == ("", "max_steps")
    end = chain(work.handoff.tip, TWO, 0, [Draft(Kind.COMPLETED, b'{"result":7,"ms":5}')])
    seal = chain(tip_of(TASK, end), Fence(3, "c"), 0, [Draft(Kind.CLAIMED, b'{"owner":"c","ms":9}')])
    for entry in (*end, *seal):
        work.apply(entry)
    assert (work.end["result"], work.used.ms) == (7, 75)


def test_the_dispatchers_fold_equals_the_journals() -> None:
    (entry,) = journal()
    read, made = Work.fold(TASK, [entry]), Work(TASK)
    made.apply(entry, BODY, trusted=True)
    assert (made.handoff, made.budget) == (read.handoff, read.budget)


def test_an_operators_decision_on_an_effect_is_a_mark() -> None:
    asked = {"reason": "unknown_effect", "effects": [{"step": "pay", "key": "k"}]}
    found = {"by": "ada", "effects": [{"step": "pay", "key": "k", "phase": "not_done"}]}
    entries = journal(*claimed(ONE), (ONE, Kind.REVIEW, asked), (ONE, Kind.RESOLVED, found))
    work = Work.fold(TASK, entries)
    assert work.handoff.state.value == "orphaned"
    assert work.marks == [{"step": "pay", "key": "k", "phase": "not_done", "by": "ada"}]


def test_a_retry_begins_with_the_effects_and_without_the_approvals() -> None:
    begun, done = {"step": "pay", "phase": "intended"}, {"step": "pay", "phase": "done", "result": 1}
    marks = [{"step": "approval: pay", "phase": "done", "by": "bob"}, begun, done]
    old = Work.fold(TASK, journal(*claimed(ONE), (ONE, Kind.STEP, {"receipts": marks})))
    new = Work.fold(TASK, journal(body=dispatched_work(INTENT, old.handed_on("ada"))))
    assert new.marks == [begun, {**done, "by": "ada"}]


def test_an_intent_stays_open_until_a_later_mark() -> None:
    marks = [*({"step": step, "phase": "intended"} for step in "abcb"), {"step": "c", "phase": "done"}]
    work = Work.fold(TASK, journal(*claimed(ONE), (ONE, Kind.STEP, {"receipts": marks})))
    assert [work.left_open(count) for count in (0, 3, 5)] == [[], ["a"], ["a", "b"]]


PAID = {"step": "pay", "phase": "done", "result": 17}


@pytest.mark.parametrize(
    "marks",
    [
        7, [7], [{"phase": "done"}], [{**PAID, "phase": []}], [{**PAID, "result": 18}],
        [{**PAID, "phase": "not_done"}], [{**PAID, "step": "mail"}, {"step": "mail", "phase": "intended"}],
    ],
)  # fmt: skip
def test_receipts_that_cannot_be_true_are_refused(marks: object) -> None:
    steps = ([{"step": "pay", "phase": "intended"}, PAID], [PAID], marks)
    *good, bad = journal(*claimed(ONE), *((ONE, Kind.STEP, {"receipts": each}) for each in steps))
    work = Work.fold(TASK, good)
    with pytest.raises(BrokenChain, match="receipt"):
        work.apply(bad)
    assert (work.handoff.tip.seq, len(work.marks)) == (5, 3)


LEASED = [(ONE, Kind.CLAIMED, {"owner": "w"}), (ONE, Kind.BOUND, {"fresh": True, "lease": {"seconds": 30}})]


@pytest.mark.parametrize(
    ("kind", "body", "lasts"),
    [
        (Kind.STEP, {"state": 1}, True),
        (Kind.BOUND, {"fresh": True, "refused": "no number"}, True),
        (Kind.BOUND, {"fresh": True}, False),
        (Kind.ORPHANED, {"reason": "drain"}, True),
        (Kind.ORPHANED, {"reason": "lease_expired"}, False),
        (Kind.REVIEW, {"reason": "approval"}, True),
        (Kind.REVIEW, {"reason": "unknown_effect"}, False),
        (Kind.SUSPENDED, {}, False),
        (Kind.COMPLETED, {}, True),
        (Kind.CANCELED, {"reason": "operator"}, False),
    ],
)
def test_a_lease_ends_with_its_worker_s_claim_and_not_with_its_host(kind, body, lasts) -> None:
    lease = Work.fold(TASK, journal(*LEASED, (ONE, kind, body))).lease
    assert lease == (Lease(1, 30, None, 0, ONE) if lasts else None)
