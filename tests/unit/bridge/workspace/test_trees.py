"""Trees of files, their snapshots in a journal, and the files with which a next turn begins."""

import stat
from hashlib import sha256

import pytest

from bridge.a2a.protocol.extension import UNSAVED_FILES
from bridge.a2a.reconciliation.notices import Notices
from bridge.a2a.reconciliation.outcomes import Show
from bridge.a2a.turns.conversation import TaskTurns
from bridge.calls.stored.ledger import FILES_TARGET, CallLedger
from bridge.errors import BrokenChain, MalformedJson
from bridge.journal import NO_FENCE, UNLOADED, Draft, Fence, Kind, chain, genesis, unloaded
from bridge.jsontext import parse_stored, write
from bridge.lifecycle.handoff import Handoff
from bridge.steps.history import History as Playback
from bridge.workspace import history as histories
from bridge.workspace.history import TOOL, History, chunks_of, content_body, conversation_length
from bridge.workspace.steps import steps, summary
from bridge.workspace.tree import Exclusions, Node, changed, changes, differing, from_row, listed, merge, to_row
from bridge.workspace.turns import final_snapshot, is_related, next_turn
from tests.unit.bridge.workspace.journals import DIRECTORY, Journal, tree

NOTHING = Exclusions([])


def test_changes_turn_one_tree_into_the_other():
    old, new = tree({"kept": "1", "gone": "1", "edited": "1"}), tree({"kept": "1", "new": "1", "edited": "2"})
    assert changed(old, changes(old, new)) == new
    assert differing(old, new) == ["edited", "gone", "new"]


def test_a_time_is_a_change_but_no_difference():
    old = tree({"a": "1"})
    new = {"a": old["a"]._replace(mtime_ns=2)}
    assert (changes(old, new), differing(old, new)) == (new, [])


def test_where_a_pack_ends_depends_on_its_last_chunk_up_to_a_limit():
    assert histories.ends_pack("00000010", 17, 17)
    assert not histories.ends_pack("00000010", 16, histories.PACK_BYTES_MAX - 1)
    assert histories.ends_pack("00000010", 16, histories.PACK_BYTES_MAX)


def test_a_fold_needs_no_content_but_notices_a_damaged_one():
    bodies = [content_body({"d": b"text"}), *histories.snapshot_bodies(0, tree({"a": "1"}), {"directory": "here"})]
    drafts = [
        Draft(Kind.DISPATCHED, b'{"task":"t","handoff":"h"}'),
        Draft(Kind.CLAIMED, b'{"owner":"a"}'),
        Draft(Kind.BOUND, b"{}"),
        *(Draft(Kind.CALL, each) for each in bodies),
    ]
    *first, content, files = entries = chain(genesis("t"), Fence(1, "a"), 0, drafts)
    assert [each.body is UNLOADED for each in map(unloaded, entries)] == [False, False, False, True, False]
    assert [*filter(histories.is_files, entries)] == [files]
    assert Handoff.fold("t", [*map(unloaded, entries)]).tip == Handoff.fold("t", entries).tip
    with pytest.raises(BrokenChain):
        Handoff.fold("t", [*first, unloaded(content._replace(body=content.body + b" "))])


def test_only_a_file_has_chunks():
    assert tree({"a": "x y"})["a"].chunks == ["x", "y"]
    assert Node(stat.S_IFLNK, content="x y").chunks == []


@pytest.mark.parametrize("path", ["a b/c\n", "100%25", "\udcff\udc80é", "-rf", "..."])
@pytest.mark.parametrize("node", [None, DIRECTORY, Node(stat.S_IFLNK | 0o777, content="../\udcfe%41")])
def test_any_name_survives_json(path, node):
    assert from_row(parse_stored(write({"row": to_row(path, node)}))["row"]) == (path, node)


@pytest.mark.parametrize(
    "row", [["../a"], ["/a"], ["a//b"], ["%2E%2E/a"], ["a%00"], ["a", stat.S_IFIFO, 0, 0, ""]]
)
def test_a_stored_row_cannot_leave_the_directory_or_make_a_device(row):
    with pytest.raises(MalformedJson):
        from_row(row)


def test_exclusions_match_names_at_any_depth_and_paths_from_the_root():
    exclusions = Exclusions(["node_modules/", "*.log", "./out/tmp"])
    assert all(map(exclusions.matches, ["node_modules", "a/node_modules", "a/b.log", "out/tmp"]))
    assert not any(map(exclusions.matches, ["a/out/tmp", ".git/refs/heads/node_modules", "node_modules/a"]))
    assert exclusions.covers("node_modules/a")
    assert not NOTHING.covers("a/b")


def test_a_merge_keeps_both_sides_and_names_conflicts():
    base = tree({"ours": "0", "theirs": "0", "both": "0", "d/": ""})
    ours = base | tree({"ours": "1", "d/new": "1"})
    assert merge(base, ours, base | tree({"theirs": "2"})) == (ours | tree({"theirs": "2"}), [])
    assert merge(base, base | tree({"both": "1"}), base | tree({"both": "2"}))[1] == ["both"]
    assert merge(base, ours, changed(base, {"d": None}))[1] == ["d/new"]


def test_a_message_lists_only_the_first_paths():
    assert (listed(["a"]), listed([*"abcde"])) == ("a", "a, b, c and 2 more")


def test_content_is_found_by_its_digest_and_checked():
    chunks = {sha256(each).hexdigest(): each for each in (b"one", b"\xff" * 1000)}
    body = content_body(chunks)
    history = History.of("t", chain(genesis("t"), NO_FENCE, 0, [Draft(Kind.EVENT, b"{}"), Draft(Kind.CALL, body)]))
    assert (chunks_of(body), history.chunks, history.stored_bytes) == (chunks, dict.fromkeys(chunks, 2), len(body))
    for damaged in (content_body({"0" * 64: b"one"}), write({"data": "AAAA"})):
        with pytest.raises(MalformedJson):
            chunks_of(damaged)


def test_a_large_snapshot_is_split_and_counts_only_when_complete(monkeypatch):
    monkeypatch.setattr(histories, "ROWS_MAX", 2)
    journal = Journal(files := dict.fromkeys("abcde", "1"))
    assert [*journal.history.snapshots] == [3]
    assert journal.history.tree(3) == tree(files)


def test_every_snapshot_can_be_rebuilt():
    journal = Journal({})
    positions = [journal.snapshot({"a": str(each)}) for each in range(8)]
    assert [journal.history.tree(each)["a"].content for each in reversed(positions)] == [*"76543210"]


def test_a_retry_in_one_run_keeps_its_first_snapshot_and_one_in_another_run_does_not():
    journal = Journal({})
    first = journal.intent({}, TOOL)
    journal.add({"phase": "failed", "call": first.call, "unknown": True})
    assert journal.intent({"a": "1"}, TOOL, first.call).before == journal.start
    assert journal.intent({"a": "1"}, TOOL, first.call, run=2).before != journal.start


def test_an_operators_decision_holds_until_a_run_has_used_it():
    journal = Journal({})
    history = journal.history
    journal.add({"context": "c"}, Kind.BOUND)
    journal.model({"a": "1"})
    journal.add({})  # erased
    journal.add({"phase": "unprotected", "call": 0, "reason": "large"})
    journal.add({"effects": [{"step": "workspace", "phase": "done"}]}, Kind.RESOLVED)
    journal.add({"effects": [{"step": "call-3", "phase": "not_done"}]}, Kind.RESOLVED)
    assert (history.unprotected, history.decision, history.contexts) == ("large", "done", {"c"})
    reset = journal.snapshot({"a": "2"}, begins="", reset=True)
    assert (history.unprotected, history.decision, history.points) == ("", "", {})
    assert [each.position for each in history.starts("")] == [reset]


def test_a_message_after_a_turns_end_begins_a_turn_that_is_not_saved_yet():
    journal = Journal({})
    journal.add({"id": "during"}, Kind.INPUT)
    assert not journal.history.unsaved_turn
    journal.snapshot({}, ends="")
    journal.add({"id": "answer"}, Kind.INPUT)
    assert journal.history.unsaved_turn == "answer"
    journal.snapshot({}, begins="answer")
    assert not journal.history.unsaved_turn


def test_the_files_of_a_checkpoint_are_known_only_if_nothing_changed_around_it():
    journal = Journal({})
    before = journal.snapshot({"a": "1"})
    checkpoint = journal.add({}, Kind.STEP)
    assert journal.history.at_checkpoint(checkpoint, tree({"a": "1"})) == before
    assert journal.history.at_checkpoint(checkpoint, tree({"a": "2"})) == 0
    journal.model({"a": "1"})
    later = journal.add({}, Kind.STEP)
    journal.model({"a": "2"})
    assert [journal.history.at_checkpoint(each, {}) for each in (checkpoint, later)] == [before, 0]


@pytest.mark.parametrize(("body", "length"), [({"input": [1, 2]}, 2), ({"input": "text"}, 0), (None, 0)])
def test_the_length_of_a_conversation(body, length):
    assert conversation_length(body) == length


def test_files_need_a_sidecar_that_saves_them_and_a_doubt_needs_a_review():
    ledger = CallLedger()
    ledger.apply({"phase": "files", "call": 0})
    assert ledger.review() is None
    assert not ledger.has_calls
    assert ledger.review(records=lambda target: target != FILES_TARGET)["reason"] == "not_recorded_here"
    ledger.apply({"phase": "doubt", "call": 0, "reason": "why"})
    review = ledger.review(rerun=False)
    assert (review["reason"], review["effects"][0]["call"]) == ("workspace", "why")
    ledger.settle(review["effects"])
    assert ledger.review() is None


def test_snapshots_do_not_count_as_output_or_as_recorded_calls():
    owner = Fence(1, "s")
    bodies = [
        (Kind.DISPATCHED, {"task": "t", "handoff": "h"}), (Kind.CLAIMED, {"owner": "a"}), (Kind.BOUND, {}),
        (Kind.CALL, {"phase": "files", "call": 0, "changes": [["a" * 1000]]}),
    ]  # fmt: skip
    entries = chain(genesis("t"), owner, 0, [Draft(kind, write(body)) for kind, body in bodies])
    assert Handoff.fold("t", entries).output == 0
    (turns := TaskTurns("t")).apply(entries[-1])
    assert not turns.recorded


def test_a_call_is_expected_until_it_is_used_or_missed():
    playback = Playback(2)
    playback.apply(5, Kind.CALL, {"phase": "intent", "call": 5, "run": 1, "target": "t", "label": "l", "key": "k"})
    playback.apply(6, Kind.CALL, {"phase": "answer", "call": 5})
    assert (playback.expects(5), playback.expects(6)) == (True, False)
    playback.note_miss(5)
    assert not playback.expects(5)


def test_the_next_status_says_that_the_files_are_no_longer_saved():
    notices, outcomes = Notices({}, {}), [Show({"statusUpdate": {"status": {"state": "TASK_STATE_WORKING"}}})]
    notices.warn_unsaved("too large")
    notices.attach(outcomes)
    assert outcomes[0].event["statusUpdate"]["metadata"][UNSAVED_FILES]["reason"] == "too large"


def test_steps_name_the_files_that_changed_and_when():
    journal = Journal({"a": "1", "b": "1"})
    model = journal.model({"a": "2", "b": "1"})
    tool = journal.tool({"a": "2", "b": "1"}, now := {"a": "2", "d/": "", ".git/": "", ".git/index": "1"})
    journal.snapshot(now := now | {"c": "1"})
    journal.snapshot(now, restored="")
    journal.snapshot(now | {"c": "2"}, ends="")
    assert [(each["when"], summary(each, 2)) for each in steps(journal.history)] == [
        ("at the start of a turn", "2 paths"),
        (f"before call-{model.call}", "~ a"),
        (f"during call-{tool.call}", "+ d/, - b, 2 in .git"),
        ("before a call", "+ c"),
        ("before the end of a turn", "~ c"),
    ]


def earlier(first: dict[str, str], last: dict[str, str], began_in: str = "there"):
    journal = Journal(first, began_in)
    journal.directory = "there"
    journal.snapshot(last, ends="")
    return [(journal.history, journal.history.last)]


def test_an_open_turn_does_not_count_for_the_next_one():
    journal = Journal({})
    open_turn = journal.snapshot({"a": "1"})
    assert final_snapshot(journal.history, ended=False).position == journal.start
    assert final_snapshot(journal.history, ended=True).position == open_turn
    assert [journal.history.was_in(each) for each in ("here", "there")] == [True, False]


def test_an_empty_directory_gets_the_last_turns_files_without_those_that_it_excludes():
    tasks = earlier({}, {"a": "1", "cache/": "", "cache/b": "1"})
    assert next_turn({}, "here", tasks, Exclusions(["cache"])) == (tree({"a": "1"}), [])


def test_another_clone_gets_the_last_turns_files():
    tasks = earlier({"a": "1", ".git/": "", ".git/index": "1"}, last := {"a": "2", ".git/": "", ".git/index": "2"})
    clone = tree({"a": "1", ".git/": "", ".git/index": "3"})
    assert next_turn(clone, "here", tasks, NOTHING) == (tree(last), [])


def test_a_directory_that_the_conversation_has_left_keeps_its_edits():
    tasks = earlier({"a": "1", "b": "1"}, {"a": "2", "b": "1"}, began_in="here")
    assert next_turn(tree({"a": "1", "b": "3"}), "here", tasks, NOTHING) == (tree({"a": "2", "b": "3"}), [])
    assert next_turn(tree({"a": "3", "b": "1"}), "here", tasks, NOTHING)[1] == ["a"]


def test_a_snapshot_is_related_to_a_directory_that_has_one_of_its_files():
    saved = tree({"a": "1", "b": "1"})
    assert [is_related(saved, each) for each in (tree({"a": "1"}), {})] == [True, False]
    assert is_related(tree({"d/": ""}), {})
