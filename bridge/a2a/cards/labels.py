"""Normalisation of an agent card's labels (bindings, versions and URLs) to their standard spelling.

Cards in use write ``REST`` for ``HTTP+JSON``, give relative URLs or none, and mix the layouts of 0.3 and 1.0. The
sidecar normalises a card once, when it reads it, so that all other code sees standard labels. Members that are
not about interfaces or capabilities are never touched.
"""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import urljoin

from bridge.a2a.protocol.dialect import V03, V10
from bridge.a2a.protocol.interfaces import Interface, interfaces, minor
from bridge.jsontext import Json, object_at, objects_in, without_members

JSONRPC, HTTP_JSON, GRPC = "JSONRPC", "HTTP+JSON", "GRPC"

_BINDINGS = {
    JSONRPC: re.compile(r"(a2a|https?)?(json)?rpc(v?20?)?(over)?(https?)?(sse)?"),
    HTTP_JSON: re.compile(r"(https?)?rest(ful)?(api|json)?|https?json|jsonhttps?"),
    GRPC: re.compile("grpc"),
}
#: Both Python SDKs accept these spellings.
_SNAKE_CASE = {
    "supported_interfaces": "supportedInterfaces",
    "additional_interfaces": "additionalInterfaces",
    "preferred_transport": "preferredTransport",
    "protocol_binding": "protocolBinding",
    "protocol_version": "protocolVersion",
    "push_notifications": "pushNotifications",
}
#: The two lists of interfaces, each with its name for the binding.
_LISTS = {"supportedInterfaces": "protocolBinding", "additionalInterfaces": "transport"}
_HOST_FIRST = re.compile(r"(localhost|[\w-]+(\.[\w-]+)+|[\w-]+(?=:\d)|\[[\da-fA-F:]+\])(:\d+)?(/|\Z)")


def normalise(card: Json, base: str) -> Json:
    """Returns the card with standard labels and absolute URLs; the same object if it has them already.

    If that leaves no interface of a known binding and version, HTTP addresses are labelled JSON-RPC, and a card
    without any address gets ``base``.

    Args:
        card: as the agent wrote it; not changed.
        base: URL below which the card was found, without a trailing slash.
    """
    found = _relabel(card, base, guess=False)
    if not any(_is_known(each) for each in interfaces(found)):
        found = _relabel(card, base, guess=True)
    if not interfaces(found):
        listed = isinstance(found.get("supportedInterfaces"), list)
        found["url"] = _absolute(_endpoint_hint(card), base)
        found["preferredTransport"] = _standard_binding(
            [found.get("preferredTransport")], found["url"], guess=True
        )
        found["protocolVersion"] = _supported_version(found.get("protocolVersion"), V10 if listed else V03)
    return card if found == card else without_members(found, "signatures")  # they no longer match


def is_doubtful(card: Json, normalised: Json) -> bool:
    """Whether a card's labels may be wrong: they needed repair, or the layout of 0.3 claims version 1.0."""
    offered = interfaces(normalised)
    claims_newer = not card.get("supportedInterfaces") and any(each.version == V10 for each in offered)
    return claims_newer or interfaces(card) != offered


def add_interface(card: Json, working: Interface) -> Json:
    """Adds to a normalised card an interface that the agent supports but does not declare.

    The card is not changed. The interface also becomes the binding of the card's ``url``,
    which 0.3 clients use without looking further.
    """
    declared = interfaces(card)
    if working in declared:
        return card
    listed = objects_in(card.get("supportedInterfaces"))
    present = interfaces({"supportedInterfaces": listed})
    added = [each.to_json() for each in (*declared, working) if each not in present]
    found = {**card, "supportedInterfaces": [*listed, *added]}
    transport = card.get("preferredTransport") or JSONRPC
    if card.get("url") == working.url and transport != working.binding:
        others = [*objects_in(card.get("additionalInterfaces")), {"url": working.url, "transport": transport}]
        found |= {"preferredTransport": working.binding, "additionalInterfaces": others}
    return without_members(found, "signatures")


def _relabel(card: Json, base: str, *, guess: bool) -> Json:
    found = _camel_case(card)
    if isinstance(found.get("capabilities"), dict):
        found["capabilities"] = _capabilities(found["capabilities"])
    version = found.get("protocolVersion")
    if version is not None and not isinstance(version, str):
        version = found["protocolVersion"] = minor(version, V03)
    if isinstance(found.get("url"), str):
        found = _interface(found, "preferredTransport", base, guess=guess)
        if guess and version is not None:
            found["protocolVersion"] = _supported_version(version, V03)
    for name, key in _LISTS.items():
        if isinstance(found.get(name), list):
            found[name] = [
                _normalise_interface(each, key, found, base, guess=guess) if isinstance(each, dict) else each
                for each in found[name]
            ]
    return found


def _normalise_interface(entry: Json, key: str, card: Json, base: str, *, guess: bool) -> Json:
    """Normalises one entry of an interface list. Missing members are taken from the card's top level."""
    found = _camel_case(entry)
    urls = (found.get("url"), _endpoint_hint(entry), card.get("url"))
    found["url"] = next((each for each in urls if each and isinstance(each, str)), "")
    found = _interface(found, key, base, guess=guess)
    version = found.get("protocolVersion") or card.get("protocolVersion")
    if key == "protocolBinding" and version:
        intended = _supported_version(minor(version, V10), V10) if guess else minor(version, V10)
        own = found.get("protocolVersion")
        if not (isinstance(own, str) and f"{own}.".startswith(f"{intended}.")):
            found["protocolVersion"] = intended
    return found


def _interface(holder: Json, key: str, base: str, *, guess: bool) -> Json:
    """Normalises an object's URL and binding, and stores the binding under ``key``."""
    keys = (key,) if key == "preferredTransport" else (key, "protocolBinding", "transport", "type")
    labels = [holder[each] for each in keys if holder.get(each)]
    url = _absolute(holder["url"], base)
    binding = _standard_binding(labels, url, guess=guess)
    found = {**holder, key: binding} if labels else dict(holder)
    if binding != GRPC:
        found["url"] = url
    return found


def _standard_binding(labels: list[Any], url: str, *, guess: bool) -> Any:
    """Returns the standard name of the first known label; else the first label, or JSON-RPC as a guess."""
    for label in labels:
        letters = re.sub(r"[^a-z0-9]", "", str(label).lower())
        for binding, spellings in _BINDINGS.items():
            if spellings.fullmatch(letters):
                return binding
    return JSONRPC if not labels or (guess and url.lower().startswith("http")) else labels[0]


def _absolute(url: str, base: str) -> str:
    url = url.strip()
    if "://" in url.partition("?")[0]:
        return url
    if _HOST_FIRST.match(url):
        return f"http://{url}"
    try:
        return urljoin(f"{base}/", url)
    except ValueError:
        return f"{base}/"


def _endpoint_hint(holder: Json) -> str:
    """Returns the address from one of the non-standard members that cards without ``url`` use, or ""."""
    endpoint_urls = [object_at(holder, "endpoints").get(name) for name in ("a2a", "jsonrpc", "rpc")]
    hints = (*endpoint_urls, holder.get("endpoint"), holder.get("serviceEndpoint"))
    return next((each for each in hints if isinstance(each, str)), "")


def _capabilities(capabilities: Json) -> Json:
    found = _camel_case(capabilities)
    for name in ("streaming", "pushNotifications", "extendedAgentCard"):
        if found.get(name) is not None and not isinstance(found[name], bool | dict | list):
            found[name] = str(found[name]).strip().lower() in {"true", "yes", "1"}
    return found


def _camel_case(holder: Json) -> Json:
    renamed = {old: new for old, new in _SNAKE_CASE.items() if new not in holder}
    return {renamed.get(name, name): value for name, value in holder.items()}


def _is_known(interface: Interface) -> bool:
    return interface.binding in _BINDINGS and interface.version in (V10, V03)


def _supported_version(version: Any, default: str) -> Any:
    """Returns the version as written if the sidecar supports it, else the nearest supported one."""
    intended = minor(version, "")
    if intended in (V10, V03):
        return version
    return V10 if intended.startswith("1.") else default
