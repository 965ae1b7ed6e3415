"""The set of the front's paths that are A2A, derived from the agent's card.

Every request that the agent treats as A2A must be recognized here, or it would bypass the journal.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TypeVar
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from bridge.a2a.cards import addresses
from bridge.a2a.cards import card as rules
from bridge.a2a.protocol import legacy, routes
from bridge.a2a.protocol.interfaces import interfaces
from sidecar.base.records import Json
from sidecar.relay.front.asgi import Scope

# -----------------------------------------------------------------------------------------------------------------
# Normalization of URL paths.
#
# An agent, or a proxy in front of it, may treat ``//rpc`` or ``/x/..%2Frpc`` as its A2A endpoint. The sidecar must
# recognize such spellings, or they would bypass the journal.


DECODED_MAX = 4
_SLASH_IN_SEGMENT = re.compile("%2f|%5c", re.IGNORECASE)


def normalise_path(path: str) -> str | None:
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
    segments: list[str] = []
    for each in path.replace("\\", "/").split("/"):
        segment = each.partition(";")[0]
        if segment == "..":
            del segments[-1:]
        elif segment not in ("", "."):
            segments.append(segment)
    return "".join(f"/{each}" for each in segments)


def request_path_variants(path: str, raw: str) -> Iterator[str | None]:
    """Yields how servers may read a path: normalized, and also with escaped slashes as ordinary characters."""
    yield normalise_path(path)
    if _SLASH_IN_SEGMENT.search(raw):
        yield normalise_path(_SLASH_IN_SEGMENT.sub("_", raw))


# -----------------------------------------------------------------------------------------------------------------
# The route table.


T = TypeVar("T")

EARLIER_MAX = 64


class A2APaths:
    """The A2A paths of the current card and of earlier cards, which clients may still use.

    Args:
        card: the agent's own card.
        rewritten: the card that clients see; its paths are below the public URL.
        prefix: the path of the public URL. Requests are accepted with or without it, since a proxy may strip it.
        earlier: the paths of the previous card.
        found_at: the path at which the agent serves its card.

    Attributes:
        usable: the current card has an endpoint that the sidecar serves.
        legacy: the bindings over which A2A 0.3 is served as well as 1.0.
        own_prefix: the public prefix, if the agent does not know it.
    """

    def __init__(
        self,
        card: Json,
        rewritten: rules.RewrittenCard,
        prefix: str,
        earlier: A2APaths | None = None,
        found_at: str = rules.WELL_KNOWN,
    ) -> None:
        bases = {"", prefix}
        bases |= {base + _mount_of(rewritten, unquote(found_at)) for base in bases}
        self.rpc_paths: tuple[str, ...] = _with_earlier(
            _spellings(rewritten.rpc_paths), earlier.rpc_paths if earlier else ()
        )
        self.rest_paths: tuple[str, ...] = _with_earlier(
            _spellings(rewritten.rest_paths), earlier.rest_paths if earlier else ()
        )
        self.usable = bool(rewritten.card["supportedInterfaces"])
        self.legacy: frozenset[str] = rewritten.legacy | (earlier.legacy if earlier else frozenset())
        self._tenants, self._bases = rewritten.tenants, bases
        rpc = {base + path for path in self.rpc_paths for base in bases}
        self.rpc = frozenset(rpc | {path + "/" for path in rpc})
        rest = {base + path for path in self.rest_paths for base in bases}
        self.rest = routes.Routes(rest)
        self.legacy_rest = routes.Routes(rest if "HTTP+JSON" in self.legacy else (), legacy.PATHS)
        every = rules.card_paths((*self.rpc_paths, *self.rest_paths))
        cards = {base + path for path in (*every, unquote(found_at)) for base in bases}
        self.card = frozenset(cards | {path + "/" for path in cards})
        served = (urlsplit(url) for url in addresses.http_urls(rewritten.card))
        queries = ((each.path.removeprefix(prefix).rstrip("/"), each.query) for each in served)
        self._queries: tuple[tuple[str, str], ...] = _with_earlier(queries, earlier._queries if earlier else ())  # noqa: SLF001
        own = [urlsplit(each.url).path + "/" for each in interfaces(card)]
        self.own_prefix = "" if any(path.startswith(prefix + "/") for path in own) else prefix

    def tenant(self, binding: str, path: str) -> str:
        """Returns the default tenant of the interface that serves this binding and path."""
        offered = {place: tenant for (each, place), tenant in self._tenants.items() if each == binding}
        matching = [
            place for place in offered if any(f"{path}/".startswith(f"{base}{place}/") for base in self._bases)
        ]
        return offered[max(matching, key=len)] if matching else next(iter(offered.values()), "")

    def base_of(self, path: str) -> str:
        """Returns the path of the interface that contains ``path``, or ``path`` itself if there is none."""
        places = (base + place for place in (*self.rpc_paths, *self.rest_paths) for base in self._bases)
        return max((each for each in places if f"{path}/".startswith(f"{each}/")), key=len, default=path)

    def names_another(self, path: str, query: str) -> bool:
        """Returns whether a query selects another agent: it contradicts that of every interface at this path."""
        public_base = self.base_of(path)
        offered = [
            each for place, each in self._queries if any(base + place == public_base for base in self._bases)
        ]
        pairs = parse_qsl(query, keep_blank_values=True)

        def contradicts(own: list[tuple[str, str]]) -> bool:
            return any(pair not in own and pair[0] in dict(own) for pair in pairs)

        return bool(offered) and all(contradicts(parse_qsl(each, keep_blank_values=True)) for each in offered)

    def serves(self, url: str) -> bool:
        """Returns whether a URL's path and query belong to an interface that is served."""
        parts = urlsplit(url)
        path = unquote(parts.path).rstrip("/")
        rest = {base + place for place in self.rest_paths for base in self._bases}
        return (path in self.rpc or path in rest) and not self.names_another(path, parts.query)

    def may_be_a2a(self, method: str, path: str) -> bool:
        """Returns whether a request's method and path may be an A2A operation or a card request."""
        return bool(
            (method == "POST" and path in self.rpc)
            or (method in ("GET", "HEAD") and path in self.card)
            or self.rest.find(method, path)
            or self.legacy_rest.find(method, path)
        )

    def is_card_request(self, scope: Scope) -> bool:
        """Returns whether a request is for the card."""
        return scope["method"] in ("GET", "HEAD") and scope["path"] in self.card

    def is_a2a_path(self, path: str) -> bool:
        """Returns whether a path is an A2A path, for any method."""
        return bool(
            path in self.rpc
            or path in self.card
            or self.rest.allowed_methods(path)
            or self.legacy_rest.allowed_methods(path)
        )

    def is_disguised_a2a(self, scope: Scope) -> bool:
        """Returns whether a non-A2A request would become an A2A request on a server that normalizes paths."""
        raw = (scope.get("raw_path") or b"").decode("latin-1")
        method, cards = scope["method"], () if scope["path"] in self.card else self.card
        return any(
            each is None or each in cards or self.may_be_a2a(method, each)
            for each in request_path_variants(scope["path"], raw)
        )

    def at_agent(self, scope: Scope) -> Scope:
        """Returns the request with the sidecar's own prefix removed from its path."""
        prefix, path = self.own_prefix, scope["path"]
        if not prefix or not path.startswith(prefix + "/"):
            return scope
        raw = scope.get("raw_path") or b""
        below = raw[len(prefix) :] if raw.startswith(prefix.encode()) else quote(path[len(prefix) :]).encode()
        return {**scope, "path": path[len(prefix) :], "raw_path": below}


def _mount_of(rewritten: rules.RewrittenCard, found_at: str) -> str:
    """Returns the path below which the card was found if its interfaces omit that, or else "".

    An app that is mounted below a path may not know it. Its clients do, and call it there.
    """
    mount = found_at.rpartition("/.well-known/")[0]
    paths = (*rewritten.rpc_paths, *rewritten.rest_paths)
    return "" if any(f"{each}/".startswith(f"{mount}/") for each in paths) else mount


def _with_earlier(new: Iterable[T], earlier: Iterable[T]) -> tuple[T, ...]:
    return tuple(islice(dict.fromkeys((*new, *earlier)), EARLIER_MAX))


def _spellings(paths: Iterable[str]) -> Iterator[str]:
    """Yields the forms in which clients may send a card's paths: each unchanged, and then normalized."""
    return (each for path in paths for each in (path, normalise_path(path)) if each is not None)
