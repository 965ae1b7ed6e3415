"""A model call's request and answer as a conversation, whichever provider's API it uses.

It reads OpenAI's Chat Completions and Responses, Anthropic, Gemini, Bedrock's Converse and Ollama. A part of an
unknown kind is shown as JSON. Nothing here raises on malformed input.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from bridge.calls.content.streams import decoded
from bridge.jsontext import Json, object_at

RESULT_MEMBERS: Final = ("functionResponse", "function_response", "toolResult")
"""The members in which Gemini and Bedrock wrap a tool's result. For other providers, see ``is_tool_result``."""
ID_MEMBERS: Final = ("call_id", "tool_call_id", "tool_use_id", "toolUseId", "id")
"""The members that pair a tool call with its result. The keys of stored calls depend on these three lists."""

_INSTRUCTIONS: Final = ("system", "instructions", "systemInstruction", "system_instruction")
_MESSAGES: Final = ("messages", "contents", "input", "prompt")
_CALLS: Final = ("function", "function_call", "functionCall", "toolUse")
_ENCODED = re.compile(r"[\w+/=-]{400,}", re.ASCII)


class Part(NamedTuple):
    """A piece of a message: ``text``, ``thinking``, a tool ``call``, its ``result``, or other ``data``."""

    kind: str
    text: str
    name: str = ""


class Message(NamedTuple):
    """One message of a conversation."""

    role: str
    parts: Sequence[Part]


def is_tool_result(item: Json) -> bool:
    """Whether a message or a block is a tool's result by its role or its type."""
    kind = str(item.get("type"))
    return item.get("role") in ("tool", "function") or kind == "tool_result" or kind.endswith("call_output")


def pretty(value: object) -> str:
    """Returns a value as indented JSON. A text that holds no JSON object or array stays as it is."""
    if isinstance(value, str):
        inner = decoded(value.encode(errors="replace"))
        if not isinstance(inner, dict | list):
            return value
        value = inner
    return json.dumps(value, indent=2, ensure_ascii=False)


def prompt_of(body: object) -> list[Message]:
    """Returns the messages in a request."""
    request = object_at(body, "request") or object_at(body)
    found = [Message("system", _message(request[name], "").parts) for name in _INSTRUCTIONS if request.get(name)]
    return found + [_message(each, "user") for name in _MESSAGES for each in _items(request.get(name))]


def settings_of(body: object) -> Json:
    """Returns the members of a request that are not messages, such as its tools."""
    return {name: each for name, each in object_at(body).items() if name not in (*_INSTRUCTIONS, *_MESSAGES)}


def reply_of(events: Sequence[object]) -> list[Message]:
    """Returns the messages in an answer, given as the events of its stream or as one whole body."""
    pieces: dict[object, list[Part]] = {}
    for event in map(object_at, events):
        if output := object_at(event.get("response") or event).get("output"):  # Responses repeats it at its end
            items = _items(object_at(output).get("message", output))
            return [Message("assistant", [part for each in items for part in _message(each, "").parts])]
        for place, part in _pieces(event):
            pieces.setdefault(place, []).append(part)
    parts = [
        Part(each[0].kind, "".join(part.text for part in each), "".join(part.name for part in each))
        for each in pieces.values()
    ]
    whole = [each._replace(text=pretty(each.text)) if each.kind == "call" else each for each in parts]
    return [Message("assistant", whole)] if whole else []


def _pieces(event: Json) -> Iterator[tuple[object, Part]]:
    """Yields the parts of an event, each with a place that is the same for all pieces of one part."""
    for choice in map(object_at, _items(event.get("choices") or event.get("candidates"))):
        message = choice.get("delta") or choice.get("message") or choice.get("content") or choice.get("text")
        indexes = iter([object_at(each).get("index") for each in _items(object_at(message).get("tool_calls"))])
        for part in _message(message, "", is_piece="delta" in choice).parts:
            index = next(indexes, None) if part.kind == "call" else ""
            yield object() if index is None else (str(choice.get("index")), part.kind, str(index)), part
    block = object_at(event.get("contentBlockStart") or event.get("contentBlockDelta") or event)  # Bedrock
    piece = object_at(block.get("content_block") or block.get("start") or block.get("delta"))
    if (index := block.get("index", block.get("contentBlockIndex"))) is not None and "signature" not in piece:
        piece = {"function": {"arguments": piece["partial_json"]}} if "partial_json" in piece else piece
        yield from ((str(index), part) for part in _parts(piece, is_piece=True))
    whole = event.get("message") or event.get("response") or (event if "content" in event else None)
    for part in _message(whole, "").parts if isinstance(whole, str) or "content" in object_at(whole) else ():
        yield part.kind if "done" in event and part.kind != "call" else object(), part  # Ollama streams these


def _message(value: object, role: str, *, is_piece: bool = False) -> Message:
    if not isinstance(value, dict) or {"role", "content", "parts", "tool_calls"}.isdisjoint(value):
        parts = [] if is_piece and value == {} else [*_parts(value, is_piece=is_piece)]  # an item of Responses
        kinds = {each.kind for each in parts}
        return Message(
            "tool" if "result" in kinds else "assistant" if kinds & {"call", "thinking"} else role, parts
        )
    thinking = value.get("reasoning_content") or value.get("thinking")
    parts = [Part("thinking", thinking)] if isinstance(thinking, str) else []
    for name in ("content", "parts", "refusal", "tool_calls"):
        parts += _parts(value.get(name), is_piece=is_piece)
    role = str(value.get("role") or role)
    if role in ("tool", "function"):
        parts = [Part("result", pretty(each.text), each.name) for each in parts]
    return Message("assistant" if role == "model" else role, parts)


def _parts(content: object, *, is_piece: bool = False) -> Iterator[Part]:
    for item in filter(None, _items(content)):
        block = object_at(item)
        kind, text = str(block.get("type")), item if isinstance(item, str) else block.get("text")
        call = next((object_at(block[name]) for name in _CALLS if name in block), None)
        result = next((object_at(block[name]) for name in RESULT_MEMBERS if name in block), None)
        if isinstance(text, str):
            yield Part("thinking" if block.get("thought") else "text", text)
        elif call is not None or kind in ("tool_use", "function_call"):
            tool_call = block if call is None else call
            arguments = tool_call.get("arguments") or tool_call.get("args") or tool_call.get("input") or ""
            yield Part("call", str(arguments) if is_piece else pretty(arguments), str(tool_call.get("name") or ""))
        elif result is not None or kind == "tool_result" or kind.endswith("call_output"):
            tool_call = result or block
            output = tool_call.get("content") or tool_call.get("output") or tool_call.get("response")
            yield Part(
                "result", "\n".join(pretty(each.text) for each in _parts(output)), str(tool_call.get("name", ""))
            )
        elif "thinking" in block or kind == "reasoning":
            yield Part(
                "thinking", "".join(each.text for each in _parts(block.get("thinking", block.get("summary"))))
            )
        elif not is_piece:
            yield Part("data", _ENCODED.sub(lambda found: f"[{len(found[0]):,} characters]", pretty(item)))


def _items(value: object) -> list[Any]:
    return value if isinstance(value, list) else [] if value is None else [value]
