"""Rewriting of the agent card for the sidecar's clients (§8).

A client that follows one of the agent's own URLs bypasses the sidecar, and its task is not durable. The rewritten
card therefore points the supported interfaces at the public URL, omits the others, and declares the sidecar's
capabilities.

Rewriting invalidates a signature (a JWS over the whole card), so it is removed, and the caller logs that. A signed
card whose URLs already match can keep its signature, but only by doing without the sidecar's capabilities.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, TypeGuard
from urllib.parse import urlsplit

from bridge.a2a.cards.addresses import UrlRewriter, http_urls
from bridge.a2a.cards.security import CardSecurity
from bridge.a2a.cards.source import WELL_KNOWN_OLD
from bridge.a2a.protocol import extension, legacy
from bridge.a2a.protocol.dialect import V03, V10
from bridge.a2a.protocol.interfaces import Interface, addresses, interfaces, minor
from bridge.jsontext import Json, object_at, without_members

WELL_KNOWN = "/.well-known/agent-card.json"

#: The interfaces that the sidecar serves over HTTP, as (binding, major.minor).
SERVED_INTERFACES: frozenset[tuple[str, str]] = frozenset(
    {("JSONRPC", V10), ("HTTP+JSON", V10), ("JSONRPC", V03), ("HTTP+JSON", V03)}
)
#: Also served if the sidecar has a gRPC address: a separate port, without paths.
GRPC: frozenset[tuple[str, str]] = frozenset({("GRPC", V10), ("GRPC", V03)})

#: The address members of a 0.3 card; the equivalent of ``supportedInterfaces`` in 1.0.
_LEGACY = ("url", "preferredTransport", "additionalInterfaces", "protocolVersion")
ADDRESS_MEMBERS = (*_LEGACY, "supportedInterfaces")


@dataclass(frozen=True, slots=True)
class RewrittenCard:
    """The rewritten card, and the routing facts derived from the agent's card.

    Attributes:
        rpc_paths: paths of the JSON-RPC interfaces below the public URL, without trailing slash ("": root).
        rest_paths: the same for HTTP+JSON.
        legacy: the bindings on which the agent offers 0.3.
        tenants: the default tenant of each interface, by binding and path (as in ``rpc_paths``).
        dropped: interfaces that the sidecar does not serve.
        signature_stripped: whether the agent's signatures were removed.
        capabilities_withheld: whether streaming or the extension is undeclared, to keep the signatures valid.
    """

    card: Json
    rpc_paths: tuple[str, ...]
    rest_paths: tuple[str, ...]
    legacy: frozenset[str]
    tenants: dict[tuple[str, str], str]
    dropped: tuple[Interface, ...]
    signature_stripped: bool
    capabilities_withheld: bool = False


def rewrite(
    card: Json, public_url: str, grpc: str = "", agent_url: str = "", security: CardSecurity | None = None,
    *, keep_valid_signature: bool = True,
) -> RewrittenCard:  # fmt: skip
    """Rewrites an agent's card for the sidecar's clients.

    Args:
        card: the agent's card; not changed.
        public_url: the sidecar's URL; may have a path prefix or a trailing slash.
        grpc: ``host:port`` of the sidecar's gRPC listener, or "".
        agent_url: the URL at which the sidecar calls the agent. It is replaced in the card's other members too.
        security: the authentication that the sidecar enforces, if any.
        keep_valid_signature: do not invalidate a signature only to add capabilities.
    """
    base = public_url.rstrip("/")
    every = interfaces(card)
    supported = SERVED_INTERFACES | GRPC if grpc else SERVED_INTERFACES
    served_interfaces = [each for each in every if each.dialect in supported]
    dropped = tuple(each for each in every if each.dialect not in supported)
    rpc, rest = (_paths(base, served_interfaces, binding) for binding in ("JSONRPC", "HTTP+JSON"))
    older = frozenset(each.binding for each in served_interfaces if each.version == V03)
    tenants: dict[tuple[str, str], str] = {}
    for each in served_interfaces:
        tenants.setdefault((each.binding, _interface_path(base, each)), each.tenant)

    served = _rewrite_interfaces(card, base, grpc, served_interfaces)
    readdresser = UrlRewriter(base, [agent_url, *http_urls(card)])
    served |= {name: readdresser.value(value) for name, value in served.items() if name not in ADDRESS_MEMBERS}
    if security is not None:
        served = security.declared_in(served)
    signed = bool(card.get("signatures"))
    lacking = not _has_capabilities(card.get("capabilities"))
    if signed and served == card and (keep_valid_signature or not lacking):
        return RewrittenCard(
            card, rpc, rest, older, tenants, dropped, signature_stripped=False, capabilities_withheld=lacking
        )
    served["capabilities"] = _add_capabilities(served.get("capabilities"))
    served.pop("signatures", None)
    return RewrittenCard(served, rpc, rest, older, tenants, dropped, signature_stripped=signed)


def public_url_of(base: str, url: str) -> str:
    """Maps one of the agent's URLs to the same path below the public URL.

    A URL that is already below the public URL is unchanged, so the prefix is not doubled for an agent that is
    configured with its public address.
    """
    parts = urlsplit(url)
    query = f"?{parts.query}" if parts.query else ""
    return url if _is_below(base, url) else f"{base}{parts.path or '/'}{query}"


def card_paths(paths: tuple[str, ...]) -> frozenset[str]:
    """Returns the paths that serve the card: both well-known names, below every prefix of an interface's path."""
    prefixes = {""}
    for path in paths:
        parts = path.split("/")
        prefixes.update("/".join(parts[:end]) for end in range(1, len(parts) + 1))
    return frozenset(prefix + name for prefix in prefixes for name in (WELL_KNOWN, WELL_KNOWN_OLD))


def _paths(base: str, served: list[Interface], binding: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(_interface_path(base, each) for each in served if each.binding == binding))


def _interface_path(base: str, interface: Interface) -> str:
    """Returns an interface's path below the public URL, without trailing slash; "" for gRPC."""
    return "" if interface.binding == "GRPC" else _relative_path(base, interface.url).rstrip("/")


def _rewrite_interfaces(card: Json, base: str, grpc: str, served_interfaces: list[Interface]) -> Json:
    """Returns the card with only the interfaces that the sidecar serves, in the 1.0 and 0.3 layouts."""

    def led(url: str, binding: Any) -> str:
        return _format_grpc_address(grpc, url, base) if binding == "GRPC" else public_url_of(base, url)

    def interface(each: Interface, version: str) -> Json:
        return each._replace(url=led(each.url, each.binding), version=version).to_json()

    served = without_members(card, *_LEGACY)
    served_pairs = {each.dialect for each in served_interfaces}
    served |= legacy.members_of(card, led, served_pairs)
    served["supportedInterfaces"] = [
        {**each, "url": led(each["url"], each.get("protocolBinding"))}
        for each in addresses(card.get("supportedInterfaces"), "protocolBinding")
        if (each.get("protocolBinding") or "JSONRPC", minor(each.get("protocolVersion"), V10)) in served_pairs
    ] or [interface(each, each.version) for each in served_interfaces]
    # The sidecar translates, so it offers 1.0 even if the agent supports only 0.3.
    newer = {each.binding for each in served_interfaces if each.version == V10}
    served["supportedInterfaces"][:0] = [
        interface(each, V10) for each in served_interfaces if each.binding not in newer
    ]
    return served


def _has_capabilities(capabilities: Any) -> bool:
    declared = object_at(capabilities)
    listed = declared.get("extensions")
    has_extension = _all_objects(listed) and any(each.get("uri") == extension.URI for each in listed)
    return declared.get("streaming") is True and has_extension


def _add_capabilities(capabilities: Any) -> Json:
    """Adds the durability extension and streaming to the capabilities. Agents that cannot stream are polled."""
    declared = dict(object_at(capabilities))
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


def _format_grpc_address(address: str, url: str, base: str) -> str:
    """Formats the sidecar's gRPC address like the agent's: some clients need a scheme, others reject one."""
    scheme, found, _ = url.partition("://")
    secure = "s" if base.startswith("https:") else ""
    return f"{scheme.removesuffix('s')}{secure}://{address}" if found else address


def _relative_path(base: str, url: str) -> str:
    """Returns the path of an interface below the public URL."""
    return urlsplit(url[len(base) :] if _is_below(base, url) else url).path or "/"


def _is_below(base: str, url: str) -> bool:
    return url == base or url.startswith((base + "/", base + "?"))


def _all_objects(value: Any) -> TypeGuard[list[Json]]:
    return isinstance(value, list) and all(isinstance(each, dict) for each in value)
