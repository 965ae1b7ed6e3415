"""Maps the addresses that an agent names to paths at its configured origin.

An agent behind a balancer writes its public address into its card and into ``Location`` headers, and may serve
the same endpoints under another path prefix. Requests that carry credentials never leave the configured origin.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import urljoin, urlsplit

REDIRECTS = frozenset({301, 302, 303, 307, 308})
HOPS_MAX = 5
_REPEAT_REQUEST = frozenset({307, 308})
_PERMANENT = frozenset({301, 308})


class Shift(NamedTuple):
    """A path prefix of the card (``public``) and the prefix at which the agent serves it (``own``)."""

    public: str = ""
    own: str = ""

    def apply(self, target: str) -> str:
        """A path and query as the agent knows it. A path that is not below the public prefix stays as it is."""
        path, mark, query = target.partition("?")
        if not is_below(path, self.public) or (len(self.own) > len(self.public) and is_below(path, self.own)):
            return target
        return (self.own + path[len(self.public) :] or "/") + mark + query

    @classmethod
    def between(cls, public: str, own: str) -> Shift:
        """The shift that turns one path into the other: both without their common last segments."""
        ours, theirs = (each.partition("?")[0].rstrip("/").split("/") for each in (public, own))
        while len(ours) > 1 and len(theirs) > 1 and ours[-1] == theirs[-1]:
            del ours[-1], theirs[-1]
        return cls("/".join(ours), "/".join(theirs))


class Redirects:
    """The redirects of one agent.

    Args:
        origin: where requests go.
        public_url: the sidecar's public address, which the agent may know as its own; "" for none.

    Attributes:
        shift: between the paths of the card and the agent's own.
    """

    def __init__(self, origin: str, public_url: str = "") -> None:
        self.shift = Shift()
        self.public_prefix = urlsplit(public_url).path.rstrip("/")
        self._origin, self._public_url = origin, public_url
        self._hosts = {_host(origin), _host(public_url)}
        self._moved: dict[str, str] = {}

    def reset(self, urls: Iterable[str]) -> None:
        """Forget what was learned, and take the hosts of a new card's URLs as other names of the agent."""
        self._hosts = {_host(each) for each in (self._origin, self._public_url, *urls)}
        self.forget()
        self.shift = Shift()

    def local(self, target: str, location: str) -> str | None:
        """The path and query at the agent that a ``Location`` means; None if it names another server.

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
        for shift in (self.shift, Shift(self.public_prefix)):
            if shift.public and is_below(found, shift.public) and not is_below(path, shift.public):
                found = shift.apply(found)
                break
        if not location or not (_host(url) in self._hosts or _slash_apart(path, found)):
            return None
        return f"{found}?{parts.query or query}" if parts.query or query else found

    def follow(self, verb: str, target: str, status: int, location: str) -> str | None:
        """Where to repeat a redirected request; None if it must not be repeated.

        A POST that is answered with 301, 302 or 303 may have been carried out. It is repeated only if the
        redirect just adds or removes a trailing slash.
        """
        found = self.local(target, location)
        if found is None or found == target:
            return None
        slash = status != 303 and _slash_apart(target.partition("?")[0], found.partition("?")[0])
        return found if verb == "GET" or status in _REPEAT_REQUEST or slash else None

    def moved(self, path: str) -> str:
        """Where requests for an endpoint's path were last redirected to; the path itself if never."""
        return self._moved.get(path, path)

    def remember(self, path: str, below: str, status: int, target: str) -> None:
        """Skip a redirect from now on if it is permanent, or only adds or removes the trailing slash.

        Args:
            path: of the endpoint.
            below: the operation's path below the endpoint; "" for JSON-RPC.
            status: of the redirect.
            target: the path and query that it led to.
        """
        found = target.partition("?")[0]
        if found.endswith(below) and (status in _PERMANENT or _slash_apart(self.moved(path), found)):
            self._moved[path] = found.removesuffix(below) or "/"

    def forget(self) -> None:
        """Follow every redirect anew."""
        self._moved.clear()


def is_below(path: str, prefix: str) -> bool:
    """Whether a path is the prefix or continues it with whole segments. The prefix has no trailing slash."""
    return f"{path}/".startswith(f"{prefix}/")


def _slash_apart(path: str, other: str) -> bool:
    return path != other and path.rstrip("/") == other.rstrip("/")


def _host(url: str) -> str:
    """Host and port of a URL. Default ports are left out, since a balancer may end TLS."""
    return urlsplit(url).netloc.lower().removesuffix(":80").removesuffix(":443")
