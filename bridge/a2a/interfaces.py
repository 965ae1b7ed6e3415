"""Where an agent can be reached, as its card says it (§8.3), in 1.0's words and in 0.3's.

This file must not know who serves what. The failure it prevents: two readers of one card that find different
addresses in it, so that one of them leads past the sidecar.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple
from urllib.parse import urlsplit

Json = dict[str, Any]

URL_LENGTH_MAX = 4096
_VERSION = re.compile(r"(?<![A-UW-Za-uw-z])(\d{1,9})(?:\.(\d{1,9}))?", re.ASCII)


class Interface(NamedTuple):
    """One address of an agent.

    Attributes:
        url: absolute.
        binding: JSONRPC, HTTP+JSON or GRPC.
        version: protocol version, ``major.minor``.
        tenant: what its clients say in their requests, "" for nothing.
    """

    url: str
    binding: str
    version: str
    tenant: str = ""


def interfaces(card: Json) -> list[Interface]:
    """Every address in a card, those of a 1.0 card first; the same one is listed once.

    A 0.3 card has ``url`` with ``preferredTransport``, and ``additionalInterfaces`` beside it. What is no
    address (a URL that cannot be read, a binding that is no text) is left out: cards come from outside.
    """
    found = [
        Interface(
            each["url"],
            each.get("protocolBinding") or "JSONRPC",
            minor(each.get("protocolVersion"), "1.0"),
            _text(each.get("tenant")),
        )
        for each in addresses(card.get("supportedInterfaces"), "protocolBinding")
    ]
    legacy = minor(card.get("protocolVersion"), "0.3")
    if _is_address(card, "preferredTransport"):
        found.append(Interface(card["url"], card.get("preferredTransport") or "JSONRPC", legacy))
    found += [
        Interface(each["url"], each.get("transport") or "JSONRPC", legacy)
        for each in addresses(card.get("additionalInterfaces"), "transport")
    ]
    return list(dict.fromkeys(found))


def addresses(value: Any, binding: str) -> list[Json]:
    """The members of a list that are addresses, whose binding stands under this name."""
    if not isinstance(value, list):
        return []
    return [each for each in value if isinstance(each, dict) and _is_address(each, binding)]


def _is_address(value: Json, binding: str) -> bool:
    """Whether an object has a URL that can be read, and a binding that is text or left open."""
    url = value.get("url")
    if not isinstance(url, str) or len(url) > URL_LENGTH_MAX or not isinstance(value.get(binding) or "", str):
        return False
    try:
        urlsplit(url)
    except ValueError:
        return False
    return True


def _text(value: Any) -> str:
    return value if isinstance(value, str) else ""


def minor(version: Any, default: str) -> str:
    """The ``major.minor`` that a version label means, or that of the default if it names none.

    "1", "v1", 1 and "1.0.0-rc1" mean 1.0. Versions before 0.3 count as 0.3, the nearest that is spoken.
    """
    found = _VERSION.search(str(version)) if isinstance(version, str | int | float) else None
    if found is None:
        return default
    major, second = int(found[1]), int(found[2] or 0)
    return "0.3" if major == 0 and second < 3 else f"{major}.{second}"
