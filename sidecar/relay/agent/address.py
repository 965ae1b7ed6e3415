"""The agent's configured address, and the interface of its card that the sidecar calls.

Only the path of a card's URL is used. Scheme, host and port are those that the operator configured, because a
card often names an address that is right only inside the agent's container, or only for outside clients.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from bridge.a2a.cards.card import rewrite
from bridge.a2a.cards.source import WELL_KNOWN, WELL_KNOWN_OLD, digest
from bridge.a2a.protocol.dialect import V03, V10
from bridge.a2a.protocol.extension import URI as DURABILITY
from bridge.a2a.protocol.interfaces import Interface, interfaces
from bridge.a2a.protocol.routes import own_tenant
from bridge.jsontext import object_at, objects_in, without_members, write
from sidecar.base.config.options import is_loopback
from sidecar.base.errors import ConfigError
from sidecar.base.records import Json

# -----------------------------------------------------------------------------------------------------------------
# The configured address and the choice of an interface from the card.


_PLACEHOLDER_URL = "http://sidecar.invalid"
_URL_CHARACTERS = "%/:?@!$&'()*+,;=[]~"
_QUERY = re.compile(r"""\?[^\s'"]+""")

#: The supported (binding, version) pairs, in order of preference.
SUPPORTED_INTERFACES: tuple[tuple[str, str], ...] = (
    ("JSONRPC", V10),
    ("HTTP+JSON", V10),
    ("GRPC", V10),
    ("JSONRPC", V03),
    ("HTTP+JSON", V03),
)

_GRPC_PORT = 443
"""The gRPC library's default port."""


class UnusableCard(ValueError):
    """The card has no interface that the sidecar can use. The message explains why."""


@dataclass(frozen=True, slots=True)
class AgentAddress:
    """The agent's address as the operator configured it.

    Attributes:
        origin: the scheme, host and port to which A2A requests go.
        prefix: the path of ``--agent``, "" or "/…" without a trailing slash.
        card_origin: the origin of the card; the same as ``origin`` unless ``--agent-endpoint`` names another.
        query: the query of ``--agent``; it is sent with requests for the card, and may hold a key.
    """

    origin: str
    prefix: str
    card_origin: str
    query: str = field(default="", repr=False)

    @classmethod
    def parse(cls, url: str, endpoint: str = "") -> AgentAddress:
        """Parses the configured agent URL.

        Args:
            url: the URL of the agent or of its card.
            endpoint: the path or URL of its A2A endpoint, if the operator gave one.

        Raises:
            ConfigError: it is not an http or https URL with a host.
        """
        origin, parts = _origin(url), urlsplit(url)
        prefix, query = (quote(each, _URL_CHARACTERS) for each in (parts.path.rstrip("/"), parts.query))
        return cls(_origin(endpoint) if "://" in endpoint.partition("?")[0] else origin, prefix, origin, query)

    @property
    def name(self) -> str:
        """Identifies the agent in journals and logs. The query appears only as a digest."""
        return self.origin + self.prefix + (f"?{digest(self.query)}" if self.query else "")

    def card_paths(self) -> list[str]:
        """Returns the card's possible paths, likeliest first: below the prefix, the prefix, below the origin."""
        prefix = self.prefix
        if "/.well-known/" in prefix:
            known = (base_path(prefix) + each for each in (WELL_KNOWN, WELL_KNOWN_OLD))
            return list(dict.fromkeys([prefix, f"{prefix}/", *known]))
        below = [prefix + WELL_KNOWN, prefix + WELL_KNOWN_OLD]
        if prefix.endswith(".json"):
            return [prefix, f"{prefix}/", *below]
        slashed = [f"{each}/" for each in (*below, prefix)]
        return list(dict.fromkeys([*below, *([prefix] if prefix else []), *slashed, WELL_KNOWN, WELL_KNOWN_OLD]))

    def host_with_port_of(self, url: str) -> str:
        """Returns ``host:port`` from the configured host and the port of ``url``, whose scheme is optional."""
        parts = split_address(url)
        host = urlsplit(self.origin).hostname or ""
        return f"{f'[{host}]' if ':' in host else host}:{parts.port or _GRPC_PORT}"


def _origin(url: str) -> str:
    shown = without_queries(url)
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as fault:
        raise ConfigError(f"agent URL {shown!r}: {fault}") from fault
    if parts.scheme not in {"http", "https"} or not parts.hostname:
        raise ConfigError(f"agent URL {shown!r} is not usable", "write it as http://host:port")
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    return f"{parts.scheme}://{host}" + (f":{port}" if port else "")


def base_path(card_path: str) -> str:
    """Returns the agent's base path, given the path of its card: "" or "/…" without a trailing slash."""
    path = card_path.rstrip("/")
    if "/.well-known/" in path:
        return path.partition("/.well-known/")[0]
    return path.rpartition("/")[0] if path.endswith(".json") else path


def request_target(url: str) -> str:
    """Returns a URL's path and query, encoded for a request line."""
    parts = urlsplit(url)
    return quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), _URL_CHARACTERS)


def without_queries(text: str) -> str:
    """Removes the queries of the URLs in a text before it is logged or printed, since they may hold keys."""
    return _QUERY.sub("?…", text)


def split_address(url: str) -> SplitResult:
    """Splits an address that may lack a scheme."""
    return urlsplit(url if "//" in url else f"//{url}")


@dataclass(frozen=True, slots=True)
class CardView:
    """The parts of a card that determine how the agent is called.

    Attributes:
        interface: the chosen interface, as declared in the card.
        path: its path and query, used with the configured origin.
        tenant: the interface's tenant, "" for none; it must be in the params of every request.
        streaming: the agent supports streams; otherwise it is polled.
        durable: the agent declares the durability extension.
        extensions: URIs of all extensions that the agent declares.
    """

    interface: Interface
    path: str
    tenant: str
    streaming: bool
    durable: bool
    extensions: tuple[str, ...]

    def with_tenant(self, params: Json) -> Json:
        """Adds the interface's tenant to parameters that name none."""
        if (tenant := own_tenant(params.get("tenant", self.tenant))) == params.get("tenant", ""):
            return params
        return {**params, "tenant": tenant} if tenant else without_members(params, "tenant")


def read_card(card: Any, candidates: Sequence[tuple[str, str]] = SUPPORTED_INTERFACES) -> CardView:
    """Chooses the interface to call and reads the agent's capabilities from its card.

    An accepted card is stored and served, also by gateways and after restarts, so this checks that it can be
    rewritten for clients.

    Args:
        card: the card, with standard labels (``bridge.a2a.cards.labels``).
        candidates: the (binding, version) pairs that may be used, in order of preference.

    Raises:
        UnusableCard: the value is not a card, has no such interface, or cannot be rewritten for clients.
    """
    if not isinstance(card, dict):
        raise UnusableCard("the agent card is not a JSON object")
    offered = interfaces(card)
    for dialect in candidates:
        for interface in offered:
            if (interface.binding.upper(), interface.version) == dialect:
                try:
                    view = _view(card, interface)
                except ValueError as fault:
                    raise UnusableCard(f"the agent card has an invalid address: {fault}") from fault
                check_servable(card)
                return view
    wanted = ", ".join(" ".join(dialect) for dialect in candidates)
    found = ", ".join(f"{each.binding} {each.version}" for each in offered) or "none"
    raise UnusableCard(f"the agent card offers no interface that the sidecar can call ({wanted}), only: {found}")


def check_servable(card: Json) -> None:
    """Raises ``UnusableCard`` if the card cannot be rewritten for clients."""
    try:
        write(rewrite(card, _PLACEHOLDER_URL).card)
    except Exception as fault:
        raise UnusableCard(f"the agent card cannot be served to clients: {fault!r}") from fault


def _view(card: Json, interface: Interface) -> CardView:
    if interface.binding.upper() == "GRPC":
        _ = split_address(interface.url).port  # validates the port, which only gRPC takes from the card
    capabilities = object_at(card, "capabilities")
    declared = [each.get("uri") for each in objects_in(capabilities.get("extensions"))]
    extensions = tuple(uri for uri in declared if isinstance(uri, str))
    return CardView(
        interface=interface,
        path=request_target(interface.url),
        tenant=interface.tenant,
        streaming=capabilities.get("streaming") is True,
        durable=DURABILITY in extensions,
        extensions=extensions,
    )


# -----------------------------------------------------------------------------------------------------------------
# Maps the addresses that an agent names to paths at its configured origin.
#
# An agent behind a balancer writes its public address into its card and into ``Location`` headers, and may serve
# the same endpoints under another path prefix. Requests that carry credentials never leave the configured origin.


REDIRECTS = frozenset({301, 302, 303, 307, 308})
HOPS_MAX = 5
_REPEAT_REQUEST = frozenset({307, 308})
_PERMANENT = frozenset({301, 308})


class PrefixMapping(NamedTuple):
    """A path prefix of the card (``public``) and the prefix at which the agent serves it (``own``)."""

    public: str = ""
    own: str = ""

    def apply(self, target: str) -> str:
        """Maps a public path and query to the agent's own. A path outside the public prefix is unchanged."""
        path, mark, query = target.partition("?")
        if not is_below(path, self.public) or (len(self.own) > len(self.public) and is_below(path, self.own)):
            return target
        return (self.own + path[len(self.public) :] or "/") + mark + query

    @classmethod
    def between(cls, public: str, own: str) -> PrefixMapping:
        """Returns the mapping from a public path to the agent's own, ignoring their common last segments."""
        public_segments, own_segments = (each.partition("?")[0].rstrip("/").split("/") for each in (public, own))
        while len(own_segments) > 1 and len(public_segments) > 1 and own_segments[-1] == public_segments[-1]:
            del own_segments[-1], public_segments[-1]
        return cls("/".join(public_segments), "/".join(own_segments))


class Redirects:
    """Follows and caches one agent's HTTP redirects.

    Args:
        origin: where requests go.
        public_url: the sidecar's public address, which the agent may know as its own; "" for none.

    Attributes:
        shift: between the paths of the card and the agent's own.
    """

    def __init__(self, origin: str, public_url: str = "") -> None:
        self.shift = PrefixMapping()
        self._public_prefix = urlsplit(public_url).path.rstrip("/")
        self._origin, self._public_url = origin, public_url
        self._hosts = {_host(origin), _host(public_url)}
        self._targets: dict[str, str] = {}

    def reset(self, urls: Iterable[str]) -> None:
        """Clears the cached redirects, and treats the hosts in a new card's URLs as aliases of the agent."""
        self._hosts = {_host(each) for each in (self._origin, self._public_url, *urls)}
        self.forget()
        self.shift = PrefixMapping()

    def local(self, target: str, location: str) -> str | None:
        """Resolves a ``Location`` to a path and query at the agent; None if it names another server.

        Args:
            target: path and query of the request that was redirected. Its query is kept if the location has none.
            location: the header's value.
        """
        path, _, query = target.partition("?")
        try:
            parts = urlsplit(url := urljoin(self._origin + path, location))
        except ValueError:
            return None
        found = parts.path or "/"
        for shift in (self.shift, PrefixMapping(self._public_prefix)):
            if shift.public and is_below(found, shift.public) and not is_below(path, shift.public):
                found = shift.apply(found)
                break
        if not location or not (_host(url) in self._hosts or _differ_by_slash(path, found)):
            return None
        return f"{found}?{parts.query or query}" if parts.query or query else found

    def follow(self, verb: str, target: str, status: int, location: str) -> str | None:
        """Returns where to repeat a redirected request, or None if it must not be repeated.

        A POST that is answered with 301, 302 or 303 may have been carried out. It is repeated only if the
        redirect just adds or removes a trailing slash.
        """
        found = self.local(target, location)
        if found is None or found == target:
            return None
        slash = status != 303 and _differ_by_slash(target.partition("?")[0], found.partition("?")[0])
        return found if verb == "GET" or status in _REPEAT_REQUEST or slash else None

    def target_of(self, path: str) -> str:
        """Returns the cached redirect target of an endpoint's path, or the path itself if there is none."""
        return self._targets.get(path, path)

    def remember(self, path: str, below: str, status: int, target: str) -> None:
        """Caches a redirect if it is permanent, or only adds or removes the trailing slash.

        Args:
            path: of the endpoint.
            below: the operation's path below the endpoint; "" for JSON-RPC.
            status: of the redirect.
            target: the path and query that it led to.
        """
        found = target.partition("?")[0]
        if found.endswith(below) and (status in _PERMANENT or _differ_by_slash(self.target_of(path), found)):
            self._targets[path] = found.removesuffix(below) or "/"

    def forget(self) -> None:
        """Clears the cached redirects."""
        self._targets.clear()


def is_below(path: str, prefix: str) -> bool:
    """Whether a path is the prefix or continues it with whole segments. The prefix has no trailing slash."""
    return f"{path}/".startswith(f"{prefix}/")


def _differ_by_slash(path: str, other: str) -> bool:
    return path != other and path.rstrip("/") == other.rstrip("/")


def _host(url: str) -> str:
    """Host and port of a URL. Default ports are left out, since a balancer may end TLS."""
    return urlsplit(url).netloc.lower().removesuffix(":80").removesuffix(":443")


def loopback_port(url: str) -> int | None:
    """Returns the port of an address on this host, or None for any other address."""
    address = split_address(url)  # a gRPC address has no scheme
    if not is_loopback(address.hostname or ""):
        return None
    return address.port or (443 if address.scheme == "https" else 80)
