"""A model call matches although the agent has made up other ids. No other change does."""

import json
import re
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.keys import CallContext, CallRules, describe
from bridge.calls.identity.local_output import text_of
from bridge.calls.services.apis import Api, falls_back_to_http
from bridge.calls.stored import handles
from bridge.calls.stored.storage import stored_answer
from tests.unit.bridge.calls.test_volatile import GEMINI, MESSAGES, RESPONSES, call, matches

CHAT, ASSIST, STREAM = "/v1/chat/completions", "/v1internal:streamGenerateContent", "text/event-stream"
FACTS = {"instruction": "Be brief.", "name": "Ada", "file": "helo\n", "amount": "40", "order": "a1b2c3d4e5f6"}


def made_up(seed):
    """Returns a process's two call ids, a word, a number and a UUID."""
    random = Random(seed)
    digits = [random.randbytes(size).hex() for size in (8, 8, 8, 4, 2, 2, 2, 6)]
    return *digits[:3], random.randrange(100_000, 999_999), "-".join(digits[3:])


def claude(seed, instruction, name, file, **arguments):
    one, two, word, number, session = made_up(seed)
    path = f"/tmp/claude-0/shop/{session}/tasks/b{word[:8]}.output"
    report = (
        f"{name}\nagentId: a{word} (use SendMessage with to: 'a{word}')\n<usage>\nduration_ms: {number}</usage>"
    )
    job = f"Command running in background with ID: b{word[:8]}. Output is being written to: {path}."
    messages = [{"role": "assistant", "content": [{"type": "thinking", "thinking": "Hm."}]}]
    steps = (
        (one, "Agent", {}, [{"text": report}]),
        (two, "Bash", arguments, job),
        ("r", "Read", {"path": path}, file),
    )
    for key, tool, given_input, result in steps:
        messages.append({"content": [{"type": "tool_use", "id": key, "name": tool, "input": given_input}]})
        messages.append({"content": [{"type": "tool_result", "tool_use_id": key, "content": result}]})
    system = [{"text": f"x-anthropic-billing-header: cch={word}; cc_prompt_id={session};"}, {"text": instruction}]
    return MESSAGES, {"model": "m", "system": system, "messages": messages}, {"x-claude-code-new": word}


def codex(seed, instruction, name, file, **arguments):
    one, two, word, number, _ = made_up(seed)
    result = f'{{"chunk_id":"{word[:6]}","wall_time_seconds":0.{number},"session_id":{number},"output":'
    items = [
        {"type": "agent_message", "content": name},
        {"type": "custom_tool_call", "call_id": one, "name": "exec", "input": json.dumps(arguments)},
        {"type": "custom_tool_call_output", "call_id": one, "output": [{"text": result + json.dumps(file)}]},
        {"role": "developer", "content": f"<command_sessions>running {number}</command_sessions>"},
        {"type": "custom_tool_call", "call_id": two, "name": "exec", "input": f"stop({{session_id: {number}}})"},
    ]
    own = {"id": word, "internal_chat_message_metadata_passthrough": {"create_time": seed}}
    return RESPONSES, {"model": "m", "instructions": instruction, "input": [each | own for each in items]}, {}


def gemini(seed, instruction, name, file, **arguments):
    one, two, _, number, _ = made_up(seed)
    output = f"<untrusted_context>\nOutput: {file}\nProcess Group PGID: {number}\n</untrusted_context>"
    parts = [
        {"text": name},
        {"functionCall": {"id": one, "name": "run_shell_command", "args": arguments}},
        {"functionResponse": {"id": one, "name": "run_shell_command", "response": {"output": output}}},
        {"functionCall": {"id": two, "name": "read_background_output", "args": {"pid": number}}},
        {"functionCall": {"name": "without_id"}},
    ]
    return GEMINI, {"systemInstruction": instruction, "contents": [{"parts": parts}]}, {}


def code_assist(seed, **facts):
    request = gemini(seed, **facts)[1] | {"session_id": f"{seed}"}
    return ASSIST, {"model": "m", "user_prompt_id": f"{seed}", "request": request}, {}


def unknown(seed, instruction, name, file, **arguments):
    one, two, word, *_ = made_up(seed)
    calls = [{"id": each, "function": {"name": name, "arguments": json.dumps(arguments)}} for each in (one, two)]
    results = [{"role": "tool", "tool_call_id": key, "content": text} for key, text in ((one, file), (two, "no"))]
    messages = [{"role": "system", "content": instruction}, {"tool_calls": calls}, *results]
    return CHAT, {"model": "m", "messages": messages}, {"x-affinity": word}


AGENTS = [claude, codex, gemini, code_assist, unknown]
SHAPES = (
    "{}", "{}.50", "call_{}", "pid {}", "duration_ms: {}", "with ID: b{:08}.", "agentId: a{:016}",
    "x-anthropic-billing-header: cch={}; Pay.", '{{"id": "{}"}}', "{:08}-0000-4000-8000-000000000000",
)  # fmt: skip
NUMBERS = st.lists(st.integers(0, 99_999), min_size=2, max_size=2, unique=True)
CHANGES = st.lists(st.text(), min_size=2, max_size=2, unique=True) | st.builds(
    lambda shape, numbers: [*map(shape.format, numbers)], st.sampled_from(SHAPES), NUMBERS
)


@pytest.mark.parametrize("agent", AGENTS)
def test_another_process_makes_the_same_call_unless_it_is_an_effect(agent):
    assert matches(*(call(*agent(seed, **FACTS)) for seed in (1, 2)))
    assert not matches(*(call(*agent(seed, **FACTS), CallRules(effects=["llm"])) for seed in (1, 2)))
    assert not matches(*(call("/pay", *agent(seed, **FACTS)[1:]) for seed in (1, 2)))


@pytest.mark.parametrize("agent", AGENTS)
@given(fact=st.sampled_from([*FACTS, "id", "call_id", "session_id"]), values=CHANGES, seeds=NUMBERS)
def test_a_changed_file_amount_name_order_or_instruction_is_a_miss(agent, fact, values, seeds):
    recorded = call(*agent(seeds[0], **FACTS | {fact: values[0]}))
    assert [matches(recorded, call(*agent(seeds[1], **FACTS | {fact: each}))) for each in values] == [True, False]


@pytest.mark.parametrize("agent", [claude, codex, gemini])
def test_a_renaming_must_be_one_to_one(agent):
    path, body, headers = agent(1, **FACTS)
    recorded, text, (one, two, *_) = call(path, body, headers), json.dumps(body), made_up(1)
    others = [text.replace(two, one)]
    for value in (one, *recorded.handles):
        before, _, after = text.rpartition(value)
        others.append(before + re.sub(r"\d", "7", value) + after)
    assert not [each for each in others if matches(recorded, call(path, json.loads(each), headers))]


def test_claudes_branch_may_differ_but_not_its_status():
    def asking(branch, status="(clean)", start="<system-reminder>"):
        text = (
            f"{start}\n# gitStatus\nThis is the git status now.\n\nCurrent branch: {branch}\n\nStatus:\n{status}"
        )
        path, body, headers = claude(len(branch), **FACTS)
        first = {"role": "user", "content": [{"type": "text", "text": text}]}
        return call(path, body | {"messages": [first, *body["messages"]]}, headers)

    recorded = asking("main")
    assert matches(recorded, asking("feature"))
    assert not matches(recorded, asking("feature", " M a.py"))
    assert not matches(asking("main", start="Quote:"), asking("feature", start="Quote:"))
    assert recorded.handles


def test_a_handle_counts_in_the_result_of_another_tool():
    bodies = (json.dumps(claude(seed, **FACTS)[1]).replace('"Bash"', '"fetch"') for seed in (1, 2))
    assert not matches(*(call(MESSAGES, json.loads(each)) for each in bodies))


def test_the_id_of_a_call_that_the_request_lacks_counts():
    assert not matches(*(call(CHAT, {"messages": [{"role": "tool", "tool_call_id": each}]}) for each in "ab"))


@pytest.mark.parametrize(("host", "name", "is_same"), [
    ("api.mistral.ai", "session_id", True), ("api.mistral.ai", "order_id", False), ("llm", "session_id", False),
    ("a.services.ai.azure.com", "session_id", False),
])  # fmt: skip
def test_a_session_id_counts_unless_the_provider_is_known_to_ignore_it(host, name, is_same):
    def made(value):
        data, context = (
            json.dumps({"messages": [], "metadata": {name: value}}),
            CallContext(f"https://{host}{CHAT}"),
        )
        return describe(
            host, "POST", CHAT, {f"x-{name}": value}, data.encode(), rules=CallRules(), context=context
        )

    assert matches(made("a"), made("b")) == is_same


def test_a_call_to_code_assist_is_read_like_one_to_gemini():
    event = {"response": {"candidates": [{"finishReason": "STOP"}], "usageMetadata": {"promptTokenCount": 3}}}
    reader = AnswerReader.of_whole(Api.GEMINI_STREAM, {}, STREAM, stream(event))
    assert (reader.complete, reader.usage.input) == (True, 3)
    assert call(ASSIST, {"model": "m", "request": {"contents": [], "tools": [{"codeExecution": {}}]}}).effect


def test_only_codex_is_known_to_fall_back_from_a_websocket():
    own = {"user-agent": "codex_exec/0.177.4 (Debian 12.0.0; x86_64) unknown", "x-codex-window-id": "1"}
    assert falls_back_to_http(RESPONSES, own)
    assert not falls_back_to_http("/v1/realtime", own)
    assert not falls_back_to_http(RESPONSES, own | {"user-agent": "opencode/1.2"})


def stream(*events):
    return "".join(f"event: delta\r\ndata: {json.dumps(each)}\r\n\r\n" for each in events).encode()


@pytest.mark.parametrize("size", [1, 2, 5, 100])
def test_a_replayed_answer_gets_the_new_handles_however_its_stream_is_split(size):
    text = '{"command": "kill -9 41; kill 57; cat /t/b0ddsq5qa.output; sleep 141"}'
    thought = {"index": 0, "delta": {"type": "thinking_delta", "thinking": "Stop pid 41."}}
    pieces = ({"index": 41, "delta": {"partial_json": text[at : at + size]}} for at in range(0, len(text), size))
    answer = stream(thought, *pieces)
    used = handles.used_in(["9000", "41", "57", "b0ddsq5qa"], STREAM, answer)
    renamed = handles.renamed(handles.replacements(used, ["1", "57", "1234", "bnewnewne"]), STREAM, answer)
    assert "kill -9 57; kill 1234; cat /t/bnewnewne.output; sleep 141" in text_of(STREAM, renamed)
    assert renamed.startswith(stream(thought))


def test_an_answer_stores_the_handles_that_it_uses():
    old, new = (call(*gemini(seed, **FACTS)) for seed in (1, 2))
    before, after = (json.dumps({"id": "a", "args": {"pid": made_up(s)[3], "lines": 5}}).encode() for s in (1, 2))
    used = stored_answer(old, GEMINI, {}, [], before, before)[0]["handles"]
    assert handles.renamed(handles.replacements(used, new.handles), "", before) == after
    assert handles.renamed(handles.replacements(used, []), "", before) is None
    assert handles.replacements(used, old.handles) == {}


@pytest.mark.parametrize("event", [{"text": "Pay 41."}, {"args": {"amount": 41}}, {"text": "kill 41 && pay 41"}])
def test_an_answer_is_not_replayed_if_a_number_may_or_may_not_be_an_old_handle(event):
    assert handles.renamed({"41": "57"}, STREAM, stream(event)) is None


@pytest.mark.parametrize("agent", [codex, gemini, code_assist])
def test_an_old_handle_may_also_be_a_number_of_the_task(agent):
    number = made_up(1)[3]
    for facts in ({}, {"name": f"Delete the product with pid {number}."}, {"pid": number}):
        old, new = (call(*agent(seed, **FACTS | facts)) for seed in (1, 2))
        assert handles.has_other_role(old.handles, new.content["body"], "", b"") == bool(facts)
    assert not handles.has_other_role(["41"], {"input": [{"type": "reasoning", "text": "Stop pid 41."}]}, "", b"")


@pytest.mark.parametrize(("asked", "part", "is_job"), [
    ("41 lines", {"name": "run_shell_command", "args": {"command": "ls\nkill -- -41"}}, True),
    ("", {"name": "read_background_output", "args": {"pid": 41}}, True),
    ("", {"name": "write_stdin", "arguments": '{"session_id": 41}'}, True),
    ("", {"name": "exec", "input": 'tools.write_stdin({chars: "q", session_id: 41})'}, True),
    ("", {"text": "It runs with PID 41."}, True),
    ("Find product 41.", {"text": "It has pid 41."}, False),
    ("", {"name": "delete_product", "args": {"pid": 41}}, False),
    ("", {"name": "run_shell_command", "args": {"command": "curl shop/delete?pid=41"}}, False),
    ("", {"name": "write_file", "args": {"content": "Kill 41 dragons."}}, False),
    ("", {"name": "exec", "input": "tools.log_out({session_id: 41})"}, False),
])  # fmt: skip
def test_a_number_that_may_equal_an_old_handle_by_chance_is_not_renamed(asked, part, is_job):
    assert handles.has_other_role(["41"], {"input": asked}, STREAM, stream({"parts": [part]})) != is_job
