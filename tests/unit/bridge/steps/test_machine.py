"""The rules of the step machine, as transcripts."""

import pytest

from bridge.calls.identity.keys import Effect
from bridge.calls.log import CallLog
from bridge.journal import NO_FENCE, Entry, Kind
from bridge.jsontext import write
from bridge.steps import inputs as on
from bridge.steps import unknown_origin
from bridge.steps.history import KEY_TRUSTED_MS
from bridge.steps.kinds import connection, http
from bridge.steps.machine import EFFECT_WAIT_MS, ORDER_WAIT_MS, STALL_SLACK_MS, TURN_END
from bridge.steps.model import Outcome
from bridge.steps.unknown_origin import Candidate, Choice
from tests.unit.bridge.steps.transcripts import ANSWER, CUT, TURNED_AWAY, Task, effect, read

PAY, MAIL, KEYED = effect("shop/pay"), effect("mail/send"), effect("bank/pay", Effect.IDEMPOTENT)


@pytest.fixture
def task():
    return Task()


# --- 1. Every outcome that the run went on from ------------------------------------------------------------------


@pytest.mark.parametrize(
    ("step", "outcome", "verdict"),
    [(read("a"), CUT, "Send"), (PAY, TURNED_AWAY, "Send"), (KEYED, CUT, "Send"), (PAY, CUT, "Hold")],
)
def test_a_failure_that_nothing_followed_is_tried_again_only_if_that_is_safe(task, step, outcome, verdict):
    task.make(step, outcome)
    task.rerun()
    assert task.make(step) == verdict


def test_a_run_that_may_only_replay_gets_every_failure_and_is_refused_anything_else(task):
    task.make(PAY, TURNED_AWAY)
    task.rerun(policy=on.Policy(sends=False))
    task.reload(is_complete=True)
    assert [task.make(PAY), task.make(PAY), task.end_turn()] == ["failure", "not_recorded", "Close"]


@pytest.mark.parametrize("outcome", [TURNED_AWAY, CUT])
@pytest.mark.parametrize("reloads", [False, True])
def test_a_library_that_has_used_up_its_retries_does_so_again(task, outcome, reloads):
    tries = [PAY, *[PAY._replace(is_retry=True)] * 2]
    for each in tries:
        task.make(each, outcome)
    task.make(MAIL)
    task.rerun()
    assert task.make(tries[0]) == "failure"
    task.reload() if reloads else None
    assert [task.make(each) for each in (*tries[1:], MAIL, tries[1])] == ["failure", "failure", "Replay", "Send"]


def hang_up(task, step, **seen):
    request = task.send(step)
    task.wait(500)
    task.feed(on.HungUp(request, **seen))
    task.feed(on.HungUp(request, **seen))
    return request


def test_a_hang_up_that_nothing_followed_is_a_death(task):
    request = hang_up(task, PAY)
    task.feed(on.Requested(on.Request(read("a")), is_awaited=False))
    task.feed(on.Finished(request, *ANSWER))
    task.rerun()
    assert task.make(PAY) == "Replay"


def test_a_retry_proves_that_the_agent_went_on_although_it_died_just_then(task):
    hang_up(task, PAY)
    task.feed(on.Requested(on.Request(PAY), is_awaited=False))
    assert [each["waited_ms"] for each in task.bodies("followed")] == [500]


def test_a_stream_that_the_agent_resumes_is_no_hang_up(task):
    task.finish(hang_up(task, PAY, saw_start=True, is_stream=True))
    assert (task.make(PAY), task.bodies("followed")) == ("Send", [])


@pytest.mark.parametrize(("outcome", "verdict"), [(ANSWER, "Replay"), (None, "Hold")])
def test_an_agent_that_does_not_hang_up_again_gets_the_late_answer_or_a_review(task, outcome, verdict):
    request = hang_up(task, PAY)
    task.make(read("a"))
    task.feed(on.Finished(request, *outcome)) if outcome else task.reload()
    task.rerun()
    request = task.ask(PAY)
    assert task.carry_on(request) == "Stall"
    task.wait(500 + STALL_SLACK_MS)
    assert task.carry_on(request) == verdict


@pytest.mark.parametrize(("outcome", "verdict"), [(ANSWER, "Hold"), (TURNED_AWAY, "Send")])
def test_a_recording_that_cannot_be_used_is_sent_again_only_if_it_did_not_happen(task, outcome, verdict):
    task.make(PAY, outcome)
    task.feed(on.Output())
    task.rerun()
    task.feed(on.Unusable(request := task.ask(PAY)))
    assert task.carry_on(request) == verdict


def test_only_a_success_is_kept_for_a_librarys_retry(task):
    task.feed(on.Finished(request := task.send(read("a")), *ANSWER))
    task.feed(on.Delivered(request, is_success=False))
    retry = read("a", is_retry=True)
    assert task.history.find(retry) is None
    task.rerun()
    task.feed(on.Loaded(request := task.ask(read("a"))))
    task.feed(on.Delivered(request, is_success=False))
    assert task.history.find(retry) is None


def test_a_failed_connection_is_replayed_when_it_is_next_on_its_target(task):
    task.make(read("shop"))
    task.make(http.describe(connection.identify("shop")), (Outcome.FAILED, connection.failure(timed_out=True)))
    task.make(MAIL)
    task.rerun()
    assert not connection.fails_next(task.history, "shop")
    task.make(read("shop"))
    assert connection.fails_next(task.history, "shop")


# --- 2. In the recorded order ------------------------------------------------------------------------------------


def test_a_step_that_is_not_asked_for_is_waited_for_once(task):
    for name in "abc":
        task.make(read(name))
    task.rerun()
    assert ([task.make(read(name)) for name in "bca"], task.now) == (["Replay"] * 3, ORDER_WAIT_MS)


@pytest.mark.parametrize(("was_late", "ending"), [(True, "Close"), (False, "Hold")])
def test_an_effect_that_is_abandoned_during_its_replay_is_made_only_if_it_was_left_before(task, was_late, ending):
    task.feed(on.Finished(hang_up(task, PAY) if was_late else task.send(PAY), *ANSWER))
    task.rerun()
    task.feed(on.Loaded(request := task.ask(PAY)))
    task.feed(on.HungUp(request))
    assert task.end_turn() == ending


def test_a_step_that_the_agent_has_left_encloses_nothing_more(task):
    tool = hang_up(task, PAY)
    task.make(MAIL)
    task.feed(on.Enclosed(tool))
    task.feed(on.Finished(tool, *ANSWER))
    assert "encloses" not in task.bodies("answer")[-1]


# --- 3. No effect while the run is behind ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("policy", "verdict", "ending"),
    [("review", "Hold", "Hold"), ("refuse", "diverged", "Close"), ("send", "Send", "Close")],
)
def test_a_new_effect_on_any_target_meets_the_policy_while_an_earlier_one_is_unused(task, policy, verdict, ending):
    task.make(PAY)
    task.rerun(policy=on.Policy(policy))
    assert [task.make(read("a")), task.make(MAIL), task.make(effect("other/x"))] == ["Send", verdict, verdict]
    task.reload()
    assert task.end_turn() == ending


def test_an_effect_waits_for_a_parallel_branch_as_long_as_that_took_before(task):
    task.make(read("a"))
    task.wait(9000)
    task.make(PAY)
    task.rerun()
    task.make(read("a"))
    request = task.ask(MAIL)
    task.wait(9000 + EFFECT_WAIT_MS - 1)
    assert [task.carry_on(request), task.make(PAY), task.carry_on(request)] == [None, "Replay", "Send"]


@pytest.mark.parametrize(("then", "verdict"), [(PAY, "Hold"), (MAIL, "Close"), (None, "fenced")])
def test_an_effect_whose_agent_stops_waiting_is_held_unless_it_is_retried_or_the_agent_is_dead(
    task, then, verdict
):
    task.make(PAY)
    task.rerun()
    assert task.feed(on.HungUp(request := task.ask(MAIL))) is None
    task.facts = {"is_halting": then is None}
    task.ask(then) if then else task.wait(0)
    assert task.carry_on(request) == verdict


def test_a_turn_cannot_end_before_the_effect_that_its_agent_gave_up_is_held(task):
    task.rerun(owes_question=True)
    task.feed(on.HungUp(request := task.ask(PAY)))
    assert task.feed(on.TurnEnding(ending := on.Request(TURN_END))) is None
    assert [task.carry_on(request), task.carry_on(ending)] == ["Hold", "Hold"]


def test_an_effect_that_an_operator_says_did_not_happen_is_sent_in_its_place(task):
    task.send(PAY)
    task.make(MAIL)
    task.resolve("not_done")
    assert task.make(PAY) == "Send"


def test_a_failure_of_an_older_journal_is_not_tried_again_before_the_effect_that_followed_it(task):
    task.make(PAY, (Outcome.FAILED, {"status": 429}))
    task.make(MAIL)
    task.rerun()
    assert task.make(PAY) == "Hold"
    assert task.review()["effects"][0]["skipped"] == ["call-4 (POST mail/send)"]
    task.resolve("not_done")
    assert [task.make(PAY), task.make(effect("other/x")), task.end_turn()] == ["Send", "Send", "Close"]


def test_effects_that_differ_in_every_run_are_each_sent_only_on_an_operators_word(task):
    def run():
        verdicts = []
        for step in (PAY, MAIL):
            if "Hold" not in verdicts:
                key = f"{step.key} {task.number}"
                verdicts.append(task.make(step._replace(key=key, masked_key=key)))
        return verdicts

    assert run() == ["Send", "Send"]
    task.rerun()
    assert run() == ["Hold"]
    task.resolve("not_done")
    assert run() == ["Send", "Hold"]
    task.resolve("not_done")
    assert run() == ["Hold"]  # or it would pay a third time
    task.resolve("done")
    assert run() == ["Replay", "Hold"]
    task.resolve("not_done")
    assert (run(), task.end_turn()) == (["Replay", "Send"], "Close")


@pytest.mark.parametrize(("operation", "verdict"), [("shop/pay", "Hold"), ("shop/ship", "Send")])
def test_a_word_for_one_call_does_not_let_the_stopped_runs_effect_be_repeated(task, operation, verdict):
    task.rerun()
    assert task.make(PAY) == "Send"
    task.facts = {"owes_question": True}
    assert task.make(effect("shop/refund")) == "Hold"
    task.resolve("not_done")
    assert task.make(effect(operation)._replace(key="another", masked_key="another")) == verdict


def test_an_open_try_is_completed_although_a_later_effect_is_unused(task):
    task.send(KEYED)
    task.make(MAIL)
    task.rerun()
    assert task.make(KEYED) == "Send"


def test_no_effect_comes_before_an_answered_question(task):
    task.rerun(owes_question=True)
    assert task.make(PAY) == "Hold"


@pytest.mark.parametrize(("hours", "verdict"), [(0, "Send"), (1, "Hold")])
def test_a_key_is_trusted_only_for_as_long_as_targets_keep_it(task, hours, verdict):
    task.send(KEYED)
    task.now += KEY_TRUSTED_MS + hours
    task.rerun()
    assert task.make(KEYED) == verdict
    if verdict == "Hold":
        task.resolve("not_done")
        task.send(KEYED)
        task.rerun()
        assert task.make(KEYED) == "Send"


@pytest.mark.parametrize("retries", [False, True])
def test_a_resent_effect_that_is_turned_away_stays_in_doubt_until_a_retry_is_answered(task, retries):
    task.send(KEYED)
    task.rerun()
    task.make(KEYED, TURNED_AWAY)
    task.feed(on.Output())
    task.rerun()
    assert task.make(KEYED) == "failure"
    task.make(KEYED) if retries else None
    assert task.end_turn() == ("Close" if retries else "Hold")
    assert retries or task.review()["reason"] == "unknown_effect"


# --- 4. No turn ends without its effects -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("phase", "result", "verdict"), [("done", None, "Replay"), ("done", 7, "Replay"), ("not_done", None, "Send")]
)
def test_an_operator_says_whether_an_effect_that_was_left_out_stands(task, phase, result, verdict):
    task.make(PAY)
    task.rerun()
    assert (task.end_turn(), task.review()["effects"][0]["happened"]) == ("Hold", True)
    task.resolve(phase, result)
    assert [task.end_turn(), task.make(PAY)] == ["Close", verdict]


def test_a_run_that_is_being_given_up_cannot_end_without_its_effects_either(task):
    task.make(PAY)
    task.rerun(is_halting=True)
    assert (task.end_turn(), task.now) == ("Hold", 0)


def test_a_question_waits_only_for_the_effects_before_its_answer(task):
    task.make(PAY)
    task.append({}, Kind.INPUT)
    task.make(MAIL)
    task.rerun()
    task.make(PAY)
    assert [task.end_turn(is_question=True, answers=0), task.end_turn()] == ["Close", "Hold"]


@pytest.mark.parametrize("kind", [Kind.INPUT, Kind.STEP])
def test_a_run_that_begins_later_need_not_make_the_effects_before(task, kind):
    task.send(KEYED)
    task.append({"state": 1}, kind)
    task.rerun(from_turn=kind is Kind.INPUT)
    assert [task.make(MAIL), task.end_turn()] == ["Send", "Close"]


def test_an_agent_may_skip_the_effects_that_it_reports_itself(task):
    for phase, step in (("intended", PAY), ("done", MAIL)):
        task.append({"receipts": [{"step": "pay", "phase": phase}]}, Kind.STEP)
        task.make(step)
    task.rerun()
    assert [each.label for each in task.history.unused_effects()] == [MAIL.label]
    task.history.waive(lambda target: target != "mail")
    assert task.end_turn() == "Close"


def test_the_list_of_calls_shows_a_replayed_failure_as_one(task):
    task.make(PAY, TURNED_AWAY)
    task.feed(on.Output())
    task.rerun()
    task.make(PAY)
    entries = [
        Entry(at, NO_FENCE, kind, 0, "", "", "", write(body)) for at, (kind, body, _) in enumerate(task.entries, 1)
    ]
    assert [(row.source, row.status, row.problem) for row in CallLog(entries, None).rows] == [
        ("live", 429, ""),
        ("replayed", 429, ""),
    ]


# --- Effects of unknown origin -----------------------------------------------------------------------------------


def choose(tasks, step, recipients=None, waited_ms=0):
    candidates = [Candidate(str(id(each)), each.history, on.Facts(0, 0, 0, **each.facts)) for each in tasks]
    choice = unknown_origin.choose({} if recipients is None else recipients, candidates, step, waited_ms)
    return tasks[candidates.index(choice)] if isinstance(choice, Candidate) else choice


@pytest.mark.parametrize(
    ("step", "policy", "choice"),
    [(PAY, "send", Choice.WAIT), (MAIL, "review", Choice.WAIT), (MAIL, "send", Choice.SEND)],
)
def test_an_effect_of_unknown_origin_waits_for_every_run_that_is_behind(task, step, policy, choice):
    task.make(PAY)
    task.rerun(policy=on.Policy(policy))
    assert choose([Task(), task], step) is choice


def test_an_effect_of_unknown_origin_that_may_be_a_repeat_is_held(task):
    task.make(PAY)
    task.rerun()
    assert choose([task], PAY, waited_ms=unknown_origin.WAIT_MS + 1) is Choice.HOLD
    task.feed(on.Suspected(request := on.Request(PAY)))
    assert task.carry_on(request) == "Hold"


@pytest.mark.parametrize("phase", ["done", "not_done"])
def test_an_operators_word_answers_or_allows_one_effect_of_unknown_origin(phase):
    tasks, recipients = [Task(), Task()], {}
    for each in tasks:
        each.append(unknown_origin.intent("task", 1, 2, PAY, "origin"))
        each.resolve(phase)
    assert choose(tasks, PAY, recipients) == (tasks[0] if phase == "done" else Choice.SEND)
    assert choose(tasks[1:], PAY, recipients) is Choice.SEND
