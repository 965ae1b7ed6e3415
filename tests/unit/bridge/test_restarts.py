"""When a launched agent is restarted."""

from dataclasses import replace

import pytest

from bridge.journal import Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle.attempts import Headway
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.restarts import (
    FAILED_STARTS_MAX,
    IdleExits,
    Lifetime,
    Rerun,
    Restarts,
    Role,
    crashes_suffered,
    must_run_alone,
)


def test_a_kill_during_the_first_start_is_retried_but_not_for_ever():
    restarts = Restarts()
    delays = [restarts.after_exit(None, killed=True) for _ in range(FAILED_STARTS_MAX)]
    assert delays == [0, 0.1, 0.2, 0.4, 0.8, 1.6, None]


@pytest.mark.parametrize(("killed", "most"), [(False, 30), (True, 2)])
def test_an_agent_that_keeps_dying_early_is_restarted_ever_later(killed, most):
    restarts = Restarts()
    delays = [restarts.after_exit(0.5, killed=killed) for _ in range(2000)]
    assert delays[:3] == [0, 0.1, 0.2]
    assert delays == sorted(delays)
    assert delays[-1] == most


def entry(kind, at, **body):
    return Entry(1, None, kind, at, "", "", "", write(body))


@pytest.mark.parametrize(
    ("bound_at", "loss", "crashes"),
    [
        (15, {"reason": "agent_gone"}, 1),
        (25, {"reason": "agent_gone"}, 0),
        (15, {"reason": "agent_gone", "unsent": True}, 0),
        (15, {"reason": "operator"}, 0),
    ],
    ids=["crashed", "killed", "never sent", "moved"],
)
def test_a_crash_counts_for_the_runs_that_it_ended_however_late_that_is_noted(bound_at, loss, crashes):
    journal = [entry(Kind.BOUND, bound_at), entry(Kind.EVENT, bound_at), entry(Kind.ORPHANED, 35, **loss)]
    assert crashes_suffered(journal, [Lifetime(10, 20), Lifetime(30, 40)]) == crashes


@pytest.mark.parametrize(
    ("left", "strikes", "is_alone"), [(1, 1, True), (2, 1, False), (3, 2, False), (2, 3, True)]
)
def test_a_last_attempt_or_a_suspect_runs_without_other_reruns(left, strikes, is_alone):
    assert must_run_alone(left, strikes) is is_alone


RUN, EVENT, REWOUND = (Kind.BOUND, {"fresh": True}), (Kind.EVENT, {}), (Kind.REWOUND, {})
ANSWER, REPLAYED = ((Kind.CALL, {"phase": each}) for each in ("answer", "replayed"))
FIRST_STEP, NEXT_STEP = ((Kind.STEP, {"state": each}) for each in (1, 2))
SECOND_RUNS = {
    "nothing": ([], False),
    "a replay": ([REPLAYED, REPLAYED], False),
    "a further call": ([REPLAYED, REPLAYED, ANSWER], True),
    "another call": ([REPLAYED, ANSWER], False),
    "a further event": ([EVENT], True),
    "other events": ([REWOUND, EVENT, REWOUND, EVENT], False),
    "more other events": ([REWOUND, EVENT, REWOUND, EVENT, EVENT], True),
    "the same checkpoint": ([FIRST_STEP], False),
    "a new checkpoint": ([NEXT_STEP], True),
    "a message": ([(Kind.INPUT, {})], True),
}


@pytest.mark.parametrize(("second", "is_progress"), SECOND_RUNS.values(), ids=SECOND_RUNS)
def test_only_a_run_that_gets_further_makes_progress(second, is_progress):
    headway = Headway()
    for charged, run in enumerate([[FIRST_STEP, EVENT, ANSWER, EVENT, ANSWER], second], 1):
        for kind, body in (RUN, *run):
            headway.apply(entry(kind, 0)._replace(body_hash=str(body)), body, charged)
    assert headway.charged_before == is_progress


def ends(exits, *, role=Role.AGENT, status=1, served_s=3.0, killed=False, had_task=False):
    return exits.ends_keeper(role, status, served_s, killed=killed, had_task=had_task)


def test_the_third_quick_crash_without_a_task_is_left_to_the_engine():
    exits = IdleExits()
    assert [ends(exits) for _ in range(3)] == [False, False, True]


def test_success_is_final_unless_a_task_was_at_work():
    assert (ends(IdleExits(), status=0), ends(IdleExits(), status=0, had_task=True)) == (True, False)


def test_the_runs_since_the_last_progress_count_as_stalled():
    handoff = replace(Handoff.absent("t"), attempts=7, headway=Headway(charged_before=4))
    assert handoff.stalled == 3


def test_the_older_rerun_goes_first_and_is_in_the_way_only_for_a_while():
    suspect, newer = Rerun((1, "a"), True, False, 0), Rerun((2, "b"), False, False, 0)
    assert (newer.yields_to(suspect), suspect.yields_to(newer)) == (True, False)
    assert [newer.waits_for(suspect, now_s) for now_s in (1, 1000)] == [True, False]
    assert newer.waits_for(Rerun((1, "a"), True, True, 0), 1000)
