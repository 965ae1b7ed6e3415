"""Puts the headers of an agent's response into the response to its client."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from sidecar.front.asgi import Headers
from sidecar.responses import HeaderPairs

METADATA_BYTES_MAX = 2048
"""gRPC clients refuse more than 8 KiB of metadata, and the status takes its share."""

_LISTS = frozenset({b"a2a-extensions", b"cache-control"})
_METADATA_KEY = re.compile(r"(?!grpc-|content-)[0-9a-z_.-]+(?<!-bin)")
_METADATA_TEXT = re.compile(r"[\x20-\x7e]*")


class ResponseHeaders:
    """The headers of one response: the sidecar's own, and the agent's once they are known.

    Attributes:
        relayed: the agent's.
    """

    __slots__ = ("_own", "relayed")

    def __init__(self) -> None:
        self._own: Headers = []
        self.relayed: HeaderPairs = ()

    def add(self, *headers: tuple[bytes, bytes]) -> ResponseHeaders:
        """Add headers of the sidecar's own; returns this object."""
        self._own += headers
        return self

    def relay(self, headers: HeaderPairs) -> None:
        """Set the agent's headers; those of a re-run replace the lost run's."""
        self.relayed = headers

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return iter(merged(self._own, encoded(self.relayed)) if self.relayed else self._own)


def encoded(headers: HeaderPairs) -> Headers:
    """An agent's headers as ASGI takes them. A2A 0.3 and 1.0 confirm extensions under different names."""
    found = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
    names = {name for name, _ in found}
    for given, missing in ((b"a2a-extensions", b"x-a2a-extensions"), (b"x-a2a-extensions", b"a2a-extensions")):
        if given in names and missing not in names:
            found += [(missing, value) for name, value in found if name == given]
    return found


def merged(own: Headers, more: Iterable[tuple[bytes, bytes]]) -> Headers:
    """Both sets of headers. Where both have a name, lists are joined, and otherwise ``more`` wins."""
    added = list(more)
    if not added:
        return own
    names = {name for name, _ in added}
    found = [pair for pair in (*own, *added) if pair[0] in _LISTS]
    lists = {
        name: dict.fromkeys(each.strip() for key, value in found if key == name for each in value.split(b","))
        for name, _ in found
    }
    return [
        *(pair for pair in own if pair[0] not in names and pair[0] not in _LISTS),
        *(pair for pair in added if pair[0] not in _LISTS),
        *((name, b", ".join(values)) for name, values in lists.items()),
    ]


def metadata_of(headers: HeaderPairs) -> HeaderPairs:
    """Those of an agent's headers that gRPC can carry, ``Retry-After`` first."""
    kept, room = [], METADATA_BYTES_MAX
    for name, value in sorted(headers, key=lambda pair: pair[0] != "retry-after"):
        size = len(name) + len(value) + 32  # as HTTP/2 counts it
        if size <= room and _METADATA_KEY.fullmatch(name) and _METADATA_TEXT.fullmatch(value):
            kept.append((name, value))
            room -= size
    return tuple(kept)
