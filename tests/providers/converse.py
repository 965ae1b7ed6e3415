"""Bedrock's Converse, in front of an Anthropic model: a request is translated, and then has that model's rules."""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator
from dataclasses import replace
from zlib import crc32

from tests.providers import messages
from tests.providers.transcript import (
    INPUT_TOKENS,
    OUTPUT_TOKENS,
    Json,
    Refusal,
    Reply,
    Request,
    Transcript,
    halves,
)

CALL_PREFIX = "tooluse_"


def read(request: Request) -> Transcript:
    transcript = messages.read(_translated(request))
    if transcript.calls and not request.body.get("toolConfig"):
        raise Refusal("The toolConfig field must be defined when using toolUse and toolResult content blocks.")
    return transcript


def _translated(request: Request) -> Request:
    body = request.body
    translated = {
        **(body.get("additionalModelRequestFields") or {}),
        "system": _blocks(body.get("system") or []),
        "tools": _blocks((body.get("toolConfig") or {}).get("tools", [])),
        "messages": [
            {"role": message["role"], "content": _blocks(message["content"])} for message in body["messages"]
        ],
    }
    return replace(request, body=translated)


def _blocks(given: list[Json]) -> list[Json]:
    blocks: list[Json] = []
    for block in given:
        if "cachePoint" in block:
            blocks[-1]["cache_control"] = {"type": "ephemeral"}
        else:
            blocks.append(_block(block))
    return blocks


def _block(block: Json) -> Json:
    if tool := block.get("toolSpec"):
        return {
            "name": tool["name"],
            "description": tool.get("description"),
            "input_schema": tool["inputSchema"]["json"],
        }
    if call := block.get("toolUse"):
        return {"type": "tool_use", "id": call["toolUseId"], "name": call["name"], "input": call["input"]}
    if result := block.get("toolResult"):
        return {
            "type": "tool_result",
            "tool_use_id": result["toolUseId"],
            "content": _blocks(result["content"]),
            "is_error": result.get("status") == "error",
        }
    if thought := block.get("reasoningContent", {}).get("reasoningText"):
        return {"type": "thinking", "thinking": thought["text"], "signature": thought.get("signature")}
    if "json" in block:
        return {"type": "text", "text": json.dumps(block["json"])}
    return {"type": next(iter(block)), **block}


def answer(request: Request, reply: Reply) -> Json:
    message = messages.answer(_translated(request), reply)
    content: list[Json] = []
    for block in message["content"]:
        if block["type"] == "thinking":
            thought = {"text": block["thinking"], "signature": block["signature"]}
            content.append({"reasoningContent": {"reasoningText": thought}})
        elif block["type"] == "text":
            content.append({"text": block["text"]})
        else:
            content.append({"toolUse": {"toolUseId": block["id"], "name": block["name"], "input": block["input"]}})
    return {
        "output": {"message": {"role": "assistant", "content": content}},
        "stopReason": message["stop_reason"],
        "usage": {
            "inputTokens": INPUT_TOKENS,
            "outputTokens": OUTPUT_TOKENS,
            "totalTokens": INPUT_TOKENS + OUTPUT_TOKENS,
        },
        "metrics": {"latencyMs": 1},
    }


def events(_request: Request, body: Json) -> Iterator[Json]:
    """Yields each event as an object with one member, as the SDKs do."""
    yield {"messageStart": {"role": "assistant"}}
    for index, block in enumerate(body["output"]["message"]["content"]):
        place = {"contentBlockIndex": index}
        deltas: list[Json]
        if call := block.get("toolUse"):
            start = {"toolUse": {"toolUseId": call["toolUseId"], "name": call["name"]}}
            yield {"contentBlockStart": place | {"start": start}}
            deltas = [{"toolUse": {"input": piece}} for piece in halves(json.dumps(call["input"]))]
        elif "text" in block:
            deltas = [{"text": piece} for piece in halves(block["text"])]
        else:
            thought = block["reasoningContent"]["reasoningText"]
            deltas = [{"reasoningContent": {name: value}} for name, value in thought.items()]
        for delta in deltas:
            yield {"contentBlockDelta": place | {"delta": delta}}
        yield {"contentBlockStop": place}
    yield {"messageStop": {"stopReason": body["stopReason"]}}
    yield {"metadata": {"usage": body["usage"], "metrics": body["metrics"]}}


def error(refusal: Refusal) -> Json:
    return {"message": refusal.message}


def frame(kind: str, **members: object) -> bytes:
    """Returns one frame of an AWS event stream."""
    named = {b":event-type": kind.encode(), b":message-type": b"event", b":content-type": b"application/json"}
    head = b"".join(
        bytes([len(name)]) + name + b"\7" + len(value).to_bytes(2) + value for name, value in named.items()
    )
    payload = json.dumps(members).encode()
    prelude = struct.pack(">II", len(head) + len(payload) + 16, len(head))
    whole = prelude + crc32(prelude).to_bytes(4) + head + payload
    return whole + crc32(whole).to_bytes(4)
