"""Renumbers the draws of a resumed run.

A draw's key says how often the run has drawn at its place. A run that leaves rounds or turns out counts fewer, and
would give one effect's id to another.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

_COUNTED: Final = re.compile(r"([^\s_]+)-(\d+)")


def renumbered(kept: Iterable[str], omitted: Iterable[str]) -> dict[str, str]:
    """Returns the new name of each key that changes if a run does not make some draws."""
    counts = defaultdict[str, list[int]](list)
    for place, count in sorted({(place, int(count)) for key in omitted for place, count in _COUNTED.findall(key)}):
        counts[place].append(count)

    def lowered(found: re.Match[str]) -> str:
        count = int(found[2])
        return f"{found[1]}-{count - bisect_left(counts[found[1]], count)}"

    return {key: name for key in sorted(kept) if (name := _COUNTED.sub(lowered, key)) != key}
