"""Which recording answers a call, when a run has diverged, and what a review changes."""

import json
from dataclasses import replace

import pytest

from bridge.calls.identity.fresh import Fresh
from bridge.calls.identity.keys import Call, CallRules, Effect, describe, differences, outline
from bridge.calls.services.apis import Api
from bridge.calls.stored.bodies import Intent
from bridge.calls.stored.ledger import (
    FORMAT,
    FORMAT_ENTRY,
    CallLedger,
)
from bridge.errors import FormatNewer
from bridge.journal import Kind
from bridge.lifecycle.handoff import Handoff
from bridge.steps.history import History as Playback
from bridge.steps.model import Delivery, Outcome
from bridge.steps.records import PATHS_MAX, Recording
from tests.unit.bridge.support.journals import TASK, journal


def ask(key, masked=""):
    return Call("llm", "POST llm/chat", Api.OPENAI_CHAT, Effect.NONE, None, {}, key, masked or key)


def pay(key, effect=Effect.ONCE, target="shop"):
    return Call(target, f"POST {target}/pay", Api.HTTP, effect, None, {}, key, key)


class History:
    """The entries of a task, as far as calls are concerned."""

    def __init__(self):
        self.entries = []

    def add(self, phase, number, **members):
        self.entries.append((Kind.CALL, {"phase": phase, "call": number, **members}))

    def begin(self, call, run=1, phase="intent", nearest=0, **members):
        number = len(self.entries) + 1
        members |= {"run": run, "target": call.target, "label": call.label, "key": call.key}
        members |= {"effect": call.effect, "idempotency_key": f"k{number}"} if call.effect else {}
        members |= {"miss": {"nearest": nearest, "paths": ["$.a"]}} if nearest else {}
        self.add(phase, number, masked_key=call.masked_key, **members)
        return number

    def made(self, call, run=1, nearest=0, **answer):
        self.add("answer", number := self.begin(call, run, nearest=nearest), **answer)
        return number

    def resolve(self, number, attempt, phase, **result):
        effects = [{"step": "of the agent", "phase": "done"}, {"step": f"call-{number}", "phase": phase, **result}]
        self.entries.append((Kind.RESOLVED, {"attempt": attempt, "effects": effects}))

    def playback(self, run):
        playback = Playback(run)
        for position, (kind, body) in enumerate(self.entries, 1):
            playback.apply(position, kind, body)
        return playback

    def ledger(self):
        ledger = CallLedger()
        for _, body in self.entries:
            ledger.apply(body)
        return ledger


@pytest.fixture
def history():
    return History()


def test_a_run_needs_no_server_only_for_the_targets_of_its_recordings(history):
    history.made(ask("a"))
    history.begin(pay("unknown"))
    history.add("failed", history.begin(pay("refused", target="bank")))
    playback = history.playback(2)
    assert [playback.has_recording_for(each) for each in ("llm", "shop", "bank", "new")] == [
        True,
        True,
        False,
        False,
    ]
    playback.take(ask("a"))
    assert not playback.has_recording_for("llm")


def test_calls_before_a_checkpoint_are_not_expected_again_except_in_a_rehearsal(history):
    history.made(pay("p"))
    history.entries += [(Kind.STEP, {"receipts": []}), (Kind.STEP, {"state": 1})]
    assert history.playback(2).find(pay("p")) is None
    assert not history.playback(2).diverges(pay("q"))
    assert history.playback(0).find(pay("p")) is not None


def test_a_miss_after_a_replayed_effect_is_a_divergence_for_that_target(history):
    history.made(pay("p"))
    later = history.made(ask("a"))
    playback = history.playback(2)
    playback.take(pay("p"))
    assert [each.call for each in playback.near(ask("b"))] == [later]
    playback.note_miss(later)
    assert (playback.diverges(pay("q")), playback.diverges(pay("q", target="mail"))) == (True, False)
    assert playback.near(ask("c")) == []


@pytest.mark.parametrize(("result", "answer_at"), [(None, 2), (7, 0)])
def test_a_diverged_effect_that_is_done_is_answered_in_any_form(history, result, answer_at):
    held = history.begin(pay("q"), 2, "held", history.made(pay("p")), reason="diverged")
    history.resolve(held, 2, "done", result=result)
    playback = history.playback(3)
    assert playback.take(pay("r")).answer_at == answer_at
    assert not playback.diverges(pay("s"))


def test_the_steps_of_a_run_that_was_turned_away_are_not_replayed(history):
    history.made(pay("count"))
    history.entries.append((Kind.ORPHANED, {"reason": "queued", "unsent": True}))
    accepted = history.made(pay("count"))
    history.entries.append((Kind.ORPHANED, {"reason": "agent_gone"}))
    assert [*history.playback(2).unused] == [accepted]


def payment(order, **body):
    return describe("shop", "POST", f"/pay/{order}", {}, json.dumps(body).encode(), rules=CallRules())


def confirm(history, held, first, earlier, run=2):
    """Holds a call that has missed a recording, and says that it is done."""
    miss = {"nearest": first, "paths": differences(outline(earlier), held)[:PATHS_MAX]}
    number = history.begin(held, run, "held", reason="diverged", outline=outline(held), miss=miss)
    history.resolve(number, run, "done")
    return number


ORDERS = "3f2a9c1e-7b4d-4e8a-9c21-5d6f7a8b9c0d", "9b1c2d3e-4f5a-4b6c-8d7e-0f1a2b3c4d5e"


def test_the_word_about_a_payment_does_not_answer_another_one_of_its_label(history):
    first = history.made(earlier := payment(ORDERS[0], cents=5, by={"pid": 1}))
    confirm(history, payment(ORDERS[0], cents=5, by={"pid": 2}), first, earlier)
    playback = history.playback(3)
    others = payment(ORDERS[1], cents=5, by={"pid": 3}), payment(ORDERS[0], cents=6, by={"pid": 3})
    assert {each.label for each in others} == {earlier.label}
    assert [(playback.find(each), playback.diverges(each)) for each in others] == [(None, True)] * 2
    assert playback.take(payment(ORDERS[0], cents=5, by={"pid": [3]})).answer_at == first + 1
    assert not any(map(playback.diverges, others))


def test_a_second_word_adds_the_places_that_vary(history):
    first = history.made(one := payment(1, pid=1, minute=1))
    held = confirm(history, two := payment(1, pid=2, minute=1), first, one)
    confirm(history, payment(1, pid=2, minute=2), held, two, run=3)
    playback = history.playback(4)
    assert playback.take(payment(1, pid=3, minute=3)).answer_at == first + 1
    assert playback.find(payment(1, pid=4, minute=3)) is None


def test_a_body_that_varies_in_more_places_than_are_stored_may_vary_anywhere(history):
    one, two, three = (payment(ORDERS[0], items=[each] * (PATHS_MAX + 2)) for each in "abc")
    confirm(history, two, history.made(one), one)
    assert history.playback(3).find(three)
    assert not history.playback(3).find(payment(ORDERS[1], items=["c"]))


def test_a_call_with_a_recording_of_its_own_does_not_take_a_word_about_another(history):
    first, own = history.made(pay("p")), history.begin(pay("other"))
    history.resolve(history.begin(pay("q"), 2, "held", first, reason="diverged"), 2, "done")
    assert history.playback(3).take(pay("other")).call == own


def at(path, target="shop"):
    return replace(pay(path, target=target), label=f"POST shop/{path}")


def test_the_word_about_a_held_call_covers_only_the_numbers_that_have_changed(history):
    first = history.made(at("v1/jobs/71"))
    history.resolve(history.begin(at("v1/jobs/82"), 2, "held", first, reason="diverged"), 2, "done")
    playback = history.playback(3)
    others = (at("v2/jobs/93"), at("v1/jobs/all"), at("v1/jobs/93/x"), at("v1/jobs/93", "bank"))
    assert not any(map(playback.find, others))
    assert playback.take(at("v1/jobs/93")).answer_at == first + 1
    assert not playback.unused_effects()


def test_a_held_call_is_never_an_effect_that_has_happened(history):
    first = history.made(at("pay"))
    history.resolve(history.begin(at("refund"), 2, "held", first, reason="diverged"), 2, "done")
    assert [each.call for each in history.playback(3).unused_effects()] == [first]


@pytest.mark.parametrize("phase", ["done", "not_done"])
def test_an_unused_stand_in_is_settled_with_the_effect_that_it_stands_for(history, phase):
    first = history.made(pay("p"))
    history.resolve(history.begin(pay("q"), 2, "held", first, reason="diverged"), 2, "done")
    assert [each.original.call for each in history.playback(3).unused_effects()] == [first]
    history.add("unused", first)
    history.resolve(first, 3, phase)
    assert not history.playback(4).unused_effects()


def test_a_command_that_has_ended_keeps_its_answer_through_a_review(history):
    first = history.made(pay("p"))
    members = history.entries[0][1] | {"run": 2, "reason": "unknown_effect", "status": 3}
    history.entries.append((Kind.CALL, members | {"phase": "held"}))
    assert history.ledger().review()["effects"][0]["status"] == 3
    history.resolve(first, 2, "done")
    assert history.playback(3).take(pay("p")).refused_at == first + 1


def test_a_diverged_effect_that_is_not_done_frees_its_target_for_one_run(history):
    held = history.begin(pay("q"), 2, "held", history.made(pay("p")), reason="diverged")
    history.resolve(held, 2, "not_done")
    assert [history.playback(run).diverges(pay("r")) for run in (3, 4)] == [False, True]
    history.add("resume", 0, run=3, review={"reason": "unrecorded"})
    assert [history.playback(run).diverges(pay("r")) for run in (4, 5)] == [False, True]


def test_an_effect_that_failed_does_not_make_the_next_one_diverge(history):
    history.add("failed", history.begin(pay("p")), status=503)
    assert not history.playback(2).diverges(pay("q"))


@pytest.mark.parametrize(("call", "replayed"), [(ask("a"), False), (ask("a"), True), (pay("a"), True)])
def test_after_a_restart_a_retry_gets_the_answer_that_may_not_have_been_delivered(history, call, replayed):
    history.made(ask("earlier"), run=2)
    number = history.made(call, run=1 if replayed else 2)
    if replayed:
        history.add("replayed", number, run=2)
    playback = history.playback(2)
    assert playback.take(call).call == number
    assert playback.take(call) is None

    went_on = history.playback(2)
    assert went_on.take(ask("earlier")) is None
    assert went_on.take(call) is None
    history.entries.append((Kind.SUSPENDED, {}))
    assert history.playback(2).take(call) is None


@pytest.mark.parametrize("call", [ask("a"), pay("p")])
def test_a_replaced_try_is_never_replayed_and_a_further_equal_effect_needs_a_review(history, call):
    given_up = history.begin(call)
    history.add("answer", retry := history.begin(call, replaces=given_up))
    assert history.ledger().review() is None
    history.add("answer", given_up)
    playback = history.playback(2)
    assert playback.take(call).call == retry
    assert not playback.diverges(pay("q"))
    spare = playback.take(call)
    assert (playback.needs_review(spare) and not playback.may_replay(spare)) if call.effect else spare is None


def test_an_effect_of_unknown_origin_stops_only_a_rerun_and_only_until_a_checkpoint(history):
    history.add("answer", history.begin(pay("p"), origin="o"), omitted="another's")
    ledger = history.ledger()
    assert (ledger.review(rerun=False), ledger.review()["reason"]) == (None, "unknown_origin")
    entries = (Kind.DISPATCHED, Kind.CLAIMED, Kind.BOUND, *history.entries)
    assert Handoff.fold(TASK, journal(*entries)).unsettled_calls == ("call-1",)
    assert Handoff.fold(TASK, journal(*entries, (Kind.STEP, {"state": 1}))).unsettled_calls == ()
    history.resolve(1, 1, "done")
    playback = history.playback(2)
    assert playback.find(pay("p")).resolved
    playback.drop_origin({"o"})
    assert playback.find(pay("p")) is None


def test_a_sidecar_that_does_not_record_a_target_asks_before_it_repeats_its_effects(history):
    history.made(pay("p"))
    ledger = history.ledger()
    assert ledger.review(records=lambda _: False)["reason"] == "not_recorded_here"
    ledger.settle([], "not_recorded_here")
    assert ledger.review(records=lambda _: False) is None


def test_a_newer_format_is_refused():
    ledger = CallLedger()
    ledger.apply(FORMAT_ENTRY)
    with pytest.raises(FormatNewer):
        ledger.apply(FORMAT_ENTRY | {"format": FORMAT + 1})


def test_ids_are_stored_once_and_are_not_given_to_a_run_that_resumes_from_a_checkpoint(history):
    first, call = Playback(1), replace(pay("p"), fresh=Fresh({"site": "an-id"}))
    history.entries += [(Kind.CALL, first.intent("t", each, call, "", None)) for each in (1, 2)]
    assert ["ids" in body for _, body in history.entries] == [True, False]
    assert (history.playback(1).ids, history.playback(2).ids) == ({}, {"site": "an-id"})
    history.entries.insert(0, (Kind.STEP, {"state": 1}))
    assert history.playback(2).ids == {}


def test_after_a_restart_no_undelivered_effect_is_sent_again(history):
    for number in (history.made(pay("p")), history.made(pay("q"))):
        history.add("replayed", number, run=2, awaits_delivery=True)
    history.made(pay("large"), run=2, omitted="too large")
    history.add("delivered", history.made(pay("delivered"), run=2, omitted="too large"))
    history.made(ask("large"), run=2, omitted="too large")
    playback = history.playback(2)
    assert [playback.may_replay(playback.take(pay(key))) for key in "pq"] == [True, True]
    assert playback.needs_review(playback.take(pay("large")))
    assert [playback.find(each) for each in (pay("delivered"), ask("large"))] == [None, None]


def test_an_effect_that_was_another_tasks_leaves_no_key_behind(history):
    history.resolve(history.begin(pay("p"), origin="o"), 1, "not_done")
    playback = history.playback(2)
    playback.inherit(earlier := playback.take(pay("p")), "", "own")
    assert playback.idempotency_key("t", 9, "own", earlier) == "own"
    assert not playback.forbids_unattributed(earlier)


def test_a_new_effect_diverges_after_a_replay_without_its_cookies():
    playback = Playback(2)
    playback.note_lost_cookies("shop")
    assert [playback.diverges(pay("p", target=each)) for each in ("shop", "mail")] == [True, False]


def failed_try(playback, position, call):
    """Makes one try of an effect whose outcome stays unknown, and returns its recording."""
    if (earlier := playback.take(call)) is not None:
        playback.inherit(earlier, "", call.own_key)
    recording = Recording.of(Intent.of(playback.intent("t", position, call, call.own_key, earlier)))
    recording.outcome = Outcome.UNKNOWN
    return recording


@pytest.mark.parametrize("effect", [Effect.IDEMPOTENT, Effect.ONCE])
def test_a_further_equal_effect_gets_a_shared_key_only_for_its_review(history, effect):
    call, first = pay("p", effect), Playback(1)
    given_up = failed_try(first, 1, call)
    given_up.delivery = Delivery.ABANDONED
    history.entries += [(Kind.CALL, first.intent("t", 1, call, "", None))]
    history.entries += [(Kind.CALL, first.intent("t", 2, call, "", given_up))]
    playback = history.playback(2)
    keys = [failed_try(playback, position, call).idempotency_key for position in (3, 4)]
    assert keys[0] == given_up.idempotency_key
    assert (keys[1] == keys[0]) == (effect is Effect.ONCE)


def test_a_recorded_key_belongs_to_one_call_of_a_re_run(history):
    call = pay("p", Effect.IDEMPOTENT)
    recorded = f"k{history.begin(call)}"
    playback = history.playback(2)
    playback.put_back(failed_try(playback, 2, replace(call, own_key="a")))
    second = failed_try(playback, 3, replace(call, own_key="b"))
    first = failed_try(playback, 4, replace(call, own_key="a"))
    assert second.idempotency_key == recorded != first.idempotency_key
    playback.put_back(first)
    playback.put_back(second)
    assert playback.take(replace(call, own_key="b")) is second


def test_a_call_with_another_key_leaves_an_effect_of_its_own_run_in_doubt():
    call, playback = pay("p", Effect.IDEMPOTENT), Playback(1)
    playback.put_back(first := failed_try(playback, 1, replace(call, own_key="a")))
    assert playback.take(replace(call, own_key="b")) is None
    assert playback.take(replace(call, own_key="a")) is first


def fails(playback, position, call, status=0, earlier=None, own=""):
    """Makes a try that has no answer to replay, and returns its intent."""
    tried = Recording.of(Intent.of(intent := playback.intent("t", position, call, own, earlier)))
    tried.in_flight = False
    tried.note_failure(position + 1, status)
    playback.put_back(tried)
    return intent


@pytest.mark.parametrize(
    ("effect", "status", "own", "keeps_key", "is_new_call"),
    [
        (Effect.ONCE, 0, "", True, True),
        (Effect.ONCE, 409, "", True, True),
        (Effect.ONCE, 500, "", False, True),
        (Effect.ONCE, 500, "mine", True, True),
        (Effect.REPEATABLE, 504, "", False, False),
        (Effect.IDEMPOTENT, 500, "", True, False),
    ],
)
def test_a_retry_keeps_an_added_key_unless_the_server_has_failed(effect, status, own, keeps_key, is_new_call):
    playback, call = Playback(1), pay("p", effect)
    first = fails(playback, 1, call, status, own=own)
    earlier = playback.take(call)
    assert not playback.needs_review(earlier)
    second = playback.intent("t", 3, call, own, earlier)
    assert (second["idempotency_key"] == first["idempotency_key"]) is keeps_key
    assert (second["call"], second.get("replaces")) == ((3, 1) if is_new_call else (1, None))


def test_a_retry_settles_a_failure_unless_another_effect_came_between():
    playback = Playback(1)
    fails(playback, 1, pay("p"))
    fails(playback, 3, pay("q"))
    assert fails(playback, 5, pay("q"), earlier=playback.take(pay("q")))["replaces"] == 3
    assert not playback.has_acted_on(playback.find(pay("q")))
    retry = playback.intent("t", 7, pay("p"), "", playback.take(pay("p")))
    assert (retry["call"], "replaces" in retry) == (7, False)


def test_a_run_that_was_given_a_failure_may_go_on_but_not_run_again(history):
    history.add("failed", number := history.begin(pay("p")), reason="no answer", unknown=True)
    assert (history.ledger().review(rerun=False), history.ledger().review()["reason"]) == (None, "unknown_effect")
    history.begin(pay("p"), replaces=number)
    assert history.ledger().review(rerun=False)["reason"] == "unknown_effect"


@pytest.mark.parametrize("was_guarded", [True, False], ids=["a resumed run's write", "declared repeatable"])
def test_a_waived_write_in_doubt_is_an_open_effect_unless_it_was_declared_repeatable(was_guarded):
    history = History()
    write = history.begin(pay("mail", Effect.REPEATABLE), is_books=True, was_guarded=was_guarded)
    history.add("resume", 0, run=2, waived=[write])
    assert history.playback(2).unused[write].is_open_effect is was_guarded
