"""The parts of a model call that differ in each process of an agent, and that do not change what it asks.

Session ids, cache keys and item ids are left out. The ids that pair tool calls with their results are numbered in
their order, so two calls are equal only if one is a one-to-one renaming of the other. A prompt's text always
counts. The keys of stored recordings depend on these rules.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from bridge.calls.content.prompts import ID_MEMBERS, RESULT_MEMBERS
from bridge.calls.services.apis import Api
from bridge.incremental import mapped, selected
from bridge.jsontext import Json, object_at

MEMBERS: Final = {
    Api.OPENAI_CHAT: ("prompt_cache_key",),
    Api.OPENAI_RESPONSES: ("prompt_cache_key", "client_metadata"),
    Api.ANTHROPIC: ("metadata.user_id",),
}
"""The members that a provider uses only for routing and statistics. ``a.b`` is a nested member."""

_ROUTING = re.compile(r"(.+-)?(affinity|routing-hint)(-id|-key)?")
_OF_CLI = re.compile(r"x-(claude-code|codex|opencode|gemini-api-privileged)-.+")
"""The headers of coding CLIs. Each request has the whole conversation, so their session ids do not count."""
_SESSION = re.compile(r"(.+[-_])?(session|conv|conversation|thread|task|turn|message|user_prompt)[-_]id")
_WHOLE_ITEMS = re.compile(r"message|(function|custom_tool)_call(_output)?")
_CONTENT: Final = frozenset({"content", "arguments", "input", "output"})
_CONVERSATION: Final = ("system", "messages", "contents", "input", "content", "parts", "tool_calls", "request")
_CALL_MEMBERS: Final = ("functionCall", "function_call", "toolUse")
_CALL_TYPES: Final = ("tool_use", "function_call", "custom_tool_call")
_RESULT_TYPES: Final = ("tool_result", "function_call_output", "custom_tool_call_output")


def steady_headers(headers: Mapping[str, str], *, is_stateless: bool) -> dict[str, str]:
    """Returns a model call's headers without routing ids, and without session ids if the server keeps no state."""
    is_stateless = is_stateless or any(map(_OF_CLI.fullmatch, headers))
    volatile = (_ROUTING, _OF_CLI, _SESSION) if is_stateless else (_ROUTING,)
    return {name: value for name, value in headers.items() if not any(form.fullmatch(name) for form in volatile)}


def steady_body(api: Api, body: Any, *, is_stateless: bool) -> Any:
    """Returns a model call's body without its volatile parts."""
    if not isinstance(body, dict):
        return body
    for path in MEMBERS.get(api, ()):
        body = _without(body, *path.split("."))
    if _refers_to_stored_items(body):
        return body
    if api is Api.OPENAI_RESPONSES and isinstance(body.get("input"), list):
        body = body | {"input": mapped(body["input"], _without_item_id, _without_item_id)}
    is_wrapped = "contents" in object_at(body, "request")  # Gemini Code Assist
    return _Renaming().part(_without_sessions(body) if is_stateless or is_wrapped else body)


def _without(value: Json, name: str, *rest: str) -> Json:
    if not rest:
        return {other: member for other, member in value.items() if other != name}
    return value | {name: _without(value[name], *rest)} if isinstance(value.get(name), dict) else value


def _refers_to_stored_items(body: Json) -> bool:
    """Whether the provider stores part of the conversation, so that an id may stand for content."""
    items = body["input"] if isinstance(body.get("input"), list) else ()
    return bool(body.get("previous_response_id") or body.get("conversation") or selected(items, _is_reference))


def _is_reference(item: object) -> bool:
    return (object_at(item).get("type") or "item_reference") == "item_reference" and "role" not in object_at(item)


def _without_item_id(item: Any) -> Any:
    is_whole = _WHOLE_ITEMS.fullmatch(str(object_at(item).get("type", "message")))
    return _without(item, "id") if is_whole and not _CONTENT.isdisjoint(object_at(item)) else item


def _without_sessions(members: Json) -> Json:
    return {
        name: _without_sessions(value) if name in ("metadata", "request") and isinstance(value, dict) else value
        for name, value in members.items()
        if not _SESSION.fullmatch(name) or name.startswith(("previous", "parent"))
    }


class _Renaming:
    """Replaces the ids of one request's tool calls with numbers. It never changes a tool's own data."""

    def __init__(self) -> None:
        self._numbers: dict[str, str] = {}

    def part(self, value: Any) -> Any:
        if isinstance(value, list):
            return mapped(value, _Renaming, self.part, self._numbers)
        if not isinstance(value, dict) or _is_reasoning(value):
            return value
        if value.get("type") in _CALL_TYPES or "arguments" in object_at(value, "function"):
            return self._call(value)
        if value.get("type") in _RESULT_TYPES or value.get("role") == "tool":
            return self._result(value)
        for names, change in ((_CALL_MEMBERS, self._call), (RESULT_MEMBERS, self._result)):
            value = value | {name: change(value[name]) for name in names if isinstance(value.get(name), dict)}
        return value | {name: self.part(value[name]) for name in _CONVERSATION if name in value}

    def _call(self, call: Json) -> Json:
        if not (member := _id_member(call)):
            return call
        return call | {member: self._numbers.setdefault(call[member], f"\0{len(self._numbers)}")}

    def _result(self, result: Json) -> Json:
        if not (member := _id_member(result)):
            return result
        return result | {member: self._numbers.get(result[member], result[member])}


def _is_reasoning(part: Json) -> bool:
    """Whether a part holds the model's thoughts. They are signed, and must go back to it unchanged."""
    return part.get("thought") is True or any(word in str(part.get("type")) for word in ("thinking", "reasoning"))


def _id_member(value: Json) -> str:
    return next((name for name in ID_MEMBERS if isinstance(value.get(name), str)), "")
