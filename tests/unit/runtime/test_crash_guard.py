"""The re-runs that a launched agent gets side by side."""

from dataclasses import replace
from unittest.mock import MagicMock

from bridge.lifecycle.recovery import DeadLetter, Resume, Wait
from bridge.lifecycle.restarts import ALONE_MAX_S
from sidecar.base.config import Config
from sidecar.runtime.environment import Environment
from sidecar.runtime.recovery.crashes import FORGET_S, RECHECK_MS, CrashGuard

RERUN, HELD, NO_AGENT = Resume(0, 5), Wait("last_attempt", RECHECK_MS), Wait("no_agent")


def guarded(parents=()):
    """Returns a function that asks a new guard about a task, and that guard's clock. Tasks age in that order."""
    clock = MagicMock(**{"monotonic.return_value": 1, "wall_ms.return_value": 1})
    config = replace(Config(), command=("agent",), takeover=replace(Config().takeover, attempts_max=30))
    guard = CrashGuard(Environment(config, clock, MagicMock()), lambda _: True, parents.__contains__)
    began = {}

    def review(task, charged, stalled=1, decision=RERUN):
        handoff = MagicMock(task_id=task, charged=charged, stalled=stalled)
        return guard.review(decision, handoff, [MagicMock(at=began.setdefault(task, len(began)))])

    return review, clock


def test_a_last_attempt_waits_for_another_unless_that_waits_for_a_child():
    review, _ = guarded(parents := set())
    assert (review("parent", 29), review("child", 29), review("other", 1)) == (RERUN, HELD, HELD)
    parents.add("parent")
    assert (review("child", 29), review("sibling", 29)) == (RERUN, HELD)


def test_tasks_that_make_progress_run_together_and_a_newer_suspect_follows_them():
    review, clock = guarded()
    assert (review("one", 20), review("two", 20, 2), review("suspect", 4, 4)) == (RERUN, RERUN, HELD)
    clock.monotonic.return_value += ALONE_MAX_S
    assert (review("suspect", 4, 4), review("guilty", 5, 5)) == (RERUN, DeadLetter("attempts"))


def test_no_newer_rerun_passes_a_suspect():
    review, _ = guarded()
    assert review("suspect", 3, 3, NO_AGENT) == NO_AGENT
    assert (review("newer", 1), review("suspect", 3, 3), review("newer", 1)) == (HELD, RERUN, HELD)


def test_a_suspect_that_has_gone_elsewhere_loses_its_place():
    review, clock = guarded()
    review("suspect", 3, 3, NO_AGENT)
    clock.monotonic.return_value += FORGET_S
    assert review("newer", 1) == RERUN


def test_a_long_suspect_keeps_only_a_last_attempt_waiting():
    review, clock = guarded()
    assert (review("long", 3, 3), review("suspect", 3, 3), review("last", 4, 4)) == (RERUN, HELD, HELD)
    clock.monotonic.return_value += ALONE_MAX_S
    assert (review("suspect", 3, 3), review("last", 4, 4)) == (RERUN, HELD)
