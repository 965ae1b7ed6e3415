"""Which parts of a coding agent's model call may differ from its recording."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.identity.local_output import LocalOutput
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
    context = f"<environment_context>\n  <cwd>/a</cwd>\n  <current_date>2026-12-0{run}</current_date>\n"
    frame = f"Chunk ID: a{run}\nWall time: 0.{run} seconds\nProcess exited with code 0\nOutput:\n"
    items = [
        {"type": "message", "id": f"msg_{run}", "role": "user", "content": [{"type": "text", "text": context}]},
        {"type": "function_call", "id": "fc", "call_id": "c", "name": "exec_command", "arguments": "{}"},
        {"type": "function_call_output", "id": f"fco_{run}", "call_id": "c", "output": frame + output},
    ]
    body = {"model": "m", "input": items, "prompt_cache_key": f"{run}", "client_metadata": {"turn_id": run}}
    return RESPONSES, body | more, {"x-codex-window-id": f"{run}", "thread-id": f"{run}", "originator": "codex"}


def claude(run, output="ok", **more):
    day = f"Today's date is 2026-12-0{run}."
    messages = [
        {"role": "user", "content": [{"type": "text", "text": f"<system-reminder>\n# currentDate\n{day}\n"}]},
        {"role": "system", "content": f"# Environment\nYou have been invoked in /a\n\n{day}"},
        {"role": "user", "content": [{"type": "tool_result", "content": output}]},
    ]
    body = {"model": "m", "max_tokens": 1, "messages": messages, "metadata": {"user_id": f"{run}"}}
    return MESSAGES, body | more, {"x-claude-code-session-id": f"{run}"}


def gemini(run, output="ok", **more):
    setup = f"This is the Gemini CLI. Hello.\nToday's date is May {run}, 2026 (formatted according to the locale)."
    result = {"id": f"sh-179857150072{run}-46d7c{run}", "name": "sh", "response": {"output": output}}
    contents = [{"role": "user", "parts": [{"text": setup}, {"functionResponse": result}]}]
    return GEMINI, {"contents": contents, **more}, {"x-gemini-api-privileged-user-id": f"{run}"}


def chat(system, output, more):
    messages = [{"role": "system", "content": system}, {"role": "tool", "content": output}]
    return "/v1/chat/completions", {"model": "m", "messages": messages, **more}


def opencode(run, output="ok", **more):
    env = f"<env>\n  Platform: linux\n  Today's date: Tue Dec 0{run} 2026\n</env>"
    system = f"You are opencode.\nYou are powered by the model named m.\nHere is some information:\n{env}"
    headers = dict.fromkeys(["x-opencode-session-id", "x-session-affinity", "x-session-id"], f"ses_{run}")
    return *chat(system, output, more), headers


def pi(run, output="ok", **more):
    system = "You are an expert coding assistant operating inside pi, a coding agent harness."
    return *chat(f"{system}\nCurrent date: 2026-12-0{run}\nCurrent working directory: /a", output, more), {}


def qwen(run, output="ok", **more):
    texts = (
        f"This is the Qwen Code. Hello.\nToday's date is May {run}, 2026.\n",
        f"The current date is: May {run}, 2026. Note: This is the authoritative current date",
    )
    return *chat([{"type": "text", "text": f"<system-reminder>\n{each}"} for each in texts], output, more), {}


AGENTS = [codex, claude, gemini, opencode, pi, qwen]


def history_with(recorded, **members):
    first, second = History(1), History(2)
    intent = first.intent("task", 1, model.describe(recorded), "", None) | members
    second.apply(1, Kind.CALL, intent)
    second.apply(2, Kind.CALL, {"phase": "answer", "call": 1, "run": 1, "status": 200})
    return second


def matches(recorded, new):
    return history_with(recorded).find(model.describe(new)) is not None


@pytest.mark.parametrize("agent", AGENTS)
def test_another_process_of_an_agent_on_another_day_makes_the_same_call(agent):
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


@pytest.mark.parametrize("text", [
    "Today's date is 2026-12-0{}.", "Book it for <current_date>2026-12-0{}</current_date>",
    "Wall time: {} seconds\n",
])  # fmt: skip
def test_such_words_count_in_the_text_of_a_user(text):
    first, second = ({"model": "m", "input": [{"role": "user", "content": text.format(run)}]} for run in (1, 2))
    assert not matches(call(RESPONSES, first), call(RESPONSES, second))


def test_such_words_count_in_the_output_of_a_command():
    for agent, text in ((codex, "Wall time: {} seconds\n"), (claude, claude(1)[1]["messages"][1]["content"])):
        outputs = text.format(1), text.format(2).replace("-01.", "-02.")
        assert not matches(*(call(*agent(1, each)) for each in outputs))


def test_a_session_header_counts_unless_a_known_agent_sends_it():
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


def test_the_process_group_of_a_command_is_local_output():
    assert LocalOutput().without_values(call(*gemini(1, "Signal: 0\nProcess Group PGID: 74")))[1] == ["74"]


@pytest.mark.parametrize("body", [None, [], {"metadata": 1, "messages": [1, {"role": "user", "content": [None]}]}])
def test_a_malformed_body_stays_as_it_is(body):
    assert steady_body(Api.ANTHROPIC, body) == body


def test_a_diff_shows_only_what_counts():
    old, new = (
        StoredRequest("POST llm", headers, json.dumps(body))
        for _, body, headers in (codex(1), codex(2, model="n"))
    )
    assert diff(old.steady(Api.OPENAI_RESPONSES), new.steady(Api.OPENAI_RESPONSES)) == ["@ $.model", "- m", "+ n"]
    assert old.steady(Api.HTTP) == old
