"""The end, completeness and usage of answers for each API, and their JSON-RPC ids in a replay."""

import json
import struct
from base64 import b64encode
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.calls.content.answers import (
    AnswerReader,
    request_ids,
    with_ids,
    without_ids,
)
from bridge.calls.services.apis import Api

SSE, JSON, NDJSON = "Text/Event-Stream; charset=utf-8", "application/json", "application/x-ndjson"
AWS = "application/vnd.amazon.eventstream"


def text(value):
    return value if isinstance(value, bytes) else json.dumps(value).encode()


def sse(*events):
    return b"".join(b"data: %b\n\n" % text(each) for each in events)


def line(event):
    return b"data: %b\n" % text(event)


def frame(kind, payload, message_type="event", extra=b"\x01a\x00\x01b\x04\0\0\0\7"):
    """One frame of an AWS event stream, by default with a boolean and an integer header as well."""
    named = ((b":message-type", message_type.encode()), (b":event-type", kind.encode()))
    headers = extra + b"".join(bytes([len(n)]) + n + b"\x07" + len(v).to_bytes(2) + v for n, v in named)
    prelude = struct.pack(">II", 16 + len(headers) + len(text(payload)), len(headers))
    message = prelude + crc32(prelude).to_bytes(4) + headers + text(payload)
    return message + crc32(message).to_bytes(4)


def invoked(event):
    return frame("chunk", {"bytes": b64encode(text(event)).decode()})


def rpc(method, **rest):
    return {"jsonrpc": "2.0", "id": 1, "method": method, **rest}


def response(id_, result):
    return {"jsonrpc": "2.0", "id": id_, "result": result}


def stop(index=0, reason="stop"):
    return {"choices": [{"index": index, "finish_reason": reason}]}


def read(api, content_type, *chunks, request=None, finish=False):
    reader = AnswerReader(api, request, content_type)
    for chunk in chunks:
        reader.feed(chunk)
    if finish:
        reader.finish()
    return reader


def bytewise(data):
    return [part for at in range(len(data)) for part in (data[at : at + 1], b"")]


CLAUDE = [
    {"type": "message_start", "message": {"usage": {"input_tokens": 3, "cache_read_input_tokens": 4}}},
    {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 5}},
]
METRICS = {"amazon-bedrock-invocationMetrics": {"inputTokenCount": 7, "outputTokenCount": 5}}
GEMINI_START = {"candidates": [{"content": {"text": '"]}\\'}}], "usageMetadata": {"promptTokenCount": 7}}
GEMINI_END = {
    "candidates": [{"finishReason": "STOP"}],
    "usageMetadata": {"promptTokenCount": 7, "candidatesTokenCount": 2, "thoughtsTokenCount": 3},
}
CHAT_USAGE = {"choices": [], "usage": {"prompt_tokens": 7, "cache_read_input_tokens": 4, "completion_tokens": 5}}
CHAT_START = {"choices": [{"delta": {"content": "data: [DONE]"}}], "usage": None}
CHAT_REST = b"\n" + sse(CHAT_USAGE) + line(b"[DONE]")
TOKENS = {"input_tokens": 7, "output_tokens": 5}
RESPONSE_START = {"type": "response.created", "response": {"error": None}}
RESPONSE_END = {"type": "response.completed", "response": {"usage": TOKENS}}
OLLAMA_END = {"done": True, "prompt_eval_count": 7, "eval_count": 5}
COHERE_END = {"type": "message-end", "delta": {"usage": {"billed_units": TOKENS}}}
METADATA = {"usage": {"inputTokens": 3, "cacheReadInputTokens": 4, "outputTokens": 5}}
ERRORS = {
    SSE: [
        sse({"type": "error"}),
        sse({"error": {"code": 529}}),
        b"event: error\ndata: busy\n\n",
        sse(stop(0, "error")),
    ],
    NDJSON: [b'{"error": "out of memory"}\n'],
    JSON: [b'{"error": {"code": 500}},', b"{nonsense},"],
    AWS: [
        frame("", {"message": "slow down"}, "exception"),
        frame("modelStreamErrorException", {}),
        frame("contentBlockDelta", b"{}").replace(b"{}", b"[]"),
        b"\1" + frame("contentBlockDelta", {})[1:],
        frame("contentBlockDelta", {}, extra=b"\x01a\x63"),
        frame("chunk", {"bytes": 7}),
        invoked({"type": "error"}),
    ],
}
# The API, the content type, the start, the part that makes the answer whole, and the rest up to the last marker
# (None if there is no marker). Each reports 7 input and 5 output tokens.
STREAMS = {
    "chat": (Api.OPENAI_CHAT, SSE, sse(CHAT_START), line(stop()), CHAT_REST),
    "completions": (Api.MODEL, SSE, sse({"choices": [{"text": "a"}]}), line(stop()), CHAT_REST),
    "responses": (Api.OPENAI_RESPONSES, SSE, sse(RESPONSE_START), line(RESPONSE_END), b""),
    "anthropic": (Api.ANTHROPIC, SSE, sse(*CLAUDE, b"[DONE]"), line({"type": "message_stop"}), b""),
    "gemini": (Api.GEMINI_STREAM, SSE, sse(GEMINI_START), line(GEMINI_END), None),
    "array": (Api.GEMINI_STREAM, JSON, b"[%b\r\n," % text(GEMINI_START), text(GEMINI_END) + b"\n]", b""),
    "ollama": (Api.MODEL, NDJSON, b'{"done": false}\n', text(OLLAMA_END) + b"\n", b""),
    "cohere": (Api.MODEL, SSE, sse({"type": "message-start"}), line(COHERE_END), b""),
    "converse": (Api.MODEL, AWS, frame("messageStart", {}), frame("messageStop", {}), frame("metadata", METADATA)),
    "claude": (Api.MODEL, AWS, b"".join(map(invoked, CLAUDE)), invoked({"type": "message_stop"} | METRICS), b""),
    "mistral": (Api.MODEL, AWS, invoked({"choices": [{}]}), invoked(stop() | METRICS), b""),
}


@pytest.mark.parametrize("name", STREAMS)
def test_a_stream_is_complete_and_then_final_at_the_exact_byte(name):
    api, content_type, start, end, rest = STREAMS[name]
    reader = read(api, content_type)
    assert reader.streams
    for chunk in bytewise(start + end[:-1]):
        reader.feed(chunk)
        assert (reader.complete, reader.final) == (False, False)
    reader.feed(end[-1:])
    for chunk in bytewise(rest or b"")[:-1]:
        assert (reader.complete, reader.final) == (True, False)
        reader.feed(chunk)
    assert (reader.complete, reader.final, reader.usage) == (True, rest is not None, (7, 5))


@pytest.mark.parametrize("name", STREAMS)
def test_a_stream_that_ends_early_is_not_complete(name):
    api, content_type, start, end, _ = STREAMS[name]
    assert not read(api, content_type, start, finish=True).complete
    assert not read(api, content_type, start + end[:-4], finish=True).complete


@pytest.mark.parametrize("name", STREAMS)
def test_an_error_before_the_last_marker_makes_a_stream_incomplete(name):
    api, content_type, start, end, rest = STREAMS[name]
    for error in ERRORS[content_type]:
        assert not read(api, content_type, start, error, end, rest or b"", finish=True).complete
        assert read(api, content_type, start + end + error, finish=True).complete is (rest == b"")
        assert read(api, content_type, start, end, rest or b"", error).complete is (rest is not None)


@pytest.mark.parametrize(
    ("request_body", "choices"),
    [
        ({"n": 2}, 2),
        ({"n": "3"}, 3),
        ({"n": -1, "prompt": [1, 2, 3]}, 1),
        ({"n": 2, "prompt": ["a", "b"]}, 4),
        ({"generationConfig": {"candidateCount": 2}}, 2),
        ({"generation_config": {"candidate_count": 2.0}}, 2),
    ],
)
def test_every_choice_must_finish(request_body, choices):
    reader = read(Api.OPENAI_CHAT, SSE, request=request_body)
    for index in reversed(range(choices)):
        assert not reader.complete
        reader.feed(sse(stop(index), stop(index)))
    assert reader.complete


@pytest.mark.parametrize(
    ("api", "content_type", "answer", "complete"),
    [
        (Api.OPENAI_CHAT, JSON, b'{"choices": []}', True),
        (Api.OPENAI_CHAT, JSON, b'{"choices": ["\\ud83d"]}', True),
        (Api.OPENAI_CHAT, JSON, b'{"choices": [', False),
        (Api.OPENAI_CHAT, "", b"", False),
        (Api.OPENAI_RESPONSES, JSON, b'{"status": "failed", "error": {"code": "server_error"}}', False),
        (Api.GEMINI, JSON, b'{"candidates": []}', True),
        (Api.MODEL, JSON, b"[[0.5]]", True),
        (Api.MODEL, "audio/mpeg", b"\xff\xfb", True),
        (Api.MODEL, SSE, sse({"type": "speech.audio.done"}), True),
        (Api.MODEL, AWS, invoked({"generation": "hi"}), True),
        (Api.MCP_CALL, JSON, b'{"id": null, "error": {"code": -32700}}', True),
        (Api.MCP_CALL, SSE, sse(rpc("notifications/progress")), False),
        (Api.MCP_CALL, "", b"", False),
        (Api.HTTP, JSON, b"", True),
        (Api.READ, JSON, b'{"error": "no such index"}', True),
        (Api.HTTP, SSE, sse(b"[DONE]") + b"event: error\n\n", True),
        (Api.HTTP, AWS, frame("trace", {}), True),
        (Api.HTTP, AWS, frame("", {}, "exception"), False),
    ],
)
def test_other_answers_are_judged_at_their_end(api, content_type, answer, complete):
    reader = read(api, content_type, *bytewise(answer))
    assert (reader.complete, reader.final) == (False, False)
    assert reader.streams is (content_type in (SSE, AWS))
    reader.finish()
    assert reader.complete is complete


@pytest.mark.parametrize(
    ("api", "answer", "usage"),
    [
        (Api.OPENAI_CHAT, CHAT_USAGE, (7, 5)),
        (Api.GEMINI, GEMINI_END, (7, 5)),
        (Api.MODEL, {"usage": {"inputTokens": 7, "outputTokens": 5, "totalTokens": 12}}, (7, 5)),
        (Api.MODEL, {"prompt_token_count": 7, "generation_token_count": 5}, (7, 5)),
        (Api.MODEL, {"input_tokens": 7}, (0, 0)),  # counting tokens spends none
        (Api.HTTP, CHAT_USAGE, (0, 0)),
        *((Api.MODEL, {"usage": {"input_tokens": count}}, (0, 0)) for count in (-1, True, "7", 1.5, 1 << 70)),
    ],
)
def test_usage_of_an_unstreamed_answer(api, answer, usage):
    assert read(api, JSON, text(answer), finish=True).usage == usage


def test_an_mcp_stream_is_final_with_the_response_to_its_request():
    reader = read(
        Api.MCP_CALL, SSE, sse(rpc("elicitation/create"), response(2, "other")), request=rpc("tools/call")
    )
    assert (reader.complete, reader.result) == (False, None)
    reader.feed(sse(response(1, "mine")))
    assert (reader.complete, reader.final, reader.result) == (True, True, response(1, "mine"))


@pytest.mark.parametrize("old_ids", [[], [1], ["b"]])
def test_an_mcp_result_gets_the_new_id_and_loses_the_old_progress(old_ids):
    stream = sse(rpc("notifications/progress")) + b'id: 9\r\ndata: {"id": 1,\r\ndata: "result": {"id": 1}}\r\n\r\n'
    replayed = with_ids(Api.MCP_CALL, old_ids, ["b"], SSE, stream)
    assert replayed == b'event: message\ndata: {"id":"b","result":{"id":1}}\n\n'


def test_an_mcp_stream_without_a_result_keeps_its_bytes():
    answer = sse({"jsonrpc": "2.0", "method": "notifications/progress"})

    assert with_ids(Api.MCP_CALL, [1], [2], SSE, answer) == answer


def test_each_response_of_a_batch_gets_the_id_of_its_own_request():
    answer = text([response("1", "c"), response(2, "b"), response(1, "a"), response(1, "d"), response(None, "e")])
    replayed = json.loads(with_ids(Api.HTTP, [1, 2, "1", 1], [2, 1, 3, 4], JSON, answer))
    assert {each["result"]: each["id"] for each in replayed} == {"a": 2, "b": 1, "c": 3, "d": 4, "e": None}


NAMES = st.sampled_from(
    [
        "jsonrpc",
        "method",
        "params",
        "id",
        "type",
        "usage",
        "choices",
        "candidates",
        "index",
        "finish_reason",
        "result",
        "response",
        "n",
        "prompt",
    ]
)
VALUES = st.recursive(
    st.sampled_from([None, 1, "2.0"]), lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner)
)


@given(st.sampled_from(Api), VALUES, st.binary(max_size=20))
def test_malformed_input_never_raises(api, value, noise):
    without_ids(value)
    for content_type, answer in ((SSE, sse(value)), (JSON, text(value)), (AWS, invoked(value))):
        for data in (answer, noise + answer):
            assert min(read(api, content_type, data, request=value, finish=True).usage) >= 0
            with_ids(api, request_ids(value), [value, 1], content_type, data)


def test_the_first_event_that_names_a_model_counts():
    reader = AnswerReader(Api.OPENAI_CHAT, {"stream": True}, SSE)
    reader.feed(sse({"model": "first", "choices": []}, {"model": "second", "choices": []}))
    assert reader.meter.model == "first"
