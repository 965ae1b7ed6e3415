"""What a script reads and returns, whichever API the agent speaks."""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

Json = dict[str, Any]
INPUT_TOKENS, OUTPUT_TOKENS = 10, 5


@dataclass(frozen=True)
class Call:
    """A tool call. In a reply, a call without an ``id`` gets a random one."""

    name: str
    arguments: Json = field(default_factory=dict)
    id: str = ""


@dataclass(frozen=True)
class Result:
    """A tool's result, with the call that it answers."""

    call: Call
    text: str
    is_error: bool = False


@dataclass(frozen=True)
class Message:
    """A message of the role ``user``, ``assistant`` or ``tool``. A ``tool`` message has one result and no text."""

    role: str
    text: str = ""
    calls: Sequence[Call] = ()
    results: Sequence[Result] = ()


@dataclass
class Transcript:
    """A request. ``system`` joins all system and developer messages, and ``tools`` maps names to JSON schemas."""

    system: str = ""
    tools: dict[str, Json] = field(default_factory=dict)
    messages: list[Message] = field(default_factory=list)
    model: str = ""

    @property
    def calls(self) -> list[Call]:
        return [call for message in self.messages for call in message.calls]

    @property
    def results(self) -> list[Result]:
        return [result for message in self.messages for result in message.results]

    def add_system(self, text: str) -> None:
        self.system = "\n".join(filter(None, [self.system, text]))

    def add_result(self, call: Call, text: str, *, is_error: bool = False) -> None:
        self.messages.append(Message("tool", results=[Result(call, text, is_error)]))


@dataclass(frozen=True)
class Reply:
    """The model's answer. ``midway`` is called when half of the response has been sent, and may block."""

    text: str = ""
    calls: Sequence[Call] = ()
    midway: Callable[[], object] | None = None


class Refusal(Exception):
    """An error in the provider's own format. A script may raise one too, for example with the status 429."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.message, self.status = message, status


@dataclass(frozen=True)
class Request:
    """A parsed request. ``stored`` is what the provider keeps between requests, by id."""

    body: Json
    headers: Mapping[str, str]
    model: str
    reasoning: bool
    stored: Json


def new_id(prefix: str) -> str:
    return prefix + secrets.token_hex(12)


def digest(*values: object) -> str:
    """Returns 32 characters that are also valid base64, as signatures must be."""
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()[:32]


def text_of(content: Any) -> str:
    """Returns the text of a string or of a list of parts."""
    if isinstance(content, str):
        return content
    return "\n".join(part["text"] for part in content or [] if part.get("text") and not part.get("thought"))


def arguments_of(text: str) -> Json:
    """Parses a call's arguments. OpenAI accepts any string there."""
    try:
        return dict(json.loads(text))
    except (ValueError, TypeError):
        return {}


def halves(text: str) -> list[str]:
    """Cuts a text, so that a client has to join deltas."""
    middle = len(text) // 2
    return [piece for piece in (text[:middle], text[middle:]) if piece]
