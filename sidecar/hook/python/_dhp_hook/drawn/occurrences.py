"""Finds the draws that are replayed only if they occur in a call or an output: secrets, and those of libraries."""

from __future__ import annotations

import json
import re
from base64 import b32encode, b64encode, urlsafe_b64encode
from functools import cached_property
from itertools import groupby, takewhile

from .. import runs
from ..lazy import Any, Iterable, Iterator
from . import search

PREFIX = 8
"""A secret occurs where this many of its first characters do, because programs often cut a token."""
START = 12
"""The sidecar recognises a replayed secret by this many characters."""
CUT_BYTES_MAX = 64
"""A longer draw may be a pool that other tasks draw from, so all of it must occur."""
WINDOW = 4
"""Single characters of one line occur where this many of them follow each other."""
_QUESTION = re.compile(r"input[-_]required", re.IGNORECASE)
_TASK_ID = re.compile(r'"(?:id|taskId|contextId)": ?"([^"]*)"')
_CONTENT = ("parts", "metadata")


class Output:
    """A part of the agent's response to the sidecar."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    @cached_property
    def _text(self) -> str:
        return bytes(self._data).decode(errors="replace")

    @cached_property
    def is_question(self) -> bool:
        """Whether it asks the client something."""
        return "required" in self._text.lower() and _QUESTION.search(self._text) is not None

    @cached_property
    def content(self) -> str:
        """Its parts and metadata, without the ids and times of messages and tasks; all of it if it is cut."""
        try:
            events = re.findall(r"(?m)^data:(.*)$", self._text) or [self._text]
            text = json.dumps([*_contents([json.loads(each) for each in events])])
        except (ValueError, RecursionError):
            text = self._text
        return search.decoded("", text.encode(errors="replace"))

    def has_only_as_address(self, text: str) -> bool:
        """Whether an id only names a message, an artifact or a task. A re-run's may have another name."""
        forms = text, text.replace("-", "")
        return any(each in self._text for each in forms) and not any(each[:6] in self.content for each in forms)

    @cached_property
    def task_ids(self) -> set[str]:
        """The ids that may be those of a task or its context, without their hyphens."""
        return {each.replace("-", "") for each in _TASK_ID.findall(self._text)}


def _contents(value: Any) -> Iterator[Any]:
    for name, each in value.items() if type(value) is dict else enumerate(value) if type(value) is list else ():
        yield from [each] if name in _CONTENT else _contents(each)


class Secret:
    """A draw from a source of keys and nonces.

    Attributes:
        entropy: gives a re-run the same result.
        is_reported: an output has held it.
    """

    def __init__(self, key: str, entropy: Any, result: Any, frame: Any) -> None:
        self.key, self.entropy, self.is_reported = key, entropy, False
        self.line = frame.f_code, frame.f_lasti
        self._result: Any = [*result] if type(result) is list else result
        self._globals, self._is_of_module = {} if runs.IS_COMMAND else frame.f_globals, False
        while frame is not None and self._globals:
            self._is_of_module |= frame.f_code.co_name == "_find_and_load"
            if frame.f_globals is self._globals and frame.f_code.co_name == "<module>" and not self._is_of_module:
                self._globals = self._globals if _is_imported(frame) else {}  # a script's variables are its own
            frame = frame.f_back

    @cached_property
    def forms(self) -> list[str]:
        """The texts in which programs send such a value."""
        value = self._result
        if type(value) is bytes:
            coded = [each(value).decode().rstrip("=") for each in (b64encode, urlsafe_b64encode, b32encode)]
            number = [str(int.from_bytes(value, "big"))] if 4 <= len(value) <= CUT_BYTES_MAX else []
            return [value.hex(), value.hex().upper(), *coded, coded[-1].lower(), *number] if value else []
        if type(value) is list and all(type(each) in (str, int) for each in value):
            return [each.join(map(str, value)) for each in ("", " ", "-", ",", ", ", '", "', '","')]
        if type(value) is int and value.bit_length() <= 8 * CUT_BYTES_MAX:
            return [str(value), *([f"{value:x}"] if value >> 16 else [])]
        return [str(value)] if type(value) in (str, float) and value != "" else []

    def found_in(self, text: str, headers: str, body: bytes) -> list[str]:
        """Returns the forms of it that occur, as far as they do. A raw one is ""."""
        is_bytes = type(self._result) is bytes
        found = [""] if is_bytes and len(self._result) >= PREFIX and self._result in body else []
        for form in self.forms:
            start = form if is_bytes and len(self._result) > CUT_BYTES_MAX else form[:PREFIX]
            if len(form) >= PREFIX:
                places = (each[at : at + len(form)] for each in (text, headers) if (at := each.find(start)) >= 0)
                found += [
                    "".join(one for one, _ in takewhile(lambda pair: pair[0] == pair[1], zip(form, each)))
                    for each in places
                ]
            elif form in text and re.search(
                rf"(?<![^\W_])0*{re.escape(form)}(?![^\W_])" if len(form) < WINDOW else "", text
            ):
                found.append(form)
        return found

    def is_shared(self, texts: Iterable[str]) -> bool:
        """Whether it has become state of the process, which other tasks' calls would get."""
        held = [each for each in self._globals.copy().values() if type(each) in (str, bytes)]
        return self._is_of_module or any(
            each is self._result
            or (type(each) is str and any(len(text) >= PREFIX and text in each for text in texts))
            for each in held
        )


def _is_imported(frame: Any) -> bool:
    return frame.f_back is not None and frame.f_back.f_code.co_name == "_call_with_frames_removed"


def secrets_in(secrets: list[Secret], text: str, headers: str, body: bytes) -> tuple[dict[str, Any], list[str]]:
    """Returns a report's members ``secrets`` and ``texts`` for the secrets that occur, and their whole texts."""
    entropy: dict[str, Any] = {}
    starts: dict[str, list[str]] = {}
    texts = []
    for _, group in groupby([*secrets], lambda each: each.line):
        line = [*group]
        is_spelled = len(line) > 1 and all(len(each.forms) == 1 and len(each.forms[0]) <= 2 for each in line)
        found = (
            _spelled(line, text + headers)
            if is_spelled
            else (([each], each.found_in(text, headers, body)) for each in line)
        )
        for members, forms in found:
            texts += forms
            if forms and not members[0].is_shared(forms):
                entropy.update((each.key, each.entropy) for each in members)
                if long := sorted({each[:START] for each in forms if len(each) >= PREFIX}):
                    starts.update((each.key, long) for each in members)
    return {"secrets": entropy, "texts": starts}, [*dict.fromkeys(filter(None, texts))]


def _spelled(line: list[Secret], text: str) -> Iterator[tuple[list[Secret], list[str]]]:
    """Yields the passwords and codes that a line has drawn character by character, and that occur."""
    start = 0
    while start < len(line):
        end, word = start, ""
        while end < len(line) and word + line[end].forms[0] in text:
            end, word = end + 1, word + line[end].forms[0]
        if is_found := end - start >= min(WINDOW, len(line)):
            yield line[start:end], [word]
        start = end if is_found else start + 1


def sources_of(sources: dict[Any, Any], texts: Iterable[str]) -> dict[str, Any]:
    """Returns the libraries' draws that are rendered as these texts, by key."""
    found: dict[str, Any] = {}
    for text in texts:
        found.update(sources.get(text, ()))
        if re.fullmatch(r"[0-9]{10}(?:[0-9]{3}){0,3}(?:\.[0-9]+)?", text):
            value, step = search.seconds_of(text)
            for each, draws in sources.copy().items() if step <= 1e-3 else ():
                found.update(draws if type(each) is float and value - step / 2 <= each < value + step else ())
    return found


def in_question(run: runs.Run, sources: dict[Any, Any], text: str) -> dict[str, Any]:
    """Returns the libraries' ids and clock readings in a question, by key. Its answer will name them."""
    ids = search.ids_in(text, [*run.ids.copy().items()])
    others = [each for each in sources.copy() if type(each) is str and len(each) >= 2 * PREFIX and each in text]
    found = {key: each for key, each in ids.items() if each not in run.given and each not in run.own_ids}
    return found | sources_of(sources, [*others, *search.readings_in(run, text)])
