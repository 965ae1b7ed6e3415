from math import inf

import pytest

from bridge.step_kinds import COMMANDS
from bridge.steps import inputs as on
from bridge.steps.actions import Progress
from bridge.steps.kinds.wait import QUIET_MS, STALLED_ASKS, Waits
from tests.unit.bridge.steps.transcripts import Task, effect, read

LATE = 1_000_000


def begin(name, site="poll", length_ms=5000, at_ms=0):
    return [name, site, length_ms, at_ms]


class Rerun:
    """Numbers a re-run's events as the hook does, and keeps those that would be journalled."""

    def __init__(self, **entries):
        self.waits = Waits(2, [(int(at.removeprefix("at")), each) for at, each in entries.items()])
        self.count, self.pending, self.new = 0, [], []

    def _note(self, event, asked_at=0):
        self.count += 1
        self.new += self.waits.note({str(self.count): event}, asked_at)

    def begin(self, site="poll", length_ms=5000, asked_at=0):
        self._note([site, length_ms, LATE], asked_at)
        self.pending.append(str(self.count))
        return str(self.count)

    def end(self, number, *, is_served=True):
        self.pending.remove(number)
        self._note([int(number) if is_served else -int(number)])

    def rests(self, wall_ms=LATE, *, is_idle=True, **progress):
        return self.waits.rests(self.pending, Progress(**progress), wall_ms, is_idle=is_idle)

    def held(self, **progress):
        return self.waits.held(self.pending, Progress(**progress))


def test_a_first_run_journals_each_event_once_and_ignores_malformed_ones():
    waits = Waits(1)
    events = {"2": [1], "1": ["poll", 5000, 7], "x": [1], "3": ["poll"], "4": 4, "9" * 16: [1]}
    assert waits.note(events, 0) == [begin("1.1", at_ms=7), ["1.1", True]]
    assert waits.note(events | {"5": ["poll", 60, 8], "6": [-5]}, 0) == [
        begin("1.5", "poll", 60, 8),
        ["1.5", False],
    ]
    assert (waits.longest_ms, waits.rests(["1"], Progress(), LATE, is_idle=True)) == (0, None)


def test_a_served_wait_ends_once_the_steps_before_its_end_are_repeated():
    run = Rerun(at3=[begin("1.1")], at6=[["1.1", True]])
    assert run.rests() == {}  # it has yet to begin
    number = run.begin()
    assert (run.waits.longest_ms, run.rests(due_at=5), run.rests(due_at=7)) == (5000, {}, {number: 0})
    run.end(number)
    assert (run.new, run.rests()) == ([], None)


def test_a_wait_is_held_until_all_before_its_end_is_repeated():
    begun = [begin(f"1.{number}", site) for number, site in enumerate(("first", "second", "cancelled", "cut"), 1)]
    run = Rerun(at3=begun, at6=[["1.1", True], ["1.2", True], ["1.3", False]])
    first, second, cancelled, cut, _ = map(run.begin, ("first", "second", "cancelled", "cut", "new"))
    assert (run.held(due_at=5), run.held(due_at=7)) == ([first, second, cancelled, cut], [second, cancelled, cut])
    run.end(first)
    run.end(second)
    assert (run.held(due_at=7), run.held()) == ([cancelled, cut], [])


def test_no_wait_is_held_after_a_live_step_or_while_the_replay_stands_still():
    run = Rerun(at3=[begin("1.1")], at6=[["1.1", True]])
    number = run.begin()
    assert (run.held(due_at=4, has_sent=True), run.held(due_at=4, has_redone=True)) == ([], [number])
    assert Progress(due_at=4).is_behind > (Progress().is_behind or Progress(due_at=4, has_sent=True).is_behind)
    assert [run.held(due_at=4) for _ in range(STALLED_ASKS + 1)] == [*[[number]] * STALLED_ASKS, []]


@pytest.mark.parametrize(("due_at", "is_held_again"), [(4, False), (0, True)])
def test_a_step_that_the_rerun_leaves_out_stalls_it_only_once(due_at, is_held_again):
    run = Rerun(at3=[begin("1.1")], at9=[["1.1", True]])
    number = run.begin()
    for _ in range(STALLED_ASKS + 1):
        run.held(due_at=due_at)
    assert run.held(due_at=due_at, asked_at=5) == [number] * is_held_again
    assert run.held(due_at=6, asked_at=5) == [number]


def test_served_waits_end_in_their_recorded_order():
    run = Rerun(at3=[begin("a", "long"), begin("b", "short"), ["b", True], begin("c", "short"), ["a", True]])
    long, short = run.begin("long"), run.begin("short")
    assert run.rests() == {short: 0}
    run.end(short)
    assert run.rests() == {}  # the next beat began before the long wait ended
    run.begin("short")
    assert run.rests() == {long: 0}


def test_a_wait_that_the_rerun_never_begins_holds_the_others_only_for_a_moment():
    run = Rerun(at3=[begin("a"), begin("b", "cleaner"), ["a", True]])
    number = run.begin()
    assert [run.rests(LATE - each, is_idle=False) for each in (9 * QUIET_MS, QUIET_MS, 0)] == [{}] * 3
    assert [run.rests(LATE + each) for each in (0, QUIET_MS, QUIET_MS)] == [{}, {}, {number: 0}]


def test_a_wait_without_a_recording_holds_the_served_ones_of_its_site():
    run = Rerun(at3=[begin("a"), ["a", True]])
    served, stray = run.begin(), run.begin()
    assert run.rests() == {}
    run.end(stray)
    assert (run.rests(), run.new) == ({served: 0}, [begin("2.2", at_ms=LATE), ["2.2", True]])


def test_a_command_gets_a_moment_to_win_its_race_again():
    run = Rerun(at3=[begin("a"), ["a", True]])
    number, given = run.begin(), {"given_ms": 1, "given_target": COMMANDS}
    assert [run.rests(LATE + each, **given) for each in (0, QUIET_MS)] == [{}, {number: 0}]


def test_no_wait_ends_early_after_work_that_has_run_again():
    run = Rerun(at3=[begin("a"), ["a", True]])
    run.begin()
    assert run.rests(has_redone=True) is None


def test_a_time_out_that_did_not_fire_keeps_its_length_and_the_outage_does_not_count_within_it():
    run = Rerun(at3=[begin("a", "limit"), begin("b", length_ms=4000), ["a", False]])
    limit, cut = run.begin("limit"), run.begin(length_ms=4000)
    assert run.rests() == {cut: 4000}
    run.end(limit, is_served=False)
    assert (run.rests(), run.new) == ({cut: 0}, [])


@pytest.mark.parametrize(("wall_ms", "rest_ms"), [(2000, 3000), (LATE, 0)])
def test_a_cut_wait_lasts_for_its_rest_after_the_replay(wall_ms, rest_ms):
    run = Rerun(at3=[begin("a")])
    number = run.begin()
    assert (run.rests(wall_ms, due_at=9), run.rests(wall_ms)) == ({}, {number: rest_ms})
    run.end(number)
    assert run.new == [["a", True]]


def test_the_outage_ends_a_sleep_but_not_the_time_out_around_it():
    run = Rerun(at3=[begin("a", "limit", 60_000), begin("b")])
    limit, sleep = run.begin("limit", 60_000), run.begin()
    assert run.rests() == {limit: 55_000, sleep: 0}


@pytest.mark.parametrize("progress", [{"has_sent": True}, {"unseen_at": inf}])
def test_the_outage_does_not_fire_the_time_out_of_a_live_step(progress):
    run = Rerun(at3=[begin("a")])
    number = run.begin()
    assert run.rests(asked_ms=1000, **progress) == {number: 4000}


def test_the_agent_gets_a_moment_to_cancel_the_time_out_of_its_last_step():
    run = Rerun(at3=[begin("a")])
    number = run.begin()
    assert [run.rests(LATE + each, given_ms=1) for each in (0, QUIET_MS)] == [{}, {number: 0}]


def test_a_later_run_may_serve_a_wait_that_an_earlier_one_cancelled():
    run = Rerun(at3=[begin("a"), ["a", False], ["a", True], ["a", False], ["unknown", True]])
    number = run.begin()
    assert run.rests() == {number: 0}


def test_a_wait_from_before_a_repeated_step_is_left_out():
    """The re-run has no pause before the retry of a call, since it is given the retry's answer at once."""
    run = Rerun(at3=[begin("a"), ["a", True]], at7=[begin("b", length_ms=1)], at9=[begin("c")])
    run.end(run.begin(asked_at=4))
    assert run.new == [["b", True]]


def test_a_heartbeat_goes_on_from_its_last_beat():
    run = Rerun(at3=[begin("a"), ["a", True], begin("b")], at9=[["b", True], begin("c")])
    run.end(run.begin())
    run.end(run.begin(asked_at=4))
    assert run.new == []


def test_parallel_waits_of_one_site_match_by_their_length():
    run = Rerun(at3=[begin("a"), begin("b", length_ms=70), ["b", True]])
    short, _ = run.begin(length_ms=70), run.begin()
    assert run.rests() == {short: 0}


def progress_of(task, answers=None):
    return task.machine.progress(on.Facts(task.now, task.now, len(task.entries) + 1), answers)


def test_the_machine_tells_how_far_a_rerun_has_come():
    task = Task()
    task.now = 5
    for step in (read("a"), effect(COMMANDS)):
        task.make(step)
    task.rerun()
    assert progress_of(task) == Progress(due_at=2)
    task.make(read("a"))
    assert (progress_of(task).asked_at, progress_of(task).given_ms) == (2, 5)
    task.make(effect(COMMANDS))
    assert (progress_of(task).due_at, progress_of(task).given_target) == (inf, COMMANDS)
    task.make(read("new"))
    assert (progress_of(task).has_sent, progress_of(task).has_redone) == (True, False)


def test_a_step_that_is_sent_again_is_work_that_has_run_again():
    task = Task()
    task.send(read("a"))
    task.rerun()
    assert progress_of(task).unseen_at == inf
    task.make(read("a"))
    assert progress_of(task).has_redone
