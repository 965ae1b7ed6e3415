"""Text in a prompt that shows a clock reading from the start of the agent's process, such as today's date.

No run has drawn such a reading, so none can be given it again. A model call's intent therefore lists the *places*
of such texts, in ``started``. A re-run whose prompt shows its own start at one of them is compared as if it had
the recorded text there. Any other text counts, even if it is the same date. The stored keys are not changed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from functools import lru_cache, partial
from hashlib import sha256
from itertools import islice
from typing import Final

from bridge.calls.identity.fresh import Fresh
from bridge.incremental import mapped

Places = dict[str, str]
"""Texts by their place: the JSON path of their string, and a digest of the characters before them."""

_CONTEXT: Final = 32
_WITHOUT_IDS: Final = str.maketrans("123456789abcdef", "0" * 15)
"""A re-run may have another id before the same place."""
_PLACES_MAX: Final = 64
"""Of one string. One that has more is a table of today's data."""
_WORD_MAX: Final = 4096
_MONTHS: Final = (
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
)  # fmt: skip
_DAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_BEGINS, _ENDS = r"(?<!\d)(?<!\d:)", r"(?!:?\d)"


def _named(name: str) -> str:
    return rf"\b(?:{name}|{name[:3]})\b"


def _parts_of(reading: datetime) -> list[str]:
    """Returns the patterns of a reading's parts. Date libraries write them without a call that the hook sees."""
    year, month, day = f"(?:{reading.year}|{reading:%y})", f"0?{reading.month}", f"0?{reading.day}"
    orders = (year, month, day), (month, day, year), (day, month, year)
    in_digits = "|".join([*map("[-/.年月]".join, orders), f"{reading:%Y%m%d}"])
    name, nth, gap = _named(_MONTHS[reading.month - 1]), f"{day}(?:st|nd|rd|th)?", "(?:[-. ] ?| of )"
    hour, seconds = f"0?(?:{reading.hour}|{reading.hour % 12 or 12})", rf"(?::{reading:%S}(?:[.,]\d+)?)?"
    time = rf"{hour}:{reading:%M}{seconds}(?:\s?[AaPp][Mm]\b|Z|[+-]\d\d:?\d\d)?"
    weekday = _named(_DAYS[reading.weekday()])
    return [in_digits, time, name + gap + nth, nth + gap + name, name, weekday, str(reading.year)]


@lru_cache(maxsize=64)
def _pattern(texts: tuple[str, ...], readings: tuple[datetime, ...]) -> re.Pattern[str]:
    # Each kind of part comes before the shorter kinds, whichever reading it is of.
    parts = [each for kind in zip(*map(_parts_of, readings), strict=True) for each in kind]
    choices = dict.fromkeys([*map(re.escape, sorted(texts, key=len, reverse=True)), *parts])
    # Neighbours are joined, so that a date is one text whether or not the hook has seen it rendered.
    one = f"{_BEGINS}(?:{'|'.join(choices)}){_ENDS}"
    initials = re.escape("".join(sorted({each[0] for each in (*texts, *_MONTHS, *_DAYS)})))  # for speed
    return re.compile(f"(?=[0-9{initials}]){one}(?:[-/.,T ]{{1,2}}{one})*")


def _after(before: str) -> str:
    return "@" + sha256(before[-_CONTEXT:].translate(_WITHOUT_IDS).encode(errors="replace")).hexdigest()[:6]


def _step(name: object) -> str:
    """A member's name may be data, which is not stored in clear."""
    return f"/{name}" if isinstance(name, int) else "/" + _after(str(name))[1:3]


def places_in(body: object, fresh: Fresh) -> Places:
    """Returns the texts in a model call that show its process's start."""
    return _places(_pattern(fresh.start_texts, fresh.start_readings), body)


def _is_encoded(text: str) -> bool:
    """Whether a string is a file, such as an image. Searching it would be slow."""
    return len(text) > _WORD_MAX and text.isascii() and " " not in text


def _places(pattern: re.Pattern[str], value: object) -> Places:
    if isinstance(value, str) and not _is_encoded(value):
        found = islice(pattern.finditer(value), _PLACES_MAX)
        return {_after(value[max(0, each.start() - _CONTEXT) : each.start()]): each[0] for each in found}
    inner: Iterable[tuple[object, Places]] = ()
    if isinstance(value, dict):
        inner = ((name, _places(pattern, each)) for name, each in value.items())
    elif isinstance(value, list):
        inner = enumerate(mapped(value, (_places, pattern), partial(_places, pattern)))
    return {_step(name) + place: text for name, places in inner for place, text in places.items()}


class Starts:
    """The starts of the processes that have made a task's model calls.

    Attributes:
        earlier: the places that earlier runs have listed. A different text at a known place begins another table.
    """

    def __init__(self) -> None:
        self.earlier: list[Places] = []
        self._journalled: Places = {}

    def apply(self, places: Places) -> None:
        """Applies the member ``started`` of an earlier run's intent."""
        last = self.earlier[-1] if self.earlier else {}
        if last and all(last.get(place, text) == text for place, text in places.items()):
            last.update(places)
        elif places:
            self.earlier.append(last | places)

    def unlisted(self, places: Places) -> Places:
        """Returns the member ``started`` of this run's next intent."""
        new = {place: text for place, text in places.items() if self._journalled.get(place) != text}
        self._journalled |= new
        return new


def as_recorded(body: object, fresh: Fresh, places: Mapping[str, str]) -> object:
    """Returns a model call's body with an earlier process's texts where it shows the start of its own."""
    pattern = _pattern(fresh.start_texts, fresh.start_readings)
    paths = {place.partition("@")[0] for place in places}

    def changed(value: object, path: str) -> object:
        if isinstance(value, dict):
            return {name: changed(each, path + _step(name)) for name, each in value.items()}
        if isinstance(value, list):
            return [changed(each, path + _step(at)) for at, each in enumerate(value)]
        is_listed = isinstance(value, str) and path in paths
        return _replaced(str(value), pattern, lambda place: places.get(path + place)) if is_listed else value

    return changed(body, "")


def _replaced(text: str, pattern: re.Pattern[str], recorded_at: Callable[[str], str | None]) -> str:
    result, at = "", 0
    for found in pattern.finditer(text):
        result, at = result + text[at : found.start()], found.end()
        old = recorded_at(_after(result))
        # Data that has not changed may show more or less of this start than it did of the earlier one.
        is_kept = old is None or re.compile(re.escape(old) + _ENDS).match(text, found.start())
        result += found[0] if is_kept else str(old)
    return result + text[at:]
