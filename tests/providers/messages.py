"""Anthropic's Messages. A ``tool_use`` has its result in the next message, and thinking is bound to its prefix.

A signature is three digests: of the thinking's text, of its prefix without thinking, and of the thinking block
before it. So a client may leave out the oldest blocks, but none between others.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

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
    digest,
    halves,
    new_id,
    text_of,
)

CALL_PREFIX = "toolu_"
BINDING_BETA = "thinking-binding-controls-2026-08-01"
MAX_CACHE_MARKERS = 4


class Thinking(NamedTuple):
    """The state of a request's thinking: what a new block is bound to, and the paths of the dropped blocks."""

    binding: str
    dropped: list[str]


def read(request: Request) -> Transcript:
    body = request.body
    tools = {tool["name"]: tool.get("input_schema", {}) for tool in body.get("tools") or [] if "name" in tool}
    transcript = Transcript(text_of(body.get("system")), tools)
    if (markers := _cache_markers(body)) > MAX_CACHE_MARKERS:
        raise Refusal(f"A maximum of 4 blocks with cache_control may be provided. Found {markers}.")
    unanswered: dict[str, Call] = {}
    for index, (role, blocks) in enumerate(_turns(body)):
        for position, block in enumerate(blocks):
            if block["type"] != "tool_result":
                break
            if block["tool_use_id"] not in unanswered:
                raise _unexpected_result(index, position, block)
            call = unanswered.pop(block["tool_use_id"])
            transcript.add_result(call, text_of(block.get("content")), is_error=bool(block.get("is_error")))
        _require_results(index - 1, unanswered)
        rest = blocks[
            next((at for at, block in enumerate(blocks) if block["type"] != "tool_result"), len(blocks)) :
        ]
        known = {call.id for call in transcript.calls}
        for position, block in enumerate(rest, len(blocks) - len(rest)):
            if block["type"] == "tool_result":
                raise _unexpected_result(index, position, block)
            if block["type"] == "tool_use":
                if block["id"] in known or block["id"] in unanswered:
                    raise Refusal(f"messages.{index}.content.{position}: `tool_use` ids must be unique")
                unanswered[block["id"]] = Call(block["name"], block["input"], block["id"])
        if role == "system":
            transcript.add_system(text_of(rest))
        elif rest:
            transcript.messages.append(Message(role, text_of(rest), [*unanswered.values()]))
    _require_results(len(body["messages"]) - 1, unanswered)
    _check_thinking(request)
    return transcript


def _blocks(content: Any) -> list[Json]:
    return [{"type": "text", "text": content}] if isinstance(content, str) else content or []


def _turns(body: Json) -> list[tuple[str, list[Json]]]:
    """Returns each role with its blocks. Like the provider, it joins consecutive messages of one role."""
    turns: list[tuple[str, list[Json]]] = []
    for message in body["messages"]:
        if not turns or turns[-1][0] != message["role"]:
            turns.append((message["role"], []))
        turns[-1][1].extend(_blocks(message["content"]))
    return turns


def _cache_markers(body: Json) -> int:
    blocks = [block for _, blocks in _turns(body) for block in blocks]
    inner = [part for block in blocks if block["type"] == "tool_result" for part in _blocks(block.get("content"))]
    holders = [body, *_blocks(body.get("system")), *(body.get("tools") or []), *blocks, *inner]
    return sum(bool(holder.get("cache_control")) for holder in holders)


def _unexpected_result(index: int, position: int, block: Json) -> Refusal:
    return Refusal(
        f"messages.{index}.content.{position}: unexpected `tool_use_id` found in `tool_result` blocks: "
        f"{block['tool_use_id']}. Each `tool_result` block must have a corresponding `tool_use` block in the "
        "previous message."
    )


def _require_results(index: int, unanswered: dict[str, Call]) -> None:
    if unanswered:
        raise Refusal(
            f"messages.{index}: `tool_use` ids were found without `tool_result` blocks immediately after: "
            f"{', '.join(unanswered)}. Each `tool_use` block must have a corresponding `tool_result` block in "
            "the next message."
        )


def _content(block: Json) -> Json:
    """Returns a block or a tool as the model reads it: without cache markers and empty members."""
    content = {name: value for name, value in block.items() if value and name != "cache_control"}
    if block.get("type") == "tool_result":
        content["content"] = [_content(part) for part in _blocks(block.get("content"))]
    return content


def _drops_blocks(request: Request) -> bool:
    binding = (request.body.get("thinking") or {}).get("block_binding")
    betas = [*request.headers.get("anthropic-beta", "").split(","), *request.body.get("anthropic_beta", [])]
    if binding and BINDING_BETA not in map(str.strip, betas):
        raise Refusal(f"thinking.block_binding: Extra inputs are not permitted without the beta {BINDING_BETA}")
    return bool(binding) and binding.get("prefix_mismatch_behavior") == "drop_block"


def _check_thinking(request: Request) -> Thinking:
    body, drops = request.body, _drops_blocks(request)
    prefix = digest([*map(_content, _blocks(body.get("system")))], [*map(_content, body.get("tools") or [])])
    previous, dropped = "", []
    for index, (role, blocks) in enumerate(_turns(body)):
        for position, block in enumerate(blocks):
            if block["type"] != "thinking":
                prefix = digest(prefix, role, _content(block))
                continue
            path, signature = f"messages.{index}.content.{position}", block.get("signature") or ""
            invalid = f"{path}: Invalid `signature` in `thinking` block"
            if signature[:32] != digest(block["thinking"]):
                raise Refusal(invalid)
            if signature[32:64] == prefix and (not previous or signature[64:] == digest(previous)):
                previous = signature
            elif drops:
                dropped.append(path)
            else:
                raise Refusal(
                    f"{invalid}. The block is bound to a different conversation. Remove the block, or set "
                    '`thinking.block_binding.prefix_mismatch_behavior` to "drop_block".'
                )
    return Thinking(prefix + digest(previous), dropped)


def answer(request: Request, reply: Reply) -> Json:
    content: list[Json] = []
    thinking = _check_thinking(request)
    if request.reasoning:
        thought = new_id("Let me think about ")
        content.append({"type": "thinking", "thinking": thought, "signature": digest(thought) + thinking.binding})
    if reply.text or not reply.calls:
        content.append({"type": "text", "text": reply.text})
    content += [
        {"type": "tool_use", "id": call.id, "name": call.name, "input": call.arguments} for call in reply.calls
    ]
    body = {
        "id": new_id("msg_"),
        "type": "message",
        "role": "assistant",
        "model": request.model,
        "content": content,
        "stop_reason": "tool_use" if reply.calls else "end_turn",
        "stop_sequence": None,
        "usage": {"input_tokens": INPUT_TOKENS, "output_tokens": OUTPUT_TOKENS},
    }
    if _drops_blocks(request):
        body["input_transformations"] = [{"type": "thinking_dropped", "path": path} for path in thinking.dropped]
    return body


def events(_request: Request, body: Json) -> Iterator[Json]:
    yield {"type": "message_start", "message": body | {"content": [], "stop_reason": None}}
    for index, block in enumerate(body["content"]):
        empty: Json
        if block["type"] == "thinking":
            empty = {"thinking": "", "signature": ""}
            deltas = [{"type": "thinking_delta", "thinking": piece} for piece in halves(block["thinking"])]
            deltas.append({"type": "signature_delta", "signature": block["signature"]})
        elif block["type"] == "text":
            empty = {"text": ""}
            deltas = [{"type": "text_delta", "text": piece} for piece in halves(block["text"])]
        else:
            empty = {"input": {}}
            deltas = [
                {"type": "input_json_delta", "partial_json": piece} for piece in halves(json.dumps(block["input"]))
            ]
        yield {"type": "content_block_start", "index": index, "content_block": block | empty}
        for delta in deltas:
            yield {"type": "content_block_delta", "index": index, "delta": delta}
        yield {"type": "content_block_stop", "index": index}
    ending = {"stop_reason": body["stop_reason"], "stop_sequence": None}
    yield {"type": "message_delta", "delta": ending, "usage": {"output_tokens": OUTPUT_TOKENS}}
    yield {"type": "message_stop"}


def error(refusal: Refusal) -> Json:
    kinds = {
        400: "invalid_request_error",
        404: "not_found_error",
        429: "rate_limit_error",
        529: "overloaded_error",
    }
    return {"type": "error", "error": {"type": kinds.get(refusal.status, "api_error"), "message": refusal.message}}
