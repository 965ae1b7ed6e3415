"""A command as a step: its identity, its escalation to an effect, the steps inside it, and its replay."""

import re
from dataclasses import replace

import pytest

from bridge.calls.identity.keys import COMMANDS, CallContext, Effect
from bridge.calls.stored.commands import Result
from bridge.calls.stored.ledger import content_members
from bridge.step_kinds import StepKind, split_at_command
from bridge.steps import inputs as on
from bridge.steps.kinds import command
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.kinds.command import Identity, Reuse, Situation
from bridge.steps.machine import EFFECT_WAIT_MS
from tests.unit.bridge.forks import test_copies
from tests.unit.bridge.steps.transcripts import Task, effect, read


def call(text, env=None, *, shown=True, **more):
    return command.identify(Identity(text, [text], ".", **more), env or {}, "", CallContext(), shown=shown)


def step(text):
    return command.describe(call(text))


def escalate(task, live):
    """Returns the verdict on a live command's first effect."""
    request = on.Request(live.step._replace(effect=Effect.ONCE, parent=live.own.call))
    task.feed(on.Escalating(request, live.own))
    task.wait(0 if request in task.verdicts else EFFECT_WAIT_MS)
    verdict = task.carry_on(request)
    task.entries[-1][1].setdefault("use", "it connects")
    return verdict


def test_a_label_has_no_secret_and_only_the_program_if_requests_are_not_stored():
    text, env = "deploy --with s3cr3t-value", {"API_TOKEN": "s3cr3t-value"}
    assert [call(text, env, shown=each).label for each in (True, False)] == [
        "RUN deploy --with [redacted]",
        "RUN deploy",
    ]
    assert rules_of(call(text)) is command


def test_the_input_and_the_agents_own_variables_tell_commands_apart():
    calls = [call("x"), call("x", input_file="digest"), call("x", changed="digest")]
    assert len({(each.key, each.caller_keys) for each in calls}) == 3


def test_an_interrupted_command_runs_again_unless_it_has_escalated():
    task = Task()
    task.send(step("make"))
    assert task.review() is None
    task.rerun()
    assert escalate(task, task.send(step("make"))) == "Record"
    assert "it connects" in task.review()["detail"]
    task.rerun()
    assert task.make(step("make")) == "Hold"


@pytest.mark.parametrize("in_background", [False, True])
def test_a_rerun_must_use_a_command_that_has_escalated(in_background):
    task = Task()
    live = task.send(step("push"))
    for action in [escalate, Task.finish][:: -1 if in_background else 1]:
        action(task, live)
    task.reload()
    assert task.review() is None
    task.rerun()
    assert escalate(task, task.send(step("another push"))) == "Hold"
    task.rerun()
    assert task.end_turn() == "Hold"


@pytest.mark.parametrize("reloads", [False, True])
def test_a_replayed_command_uses_up_its_calls_so_an_equal_one_is_new(reloads):
    task = Task()
    live = task.send(step("curl"))
    task.make(effect("tracker", parent=live.own.call))
    task.finish(live)
    task.rerun()
    assert task.make(step("curl")) == "Replay"
    if reloads:
        task.reload()
    assert (task.make(effect("tracker")), task.end_turn()) == ("Send", "Close")


@pytest.mark.parametrize(
    ("result", "now", "reuse"),
    [
        (Result(saved=True, has_more=True), Situation(), Reuse.REPLAY),
        (Result(saved=True), Situation(missing=[".venv"]), Reuse.RESTORE),
        (Result(saved=True, is_outside=True), Situation(missing=["/opt/tool"]), Reuse.DISCARD),
        (Result(), Situation(missing=["notes"]), Reuse.RESTORE),
        (Result(), Situation(missing=["notes"], has_some_files=True), Reuse.DISCARD),
        (Result(), Situation(missing=["notes"], has_some_files=True, sends=False), Reuse.REPLAY),
        (Result(has_more=True), Situation(), Reuse.REPLAY),
        (Result(has_more=True), Situation(writes_again=True), Reuse.DISCARD),
        (Result(saved=True), Situation(has_other_files=True), Reuse.DISCARD),
        (Result(saved=True), Situation(needs_server=True), Reuse.DISCARD),
        (Result(saved=True), Situation(is_late=True), Reuse.DISCARD),
        (Result(saved=True, host="a"), Situation(host="a"), Reuse.REPLAY),
        (Result(saved=True, host="a"), Situation(host="b"), Reuse.DISCARD),
        (Result(), Situation(sends=False, missing=["notes"]), Reuse.RESTORE),
        (Result(is_outside=True), Situation(sends=False, missing=["notes"]), Reuse.REPLAY),
    ],
)
def test_a_recording_is_replayed_only_if_nothing_that_its_command_left_is_lost(result, now, reuse):
    assert command.reuse(result, now)[0] is reuse


def test_a_workspace_inside_a_cache_is_observed_like_any_other():
    unnoticed = re.compile(command.places(root := "/tmp/pytest-of-ann/repo", None, [], [])["ignored"])
    paths = [f"{root}/.venv/tool", f"{root}/__pycache__/a.pyc", "/tmp/pytest-of-bob/a", "/dev/null"]
    assert [bool(unnoticed.fullmatch(each)) for each in paths] == [False, True, True, True]


def made(task, text, status=0, *, escalates=False):
    number = task.begin(call(text))
    if escalates:
        task.add(phase="effect", call=number, target=COMMANDS, label=f"RUN {text}", use="it connects")
    task.add(phase="answer", call=number, status=200, headers=[], **content_members(Result(status).body(b"")))
    return number


def test_a_fork_replays_the_commands_before_its_step_and_withholds_a_later_effect():
    task = test_copies.Task()
    first = made(task, "install")
    task.add(phase="left", gone=[[first, "tmp"]], late=[first])
    pushed = made(task, "push", escalates=True)
    task.add(phase="left", gone=[[first, "later"]])

    fork = task.fork(pushed)

    history, copied = fork.playback(), fork.bodies()
    assert history.may_replay(history.find(call("install")))
    assert history.repeats_original(replace(call("push"), effect=Effect.ONCE))
    assert [each["gone"] for each in copied if each["phase"] == "left"] == [[[test_copies.FIRST, "tmp"]]]


def test_an_interrupted_background_command_starts_again_before_the_model_call_that_followed_it():
    task = Task()
    task.send(step("serve"))
    task.make(read("model", kind=StepKind.MODEL))
    task.rerun()
    task.feed(on.Requested(request := on.Request(step("serve"))))
    assert request in task.verdicts


def test_a_list_of_declarations_is_split_at_its_first_command():
    assert split_at_command("shop:443 @commands#git push") == ("shop:443 ", "@commands#", "git push")
