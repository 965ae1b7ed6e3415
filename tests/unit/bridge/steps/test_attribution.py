"""Which run has asked for a step."""

import json

import pytest

from bridge.calls.identity.attribution import run_token
from bridge.calls.identity.keys import CallRules, describe
from bridge.journal import Kind
from bridge.steps import attribution as rules
from bridge.steps.attribution import Certain, Doubt, Finished, Refused, Suspect, Uncertain
from bridge.steps.history import History
from bridge.steps.kinds.catalog import rules_of

ANN, BOB = (Suspect(name, [{"parts": [{"text": f"the order of {name}"}]}]) for name in ("ann", "bob"))
LOST = BOB._replace(may_send=False, is_zombie=True)


def prompt(text=""):
    body = json.dumps({"messages": [{"role": "user", "content": text}]}).encode()
    return describe("model", "POST", "/chat/completions", {}, body, rules=CallRules())


def effect(text=""):
    return describe("shop", "POST", "/orders", {}, json.dumps({"note": text}).encode(), rules=CallRules())


@pytest.mark.parametrize(
    ("call", "doubt", "candidates", "origin"),
    [
        (effect(), Doubt.NO_TOKEN, [], Uncertain((), Doubt.NO_RUN)),
        (effect(), Doubt.NO_TOKEN, [ANN], Certain("ann")),
        (effect(), Doubt.FINISHED, [ANN], Uncertain(["ann"], Doubt.FINISHED)),
        (effect("the order of bob"), Doubt.NO_TOKEN, [ANN, BOB], Certain("bob")),
        (effect("the order of bob"), Doubt.AMBIGUOUS, [ANN, BOB], Uncertain(["ann", "bob"], Doubt.AMBIGUOUS)),
        (prompt("the order of bob"), Doubt.AMBIGUOUS, [ANN, BOB], Certain("bob")),
        (effect(), Doubt.NO_TOKEN, [ANN, LOST], Refused()),
        (prompt(), Doubt.NO_TOKEN, [ANN, LOST], Uncertain(["ann"], Doubt.AMBIGUOUS)),
        (prompt(), Doubt.FINISHED, [LOST], Uncertain([], Doubt.FINISHED)),
    ],
)
def test_a_call_without_a_usable_token_is_never_given_to_a_run_by_a_guess(call, doubt, candidates, origin):
    found = rules.without_token(call, doubt, candidates)
    assert (type(found), found) == (type(origin), origin)


DONE = Finished("task", ANN, at=2)
CANCELED_BEFORE, CANCELED_AFTER = LOST._replace(canceled_at=1), LOST._replace(canceled_at=3)


@pytest.mark.parametrize(
    ("text", "other", "named", "is_sure", "is_cleared"),
    [
        ("", BOB, DONE, True, False),
        ("", LOST, DONE, True, True),
        ("", LOST, DONE._replace(token_is_shared=True), True, False),
        ("the order of bob", LOST, DONE, True, False),
        ("the order of ann", LOST, DONE, False, False),
        ("", CANCELED_BEFORE, DONE, False, True),
        ("the order of bob", CANCELED_BEFORE, DONE, False, False),
        ("", CANCELED_AFTER, DONE, False, False),
        ("", CANCELED_BEFORE, None, True, False),
        ("the order of ann", CANCELED_AFTER, None, False, True),
    ],
)
def test_only_evidence_clears_a_stopped_run_of_a_late_effect(text, other, named, is_sure, is_cleared):
    found = rules.suspects_of_late_call(effect(text), [other], named, [DONE], is_sure=is_sure)
    assert found == ([] if is_cleared else [other])


@pytest.mark.parametrize(
    ("call", "run", "waits"),
    [
        (effect(), ANN, True),
        (effect(), ANN._replace(may_send=False), False),
        (effect("the order of ann"), ANN, False),
        (effect("the order of bob"), ANN, False),
        (prompt(), ANN, False),
    ],
)
def test_only_a_live_runs_effect_without_other_evidence_waits_for_rehearsals(call, run, waits):
    assert rules.awaits_rehearsals(call, run, [run, BOB._replace(may_send=False)]) is waits


@pytest.mark.parametrize(
    ("text", "origin", "has_ended", "may_repeat"),
    [("old", "", False, True), ("new", "", False, False), ("new", "", True, True), ("new", "other", True, False)],
)
def test_a_rehearsal_may_have_left_an_unused_effect_to_a_worker(text, origin, has_ended, may_repeat):
    old, new = (rules_of(each).describe(each) for each in (effect("old"), effect(text)))
    history = History(0, is_complete=True)
    history.apply(1, Kind.CALL, History(1).intent("task", 1, old, "key", None) | {"origin": origin})
    history.apply(2, Kind.CALL, {"phase": "answer", "call": 1, "status": 200})
    assert rules.may_be_rehearsed(new, history, has_ended=has_ended) is may_repeat


def test_text_never_moves_a_call_away_from_its_token():
    call = prompt("the order of bob")
    assert rules.contradicts_token(call, ANN, [ANN, BOB])
    assert not rules.contradicts_token(prompt("the order of ann, the order of bob"), ANN, [ANN, BOB])
    assert isinstance(rules.without_token(call, Doubt.AMBIGUOUS, [ANN, BOB], only="ann"), Uncertain)


def test_nothing_of_unknown_origin_goes_out_after_the_lease_has_lapsed():
    assert isinstance(rules.without_token(prompt(), Doubt.NO_TOKEN, [ANN, BOB], may_send=False), Refused)


def test_an_effect_confirms_a_doubtful_token_only_if_it_quotes_no_other_run():
    both = "the order of ann, the order of bob"
    assert [rules.confirms_token(each(both), ANN, [ANN, BOB]) for each in (prompt, effect)] == [True, False]


def test_a_token_that_no_sidecar_has_made_is_told_from_that_of_a_finished_run():
    assert [*map(rules.doubt_of_unknown, (run_token("t/1"), "x"))] == [Doubt.FINISHED, Doubt.INVALID]
