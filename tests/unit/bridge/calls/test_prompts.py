"""Each provider's requests and answers, read as a conversation."""

import pytest

from bridge.calls.content.prompts import Message, Part, pretty, prompt_of, reply_of, settings_of

ARGUMENTS = '{"sum": 5}'
CALL, TEXT = Part("call", pretty(ARGUMENTS), "pay"), Part("text", "Hello")
FUNCTION = {"name": "pay", "arguments": ARGUMENTS}
USE = {"name": "pay", "input": {"sum": 5}}
GEMINI_CALL = {"functionCall": {"name": "pay", "args": {"sum": 5}}}


@pytest.mark.parametrize(
    "body",
    [
        {"messages": [
            {"role": "system", "content": "Be brief"}, {"role": "user", "content": [{"text": "Hello"}]},
            {"role": "assistant", "content": None, "tool_calls": [{"function": FUNCTION}]},
            {"role": "tool", "content": "paid"}]},
        {"instructions": "Be brief", "input": [
            "Hello", {"type": "function_call", **FUNCTION}, {"type": "function_call_output", "output": "paid"}]},
        {"system": [{"text": "Be brief"}], "messages": [
            {"role": "user", "content": "Hello"}, {"role": "assistant", "content": [{"type": "tool_use", **USE}]},
            {"role": "user", "content": [{"type": "tool_result", "content": [{"text": "paid"}]}]}]},
        {"systemInstruction": {"parts": [{"text": "Be brief"}]}, "contents": [
            {"parts": [{"text": "Hello"}]}, {"role": "model", "parts": [GEMINI_CALL]},
            {"role": "user", "parts": [{"functionResponse": {"response": "paid"}}]}]},
        {"system": [{"text": "Be brief"}], "messages": [
            {"role": "user", "content": "Hello"}, {"role": "assistant", "content": [{"toolUse": USE}]},
            {"role": "user", "content": [{"toolResult": {"content": [{"text": "paid"}]}}]}]},
    ],
    ids=["chat", "responses", "anthropic", "gemini", "bedrock"],
)  # fmt: skip
def test_a_request_is_a_conversation(body):
    messages = prompt_of(body)
    assert [each.role for each in messages[:3]] == ["system", "user", "assistant"]
    assert [each.parts for each in messages] == [
        [Part("text", "Be brief")],
        [TEXT],
        [CALL],
        [Part("result", "paid")],
    ]
    assert settings_of(body | {"model": "m"}) == {"model": "m"}


def delta(**members):
    return {"choices": [{"index": 0, "delta": members}]}


@pytest.mark.parametrize(
    "events",
    [
        [{"choices": [{"message": {"content": "Hello", "tool_calls": [{"function": FUNCTION}]}}]}],
        [delta(role="assistant"), delta(content="Hel"), delta(content="lo"),
         delta(tool_calls=[{"index": 0, "function": {"name": "pay", "arguments": '{"sum"'}}]),
         delta(tool_calls=[{"index": 0, "function": {"arguments": ": 5}"}}]), delta(), {"done": True}],
        [{"type": "response.created", "response": {"output": []}}, {"delta": "Hel"}, {"response": {"output": [
            {"role": "assistant", "content": [{"text": "Hello"}]}, {"type": "function_call", **FUNCTION}]}}],
        [{"role": "assistant", "content": [{"text": "Hello"}, {"type": "tool_use", **USE}]}],
        [{"message": {"content": []}}, {"index": 0, "content_block": {"text": ""}},
         {"index": 0, "delta": {"text": "Hello"}}, {"index": 0, "delta": {"signature": "x"}}, {"index": 0},
         {"index": 1, "content_block": {"type": "tool_use", "name": "pay", "input": {}}},
         {"index": 1, "delta": {"type": "other"}}, {"index": 1, "delta": {"partial_json": ARGUMENTS}}],
        [{"candidates": [{"content": {"parts": each}}]}
         for each in ([{"text": "Hel"}], [{"text": "lo"}, GEMINI_CALL])],
        [{"output": {"message": {"content": [{"text": "Hello"}, {"toolUse": USE}]}}}],
        [{"contentBlockDelta": {"contentBlockIndex": 0, "delta": {"text": "Hello"}}},
         {"contentBlockStart": {"contentBlockIndex": 1, "start": {"toolUse": {"name": "pay"}}}},
         {"contentBlockDelta": {"contentBlockIndex": 1, "delta": {"toolUse": {"input": ARGUMENTS}}}}],
        [{"done": False, "message": {"content": "Hel"}},
         {"done": True, "message": {"content": "lo", "tool_calls": [{"function": FUNCTION}]}}],
    ],
    ids=["chat", "chat stream", "responses", "anthropic", "anthropic stream", "gemini", "bedrock", "converse",
         "ollama"],
)  # fmt: skip
def test_an_answer_is_put_together_from_its_events(events):
    assert reply_of(events) == [Message("assistant", [TEXT, CALL])]


def test_thinking_is_marked_and_an_image_is_not_spelled_out():
    content = [{"thinking": "hm"}, {"type": "image", "data": "A" * 5000}]
    [message] = prompt_of({"messages": [{"role": "user", "reasoning_content": "so", "content": content}]})
    assert message.parts[:2] == [Part("thinking", "so"), Part("thinking", "hm")]
    assert "[5,000 characters]" in message.parts[2].text


@pytest.mark.parametrize(
    "odd", [None, 7, "text", [], {}, [[1]], {"a": None}, [{"role": [], "content": {"text": 1}}]]
)
def test_nothing_raises_on_another_shape(odd):
    names = ("messages", "system", "choices", "candidates", "message", "content", "index", "delta", "output")
    for body in (odd, *({name: odd} for name in names), {"choices": [{"delta": odd}]}):
        assert all(
            isinstance(part.text, str) for each in prompt_of(body) + reply_of([body]) for part in each.parts
        )
