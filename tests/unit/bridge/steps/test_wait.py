from math import inf

import pytest

from bridge.journal import Kind
from bridge.steps.actions import Progress
from bridge.steps.kinds.wait import STALLED_ASKS, WaitOrder, Waits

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


def test_no_wait_ends_early_after_work_that_has_run_again():
    run = Rerun(at3=[begin("a"), ["a", True]])
    run.begin()
    assert run.rests(has_redone=True) is None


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


def test_a_heartbeat_goes_on_from_its_last_beat():
    run = Rerun(at3=[begin("a"), ["a", True], begin("b")], at9=[["b", True], begin("c")])
    run.end(run.begin())
    run.end(run.begin(asked_at=4))
    assert run.new == []


@pytest.mark.parametrize(
    ("first", "again", "places"),
    [
        ("intent:1 answer:1 intent:3 answer:3", "waits replayed:1 waits replayed:3 waits", [1, 3, 10]),
        ("intent:1 intent:2 answer:1 answer:2", "replayed:1 waits replayed:2", [4]),
        ("intent:1 answer:1", "waits intent:5 waits replayed:1", [4, 6]),
        ("intent:1 answer:1", "waits run replayed:1", [4]),
    ],
    ids=["in a row", "after an outcome", "before a new step", "cut by a kill"],
)
def test_the_waits_of_a_replay_are_placed_before_the_step_that_followed(first, again, places):
    order, entries = WaitOrder(), []
    for position, word in enumerate(f"{first} run {again}".split(), 1):
        phase, _, call = word.partition(":")
        if phase == "run":
            order.apply(position, Kind.BOUND, {"fresh": True})
        elif phase == "waits":
            order.apply(position, Kind.CALL, {"phase": "values", "waits": []})
            entries.append((position, []))
        else:
            order.apply(position, Kind.CALL, {"phase": phase, "call": int(call)})
    assert [place for place, _ in order.reordered(entries)] == places
