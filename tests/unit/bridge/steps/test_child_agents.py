"""A command that calls a model: its own files, and its ``agent`` entry."""

import pytest

from bridge.calls.log import CallLog
from bridge.calls.services.own_files import names_of, offers_tools, own_directory, session_root
from bridge.calls.stored.ledger import CallLedger
from bridge.workspace.history import History
from tests.unit.bridge.forks import test_copies
from tests.unit.bridge.steps.test_commands import call, escalate, step
from tests.unit.bridge.steps.transcripts import Task, effect

UUID = "0b2a901e-2b6f-4c56-bba2-d0da546936e9"


@pytest.mark.parametrize(
    ("path", "directory"),
    [
        ("/h/.scribe/a/b", "/h/.scribe"),
        ("/h/.local/share/scribe-cli/a", "/h/.local/share/scribe-cli"),
        ("/h/.config", "/h/.config"),
        ("/xdg/quill/a", "/xdg/quill"),
        ("/t/scribe-1000/a", "/t/scribe-1000"),
        ("/state/a", "/state"),
        ("/h/scribe/a", ""),
        ("/h/.config/other/scribe", ""),
        ("/h/.ssh/config", ""),
        ("/h/.node/a", ""),
        ("/java/a", ""),
    ],
)
def test_a_programs_own_files_are_in_a_place_with_its_name(path, directory):
    names = names_of(["/ssh/bin/scribe", "/bin/node", "/a/node_modules/@quilldev/cli/index.js"])
    env = {"HOME": "/h/", "XDG_DATA_HOME": "/xdg", "SCRIBE_HOME": "/state", "JAVA_HOME": "/java"}
    assert own_directory(path, names, env, ["/t"]) == directory


@pytest.mark.parametrize(
    ("path", "root"),
    [(f"/s/{UUID}.json", f"/s/{UUID}.json"), ("/20260101_120000/a", "/20260101_120000"), ("/20260101.log", "")],
)
def test_a_session_is_named_by_an_id_below_that_place(path, root):
    assert session_root(f"/{UUID}{path}", f"/{UUID}") == (root and f"/{UUID}{root}")


def test_a_request_may_offer_tools():
    assert [*map(offers_tools, [{"request": {"tools": [1]}}, {"tools": []}, None])] == [True, False, False]


@pytest.mark.parametrize("withdraws", [False, True])
def test_an_effect_that_is_withdrawn_needs_no_review_nor_does_it_in_a_fork(withdraws):
    task, ledger = test_copies.Task(), CallLedger()
    number = task.begin(call("scribe"))
    task.add(phase="effect", call=number, target="@commands", label="RUN scribe", use="it writes")
    task.add(phase="agent", call=number, program="p", **{"withdraws": True} if withdraws else {})
    for body in task.bodies():
        ledger.apply(body)

    assert (ledger.review() is None, ledger.coding_agents) == (withdraws, {"p"})
    assert CallLog(test_copies.numbered(task.drafts), lambda *_: 1).rows[0].is_effect is not withdraws
    assert [each.effect.guarded for each in task.fork().original.recordings.values()] == [not withdraws]


def test_it_is_no_tool_for_the_workspace():
    task = test_copies.Task()
    task.add(phase="agent", call=task.begin(call("scribe"), files={"at": 0, "role": "tool"}))
    task.add(phase="ignored", paths=["build"], run=1)
    assert not History.of("task", test_copies.numbered(task.drafts)).half_written


@pytest.mark.parametrize("has_finished", [False, True])
def test_its_commands_are_used_up_by_its_replay_and_otherwise_hold_its_own_effects(has_finished):
    task = Task()
    outer = task.send(step("scribe"))
    escalate(task, inner := task.send(step("push")._replace(parent=outer.own.call)))
    task.make(effect("tracker", parent=inner.own.call))
    for each in [inner, *[outer] * has_finished]:
        task.finish(each)
    task.rerun()

    if has_finished:
        assert (task.make(step("scribe")), task.end_turn()) == ("Replay", "Close")
    else:
        assert escalate(task, task.send(step("scribe"))) == "Hold"
