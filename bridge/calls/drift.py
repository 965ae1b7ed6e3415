"""Says in plain words how a re-run's call differs from its recording, for the operator who reviews it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final

from bridge.advice import places
from bridge.calls.content.prompts import Message, prompt_of, settings_of
from bridge.calls.identity.fresh import masked
from bridge.calls.services.apis import MODELS
from bridge.calls.stored.requests import StoredRequest
from bridge.incremental import equal_ends
from bridge.jsontext import write

SHOWN_MAX: Final = 2
LOST_TURNS: Final = "the agent has lost earlier turns"
_CONTEXT_WORDS: Final = 3
_QUOTE_MAX: Final = 60
_WORD = re.compile(r"\s*(?:\w+|\S)")
_ROLES: Final = {
    "system": "the system prompt", "developer": "the system prompt", "user": "a user message",
    "assistant": "an earlier answer of the model",
}  # fmt: skip


def in_words(
    old: StoredRequest | None,
    new: StoredRequest | None,
    api: str,
    paths: Sequence[str],
    ignored: Sequence[str] = (),
) -> str:
    """Returns the first differences between two requests, or only their places if one is not stored.

    Args:
        old: the recorded request.
        new: the re-run's request.
        api: the API of both requests.
        paths: the places that differ; see ``keys.differences``.
        ignored: the texts that may differ between runs.
    """
    found: list[str] = []
    if old is not None and new is not None and not (old.omitted or new.omitted):
        old, new = old.steady(api), new.steady(api)
        before, now = (masked(each.body, ignored) for each in (old, new))
        found += _values("its address", old.line, new.line)
        if api in MODELS:
            found += _messages(prompt_of(before), prompt_of(now))
            before, now = settings_of(before), settings_of(now)
        found += _values("", before, now)
    where = f"it differs at {places(paths)}" if paths else "it is the same request"
    return "; ".join(found[:SHOWN_MAX]).replace("\0", "…") or where


def _messages(old: Sequence[Message], new: Sequence[Message]) -> Iterator[str]:
    turns = [[each for each in prompt if each.role not in ("system", "developer")] for prompt in (old, new)]
    if len(turns[0]) != len(turns[1]):  # messages at the same position are then unrelated
        shorter, longer = sorted(turns, key=len)
        if shorter and longer[: len(shorter)] != shorter and shorter[0] in longer[1:]:
            count = longer.index(shorter[0], 1)
            earlier = "the earlier message" if count == 1 else f"the {count} earlier messages"
            yield (
                f"the prompt lacks {earlier} that it had: {LOST_TURNS}"
                if shorter is turns[1]
                else f"the prompt begins with {earlier} of a conversation that it did not have"
            )
            return
        if longer[: len(shorter)] != shorter:
            yield f"the conversation has {len(new)} messages where it had {len(old)}"
            return
    for before, now in zip_longest(old, new):
        if before is None or now is None or before.role != now.role:
            yield f"the conversation has {len(new)} messages where it had {len(old)}"
            return
        name = "a tool's result" if any(each.kind == "result" for each in now.parts) else _ROLES.get(now.role)
        yield from _values(
            name or "a message", *("\n".join(part.text for part in each.parts) for each in (before, now))
        )


def _values(place: str, old: object, new: object) -> Iterator[str]:
    if isinstance(old, dict) and isinstance(new, dict):
        for name in {**new, **old}:
            yield from _values(f"{place}.{name}".lstrip("."), old.get(name, ...), new.get(name, ...))
    elif isinstance(old, list) and isinstance(new, list):
        for at, pair in enumerate(zip_longest(old, new, fillvalue=...)):
            yield from _values(f"{place}[{at}]", *pair)
    elif old != new:
        before, now = (
            _quotes(old, new) if isinstance(old, str) and isinstance(new, str) else map(_shown, (old, new))
        )
        yield f"{place or 'its body'} has {now} where it had {before}"


def _shown(value: object) -> str:
    return "nothing" if value is ... else _cut(write(value).decode())


def _cut(text: str) -> str:
    return text if len(text) <= _QUOTE_MAX else f"{text[:_QUOTE_MAX]}…"


def _quotes(old: str, new: str) -> list[str]:
    """Returns two texts from shortly before their first difference until shortly after their last."""
    words = [_WORD.findall(each) for each in (old, new)]
    start, end = equal_ends(*words)
    before, end = "".join(words[0][:start][-_CONTEXT_WORDS:])[-_QUOTE_MAX // 2 :], max(0, end - _CONTEXT_WORDS)
    return [f'"{_cut(" ".join((before + "".join(each[start : len(each) - end])).split()))}"' for each in words]
