"""Which differences in the result of a replayed command let a model call match its recording."""

import json

import pytest

from bridge.calls.identity.frames import CHANGES_MAX, VALUES_AT_EACH_END, used
from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.identity.local_output import LocalOutput
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds import model

CHAT = "/v1/chat/completions"
SHAPES = {
    CHAT: lambda at, arguments, text: [
        {"role": "assistant", "tool_calls": [{"id": at, "function": {"arguments": json.dumps(arguments)}}]},
        {"role": "tool", "tool_call_id": at, "content": text}],
    "/v1/responses": lambda at, arguments, text: [
        {"type": "function_call", "id": "item", "call_id": at, "arguments": json.dumps(arguments)},
        {"type": "function_call_output", "call_id": at, "output": text}],
    "/v1/messages": lambda at, arguments, text: [
        {"role": "assistant", "content": [{"type": "tool_use", "id": at, "input": arguments}]},
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": at, "content": [{"text": text}]}]}],
    "/v1beta/models/m:generateContent": lambda _, arguments, text: [
        {"role": "model", "parts": [{"functionCall": {"name": "sh", "args": arguments}}]},
        {"role": "user", "parts": [{"functionResponse": {"name": "sh", "response": {"output": text}}}]}],
    "/model/m/converse": lambda at, arguments, text: [
        {"role": "assistant", "content": [{"toolUse": {"toolUseId": at, "input": arguments}}]},
        {"role": "user", "content": [{"toolResult": {"toolUseId": at, "content": [{"text": text}]}}]}],
}  # fmt: skip
MAKE = {"command": "make"}


def call(*steps, path=CHAT, rules=None, **more):
    """Returns a call whose conversation has these steps, each a tool's arguments and its result."""
    messages = [each for at, step in enumerate(steps) for each in SHAPES[path](f"c{at}", *step)]
    name = "input" if "responses" in path else "contents" if "beta" in path else "messages"
    body = {"model": "m", "max_tokens": 1, name: messages, **more}
    return describe("llm", "POST", path, {}, json.dumps(body).encode(), rules=rules or CallRules())


def changed(old, new, replayed=("make",)):
    """Returns the values that have changed, or None if the calls do not match."""
    intent = History(1).intent("task", 1, model.describe(old), "", None)
    intent |= model.frame_members(LocalOutput(), model.new_frames(), old)
    history, frames = History(2), model.new_frames()
    history.apply(1, Kind.CALL, intent)
    history.apply(2, Kind.CALL, {"phase": "answer", "call": 1, "run": 1, "status": 200})
    frames.note(intent)
    found, _, results = model.differing_in_frames(history, LocalOutput(), frames, new)
    return frames.changed(intent, results, lambda orders: orders[0] in replayed) if found else None


@pytest.mark.parametrize("path", SHAPES)
def test_a_frame_may_differ_only_if_its_command_was_replayed(path):
    old, new = (call((MAKE, f"ok\n[pid {run}, took {run}ms]"), path=path) for run in (7, 812))

    assert len(changed(old, new)) == 2
    assert changed(old, new, replayed=()) is None


@pytest.mark.parametrize(("frame", "old", "new"), [
    ("Ended after {} s", "0.5", "12.25"), ('{{"durationMs": {}}}', "9", "10"), ("elapsed={}.", "4e-05", "1.5"),
    ("Process ID: {}", "87", "41234"), ("chunk-{}", "a1b2c3", "123456"), ("at {}", "19:11:02", "19:12:00"),
    ("{}Z", "2026-12-29T19:11:02.123", "2026-12-30T00:00:00.5"), ("{}", "1798571500.7", "1798571501.25"),
    ("log: /s/{}.txt", "0b612e57-4a30-477c-a00d-f5a5047c74e0", "1b612e57-4a30-477c-a00d-f5a5047c74e1"),
    ("run_{}", "Zx81kPq0aaBBccDD", "Yy7kPq0aaBBccDDe"),
])  # fmt: skip
def test_durations_times_and_ids_are_frames_also_inside_json(frame, old, new):
    for wrap in (str, lambda text: json.dumps({"stdout": text})):
        assert len(changed(*(call((MAKE, wrap(f"ok\n{frame.format(each)}"))) for each in (old, new)))) == 1


@pytest.mark.parametrize("text", ["exit status {}", "{} failed", "paid: {}", "price 1234.5{}", "file{}.py"])
def test_other_numbers_and_words_count(text):
    assert changed(*(call((MAKE, f"took {run}ms\n{text.format(run)}")) for run in (1, 2))) is None


def test_a_large_difference_counts():
    def lines(run, count, margin=0):
        edge = ["abcdef"] * margin
        return call((MAKE, "\n".join([*edge, *(f"{run}0000{at}" for at in range(count)), *edge])))

    assert len(changed(lines(1, CHANGES_MAX), lines(2, CHANGES_MAX))) == CHANGES_MAX
    assert changed(lines(1, CHANGES_MAX + 1), lines(2, CHANGES_MAX + 1)) is None
    assert changed(lines(1, 1, VALUES_AT_EACH_END), lines(2, 1, VALUES_AT_EACH_END)) is None


def test_a_later_prompt_may_repeat_an_earlier_frame_beside_equal_results():
    live, read = ({"command": "date"}, "19:11:02"), ({"path": "a"}, "id 5")
    old, new = (call((MAKE, f"pid {run}"), (MAKE, "ok"), live, read) for run in (1, 2))

    assert len(changed(old, new)) == 1


@pytest.mark.parametrize("arguments", [{"command": "date"}, {"path": "make"}])
def test_the_result_of_a_live_command_or_of_another_tool_must_be_equal(arguments):
    assert changed(*(call((MAKE, f"pid {run}"), (arguments, f"pid {run}")) for run in (1, 2))) is None


def test_a_result_without_an_id_may_be_that_of_any_call_beside_it():
    def parallel(run):
        calls = [{"functionCall": {"name": "sh", "args": {"command": each}}} for each in ("make", "date")]
        results = [{"functionResponse": {"name": "sh", "response": each}} for each in (f"pid {run}", "ok")]
        contents = [{"parts": calls}, {"parts": ["text", *results]}]
        return call(path="/v1beta/models/m:generateContent", contents=contents)

    assert changed(parallel(1), parallel(2)) is None
    assert changed(parallel(1), parallel(2), replayed=("make", "date"))


@pytest.mark.parametrize("more", [{"model": "other"}, {"system": "Be brief."}, {"temperature": 1}])
def test_everything_else_counts(more):
    assert changed(call((MAKE, "pid 1")), call((MAKE, "pid 2"), **more)) is None


def test_an_effect_and_an_equal_call_are_not_compared_by_frames():
    assert changed(*(call((MAKE, f"pid {run}"), rules=CallRules(effects=["llm"])) for run in (1, 2))) is None
    assert changed(call((MAKE, "pid 1")), call((MAKE, "pid 1"))) is None


def test_an_answer_can_use_an_id_and_the_journal_has_only_its_digest():
    frames, first = model.new_frames(), call((MAKE, "pid 4711, took 3 ms, key 0123456789abcdef"))
    members = model.frame_members(LocalOutput(), frames, first)
    usable = frames.note(members)

    assert "0123456789abcdef" not in json.dumps(members)
    assert len(used(usable, "kill 4711\\n0123456789abcdef")) == len(usable) == 2
    assert not used(usable, "3 of 47110")
    assert "result_values" not in model.frame_members(LocalOutput(), frames, first)
