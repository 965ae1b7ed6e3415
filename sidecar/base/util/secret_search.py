"""Finds, as a run is recorded, the secrets that ``export --redact`` would find later."""

from __future__ import annotations

import re
from collections import defaultdict
from contextlib import suppress
from typing import Any, Final

from bridge.calls.content.streams import decoded as parsed
from bridge.calls.identity.credentials import REDACTED, redact
from bridge.calls.identity.detector import certain_spans, hidden, is_certain_member, is_distinct, spellings
from bridge.incremental import is_unchanged, mapped
from sidecar.base.util.layers import STREAMED, as_bytes, edited, edited_frames

THREAD_BYTES: Final = 256 << 10
"""A search of more new bytes than this must not block the event loop."""
_KNOWN_MAX, _SEARCHED_MAX = 256, 50_000
_CUT_MIN: Final = 6
_UNPACKED_BYTES: Final = 1 << 20
_IMAGE = re.compile(rb"\x89PNG|\xff\xd8\xff|(?:data:image/\w+;base64,)?(?:iVBORw0KGgo|/9j/)[\w+/]*+=*\Z")
_INDEX = re.compile(rb'ndex": ?\d+')
CLEAN: Final[set[int]] = set()
"""The hashes of texts, each with a run's known secrets, in which a search has found nothing.

All runs share it, because each turn of a conversation is a run whose prompts repeat the turns before it.
"""
_SHARED_MIN: Final = 64


class SecretSearch:
    """The secrets of one run. Once one is found by its name or its form, it counts wherever it occurs."""

    def __init__(self) -> None:
        self._known: frozenset[bytes] = frozenset()
        self._searched: dict[int, str | None] = {}  # each prompt repeats the earlier ones
        self._last_bytes = 0

    @property
    def known(self) -> frozenset[bytes]:
        """The secrets that have been found, in all their spellings."""
        return self._known

    def has_much_new(self, request: bytes) -> bool:
        """Returns whether a request is far longer than the one before it, which it probably repeats."""
        before, self._last_bytes = self._last_bytes, len(request)
        return len(request) > before + THREAD_BYTES

    def without(self, value: Any) -> Any:
        """Returns a JSON value without its secrets."""
        with suppress(RecursionError):
            known, result = self._known, self._walk(value)
            return result if known is self._known else self._walk(value)
        return REDACTED

    def learn(self, text: object) -> None:
        """Notes the secrets in a short text that the agent is given, and may pass on without their names."""
        if isinstance(text, str) and len(text) < THREAD_BYTES:
            self._text(text, "")

    def finds_in(self, value: Any) -> bool:
        """Returns whether a JSON value holds a secret."""
        return bool(self._walk(value) != value)

    def finds_in_answer(self, content: bytes, content_type: str) -> bool:
        """Returns whether an answer holds a secret, also in a text that arrives in pieces."""
        with suppress(ValueError, RecursionError):
            return self._finds_in_answer(content, content_type)
        return True

    def _finds_in_answer(self, content: bytes, content_type: str) -> bool:
        if "amazon.eventstream" in content_type:
            return edited_frames(content, self._edit) != content
        if isinstance(value := parsed(content), dict):
            return self.finds_in(value)
        if value is None and not (content.startswith(b"{") or "event-stream" in content_type):
            return self._unpacked(content) != content
        lines = [(b"", value)] if value else [(each, _event(each)) for each in content.split(b"\n")]
        pieces, whole = defaultdict[object, list[str]](list), set[tuple[str, str]]()
        for line, event in lines:
            place = (*_INDEX.findall(line),)
            for name, text in _texts(event, "", []):
                if name in STREAMED or name.startswith("reasoning"):
                    pieces[name, place].append(text)
                else:
                    whole.add((name, text))
        rest = b"\n".join(line for line, event in lines if event is None)  # such as a command's output
        found = [*({name: text} for name, text in whole), *map("".join, pieces.values())]
        return self.finds_in(found) | (self._unpacked(rest) != rest)

    def _walk(self, value: Any, name: str = "") -> Any:
        if isinstance(value, str):
            return self._text(value, name)
        if isinstance(value, dict):
            return {key: self._walk(each, key) for key, each in value.items()}
        if isinstance(value, list) and {*map(type, value)} not in ({float}, {float, int}):  # a vector is long
            result = mapped(value, (self, self._known, name), lambda each: self._walk(each, name))
            # The result has none of the passes that earlier runs have made over an array.
            return value if is_unchanged(value, result) else result
        return None if type(value) is int and is_certain_member(name, b"%d" % value) else value

    def _text(self, text: str, name: str) -> str:
        searched, key = self._searched, hash((name, text))
        if key not in searched:
            if (shared_key := hash((key, known := self._known))) in CLEAN:
                return text
            new = self._unpacked(old := as_bytes(text), name)
            if new == old and known is self._known and len(text) >= _SHARED_MIN:
                CLEAN.add(shared_key)
                if len(CLEAN) > _SEARCHED_MAX:
                    CLEAN.clear()
            searched[key] = None if new == old else new.decode(errors="replace")
            if len(searched) > _SEARCHED_MAX:
                self._searched = {}
        return searched[key] or text

    def _unpacked(self, data: bytes, name: str = "") -> bytes:
        if _IMAGE.match(data):
            return data
        try:
            return edited(data, self._edit, name, bytes_max=min(_UNPACKED_BYTES, 20 * len(data)))
        except Exception:  # noqa: BLE001 - damaged data must not fail a call, and may hold anything
            return REDACTED.encode()

    def _edit(self, text: bytes, name: str) -> bytes:
        """See ``layers.Edit``."""
        spans = [(0, len(text))] if is_certain_member(name, text) else certain_spans(text)
        for start, end in spans:
            secret = text[start:end]
            if is_distinct(secret) and secret not in self._known and len(self._known) < _KNOWN_MAX:
                self._known, self._searched = self._known | spellings(secret), {}
        if not (spans or self._known):
            return text
        text = redact(hidden(text, spans), self._known)
        for secret in self._known if name == "label" else ():  # a label may be cut within a secret
            if (start := text.rfind(secret[:_CUT_MIN])) >= 0 and secret.startswith(text[start:]):
                text = hidden(text, [(start, len(text))])
        return text


def _event(line: bytes) -> object:
    data = line.removeprefix(b"data:").lstrip()
    return parsed(data) if data.startswith(b"{") else None


def _texts(value: object, name: str, found: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Adds the texts in a value to a list, each with its member's name."""
    if type(value) is dict:
        for key, each in value.items():
            if type(each) is str:
                found.append((key, each))
            elif type(each) in (dict, list):
                _texts(each, key, found)
    elif type(value) is list:
        for each in value:
            _texts(each, name, found)
    elif type(value) is str:
        found.append((name, value))
    return found
