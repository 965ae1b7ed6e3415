"""The agent card as clients of the sidecar see it (§8).

Every URL in a card that is passed on unchanged is a way round the sidecar: a client that follows it gets an
ordinary, mortal task. So the card is rewritten as data, before anybody serves it: interfaces that the sidecar
speaks point at its public URL, the others are left out, and what is declared is what the sidecar does. This file
must not know where a card comes from, who asks, or a Host header: the public URL is a parameter.

Rewriting breaks a signature (a JWS over the whole card). A signed card whose URLs already match is therefore left
alone; otherwise the signatures go, and the caller says so in its log.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, TypeGuard
from urllib.parse import urlsplit

from bridge.a2a import extension, legacy
from bridge.a2a.addresses import Readdresser, http_urls
from bridge.a2a.dialect import V03, V10
from bridge.a2a.interfaces import Interface, addresses, interfaces, minor
from bridge.a2a.routes import ANY_PATH
from bridge.a2a.source import WELL_KNOWN_OLD

Json = dict[str, Any]

WELL_KNOWN = "/.well-known/agent-card.json"

#: What this release's front speaks: (binding, major.minor).
SPOKEN: frozenset[tuple[str, str]] = frozenset(
    {("JSONRPC", V10), ("HTTP+JSON", V10), ("JSONRPC", V03), ("HTTP+JSON", V03)}
)
#: Spoken as well where it has an address, which is its own: a port without paths.
GRPC: frozenset[tuple[str, str]] = frozenset({("GRPC", V10), ("GRPC", V03)})

#: Members of a 0.3 card that say where the agent is; the same facts as ``supportedInterfaces`` of 1.0.
_LEGACY = ("url", "preferredTransport", "additionalInterfaces", "protocolVersion")
ADDRESS_MEMBERS = (*_LEGACY, "supportedInterfaces")


@dataclass(frozen=True, slots=True)
class Rewritten:
    """A card for clients, and what became of the agent's.

    Attributes:
        card: to be served.
        rpc_paths: where the JSON-RPC interfaces stand below the public URL, without trailing slash ("": root).
        rest_paths: the same for HTTP+JSON.
        legacy: bindings by which the agent offers 0.3 too, or alone.
        tenants: of requests that name none: that of the interface at which they come in, by binding and by path
            below the public URL (as ``rpc_paths``).
        dropped: interfaces that are not served through the sidecar.
        signature_stripped: the agent's card was signed and this one is not.
    """

    card: Json
    rpc_paths: tuple[str, ...]
    rest_paths: tuple[str, ...]
    legacy: frozenset[str]
    tenants: dict[tuple[str, str], str]
    dropped: tuple[Interface, ...]
    signature_stripped: bool


def rewrite(card: Json, public_url: str, grpc: str = "", agent_url: str = "") -> Rewritten:
    """What clients are told about an agent.

    Args:
        card: the agent's own; not changed.
        public_url: the sidecar's, with or without a path prefix or a trailing slash.
        grpc: ``host:port`` of its gRPC side, "" where it has none.
        agent_url: where the sidecar reaches the agent, which the card's other members may name.
    """
    base = public_url.rstrip("/")
    every = interfaces(card)
    spoken = SPOKEN | GRPC if grpc else SPOKEN
    kept = [each for each in every if (each.binding, each.version) in spoken]
    dropped = tuple(each for each in every if (each.binding, each.version) not in spoken)
    rpc, rest = (_paths(base, kept, binding) for binding in ("JSONRPC", "HTTP+JSON"))
    older = frozenset(each.binding for each in kept if each.version == V03)
    tenants: dict[tuple[str, str], str] = {}
    for each in kept:
        tenants.setdefault((each.binding, _place(base, each)), each.tenant)

    served = _readdressed(card, base, grpc, kept)
    readdresser = Readdresser(base, [agent_url, *http_urls(card)])
    served |= {name: readdresser.value(value) for name, value in served.items() if name not in ADDRESS_MEMBERS}
    signed = bool(card.get("signatures"))
    if signed and served == card:
        return Rewritten(card, rpc, rest, older, tenants, dropped, signature_stripped=False)
    served["capabilities"] = _declaring(served.get("capabilities"))
    served.pop("signatures", None)
    return Rewritten(served, rpc, rest, older, tenants, dropped, signature_stripped=signed)


def public_url_of(base: str, url: str) -> str:
    """The sidecar's URL for one of the agent's: the same path below the public URL.

    A URL that stands below the public URL already (an agent that was told its public address) stays as it is:
    otherwise prefixes would double.
    """
    parts = urlsplit(url)
    query = f"?{parts.query}" if parts.query else ""
    return url if _is_below(base, url) else f"{base}{parts.path or '/'}{query}"


def card_paths(paths: tuple[str, ...]) -> frozenset[str]:
    """Where the card is served, by both names: at the root and below every prefix of an interface's path."""
    prefixes = {""}
    for path in paths:
        parts = path.split("/")
        prefixes.update("/".join(parts[:end]) for end in range(1, len(parts) + 1))
    return frozenset(prefix + name for prefix in prefixes for name in (WELL_KNOWN, WELL_KNOWN_OLD))


def bypass(dropped: tuple[Interface, ...]) -> re.Pattern[str]:
    """Paths at which the agent would answer A2A that this sidecar does not serve.

    Calls there pass through and are marked, because their tasks die with the agent.

    Args:
        dropped: see ``Rewritten``.

    Returns:
        A pattern for whole paths; it matches nothing where nothing was dropped.
    """
    places = [r"(?!)"]
    for each in dropped:
        path = re.escape(urlsplit(each.url).path.rstrip("/"))
        if each.binding == "HTTP+JSON":
            # Before 1.0 there were the same paths below /v1, and the card; since then there are tenants.
            first = "(?:/v1)?" if each.version.startswith("0.") else "(?:/[^/]+)?"
            places += [f"{path}{first}(?:{ANY_PATH})/?", path + "/v1/card"]
        elif each.binding == "JSONRPC":
            places.append(path + "/?")
    return re.compile("|".join(places))


def _paths(base: str, kept: list[Interface], binding: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(_place(base, each) for each in kept if each.binding == binding))


def _place(base: str, interface: Interface) -> str:
    """Where an interface stands below the public URL, without trailing slash; one of gRPC has no path."""
    return "" if interface.binding == "GRPC" else _below(base, interface.url).rstrip("/")


def _readdressed(card: Json, base: str, grpc: str, kept: list[Interface]) -> Json:
    """The card with only interfaces that lead through the sidecar, in the words of 1.0 and of 0.3."""

    def led(url: str, binding: Any) -> str:
        return _at(grpc, url, base) if binding == "GRPC" else public_url_of(base, url)

    def interface(each: Interface, version: str) -> Json:
        tenant = {"tenant": each.tenant} if each.tenant else {}
        url = led(each.url, each.binding)
        return {"url": url, "protocolBinding": each.binding, "protocolVersion": version, **tenant}

    served = {name: value for name, value in card.items() if name not in _LEGACY}
    spoken = {(each.binding, each.version) for each in kept}
    served |= legacy.members_of(card, led, spoken)
    served["supportedInterfaces"] = [
        {**each, "url": led(each["url"], each.get("protocolBinding"))}
        for each in addresses(card.get("supportedInterfaces"), "protocolBinding")
        if (each.get("protocolBinding") or "JSONRPC", minor(each.get("protocolVersion"), V10)) in spoken
    ] or [interface(each, each.version) for each in kept]
    # An agent that has only 0.3 can be asked in 1.0 all the same: the sidecar answers, in both.
    newer = {each.binding for each in kept if each.version == V10}
    served["supportedInterfaces"][:0] = [interface(each, V10) for each in kept if each.binding not in newer]
    return served


def _declaring(capabilities: Any) -> Json:
    """Capabilities with the durability extension among them, and streams: agents without any are polled."""
    declared = dict(capabilities) if isinstance(capabilities, dict) else {}
    declared["streaming"] = True
    present = declared.get("extensions")
    others = [each for each in present if each.get("uri") != extension.URI] if _all_objects(present) else []
    declared["extensions"] = [
        *others,
        {
            "uri": extension.URI,
            "description": "Tasks outlive their agent: they are journalled and resumed on a standby.",
            "required": False,
        },
    ]
    return declared


def _at(address: str, url: str, base: str) -> str:
    """The sidecar's gRPC address as the agent's is written: some clients need a scheme, others refuse one."""
    scheme, found, _ = url.partition("://")
    secure = "s" if base.startswith("https:") else ""
    return f"{scheme.removesuffix('s')}{secure}://{address}" if found else address


def _below(base: str, url: str) -> str:
    """The path of an interface below the public URL."""
    return urlsplit(url[len(base) :] if _is_below(base, url) else url).path or "/"


def _is_below(base: str, url: str) -> bool:
    return url == base or url.startswith((base + "/", base + "?"))


def _all_objects(value: Any) -> TypeGuard[list[Json]]:
    return isinstance(value, list) and all(isinstance(each, dict) for each in value)
