"""Rules for the HTTP headers that a proxy passes on, shared by the front, the agent link and the recorder."""

from __future__ import annotations

from collections.abc import Iterable

HOP_BY_HOP = frozenset({
    "connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection", "te", "trailer",
    "transfer-encoding", "upgrade", "http2-settings",
})  # fmt: skip


def end_to_end(headers: Iterable[tuple[str, str]], *others: str) -> list[tuple[str, str]]:
    """Removes the hop-by-hop headers (RFC 9110 §7.6.1), and ``others``, which are named in lower case."""
    pairs = list(headers)
    options = (each for name, value in pairs if name.lower() == "connection" for each in value.split(","))
    named = {each.strip().lower() for each in options}.union(others)
    return [pair for pair in pairs if (name := pair[0].lower()) not in HOP_BY_HOP and name not in named]


def header_text(raw: bytes) -> str:
    """Decodes header bytes for the HTTP library, which encodes them as UTF-8. The fallback is Latin-1."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("latin-1")
