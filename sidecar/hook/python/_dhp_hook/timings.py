"""Lets a write match its recording although it stores durations, or a library's time in whole seconds.

Those cannot be replayed at their source: a library takes the same readings for its timeouts. So they are a draw of
the statement. A re-run's key gets the recorded numbers, but only where both runs have measured theirs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from hashlib import sha256

from .draws import REPEATS_MAX

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .runs import Run

NUMBERS_MAX = 500
_NUMBER = re.compile(r"(?<![\w.-])(\d{10}|\d+\.\d{7,}(?:e-\d+)?|\d(?:\.\d+)?e-\d+)(?![\w.-])")


def as_recorded(run: Run, text: str) -> str:
    """Returns the text of a write with an earlier run's timings, and notes its own if there are none."""
    pieces = _NUMBER.split(text, NUMBERS_MAX)
    if len(pieces) == 1 or (draws := run.draws()) is None:
        return text
    seconds, ticks = run.seconds.copy(), run.ticks.copy()
    whole = {str(cut(each)) for each in seconds for cut in (int, round)}
    own = [
        each if each in whole or _is_span(each, ticks) or _is_span(each, seconds) else None
        for each in pieces[1::2]
    ]
    if not any(own):
        return text
    key = draws.counted(sha256(ascii(pieces[::2]).encode()).hexdigest()[:16])
    if found := draws.earlier(key):
        for at, (new, old) in enumerate(zip(own, found[1])):
            if new and old and new != old:
                pieces[2 * at + 1] = old
                run.databases.unstored.add(new)
    elif len(draws.clocks) < REPEATS_MAX:
        draws.note(key, own, is_clock=True)
    return "".join(pieces)


def _is_span(number: str, readings: Mapping[float, Any]) -> bool:
    """Returns whether a number is exactly the difference of two readings."""
    span = 0 if number.isdigit() else float(number)
    return span > 0 and any(each + span in readings and each + span - each == span for each in readings)


def in_condition(text: str, parameters: Any) -> set[str]:
    """Returns the possible timings by which a statement may select rows."""
    before, *rest = re.split(r"(?i)\bwhere\b", text, maxsplit=1)
    if not rest:
        return set()
    if isinstance(parameters, Mapping):
        parameters = [each for name, each in parameters.items() if str(name) in rest[0]]
    elif isinstance(parameters, (list, tuple)) and not any(
        isinstance(each, (list, tuple, dict)) for each in parameters
    ):
        numbered = [int(each) - 1 for each in re.findall(r"[$?](\d+)", rest[0])]
        parameters = parameters[min(numbered, default=len(re.findall(r"\?|%s|\$\d", before))) :]
    return {*_NUMBER.findall(f"{rest[0]} {parameters}")}
