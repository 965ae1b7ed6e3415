"""The state that a re-run's files are brought to, and when it is in doubt."""

import os
import random
import zlib

import pytest

from bridge.workspace.history import TOOL
from bridge.workspace.replay import TURN_END, FileReplay
from tests.unit.bridge.workspace.journals import Journal, read, tree


class Rerun:
    """Acts out a re-run. ``files`` are its directory."""

    def __init__(self, journal: Journal, start: int = 0) -> None:
        self.replay = FileReplay(journal.history, start or journal.start, read)
        self.files = dict(journal.history.tree(start or journal.start))
        self.unused = set(journal.history.points)

    def write(self, files: dict[str, str]) -> None:
        self.files = self.files | tree(files)

    def match(self, point, *, quiet=True, open_files=(), request="") -> dict:
        unused = self.unused.__contains__
        self.files = dict(self.replay.at_call(point, self.files, unused, quiet=quiet, request=request))
        self.unused.discard(point.call)
        if point.after:
            self.files = dict(self.replay.after_tool(point, self.files, open_files))
        return self.files

    def doubt(self, *, ends_tools=True, messages=1) -> str:
        return self.replay.doubt(self.files, self.unused.__contains__, ends_tools=ends_tools, messages=messages)


def test_drawn_content_and_drawn_names_become_the_recorded_ones():
    git = {".git/": "", ".git/objects/": ""}
    journal = Journal(git)

    def changes(digit: str) -> dict[str, str]:
        time, objects = f"171234567{digit}", f".git/objects/a{digit}/"
        commit = zlib.compress(f"commit 12\0at {time}".encode()).decode("latin-1")
        return {"log": time, f"out-{time}": "x", ".git/index": digit, objects: "", objects + digit * 38: commit}

    point, run = journal.model(git | changes("1")), Rerun(journal)
    run.write(changes("2"))
    assert run.match(point) == tree(git | changes("1"))
    run.write({"log": "more", ".git/index": "33"})
    assert run.doubt() == ""
    run.write({"out-1712345672": "the agent has kept its own name"})
    assert run.doubt().endswith(": out-1712345672")


@pytest.mark.parametrize(
    ("recorded", "own"),
    [
        ({"log": "1\n2\n3\n4\n"}, {"log": "1\n2\n3\n"}),
        ({"log": "1\n2\n3\n4\n"}, {"log": "1\n2\n3\n4\n5\n"}),
        ({"log": "b\n"}, {"log": "a\nb\n"}),
        ({"log": "large"}, {"log": "larger"}),
        ({"count": "1234"}, {"count": "1235"}),
        ({"part-001": "done"}, {"part-002": "done"}),
        ({"a1b2c3d4e5": "first"}, {"f6a7b8c9d0": "other"}),
    ],
)
def test_the_work_of_a_writer_that_is_ahead_or_behind_is_never_replaced(recorded, own):
    journal = Journal({})
    point, run = journal.model(recorded), Rerun(journal)
    run.write(own)
    assert run.match(point) == tree(own)


@pytest.mark.parametrize(
    ("request_", "is_restored", "is_doubted"),
    [("d/key", False, True), ("d/key", True, False), ("other", False, False)],
)
def test_a_replayed_tool_that_names_a_file_with_other_content_is_in_doubt(request_, is_restored, is_doubted):
    journal, recorded = Journal({"d/": ""}), {"d/": "", "d/key": "abc"}
    tool, model, run = journal.tool(recorded, recorded), journal.model(recorded), Rerun(journal)
    run.write({"d/key": "xyz"})
    run.match(tool, request=request_)
    if is_restored:
        assert run.match(model) == tree(recorded)
    assert run.replay.is_unconfirmed == bool(run.doubt()) == is_doubted


def test_a_writer_beside_the_calls_ends_with_its_own_lines_or_in_doubt():
    for seed in range(int(os.environ.get("WORKSPACE_SEEDS", "1000"))):
        check_writer(seed)


def check_writer(seed: int) -> None:
    def lines(count: int) -> dict[str, str]:
        return {"log": "".join(f"line {each}\n" for each in range(count))} if count else {}

    def write_until(count: int) -> None:
        nonlocal written
        for each in range(written, count):
            run.write({"log": (run.files["log"].content if "log" in run.files else "") + f"line {each}\n"})
        written = max(written, count)

    chance, journal, points, written = random.Random(seed), Journal({}), [], 0
    counts = sorted(chance.choices(range(7), k=8))
    for before, after in zip(counts[::2], counts[1::2], strict=True):
        is_tool = chance.random() < 0.5
        points.append(journal.tool(lines(before), lines(after)) if is_tool else journal.model(lines(before)))
    run = Rerun(journal)
    for point, count in zip(points[: chance.randint(1, 4)], sorted(chance.choices(range(7), k=4)), strict=False):
        write_until(count)
        run.match(point)
    write_until(6)
    assert run.doubt() or run.files == tree(lines(6)), seed


@pytest.mark.parametrize("own", [{"other": "1"}, {"kept": "2"}, {"log": "12345678"}, {"log/": ""}])
def test_a_change_that_the_snapshot_lacks_is_never_undone(own):
    journal = Journal({"kept": "1"})
    point, run = journal.model({"kept": "1", "log": "12"}), Rerun(journal)
    run.write({"log": "12"} | own)
    assert run.match(point) == tree({"kept": "1", "log": "12"} | own)
    assert run.doubt() == ""


@pytest.mark.parametrize(("marks", "quiet"), [({"busy": True}, True), ({"overlaps": True}, True), ({}, False)])
def test_nothing_is_restored_where_a_tool_was_or_is_at_work(marks, quiet):
    journal = Journal({})
    point, run = journal.model({"a": "1"}, **marks), Rerun(journal)
    assert run.match(point, quiet=quiet) == {}


def test_a_change_that_no_tool_has_made_yet_is_restored_but_must_not_be_repeated():
    journal = Journal({})
    points = [journal.model({"a": "1"}), journal.model({"a": "1", "b": "1"})]
    run = Rerun(journal)
    assert run.match(points[0]) == tree({"a": "1"})
    run.match(points[1])
    assert run.doubt() == ""
    run.write({"a": "11"})
    assert run.doubt().endswith(": a")


def test_a_repeated_change_is_corrected_by_the_next_recorded_model_call():
    journal = Journal({})
    tool, model = journal.tool({}, {"served": "1", "local": "1"}), journal.model({"served": "1", "local": "1"})
    run = Rerun(journal)
    run.match(tool)
    run.write({"local": "11"})
    assert run.match(model) == tree({"served": "1", "local": "1"})
    assert not run.replay.is_unconfirmed


def test_the_changes_of_a_tool_without_an_answer_are_not_made_twice():
    journal = Journal({})
    journal.intent({}, TOOL)
    tool, run = journal.tool({}, {"a": "1"}), Rerun(journal)
    run.match(tool)
    run.write({"a": "11"})
    run.replay.after_live_tool(run.files)
    assert run.doubt().endswith(": a")


@pytest.mark.parametrize(("log", "is_doubted"), [("built\ntested\n", False), ("built\nbuilt\ntested\n", True)])
def test_a_miss_with_the_files_of_the_recorded_call_is_not_in_doubt(log, is_doubted):
    journal = Journal({})
    first, tool = journal.model({}), journal.tool({}, {"log": "built\n"})
    journal.model({"log": "built\ntested\n"})
    run = Rerun(journal)
    run.match(first)
    run.match(tool)
    run.write({"log": log})
    assert bool(run.doubt()) == is_doubted


def test_a_miss_after_half_of_a_parallel_tools_work_is_in_doubt():
    journal = Journal({})
    first, tool = journal.model({}), journal.tool({}, {"index.lock": "1"})
    journal.model({"index": "1"})
    run = Rerun(journal)
    run.match(first)
    run.match(tool)
    assert run.doubt().endswith(": index.lock")


def test_tools_on_one_file_may_replay_in_any_order():
    journal = Journal({})
    first, second = journal.tool({}, {"a": "1"}), journal.tool({"a": "1"}, {"a": "12"})
    idle = journal.tool({"a": "12"}, {"a": "12"})
    run = Rerun(journal)
    assert run.match(second) == {}
    assert "do not fit" in run.doubt()
    assert run.match(first) == run.match(idle) == tree({"a": "12"})
    assert run.doubt() == ""


@pytest.mark.parametrize("next_step", ["match", "longer conversation", "end"])
def test_an_agent_that_resumes_by_itself_does_not_go_on_with_the_first_files(next_step):
    journal = Journal({})
    journal.model({})
    last, run = journal.model({"a": "1"}, messages=3), Rerun(journal)
    if next_step == "match":
        run.match(last)
    assert "skipped" in run.doubt(messages=TURN_END if next_step == "end" else 5)


def test_a_question_may_come_before_the_first_model_call():
    journal = Journal({})
    journal.snapshot({}, ends="")
    journal.snapshot({}, begins="answer")
    model = journal.model({})
    journal.snapshot({"a": "1"}, ends="answer")
    run = Rerun(journal)
    assert [run.replay.precedes_model_calls(turn) for turn in ("", "answer")] == [True, False]
    assert run.doubt(messages=0) == ""
    assert "skipped" in run.doubt(messages=TURN_END), "the call is still due in the next turn"
    run.match(model)
    assert not run.replay.precedes_model_calls("")


def two_turns():
    journal = Journal({})
    model = journal.model({})
    journal.snapshot({"a": "0.1s"}, ends="")
    second = journal.snapshot({"a": "0.1s", "edit": "1"}, begins="answer")
    return journal, model, second


def test_a_repeated_turn_ends_with_its_files_and_the_next_begins_with_the_edits():
    journal, model, second = two_turns()
    run = Rerun(journal)
    run.match(model)
    ended = run.replay.at_turn_end("", tree({"a": "0.2s"}), run.unused.__contains__)
    assert ended == tree({"a": "0.1s"})
    assert run.replay.at_turn_start(journal.history.starts("answer"), ended) == tree({"a": "0.1s", "edit": "1"})
    assert run.replay.at == second


def test_a_run_from_a_late_checkpoint_must_not_repeat_the_changes_before_it():
    journal = Journal({"f": "0\n"})
    journal.model({"f": "0\n1\n", ".git/": "", ".git/x": "1"})
    run = Rerun(journal, journal.model({"f": "0\n1\n2\n"}).before)
    run.replay.watch_earlier_changes()
    run.write({"f": "0\n1\n2\n3\n"})
    assert run.doubt() == ""
    run.write({"f": "0\n1\n2\n2\n"})
    assert run.doubt().endswith(": f")


def test_a_call_after_skipped_rounds_gets_their_files_unless_the_agent_has_one_open():
    journal = Journal({"data": "0", "app.log": "0"})
    point = journal.model({"data": "1", "app.log": "1", "new": "2"})
    run = Rerun(journal)
    assert run.replay.skip_to(point, run.files, ["data"]).endswith("has open: data")
    assert run.replay.skip_to(point, run.files, ["app.log"]) == tree({"data": "1", "app.log": "0", "new": "2"})


def test_skipped_rounds_never_take_the_files_back():
    journal = Journal({})
    first, second = journal.model({"a": "1"}), journal.model({"a": "2"})
    run = Rerun(journal, second.before)
    assert "do not fit" in run.replay.skip_to(first, run.files, ())
