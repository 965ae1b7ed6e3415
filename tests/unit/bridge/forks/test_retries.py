"""What the retry of a dead letter inherits, and what the step machine then decides."""

import json

from bridge.forks.retries import RetryCopy, effects_unknown_to
from bridge.journal import Kind
from tests.unit.bridge.forks.test_copies import FIRST, IDS, Task, call

PAY, SHIP, MAIL, STATUS, ASK = (
    call("/pay"),
    call("/ship"),
    call("/mail"),
    call("/status", "GET"),
    call("/ask", "GET"),
)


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


def test_a_retry_draws_the_old_values_for_its_effects_and_new_ones_for_the_calls_that_go_live():
    task = Task()
    for name, request, status in (("old", PAY, 200), ("new", SHIP, 422)):
        task.add(phase="values", run=1, process="a.1", clocks={name: 1})
        task.made(request, status, sealed=name)
    bodies = retried(retried(task)).bodies()
    assert [each["clocks"] for each in bodies if "clocks" in each] == [{"old": 1}]
    assert [each["sealed"] for each in bodies if "sealed" in each] == ["old"]


def test_an_effect_that_may_have_happened_is_owed_and_needs_a_review():
    task = Task()
    task.begin(MAIL)
    failed(task, PAY, 500)
    retry = retried(task)
    assert (fates(retry, MAIL, PAY), owed(retry)) == (["review"] * 2, ["mail", "pay"])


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
