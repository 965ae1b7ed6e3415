"""The times of directories and links."""

from __future__ import annotations

from bridge.workspace.history import MODEL, ROWS, snapshot_bodies
from bridge.workspace.times import fitting, newer
from tests.unit.bridge.workspace.journals import Journal, tree


def test_times_are_stored_in_pieces_and_add_up_over_snapshots_and_calls():
    files = {f"{number}%/": "" for number in range(5 * ROWS)}
    journal, times = Journal(files), dict.fromkeys(["", *tree(files)], 1)
    assert journal.history.times(journal.start) == {}
    bodies = snapshot_bodies(journal.start, tree({"a": "1"}), {"directory": "here"}, newer({}, times))
    position = [journal.add(each) for each in bodies][-1]
    assert len(bodies) > 2
    assert journal.history.times(position) == times

    point = journal.intent(files | {"a": "2"}, MODEL, times=newer(times, times | {"7%": 2}))
    assert journal.history.snapshots[point.before].times == {}
    assert journal.history.fitting_times(point.before, tree(files | {"a": "2"}), point.times) == times | {"7%": 2}


def test_a_directory_with_other_names_in_it_keeps_its_own_time():
    recorded = {"edited/": "", "edited/a": "1", "grown/": "", "shrunk/": "", "shrunk/a": "1", "same/": ""}
    current = {"edited/": "", "edited/a": "2", "grown/": "", "grown/a": "1", "shrunk/": "", "same/": ""}
    times = dict.fromkeys(["", "edited", "grown", "shrunk", "same", "gone"], 1)
    assert [*fitting(times, tree(recorded), tree(current))] == ["", "edited", "same"]
