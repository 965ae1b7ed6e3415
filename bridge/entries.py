"""Reads the bodies of journal entries, and brings those of earlier releases up to date.

Only the parsed copy changes. The stored bytes stay as they are, because the hash chain covers them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from bridge.journal import Draft, Entry, Kind
from bridge.jsontext import Json, parse_stored
from bridge.step_kinds import StepKind, kind_of_entry

_MODEL_APIS: Final = ("openai_chat", "openai_responses", "anthropic", "gemini", "gemini_stream", "model")
_KIND_BY_API: Final = {
    "mcp_call": StepKind.MCP,
    "a2a_message": StepKind.CHILD,
    "mail": StepKind.MAIL,
    **dict.fromkeys(_MODEL_APIS, StepKind.MODEL),
}


def parse_entry(entry: Entry | Draft) -> Json:
    """Returns an entry's body as this release would write it. A body that was dropped is empty.

    Raises:
        MalformedJson: the body is not a JSON object.
    """
    if entry.body is None:
        return {}
    body = parse_stored(entry.body)
    if entry.kind is Kind.CALL and "kind" not in body and body.get("phase") in ("intent", "held"):
        kind = kind_of_entry(body)  # releases up to 0.4.0 stored none
        if kind in (StepKind.HTTP, StepKind.MCP):
            kind = _KIND_BY_API.get(body.get("api", ""), kind)
        body["kind"] = kind.value
    return body


class Bound(NamedTuple):
    """The members of a ``bound`` entry that say where a run is. Each is "" while it is unknown.

    Attributes:
        endpoint: the agent's address, or the worker's id.
        task, context: the agent's own ids.
        process: the launched process that has the run.
    """

    endpoint: str = ""
    task: str = ""
    context: str = ""
    process: str = ""

    @classmethod
    def of(cls, body: Mapping[str, Any]) -> Bound:
        """Returns the members in an entry's body."""
        return cls(
            body.get("endpoint", ""), body.get("task", ""), body.get("context", ""), body.get("process", "")
        )


def begins_run(kind: Kind, body: Mapping[str, Any]) -> bool:
    """Returns whether an entry begins a run. Any other ``bound`` entry continues one, or adds facts about it."""
    return kind is Kind.BOUND and body.get("fresh") is True
