"""Which changes between two turns are the first one's late writes, and how long a replay waits for them."""

from bridge.workspace.late import LateWrites, are_made, longest_wait_s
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
