"""OpenAI's Chat Completions. Each tool call is answered once, before any other message."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator

from tests.providers.transcript import (
    INPUT_TOKENS,
    OUTPUT_TOKENS,
    Call,
    Json,
    Message,
    Refusal,
    Reply,
    Request,
    Transcript,
    arguments_of,
    halves,
    new_id,
    text_of,
)

CALL_PREFIX = "call_"


def read(request: Request) -> Transcript:
    functions = [tool["function"] for tool in request.body.get("tools") or [] if "function" in tool]
    transcript = Transcript(tools={tool["name"]: tool.get("parameters", {}) for tool in functions})
    unanswered: dict[str, Call] = {}
    for message in request.body["messages"]:
        role, text = message["role"], text_of(message.get("content"))
        if role == "tool":
            if message["tool_call_id"] not in unanswered:
                raise Refusal(
                    "Invalid parameter: messages with role 'tool' must be a response to a preceeding message with "
                    "'tool_calls'."
                )
            transcript.add_result(unanswered.pop(message["tool_call_id"]), text)
            continue
        _require_answers(unanswered)
        if role in {"system", "developer"}:
            transcript.add_system(text)
            continue
        calls = [
            Call(call["function"]["name"], arguments_of(call["function"]["arguments"]), call["id"])
            for call in message.get("tool_calls") or []
        ]
        known = {call.id for call in transcript.calls}
        for call in calls:
            if call.id in known or call.id in unanswered:
                raise Refusal(f"Invalid parameter: Duplicate value for 'tool_call_id' of '{call.id}'.")
            unanswered[call.id] = call
        transcript.messages.append(Message(role, text, calls))
    _require_answers(unanswered)
    return transcript


def _require_answers(unanswered: dict[str, Call]) -> None:
    if unanswered:
        raise Refusal(
            "An assistant message with 'tool_calls' must be followed by tool messages responding to each "
            f"'tool_call_id'. The following tool_call_ids did not have response messages: {', '.join(unanswered)}"
        )


def answer(request: Request, reply: Reply) -> Json:
    message: Json = {"role": "assistant", "content": reply.text or (None if reply.calls else "")}
    if reply.calls:
        message["tool_calls"] = [
            {
                "id": call.id,
                "type": "function",
                "function": {"name": call.name, "arguments": json.dumps(call.arguments)},
            }
            for call in reply.calls
        ]
    return {
        "id": new_id("chatcmpl-"),
        "object": "chat.completion",
        "created": int(time.time()),
        "model": request.model,
        "choices": [{"index": 0, "message": message, "finish_reason": "tool_calls" if reply.calls else "stop"}],
        "usage": {
            "prompt_tokens": INPUT_TOKENS,
            "completion_tokens": OUTPUT_TOKENS,
            "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS,
        },
    }


def events(request: Request, body: Json) -> Iterator[Json]:
    head = {name: body[name] for name in ("id", "created", "model")} | {"object": "chat.completion.chunk"}

    def chunk(delta: Json, finish_reason: str | None = None) -> Json:
        return head | {"choices": [{"index": 0, "delta": delta, "finish_reason": finish_reason}]}

    (choice,) = body["choices"]
    content = choice["message"]["content"]
    yield chunk({"role": "assistant", "content": content and ""})
    for piece in halves(content or ""):
        yield chunk({"content": piece})
    for index, call in enumerate(choice["message"].get("tool_calls", [])):
        yield chunk({"tool_calls": [call | {"index": index, "function": call["function"] | {"arguments": ""}}]})
        for piece in halves(call["function"]["arguments"]):
            yield chunk({"tool_calls": [{"index": index, "function": {"arguments": piece}}]})
    yield chunk({}, choice["finish_reason"])
    if (request.body.get("stream_options") or {}).get("include_usage"):
        yield head | {"choices": [], "usage": body["usage"]}


def error(refusal: Refusal) -> Json:
    kind = "invalid_request_error" if refusal.status < 500 else "server_error"
    return {"error": {"message": refusal.message, "type": kind, "param": None, "code": None}}
