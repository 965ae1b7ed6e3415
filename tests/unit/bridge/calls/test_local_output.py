"""Which values in tool output may differ between a model call and its recording."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, describe, key_without_fresh
from bridge.calls.identity.local_output import VALUES_MAX, LocalOutput, changed, used
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds.model import differing_locally

CHAT = "/v1/chat/completions"
SHAPES = {
    CHAT: lambda text: {"model": "m", "messages": [{"role": "tool", "content": text}], "n": 1},
    "/v1/responses": lambda text: {"model": "m", "input": [{"type": "function_call_output", "output": text}]},
    "/v1/messages": lambda text: {"model": "m", "max_tokens": 1, "messages": [
        {"role": "user", "content": [{"type": "tool_result", "content": [{"type": "text", "text": text}]}]}]},
    "/v1beta/models/m:generateContent": lambda text: {"contents": [
        {"parts": [{"functionResponse": {"name": "sh", "response": {"result": text}}}]}]},
    "/model/m/converse": lambda text: {"messages": [
        {"role": "user", "content": [{"toolResult": {"content": [{"text": text}]}}]}]},
}  # fmt: skip


def call(body, path=CHAT, **headers):
    return describe("llm", "POST", path, headers, json.dumps(body).encode(), rules=CallRules())


def steady(text, path=CHAT, **more):
    masked, values = LocalOutput().without_values(call(SHAPES[path](text) | more, path))
    return key_without_fresh(masked), values


@pytest.mark.parametrize("path", SHAPES)
def test_a_duration_is_ignored_in_the_tool_output_of_each_api(path):
    assert steady("3 passed in 0.42s", path) == (steady("3 passed in 1.50s", path)[0], ["0.42"])
    assert steady("3 passed in 0.42s", path)[0] != steady("2 passed in 0.42s", path)[0]


@pytest.mark.parametrize(("text", "value"), [
    ("=== 1 failed, 2 passed, 1 warning in {}s ===", "0.42"), ("no tests ran in {}s", "0.01"),
    ("Ran 3 tests in {}s\n\nOK", "0.001"), ("0 filtered out; finished in {}s", "0.00"), ("Time:    {} s", "1.2"),
    ("# duration_ms {}", "41.25"), ("  3 passing ({}ms)", "12"), ("--- PASS: TestAdd ({}s)", "0.00"),
    ("ok  \texample.com/calc\t{}s", "0.003"), ("  ✓ adds two numbers ({} ms)", "3"),
    ("added 5 packages in {}s", "2"),
    ("/tmp/{}/a.py", "tmpa_b1c2d3"), ("/var/folders/x/T/{}.txt", "tmpa_b1c2d3"), ("/tmp/{}", "tmp.Ab3dEf6hIj"),
    ("/tmp/pytest-of-ann/{}/test_a0", "pytest-12"), ("<Cart object at 0x{}>", "7f3a2c1d0e50"),
    ("[main (root-commit) {}] Fix", "3f9a2c1"),
])  # fmt: skip
def test_the_listed_values_are_found_also_inside_json(text, value):
    for output in (text.format(value), json.dumps({"stdout": "\n" + text.format(value)}, ensure_ascii=False)):
        assert steady(output)[1] == [value]


@pytest.mark.parametrize("text", ["arrives in 30 s", "9 errors in 60s", "/tmp/report.txt", "commit 3f9a2c1"])
def test_other_values_count(text):
    assert steady(text)[1] == []


def test_a_value_counts_outside_tool_output_and_in_a_call_that_is_an_effect():
    text = "3 passed in 0.42s"
    disguised = {"type": "tool_use", "input": {"role": "tool", "content": text}}
    said = {"model": "m", "messages": [{"role": "user", "content": text}, {"content": [disguised]}]}
    for each in (call(said), call(SHAPES[CHAT](text), "/orders")):
        assert LocalOutput().without_values(each) == (each, [])
    assert steady(text, "/v1/responses", tools=[{"type": "mcp"}])[1] == []
    assert steady(f"{text}\n" * (VALUES_MAX + 1))[1] == []


def test_two_temporary_files_are_not_taken_for_one():
    one, two = "/tmp/tmpaaaaaaaa ", "/tmp/tmpbbbbbbbb "
    assert steady(one + two)[0] == steady(two + one)[0] != steady(one + one)[0]


def test_a_name_counts_if_the_provider_keeps_the_conversation():
    assert steady("/tmp/tmpaaaaaaaa: Done in 2s", "/v1/responses", previous_response_id="r")[1] == ["2"]


def test_a_value_has_changed_if_another_stands_in_its_place():
    assert changed(["1", "2", "3"], ["2", "1", "3"]) == {"1", "2"}


def stream(*events):
    return "".join(f"data: {json.dumps(each)}\n\n" for each in events).encode()


def test_an_answer_uses_a_value_that_is_split_or_written_differently():
    values = {"0.40", "12", "tmpaaaaaaaa", "3f9a2c1"}
    pieces = [(0, "cat /tmp/tmpaa"), (1, "it took 0."), (0, "aaaaaa"), (1, "4 s")]
    calls = [{"id": "a-12", "tool_calls": [{"index": at, "arguments": text}]} for at, text in pieces]
    assert used(values, "text/event-stream", stream(*calls)) == {"0.40", "tmpaaaaaaaa"}
    assert used(values, "application/json", b'[{"input": {"id": 12}, "usage": {"cost": 0.4}, "n": 0.4}]') == {"12"}
    assert used(values, "application/json", b'{"text": "112 or 0.401"}') == set()
    assert used(values, "text/plain", b"at 3f9a2c1d99") == {"3f9a2c1"}
    assert used(values, "application/vnd.amazon.eventstream", b"") == set()


def test_a_recording_answers_one_call_that_differs_only_locally():
    output = LocalOutput()
    old, new = (call(SHAPES[CHAT](f"Done in {each}s")) for each in (1, 2))
    playback, intent = History(2), History(1).intent("task", 1, old, "", None)
    playback.apply(1, Kind.CALL, intent | {"steady_key": steady("Done in 1s")[0]})
    assert differing_locally(playback, output, new) == ([], ["2"])
    playback.apply(2, Kind.CALL, {"phase": "answer", "call": 1})
    assert playback.find(new) is None
    assert differing_locally(playback, output, call(new.body, **{"x-model-mode": "other"}))[0] == []
    [recording], _ = differing_locally(playback, output, new)
    recording.accept(new)
    assert differing_locally(playback, output, new) == ([], [])
    assert [playback.take(new) for _ in range(2)] == [recording, None]
