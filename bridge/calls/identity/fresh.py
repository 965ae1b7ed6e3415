"""The values that the hook in an agent's process saw a run generate: clock readings and ids.

Only these may differ between a call and its recording. A date or an id from the user, a tool or a database is
never reported, so it always counts. ``bridge.steps.kinds.value`` describes the draws that come in the same header.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from itertools import pairwise
from typing import Final, NamedTuple

from bridge.errors import MalformedJson
from bridge.incremental import mapped
from bridge.jsontext import Json, object_at, parse

FRESH_HEADER: Final = "dhp-fresh"

_SHORTEST: Final = 4
_MASK: Final = "\0"
_DIGIT = re.compile(r":?\d")


class Fresh(NamedTuple):
    """The fresh values in one call.

    Attributes:
        ids: random ids, by a key for the place that made them. A re-run's generator gets the same id again.
        varying: texts that may differ in a re-run, such as the time.
        drawn: the run's newest draws.
        secrets: the texts of the secret draws in the call, which are never stored in clear.
        server_ids: the ids in the call that the agent's A2A server has made, with keys like those of ``ids``.
        start_texts: the renderings in it of readings from the start of its process; see ``start_values``.
        start_readings: the readings that the agent's own code took then, as local times.
    """

    ids: Mapping[str, str] = {}
    varying: Sequence[str] = ()
    drawn: Json = {}  # noqa: RUF012 - never changed
    secrets: Sequence[str] = ()
    server_ids: Mapping[str, str] = {}
    start_texts: tuple[str, ...] = ()
    start_readings: tuple[datetime, ...] = ()

    @classmethod
    def parse(cls, header: str) -> Fresh:
        """Parses ``DHP-Fresh``. A malformed header reports nothing, so every difference counts."""
        try:
            found = parse(urlsafe_b64decode(header + "==")) if header else {}
            ids, server_ids = (
                {key: value for key, value in found.get(name, {}).items() if _is_long(value)}
                for name in ("ids", "server_ids")
            )
            varying, secrets, start_texts = (
                [*filter(_is_long, found.get(name, ()))] for name in ("varying", "secrets", "start_texts")
            )
            return cls(
                ids, varying, object_at(found, "drawn"), secrets or (), server_ids,
                (*start_texts,), (*map(datetime.fromisoformat, found.get("start_readings", ())),),
            )  # fmt: skip
        except (ValueError, TypeError, AttributeError, MalformedJson):
            return cls()

    def secret_bytes(self) -> list[bytes]:
        """Returns ``secrets`` as they are searched for in stored requests and answers."""
        return [each.encode(errors="replace") for each in self.secrets]

    def id_texts(self) -> list[str]:
        """Returns the ids with and without their hyphens."""
        return [form for each in self.ids.values() for form in (each, each.replace("-", ""))]


def _is_long(value: object) -> bool:
    return isinstance(value, str) and len(value) >= _SHORTEST


def masked_metadata(value: object, texts: Sequence[str]) -> object:
    """Returns a JSON value in which only the members named ``metadata`` are ``masked``."""
    if isinstance(value, dict):
        return {
            name: (masked if name == "metadata" else masked_metadata)(each, texts) for name, each in value.items()
        }
    return [masked_metadata(each, texts) for each in value] if isinstance(value, list) else value


def masked(value: object, texts: Iterable[str]) -> object:
    """Returns a JSON value with a placeholder for each of the texts, also where a number is written as one."""
    known = set(texts)
    longest_first = sorted(known, key=lambda each: (-len(each), each))
    key = masked, *longest_first

    def mask(each: object) -> object:
        if isinstance(each, dict):
            return {name: mask(member) for name, member in each.items()}
        if isinstance(each, list | tuple):
            return mapped(each, key, mask)
        if not isinstance(each, str):
            return _MASK if type(each) in (int, float) and repr(each) in known else each
        for text in longest_first:
            if text in each:
                each = _replaced(each, text)
        return each

    return mask(value) if known else value


def _replaced(whole: str, text: str) -> str:
    """Masks a text where it is not part of a longer number: "14:05" is not in "114:05" or "14:05:09"."""
    pieces = whole.split(text)
    result = [pieces[0]]
    for before, after in pairwise(pieces):
        is_part = _DIGIT.match(before[:-3:-1]) or _DIGIT.match(after)
        result += (text if is_part else _MASK, after)
    return "".join(result)
