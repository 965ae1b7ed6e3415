"""Maps a request's address to its upstream, and decides whether the call is recorded, passed on or refused.

A request names its upstream in one of three ways: ``/NAME/...`` for a route, ``/~https/HOST/...`` for a server
by its address, or as a request to an HTTP proxy.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from sidecar.base.config.options import is_loopback
from sidecar.base.config.recording import RecordedHost

_DEFAULT_PORTS = {"http": 80, "https": 443}
_AUTHORITY = re.compile(r"(?:\[([0-9a-f:.]+)\]|([a-z0-9_-]+(?:\.[a-z0-9_-]+)*)\.?)(?::(\d{1,5}))?")
_ABSOLUTE = re.compile(r"(https?)://([^/?]*)(.*)", re.IGNORECASE)
_ROUTED = re.compile(r"/([^/?]*)(.*)")
_BY_ADDRESS = re.compile(r"/~(https?)/([^/?]*)(.*)")
_VERSION = re.compile(r"/v\d[a-z0-9]*(?=/)")
_LACKS_VERSION = re.compile(r"https://api\.anthropic\.com/(?:messages|models|files|skills)\b")
"""Anthropic's SDKs add ``/v1`` to ``ANTHROPIC_BASE_URL``. Other clients expect it there, as in their default."""
_PARENT_SEGMENT = re.compile(r"[/\\]\.\.(?:[/\\;]|\Z)")

GOOGLE_SUFFIX = ".googleapis.com"
"""May follow a route's name. google-genai drops its project and credentials at any other base URL."""

DIRECT = "/~direct"
"""May begin a route's path, for an MCP server over stdio. Its calls are part of a tool call that is recorded."""

METADATA_HOSTS = (
    "169.254.169.254", "169.254.170.2", "169.254.170.23", "fd00:ec2::254", "fd00:ec2::23", "100.100.100.200",
    "metadata.google.internal", "metadata",
)  # fmt: skip
"""The clouds' metadata servers. They hand out credentials, and some refuse a request from a proxy."""
_CREDENTIAL_URLS = (
    "AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "GCE_METADATA_HOST",
    "IDENTITY_ENDPOINT", "MSI_ENDPOINT", "IMDS_ENDPOINT",
)  # fmt: skip


class Refusal(Exception):
    """The proxy answers a request itself, with an error. The message never repeats a path or a query."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status, self.code = status, code


class Origin(NamedTuple):
    """A server: its scheme, its host in lower case and without brackets, and its port."""

    scheme: str
    host: str
    port: int

    @classmethod
    def parse(cls, scheme: str, authority: str) -> Origin:
        """Parses ``HOST[:PORT]``. It is strict, so that no later parser can read another host from the result.

        Raises:
            Refusal: the text is anything else.
        """
        found = _AUTHORITY.fullmatch(authority.lower())
        if found is None or len(authority) > 260 or not 0 < int(found[3] or 1) < 65536:
            raise Refusal(400, "proxy_bad_request", "the request's host is not of the form HOST or HOST:PORT")
        return cls(scheme, found[1] or found[2], int(found[3] or _DEFAULT_PORTS[scheme]))

    @property
    def address(self) -> str:
        """The host and the port."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def authority(self) -> str:
        """The host, with the port unless it is the scheme's default."""
        return self.address.removesuffix(f":{_DEFAULT_PORTS[self.scheme]}")

    @property
    def url(self) -> str:
        """The scheme and the authority."""
        return f"{self.scheme}://{self.authority}"

    @property
    def local_path(self) -> str:
        """The path under which the proxy serves this server."""
        return f"/~{self.scheme}/{self.authority}"

    def aliases(self) -> list[Origin]:
        """Returns this address and others by which the server may call itself.

        Behind a load balancer, a server often gets its own scheme wrong.
        """
        if self.host in ("localhost", "127.0.0.1"):
            return [self._replace(host="localhost"), self._replace(host="127.0.0.1")]
        if self.port == _DEFAULT_PORTS[self.scheme]:
            return [Origin(scheme, self.host, port) for scheme, port in _DEFAULT_PORTS.items()]
        return [self]


@dataclass(frozen=True, slots=True)
class Destination:
    """Where a request goes.

    Attributes:
        target: the route's name, or the upstream's host.
        base: the upstream's URL, to which ``path`` is appended.
        path: the rest of the path, and the query.
        local_root: the proxy's address as the agent wrote it, unless the agent uses the port as an HTTP proxy.
        local_base: in that case, the address under which the agent reaches ``base``.
        recorded: False for a host that the agent only passes through to.
    """

    target: str
    base: str
    path: str
    local_root: str = ""
    local_base: str = ""
    recorded: bool = True

    @property
    def url(self) -> str:
        """The request's address at the upstream."""
        return self.base + self.path

    @property
    def origin(self) -> Origin:
        """The upstream's server."""
        return split_target(self.base, "")[0]


def split_target(target: str, host_header: str) -> tuple[Origin, str]:
    """Returns the server that a request line names, and its path and query.

    Raises:
        Refusal: it is neither a path nor an absolute HTTP address.
    """
    if "#" not in target:
        if target.startswith("/"):
            return Origin.parse("http", host_header or "127.0.0.1"), target
        if found := _ABSOLUTE.fullmatch(target):
            return Origin.parse(found[1].lower(), found[2]), "/" + found[3].removeprefix("/")
    raise Refusal(400, "proxy_bad_request", "the request's target is neither a path nor an HTTP address")


@dataclass(frozen=True, slots=True)
class Routes:
    """The upstreams that one proxy serves.

    Attributes:
        upstreams: each route's URL, by name.
        hosts: the hosts that are recorded when the port is used as a proxy.
        port: the proxy's own port.
        excepted: the hosts that are not recorded, even if ``hosts`` covers them.
        prefix: the secret segment with which the path of every route begins, or "".
    """

    upstreams: Mapping[str, str]
    hosts: Sequence[RecordedHost]
    port: int
    excepted: Sequence[RecordedHost] = ()
    prefix: str = ""

    def is_own(self, origin: Origin) -> bool:
        """Whether an address is the proxy's own."""
        return origin.port == self.port and is_loopback(origin.host)

    def records(self, origin: Origin) -> bool:
        """Whether calls to a server are recorded."""
        listed, excepted = (
            any(each.covers(origin.host, origin.port) for each in hosts) for hosts in (self.hosts, self.excepted)
        )
        return listed and not excepted and not self.is_own(origin)

    def route(self, own: Origin, path: str, *, direct: bool = False) -> Destination:
        """Returns the destination of a path on the proxy's own port, which is given without the prefix.

        Raises:
            Refusal: there is no such route, or the path would leave the route's URL.
        """
        root = f"http://{own.authority}{DIRECT if direct else ''}{self.prefix}"
        if found := _BY_ADDRESS.fullmatch(path):
            origin = Origin.parse(found[1], found[2])
            routed = any(origin in split_target(url, "")[0].aliases() for url in self.upstreams.values())
            rest = f"/v1{found[3]}" if _LACKS_VERSION.match(origin.url + found[3]) else found[3]
            base = self.proxied(origin, rest, may_pass=routed or bool(self.prefix))
            recorded = routed or base.recorded
            return replace(base, local_root=root, local_base=root + origin.local_path, recorded=recorded)
        found = _ROUTED.fullmatch(path)
        assert found is not None
        name, rest = found[1].lower().removesuffix(GOOGLE_SUFFIX), found[2]
        if name not in self.upstreams:
            known = ", ".join(f"/{each}" for each in self.upstreams) or "none"
            text = f"the path starts with no recorded route (routes: {known}); add one with --record NAME=URL"
            raise Refusal(404, "proxy_unknown_route", text)
        if _PARENT_SEGMENT.search(unquote(unquote(rest.partition("?")[0]))):  # some servers decode twice
            raise Refusal(400, "proxy_bad_request", f"the path contains '..' and could leave the route {name}")
        base_url = self.upstreams[name]
        # Some clients add /v1 themselves and others do not, and a route's URL should work for both.
        if (version := _VERSION.match(rest)) and urlsplit(base_url).path.endswith(version[0]):
            rest = rest[version.end() :]
        return Destination(name, base_url, rest, root, f"{root}/{name}")

    def proxied(self, origin: Origin, path: str, *, may_pass: bool) -> Destination:
        """Returns the destination of a request that uses the port as a proxy.

        Args:
            origin: the server that the request names.
            path: its path and query.
            may_pass: the client has shown the proxy's secret.

        Raises:
            Refusal: the host is not recorded, and the client may not pass.
        """
        recorded = self.records(origin)
        if not recorded and not may_pass:
            raise Refusal(
                403,
                "proxy_host_not_recorded",
                f"{origin.authority} is not in record.hosts; add it there or to the agent's NO_PROXY, or start "
                "the agent with dhp-sidecar run -- or --attach",
            )
        return Destination(origin.authority, origin.url, path, recorded=recorded)


def refuse_web_pages(named: Origin, headers: Mapping[str, str]) -> None:
    """Refuses a request that a web page may have made, directly or through a name that resolves to loopback.

    Raises:
        Refusal: the request names another host, or has a header that browsers add for pages.
    """
    if not is_loopback(named.host):
        text = f"the recording proxy serves 127.0.0.1 and localhost, not {named.host}; use one of these addresses"
        raise Refusal(403, "proxy_foreign_host", text)
    if "origin" in headers or headers.get("sec-fetch-site", "none") != "none":
        text = "the recording proxy does not serve web pages; call it without Origin and Sec-Fetch-Site headers"
        raise Refusal(403, "proxy_foreign_origin", text)


def points_at(url: str, port: int) -> bool:
    """Whether a URL, with or without its scheme, names this port on loopback."""
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        return parts.port == port and is_loopback(parts.hostname or "")
    except ValueError:
        return False


def credential_hosts(env: Mapping[str, str]) -> list[RecordedHost]:
    """Returns the metadata servers, and the servers of credentials that an environment names."""
    found = [RecordedHost(each) for each in METADATA_HOSTS]
    for url in filter(None, map(env.get, _CREDENTIAL_URLS)):
        try:
            origin, _ = split_target(url if "://" in url else f"http://{url}", "")
        except Refusal:
            continue
        found.append(RecordedHost(origin.host, origin.port))
    return found
