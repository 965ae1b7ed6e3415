"""Normalization of URL paths.

An agent, or a proxy in front of it, may treat ``//rpc`` or ``/x/..%2Frpc`` as its A2A endpoint. The sidecar must
recognize such spellings, or they would bypass the journal.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from urllib.parse import unquote

DECODED_MAX = 4
_SLASH_IN_SEGMENT = re.compile("%2f|%5c", re.IGNORECASE)


def plain(path: str) -> str | None:
    """Removes a path's escapes, empty and dot segments, parameters and trailing slash. The root becomes "".

    Returns:
        The normalized path, or None if its escapes are nested more than ``DECODED_MAX`` deep.
    """
    for _ in range(DECODED_MAX):
        if "%" not in path or (decoded := unquote(path)) == path:
            break
        path = decoded
    else:
        if unquote(path) != path:
            return None
    kept: list[str] = []
    for each in path.replace("\\", "/").split("/"):
        segment = each.partition(";")[0]
        if segment == "..":
            del kept[-1:]
        elif segment not in ("", "."):
            kept.append(segment)
    return "".join(f"/{each}" for each in kept)


def spellings(path: str) -> Iterator[str]:
    """Yields the forms in which clients may send a card's path: unchanged, and then normalized."""
    yield path
    if (found := plain(path)) is not None and found != path:
        yield found


def readings(path: str, raw: str) -> Iterator[str | None]:
    """Yields how servers may read a path: normalized, and also with escaped slashes as ordinary characters."""
    yield plain(path)
    if _SLASH_IN_SEGMENT.search(raw):
        yield plain(_SLASH_IN_SEGMENT.sub("_", raw))
