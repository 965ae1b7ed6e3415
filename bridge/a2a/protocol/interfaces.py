"""The interfaces that an agent card declares (§8.3), in the 1.0 and 0.3 layouts.

All code reads a card's addresses through this module, so that no address is overlooked and bypasses the sidecar.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from bridge.jsontext import Json, objects_in

URL_LENGTH_MAX = 4096
_VERSION = re.compile(r"(?<![A-UW-Za-uw-z])(\d{1,9})(?:\.(\d{1,9}))?", re.ASCII)


class Interface(NamedTuple):
    """One address of an agent.

    Attributes:
        url: an absolute URL.
        binding: JSONRPC, HTTP+JSON or GRPC.
        version: protocol version, ``major.minor``.
        tenant: the tenant that clients put in their requests, or "".
    """

    url: str
    binding: str
    version: str
    tenant: str = ""

    @property
    def dialect(self) -> tuple[str, str]:
        """The binding and the version."""
        return self.binding, self.version

    def to_json(self) -> Json:
        """Returns the entry for a card's ``supportedInterfaces``."""
        entry = {"url": self.url, "protocolBinding": self.binding, "protocolVersion": self.version}
        return {**entry, "tenant": self.tenant} if self.tenant else entry


def interfaces(card: Json) -> list[Interface]:
    """Returns a card's interfaces without duplicates, those of the 1.0 layout first.

    A 0.3 card has ``url`` with ``preferredTransport``, plus ``additionalInterfaces``. Cards are untrusted input,
    so entries with an unparsable URL or a non-string binding are skipped.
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
    """Returns the valid addresses in a list. ``binding`` is the name of the member that holds the binding."""
    return [each for each in objects_in(value) if _is_address(each, binding)]


def _is_address(value: Json, binding: str) -> bool:
    """Whether an object has a parsable URL, and a binding that is a string or absent."""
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
    """Returns the ``major.minor`` of a version label, or the default if the label has no number.

    "1", "v1", 1 and "1.0.0-rc1" mean 1.0. Versions before 0.3 count as 0.3, the nearest supported version.
    """
    found = _VERSION.search(str(version)) if isinstance(version, str | int | float) else None
    if found is None:
        return default
    major, second = int(found[1]), int(found[2] or 0)
    return "0.3" if major == 0 and second < 3 else f"{major}.{second}"
