"""Finds the usage in a call's outcome without parsing its answer."""

from __future__ import annotations

import re

METERED_HEAD, METERED_TAIL = 1536, 64
"""The bytes of a call's outcome that hold its usage: at the start, or at the end if an older release wrote it."""

_METERED = re.compile(
    rb'(\{"phase":"(?:answer|failed|unrecorded)","call":\d+)'
    rb'((?:,"usage":\[\d+,\d+\])?(?:,"again":\[\d+,\d+\])?(?:,"meter":\{.*?"cached":\[\d+,\d+\]\})?)'
)
_USAGE = re.compile(rb',"usage":\[\d+,\d+\]')


def usage_members(head: bytes, tail: bytes) -> bytes:
    """Returns the start of an object with only the phase, the call and the usage; b"" for a call without usage."""
    if (found := _METERED.match(head)) and (usage := found[2] or b"".join(_USAGE.findall(tail))):
        return found[1] + usage
    return b""
