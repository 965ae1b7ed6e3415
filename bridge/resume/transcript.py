"""A model's request as a list of items, and its answer as the marks by which a later request holds it.

One reader serves Chat Completions, Responses, Anthropic, Gemini, Bedrock's Converse and Ollama. Items keep their
JSON, so a request that is put together from them loses nothing. Nothing here raises on malformed input.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import takewhile
from typing import Any, Final, NamedTuple

from bridge.calls.content.prompts import RESULT_MEMBERS, is_tool_result, reply_of
from bridge.calls.content.streams import decoded
from bridge.jsontext import Json, object_at

SYSTEM, USER, ASSISTANT, TOOL = "system", "user", "assistant", "tool"
PREFIX_MEMBERS: Final = ("system", "instructions", "systemInstruction", "system_instruction")
TOOL_MEMBERS: Final = ("tools", "toolConfig", "functions")

_ITEM_MEMBERS: Final = ("messages", "contents", "input")
_BLOCK_MEMBERS: Final = ("content", "parts", "tool_calls")
_CALL_MEMBERS: Final = ("function", "functionCall", "function_call", "toolUse")
_ID_MEMBERS: Final = ("call_id", "tool_call_id", "tool_use_id", "toolUseId", "id")
_ROLES: Final = {"developer": SYSTEM, "model": ASSISTANT}
_NO_CONVERSATION: Final = re.compile(r"(?i)token|embed|predict|moderation|speech|compact")
_RANDOM_ID: Final = re.compile(r"(?:call|toolu|tooluse|fc)?+[0-9a-z]{8,}")
_PART_MIN: Final = 20
"""An application may store only a part of an answer. A shorter part proves nothing."""


class ToolCall(NamedTuple):
    """A tool call. Its ``id`` has only letters and digits, since clients remove the rest; some APIs have none."""

    id: str
    name: str
    arguments: object

    @property
    def signature(self) -> str:
        """Equal for calls of one tool with equal arguments."""
        value = self.arguments
        parsed = decoded(value.encode(errors="replace")) if isinstance(value, str) else value
        return json.dumps([self.name, parsed or {}], sort_keys=True, default=str)


class Item(NamedTuple):
    """One message, or one item of the Responses API.

    Attributes:
        value: its JSON.
        text: its text, without tools' results.
        results: the id of the call that each of its results answers, or "".
    """

    value: Any
    role: str
    text: str = ""
    calls: Sequence[ToolCall] = ()
    results: Sequence[str] = ()

    @classmethod
    def of(cls, value: object) -> Item:
        """Reads an item."""
        message = object_at(value)
        parts = [message, *map(object_at, blocks_of(message))]
        calls = [call for call in map(_call_in, parts) if call is not None]
        results = [result for result in map(_result_in, parts) if result is not None]
        role = str(message.get("role") or "")
        if is_tool_result(message):
            return cls(value, TOOL, "", (), results[:1])
        default = ASSISTANT if "type" in message else USER
        return cls(value, _ROLES.get(role, role or default), text_of(value), calls, results)

    @property
    def is_answer(self) -> bool:
        """Whether it is the model's text without a tool call."""
        return self.role == ASSISTANT and bool(self.text) and not self.calls

    def quotes(self, message: str) -> bool:
        """Whether it is the user's, and holds a client's message as whole words."""
        is_in_text = self.role == USER and bool(message) and message in self.text
        return is_in_text and re.search(rf"(?<!\w){re.escape(message)}(?!\w)", self.text) is not None


class Reply(NamedTuple):
    """A model's answer.

    Attributes:
        calls: its tool calls, without their ids.
        ids: the ids of those calls.
        response: the id by which the Responses API continues from it, or "".
    """

    text: str = ""
    calls: Sequence[ToolCall] = ()
    ids: frozenset[str] = frozenset()
    response: str = ""

    @classmethod
    def of(cls, events: Sequence[object]) -> Reply:
        """Reads an answer, given as the events of its stream or as one whole body."""
        parts = [part for message in reply_of(events) for part in message.parts]
        text = " ".join(part.text for part in parts if part.kind == "text")
        calls = [ToolCall("", part.name, part.text) for part in parts if part.kind == "call"]
        found = (_call_in(member) for member in _objects_in(events))
        responses = (object_at(event, "response") or object_at(event) for event in events)
        response = next((str(body.get("id")) for body in responses if body.get("object") == "response"), "")
        return cls(text.strip(), calls, frozenset(call.id for call in found if call and call.id), response)

    @property
    def has_calls(self) -> bool:
        """Whether it calls a tool."""
        return bool(self.calls or self.ids)

    @property
    def random_ids(self) -> set[str]:
        """The ids that no other answer can have. ``call_1`` is none."""
        return {name for name in self.ids if _RANDOM_ID.fullmatch(name.lower())}

    def is_in(self, item: Item) -> bool:
        """Whether an item is this answer, or a part of it. A client may have given its calls other ids."""
        if item.role != ASSISTANT:
            return False
        if not self.has_calls:
            return not item.calls and _is_same_text(self.text, item.text)
        if any(call.id in self.random_ids for call in item.calls):
            return True
        names = {call.name for call in self.calls}
        alike = [call for call in item.calls if call.name in names or call.id in self.ids]
        signatures = {call.signature for call in self.calls} if alike else set()
        return any(call.signature in signatures or not signatures for call in alike)

    def is_proved_by(self, item: Item) -> bool:
        """Whether an item has one of its random ids."""
        return bool(item.calls) and not self.random_ids.isdisjoint(call.id for call in item.calls)


@dataclass(frozen=True)
class Transcript:
    """A request that holds a conversation. Its members must not be changed.

    Attributes:
        operation: the last word of its path, which names the API.
        wrapper: the whole request, if that has ``body`` as its member ``request``.
        member: the member of ``body`` that holds the items.
    """

    operation: str
    body: Json
    member: str
    wrapper: Json | None = None

    @classmethod
    def of(cls, path: str, request: object) -> Transcript | None:
        """Reads a model call's request. Returns None if it holds no conversation."""
        operation, wrapped = operation_of(path), object_at(request, "request")
        body = wrapped or object_at(request)
        member = next((name for name in _ITEM_MEMBERS if isinstance(body.get(name), list | str)), "")
        if not member or _NO_CONVERSATION.search(operation) or (member == "input" and operation != "responses"):
            return None
        return cls(operation, body, member, object_at(request) if wrapped else None)

    @property
    def _values(self) -> list[Any]:
        values = self.body[self.member]
        return [{"role": USER, "content": values}] if isinstance(values, str) else values

    @cached_property
    def items(self) -> list[Item]:
        """Its items, in order. Reading all items of each request of a loop would take quadratic time."""
        return [*map(Item.of, self._values)]

    @cached_property
    def _system_items(self) -> list[Item]:
        return [*takewhile(lambda item: item.role == SYSTEM, map(Item.of, self._values))]

    @cached_property
    def tools(self) -> frozenset[str]:
        """The names of the tools that it offers."""
        offered = _objects_in([self.body.get(name) for name in TOOL_MEMBERS], skipped="properties")
        return frozenset(tool["name"] for tool in offered if isinstance(tool.get("name"), str))

    @property
    def has_stops(self) -> bool:
        """Whether it has stop sequences."""
        settings = (self.body, *map(object_at, self.body.values()))
        return any(each.get(name) for each in settings for name in ("stop", "stop_sequences", "stopSequences"))

    @cached_property
    def instructions(self) -> str:
        """Its system prompt."""
        texts = [text_of(self.body.get(name)) for name in PREFIX_MEMBERS]
        return "\n".join([*texts, *(item.text for item in self._system_items)]).strip()

    @property
    def start(self) -> int:
        """The index of the first item after its system prompt."""
        return len(self._system_items)

    @property
    def api(self) -> tuple[str, bool]:
        """Equal for requests whose answers have the same format."""
        return self.operation, self.body.get("stream") is True

    @property
    def last_text(self) -> str:
        """The text of the user's last item."""
        return next((item.text for item in reversed(self.items) if item.role == USER and item.text), "")

    @cached_property
    def last_round(self) -> list[Item]:
        """The model's last answer in it and all later items, or else all items."""
        items: list[Item] = []
        for item in map(Item.of, reversed(self._values)):
            if item.role != ASSISTANT and items and items[-1].role == ASSISTANT:
                break
            items.append(item)
        return items[::-1]

    def continues(self, reply: Reply) -> bool:
        """Whether an answer is the last one in it. The provider may have stored that answer."""
        if reply.response and self.body.get("previous_response_id") == reply.response:
            return True
        return any(reply.is_in(item) or not reply.random_ids.isdisjoint(item.results) for item in self.last_round)

    def quotes(self, message: str) -> bool:
        """Whether it holds a client's message."""
        return any(item.quotes(message) for item in self.items)

    def with_items(self, items: Iterable[Item], members: Json | None = None) -> Transcript:
        """Returns it with other items, and with other ``members`` in place of its own."""
        body = (self.body if members is None else members) | {self.member: [item.value for item in items]}
        return Transcript(self.operation, body, self.member, self.wrapper)

    def text_item(self, role: str, text: str) -> Item:
        """Returns a new item in its API's form."""
        if self.member == "contents":
            return Item.of({"role": "model" if role == ASSISTANT else role, "parts": [{"text": text}]})
        is_converse = self.operation.startswith("converse")
        return Item.of({"role": role, "content": [{"text": text}] if is_converse else text})

    @property
    def request(self) -> Json:
        """The JSON to send."""
        return self.body if self.wrapper is None else self.wrapper | {"request": self.body}


def operation_of(path: str) -> str:
    """Returns the last word of a path."""
    return re.split(r"[/:]", path.partition("?")[0].rstrip("/"))[-1]


def rounds_of(items: Sequence[Item]) -> list[list[Item]]:
    """Splits items before each answer of the model. The first list has those before any answer, if any."""
    rounds: list[list[Item]] = [[]]
    for item in items:
        if item.role == ASSISTANT and not (rounds[-1] and rounds[-1][-1].role == ASSISTANT):
            rounds.append([])
        rounds[-1].append(item)
    return rounds


def blocks_of(value: object) -> list[Any]:
    """Returns the blocks, parts and tool calls of an item."""
    lists = (object_at(value).get(name) for name in _BLOCK_MEMBERS)
    return [block for blocks in lists if isinstance(blocks, list) for block in blocks]


def text_of(value: object) -> str:
    """Returns the text of a message or a system prompt, without reasoning."""
    if isinstance(value, str):
        return value
    if isinstance(content := object_at(value).get("content"), str):
        return content
    blocks = map(object_at, value if isinstance(value, list) else blocks_of(value))
    is_reasoning = object_at(value).get("type") == "reasoning"
    texts = (block.get("text") for block in blocks if not (is_reasoning or block.get("thought")))
    return "\n".join(text for text in texts if isinstance(text, str))


def _is_same_text(answer: str, stored: str) -> bool:
    answer, stored = "".join(answer.split()), "".join(stored.split())
    if min(len(answer), len(stored)) < _PART_MIN:
        return bool(answer) and answer == stored
    return answer in stored or stored in answer


def _call_in(block: Json) -> ToolCall | None:
    inner = next((block[name] for name in _CALL_MEMBERS if isinstance(block.get(name), dict)), None)
    kind = block.get("type")
    is_call = kind == "tool_use" or ("call_id" in block and str(kind).endswith("_call"))
    if inner is None and not is_call:
        return None
    call = inner or block
    arguments = call.get("arguments") or call.get("args") or call.get("input")
    return ToolCall(_id_in(call) or _id_in(block), str(call.get("name") or ""), arguments)


def _result_in(block: Json) -> str | None:
    inner = next((block[name] for name in RESULT_MEMBERS if isinstance(block.get(name), dict)), None)
    return _id_in(inner or block) if inner is not None or is_tool_result(block) else None


def _id_in(block: Json) -> str:
    return re.sub(
        r"[\W_]", "", next((block[name] for name in _ID_MEMBERS if isinstance(block.get(name), str)), "")
    )


def _objects_in(value: object, skipped: str = "input") -> Iterator[Json]:
    """Yields every object in a JSON value, except below one name."""
    pending = [value]
    while pending:
        if isinstance(value := pending.pop(), dict):
            yield value
            pending += [member for name, member in value.items() if name != skipped]
        elif isinstance(value, list):
            pending += value
