"""What the retry of a dead letter inherits, and what the step machine then decides."""

import json

import pytest

from bridge.calls.stored.ledger import CallLedger
from bridge.forks.retries import RetryCopy, effects_unknown_to
from bridge.journal import Kind
from bridge.steps.history import KEY_TRUSTED_MS, History
from bridge.steps.model import Outcome
from tests.unit.bridge.forks.test_copies import FIRST, IDS, Task, call, numbered

PAY, SHIP, MAIL, STATUS, ASK = (
    call("/pay"),
    call("/ship"),
    call("/mail"),
    call("/status", "GET"),
    call("/ask", "GET"),
)
LATER_MS = 10 * KEY_TRUSTED_MS


def retried(task):
    retry = Task()
    retry.drafts = [(Kind.VOTERS, b"{}")] * (FIRST - 1) + RetryCopy(task.original).drafts(FIRST, IDS, {})
    return retry


def failed(task, request, status, **more):
    """Adds a failure that the run went on from."""
    number = task.begin(request, **more)
    task.add(
        phase="failed", call=number, status=status, ends="returned", **{"unknown": True} if status == 500 else {}
    )
    task.add(phase="followed", call=number)


def rejected(task, request, status, **more):
    task.made(request, status, **more)


def fates(task, *requests):
    """Returns what a run gets for each request: the recorded status, "review" or "live"."""
    history, found = task.playback(), []
    for request in requests:
        earlier = history.take(request)
        if earlier is not None and history.may_replay(earlier):
            found.append(json.loads(task.drafts[earlier.outcome_at - 1][1])["status"])
        else:
            found.append("review" if earlier is not None and history.needs_review(earlier) else "live")
    return found


def owed(task):
    return [each.label.partition("/")[2] for each in task.playback().unused_effects()]


@pytest.mark.parametrize(("fail", "status"), [(failed, 429), (failed, 503), (rejected, 402), (rejected, 422)])
def test_a_failure_is_replayed_if_an_effect_followed_it_and_otherwise_goes_live(fail, status):
    task = Task()
    fail(task, call("/pay", card=1), status)
    task.made(call("/pay", card=2))
    fail(task, SHIP, status)
    for _ in range(3):
        task = retried(task)
        assert fates(task, call("/pay", card=1), call("/pay", card=2), SHIP) == [status, 200, "live"]
        assert owed(task) == ["pay"]
    assert owed(task.fork()) == []


def test_a_fork_replays_the_failures_before_its_step_only():
    task = Task()
    failed(task, PAY, 429)
    failed(task, SHIP, 503)
    step = task.made(ASK)
    failed(task, MAIL, 500)
    assert fates(task.fork(step), PAY, SHIP, MAIL) == [429, 503, "review"]


def test_a_rejection_beside_a_parallel_effect_goes_live_without_its_key():
    task = Task()
    ship = task.begin(SHIP)
    task.made(PAY)
    task.add(phase="answer", call=ship, status=422, text="no", headers=[])
    found = retried(task).playback().take(SHIP)
    assert (found.outcome, found.effect, found.idempotency_key) == (Outcome.FAILED, "once", "")


def test_a_retry_draws_the_old_values_for_its_effects_and_new_ones_for_the_calls_that_go_live():
    task = Task()
    for name, request, status in (("old", PAY, 200), ("new", SHIP, 422)):
        task.add(phase="values", run=1, process="a.1", clocks={name: 1})
        task.made(request, status, sealed=name)
    bodies = retried(retried(task)).bodies()
    assert [each["clocks"] for each in bodies if "clocks" in each] == [{"old": 1}]
    assert [each["sealed"] for each in bodies if "sealed" in each] == ["old"]


def test_after_an_open_failure_reads_go_live_and_paid_answers_are_optional():
    task = Task()
    task.made(PAY)
    task.made(call("/before", "GET"))
    failed(task, SHIP, 503)
    task.add(phase="answer", call=task.begin(STATUS), status=200, text="not shipped", headers=[])
    task.made(ASK)
    history = (retry := retried(task)).playback()
    assert fates(retry, call("/before", "GET"), STATUS, ASK) == [200, "live", 200]
    assert [history.expects(history.find(each).call) for each in (call("/before", "GET"), ASK)] == [True, False]


def test_a_failure_that_a_later_try_overcame_leaves_the_reads_after_it():
    task = Task()
    failed(task, ASK, 429)
    task.made(ASK)
    task.add(phase="answer", call=task.begin(STATUS), status=200, text="", headers=[])
    assert fates(retried(task), ASK, STATUS) == [200, 200]


def test_an_effect_that_may_have_happened_is_owed_and_needs_a_review():
    task = Task()
    task.begin(MAIL)
    failed(task, PAY, 500)
    retry = retried(task)
    assert (fates(retry, MAIL, PAY), owed(retry)) == (["review"] * 2, ["mail", "pay"])


def test_an_idempotent_effect_keeps_its_key_and_the_age_of_that_key():
    task = Task()
    task.begin(PAY, effect="idempotent", idempotency_key="k")
    task.begin(SHIP, effect="idempotent", child={"group": ""})
    task.begin(MAIL, effect="idempotent", origin="o")
    entries = [each._replace(at=5) for each in numbered(task.drafts)]
    task.drafts = RetryCopy(type(task.original)(entries)).drafts(1, IDS, {})
    retry, history, ledger = retried(task), History(1), CallLedger()
    assert fates(retry, PAY, SHIP, MAIL) == ["live", "review", "review"]
    for entry in numbered(retry.drafts):
        history.apply(entry.seq, entry.kind, json.loads(entry.body), LATER_MS)
    assert [history.key_is_forgotten("k", 5 + KEY_TRUSTED_MS + ms) for ms in (0, 1)] == [False, True]
    ledger.apply(retry.bodies()[0])
    assert ledger.affected == {"shop"}


def test_the_retry_of_a_fork_owes_only_what_that_fork_has_used_or_made():
    task = Task()
    task.made(PAY)
    task.made(MAIL)
    fork = task.fork()
    fork.add(phase="replayed", call=fork.playback().take(PAY).call, run=1)
    fork.made(SHIP, idempotency_key="own")
    retry = retried(fork)
    assert (owed(retry), fates(retry, PAY, MAIL, SHIP)) == (["pay", "ship"], [200] * 3)


def test_an_effect_that_an_operator_has_waived_is_not_owed():
    task = Task()
    task.hold(MAIL, task.made(PAY), 2, "not_done")
    assert owed(retried(task)) == []


def test_of_a_relative_only_the_effects_that_the_dead_letter_lacks_are_copied():
    task = Task()
    task.made(PAY)
    fork = task.fork()
    task.made(SHIP)
    assert [each.label for each in effects_unknown_to(fork.original, task.original).kept.values()] == [SHIP.label]
