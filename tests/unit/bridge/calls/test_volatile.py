"""Which parts of a model call may differ from its recording."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.identity.volatile import steady_body
from bridge.calls.services.apis import Api
from bridge.calls.stored.requests import StoredRequest, diff
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds import model

RESPONSES, MESSAGES, GEMINI = "/v1/responses", "/v1/messages", "/v1beta/models/m:streamGenerateContent"


def call(path, body, headers=(), rules=None):
    return describe("llm", "POST", path, dict(headers), json.dumps(body).encode(), rules=rules or CallRules())


def codex(run, output="ok", **more):
    items = [
        {"type": "message", "id": f"msg_{run}", "role": "user", "content": [{"type": "text", "text": "Go"}]},
        {"type": "function_call", "id": "fc", "call_id": f"c{run}", "name": "exec_command", "arguments": "{}"},
        {"type": "function_call_output", "id": f"fco_{run}", "call_id": f"c{run}", "output": output},
    ]
    body = {"model": "m", "input": items, "prompt_cache_key": f"{run}", "client_metadata": {"turn_id": run}}
    return RESPONSES, body | more, {"x-codex-window-id": f"{run}", "originator": "codex"}


def claude(run, output="ok", **more):
    messages = [
        {"role": "assistant", "content": [{"type": "tool_use", "id": f"t{run}", "name": "sh", "input": {}}]},
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": f"t{run}", "content": output}]},
    ]
    body = {"model": "m", "max_tokens": 1, "messages": messages, "metadata": {"user_id": f"{run}"}}
    return MESSAGES, body | more, {"x-claude-code-session-id": f"{run}"}


def gemini(run, output="ok", **more):
    asked = {"functionCall": {"id": f"sh-{run}", "name": "sh", "args": {}}}
    result = {"functionResponse": {"id": f"sh-{run}", "name": "sh", "response": {"output": output}}}
    contents = [{"role": "model", "parts": [asked]}, {"role": "user", "parts": [result]}]
    return GEMINI, {"contents": contents, **more}, {"x-gemini-api-privileged-user-id": f"{run}"}


AGENTS = [codex, claude, gemini]


def history_with(recorded, **members):
    first, second = History(1), History(2)
    intent = first.intent("task", 1, model.describe(recorded), "", None) | members
    second.apply(1, Kind.CALL, intent)
    second.apply(2, Kind.CALL, {"phase": "answer", "call": 1, "run": 1, "status": 200})
    return second


def matches(recorded, new):
    return history_with(recorded).find(model.describe(new)) is not None


@pytest.mark.parametrize("agent", AGENTS)
def test_another_process_of_an_agent_makes_the_same_call(agent):
    assert matches(call(*agent(1)), call(*agent(2)))


@pytest.mark.parametrize("agent", AGENTS)
@pytest.mark.parametrize(
    "change", [{"output": "failed"}, {"model": "other"}, {"instructions": "Be brief."}, {"temperature": 1}]
)
def test_the_model_the_instructions_and_the_conversation_count(agent, change):
    assert not matches(call(*agent(1)), call(*agent(2, **change)))


@pytest.mark.parametrize("agent", AGENTS)
def test_a_call_that_is_an_effect_matches_only_exactly(agent):
    rules = CallRules(effects=["llm"])
    assert not matches(call(*agent(1), rules), call(*agent(2), rules))


def test_a_renaming_of_tool_calls_must_be_one_to_one():
    (path, first, _), second = codex(1), codex(2)[1]
    assert not matches(call(path, first), call(path, first | {"input": [*first["input"][:2], second["input"][2]]}))


def test_a_session_header_counts_at_a_provider_that_may_keep_sessions():
    body = {"model": "m", "input": "Hello"}
    assert not matches(*(call(RESPONSES, body, {"thread-id": each}) for each in "ab"))


@pytest.mark.parametrize("item", [
    {"type": "item_reference"}, {}, {"type": "reasoning", "summary": []}, {"type": "message", "role": "assistant"},
])  # fmt: skip
def test_the_id_of_a_stored_item_counts(item):
    assert not matches(*(call(RESPONSES, {"model": "m", "input": [{**item, "id": each}]}) for each in "ab"))


def test_every_id_counts_if_the_provider_has_a_part_of_the_conversation():
    assert not matches(*(call(*codex(run, previous_response_id="r")) for run in (1, 2)))
    assert not matches(*(call(*codex(1, previous_response_id=each)) for each in "ab"))
    bodies = [codex(run)[1] for run in (1, 2)]
    assert not matches(*(call(RESPONSES, each | {"input": [*each["input"], {"id": "x"}]}) for each in bodies))


@pytest.mark.parametrize("body", [None, [], {"metadata": 1, "messages": [1, {"role": "user", "content": [None]}]}])
def test_a_malformed_body_stays_as_it_is(body):
    assert steady_body(Api.ANTHROPIC, body, is_stateless=True) == body


def test_a_diff_shows_only_what_counts():
    old, new = (
        StoredRequest("POST llm", headers, json.dumps(body))
        for _, body, headers in (codex(1), codex(2, model="n"))
    )
    assert diff(old.steady(Api.OPENAI_RESPONSES), new.steady(Api.OPENAI_RESPONSES)) == ["@ $.model", "- m", "+ n"]
    assert old.steady(Api.HTTP) == old
