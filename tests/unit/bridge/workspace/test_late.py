"""Which changes between two turns are the first one's late writes, and how long a replay waits for them."""

import pytest

from bridge.workspace.late import WRITES_MAX, LateWrites, are_made, has_followed, longest_wait_s
from bridge.workspace.tree import Node
from bridge.workspace.turns import edits_of
from tests.unit.bridge.workspace.journals import Journal, tree

MS, ENDED = 10**6, 10**15
NONE = LateWrites(0, {})


def written(**delays_ms):
    return {path: Node(0o100644, ENDED + delay * MS) for path, delay in delays_ms.items()}


def after(known, task, files, pause_ms=60_000):
    return known.after_pause(task, files, ENDED, ENDED + pause_ms * MS)


def test_only_a_change_soon_after_a_turn_is_its_late_write():
    files = written(in_turn=-1, answer=700, by_a_person=10_001, LOG=900)

    assert after(NONE, "a", files).members("a", files) == {"late_ms": 700, "late": ["answer"]}
    assert after(NONE, "a", files, pause_ms=600).members("a", files) == {}


def test_a_file_that_another_task_has_changed_since_is_no_late_write():
    late = after(after(NONE, "a", written(own=5, shared=5, edited=5, gone=5)), "b", written(shared=6))

    assert late.members("a", written(own=5, shared=6, edited=7)) == {"late": ["own"]}


@pytest.mark.parametrize(("pause_ms", "delay_ms"), [(1000, 700), (1400, 0)])
def test_only_a_long_pause_shows_that_the_agent_no_longer_writes_late(pause_ms, delay_ms):
    assert after(LateWrites(700, {}), "a", {}, pause_ms).delay_ms == delay_ms


def test_the_oldest_late_writes_are_forgotten():
    late = after(after(NONE, "a", written(old=1)), "b", written(**{f"f{each}": 1 for each in range(WRITES_MAX)}))

    assert {task for task, _ in late.files.values()} == {"b"}


def test_a_replay_makes_a_late_write_again():
    journal = Journal({"history": "1"})
    journal.snapshot({"history": "12"}, ends="")
    today = tree({"history": "123", "answer": "3"})

    assert edits_of(journal.history, today)[1:] == ({"history"}, {"history", "answer"})
    assert edits_of(journal.history, today, ["history", "answer"])[1:] == ({"history", "answer"}, set())


def test_a_replay_waits_until_the_files_have_their_sizes():
    journal = Journal({})
    journal.snapshot({"history": "12"}, begins="", late=["history"], late_ms=500)
    task = journal.history

    assert [are_made(task, {}, tree(each)) for each in ({}, {"history": "1"}, {"history": "ab"})] == [
        False,
        False,
        True,
    ]
    assert longest_wait_s(task) == 2
    assert not are_made(Journal({}).history, {}, {})


def test_a_replay_waits_for_a_late_write_that_keeps_the_size():
    journal = Journal({})
    journal.snapshot({"count": "2", "touched": "x"}, begins="", late=["count", "touched"], late_ms=500)
    ended = tree({"count": "1", "touched": "x"})

    assert not are_made(journal.history, ended, ended)
    assert are_made(journal.history, ended, tree({"count": "2", "touched": "x"}))


@pytest.mark.parametrize(("pause_ms", "expected"), [(400, False), (600, True)])
def test_a_task_that_begins_at_once_gets_the_late_writes_itself(pause_ms, expected):
    previous, task = Journal({}).history, Journal({}).history
    task.snapshots = {at: each._replace(at=each.at + pause_ms) for at, each in previous.snapshots.items()}
    task.late_ms = 500

    assert has_followed(previous, task) == expected
