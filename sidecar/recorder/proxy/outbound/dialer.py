"""Opens connections to upstreams as the agent would have: through the user's proxy, with their CAs."""

from __future__ import annotations

import asyncio
import base64
import copy
import errno
import ipaddress
import socket
import ssl
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import lru_cache, partial
from typing import NamedTuple
from urllib.parse import SplitResult, unquote, urlsplit
from weakref import WeakKeyDictionary

import h11
from aiohappyeyeballs import start_connection

from sidecar.base.config.options import is_loopback
from sidecar.base.util.background import fair_timeout
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.users import SIDECAR, User
from sidecar.host.agent_side.client import AgentSideClient, KeeperLost
from sidecar.host.agent_side.files import read_cas
from sidecar.host.agent_side.namespace import NEXT_ADDRESS_S
from sidecar.recorder.proxy.envelope import RawHeaders, Streams
from sidecar.recorder.proxy.messages import DialerFailed, UpstreamFailed
from sidecar.recorder.proxy.outbound.routing import Router
from sidecar.recorder.proxy.outbound.trust import Trust
from sidecar.recorder.proxy.routes import Origin, points_at

CONNECT_WITHIN_S = 30.0
READ_BYTES = 256 << 10
CONTEXTS_MAX = 32
_OUT_OF_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
_own_ends = WeakKeyDictionary[asyncio.StreamReader, tuple[tuple[str, int], int]]()
"""The local address and the remote port of each connection."""


class UserProxy(NamedTuple):
    """A proxy that the user has configured.

    Attributes:
        headers: those that the client sends to it, besides the credentials in the URL.
        forwards_tls: the client sends it requests to ``https://`` addresses too, instead of ``CONNECT``.
    """

    url: SplitResult
    headers: RawHeaders = ()
    forwards_tls: bool = False

    @classmethod
    def parse(cls, url: str) -> UserProxy:
        """Parses the value of a variable, which may lack its scheme."""
        return cls(urlsplit(url if "://" in url else f"http://{url}"))

    def request_headers(self) -> RawHeaders:
        """Returns the headers that a request to it needs."""
        if self.url.username is None or any(name.lower() == b"proxy-authorization" for name, _ in self.headers):
            return self.headers
        userinfo = f"{unquote(self.url.username)}:{unquote(self.url.password or '')}"
        return [*self.headers, (b"Proxy-Authorization", b"Basic " + base64.b64encode(userinfo.encode()))]


class Reader(asyncio.StreamReader):
    """A stream that delivers its buffered bytes before it fails, as a socket does.

    A server that refuses an upload answers and then resets the connection.
    """

    _failure: BaseException | None = None

    def set_exception(self, exc: BaseException | type[BaseException]) -> None:
        """Ends the stream, and keeps the failure for the read after the last byte."""
        self._failure = exc if isinstance(exc, OSError) else ConnectionResetError()
        self.feed_eof()

    async def read(self, n: int = -1) -> bytes:
        """Returns up to ``n`` bytes, or none at the end."""
        if not (data := await super().read(n)) and self._failure is not None:
            raise self._failure
        return data


class Dialer:
    """Connects to servers, through the user's proxy if there is one.

    Args:
        own_port: the recording proxy's port. A variable that names it is meant for the agent, and is ignored.
        ca_files: CAs to trust besides the system's, where a client's own are not known.
        user: the agent's, as which the files of CAs are read.
        proxies: the user's, by scheme; by default those in the sidecar's own environment.
        side: that of an attached agent, whose files and network may not be the sidecar's.

    Attributes:
        permits: if set, no other server is connected to than those that it accepts, and no proxy.
        router: makes the connections if the agent has a network namespace of its own.
        trust: how servers are verified.
        no_proxy: the hosts that are reached without a proxy, as in ``NO_PROXY``.
    """

    def __init__(
        self,
        own_port: int,
        ca_files: Sequence[str] = (),
        user: User = SIDECAR,
        proxies: Mapping[str, str] | None = None,
        side: AgentSideClient | None = None,
    ) -> None:
        found = urllib.request.getproxies() if proxies is None else proxies
        self._side, self._readable = side, BoundedDict[Trust, Trust](CONTEXTS_MAX)
        self.router = Router(side, side.namespace) if side and side.namespace else None
        self.no_proxy = found.get("no", "")
        self.proxies = {
            scheme: UserProxy.parse(url)
            for scheme in ("http", "https")
            if (url := found.get(scheme) or found.get("all")) and not points_at(url, own_port)
        }
        self._own_port, self._proxies_loopback = own_port, False
        self._addresses: Mapping[str, Sequence[str]] = {}
        self.permits: Callable[[Origin], Awaitable[bool]] | None = None
        self.trust = Trust.usual(ca_files)
        self._context = lru_cache(CONTEXTS_MAX)(partial(user.call, tls_context))

    async def readable_trust(self) -> Trust:
        """Returns ``trust``, with the contents of the agent's files in place of their paths."""
        trust = self.trust
        if self._side is None or not (trust.paths or trust.system):
            return trust
        if trust not in self._readable:
            try:
                texts = await self._side.ask(read_cas, trust.paths, system=trust.system)
            except KeeperLost as error:
                raise DialerFailed(f"the agent's CAs cannot be read: {error}") from None
            self._readable[trust] = trust._replace(paths=(), system=False, texts=(*trust.texts, *texts))
        return self._readable[trust]

    def trusting(self, trust: Trust | None) -> Dialer:
        """Returns a dialer that verifies servers as one client does. None keeps this one's way."""
        if trust is None:
            return self
        dialer = copy.copy(self)
        dialer.trust = trust
        return dialer

    def through(self, proxy: UserProxy | None, *, no_proxy: str = "", loopback: bool = True) -> Dialer:
        """Returns a dialer that uses one client's proxy, or none.

        Args:
            proxy: ignored if it is the recording proxy itself, or in a test.
            no_proxy: the client's exceptions, unless it has applied them itself.
            loopback: servers on this machine are reached through it too.
        """
        if self.permits is not None or (proxy is not None and points_at(proxy.url.geturl(), self._own_port)):
            return self
        dialer = copy.copy(self)
        dialer.proxies = dict.fromkeys(("http", "https"), proxy) if proxy else {}
        dialer.no_proxy, dialer._proxies_loopback = no_proxy, loopback  # noqa: SLF001
        return dialer

    def resolving(self, host: str, addresses: Sequence[str]) -> Dialer:
        """Returns a dialer that reaches a host only at these addresses, which a client may have checked."""
        dialer = copy.copy(self.through(None))
        dialer._addresses = {host: addresses}  # noqa: SLF001
        return dialer

    def proxy_for(self, origin: Origin) -> UserProxy | None:
        """Returns the user's proxy for a server, or None if it is reached directly."""
        proxy = self.proxies.get(origin.scheme)
        if proxy is None or (is_loopback(origin.host) and not self._proxies_loopback):
            return None
        listed = self.no_proxy.replace(",", " ").split()
        is_named = urllib.request.proxy_bypass_environment(origin.address, {"no": ",".join(listed)})  # type: ignore[attr-defined]
        is_excepted = is_named or any(_in_network(origin.host, each) for each in listed)
        return None if is_excepted else proxy

    def forwarder(self, origin: Origin) -> UserProxy | None:
        """Returns the user's proxy if requests to a server are sent to it with their whole address."""
        proxy = self.proxy_for(origin)
        return proxy if proxy and (origin.scheme == "http" or proxy.forwards_tls) else None

    async def open(self, origin: Origin, name: str, *, within_s: float | None = CONNECT_WITHIN_S) -> Streams:
        """Returns a connection for HTTP requests to a server. It leads to the ``forwarder``, if there is one.

        Raises:
            UpstreamFailed: there is none. The text calls the server ``name``.
        """
        async with _connect_errors(name, within_s):
            if proxy := self.forwarder(origin):
                return await self._open_proxy(proxy)
            if origin.scheme == "https":
                return await self.handshake(origin, self._context(await self.readable_trust()))
            return await self._reach(origin)

    async def tunnel(self, origin: Origin) -> Streams:
        """Returns a connection to a server for any protocol.

        Raises:
            UpstreamFailed: there is none.
        """
        async with _connect_errors(origin.authority, CONNECT_WITHIN_S):
            return await self._reach(origin)

    async def handshake(self, origin: Origin, context: ssl.SSLContext) -> Streams:
        """Returns a TLS connection to a server.

        Raises:
            OSError, ValueError: there is none.
        """
        reader, writer = await self._reach(origin)
        try:
            await writer.start_tls(context, server_hostname=origin.host)
        except BaseException:
            writer.transport.abort()
            raise
        return reader, writer

    async def _reach(self, origin: Origin) -> Streams:
        if self.permits is not None and not await self.permits(origin):
            raise ConnectionRefusedError("no call leaves a test")
        if (proxy := self.proxy_for(origin)) is None:
            return await self._connect(origin.host, origin.port)
        reader, writer = await self._open_proxy(proxy)
        try:
            headers = [each for each in proxy.request_headers() if each[0].lower() != b"host"]
            headers.insert(0, (b"Host", origin.address.encode()))
            request = h11.Request(method="CONNECT", target=origin.address, headers=headers)
            writer.write(h11.Connection(h11.CLIENT).send(request) or b"")
            await _accepted(reader, proxy.url)
        except BaseException:
            writer.transport.abort()
            raise
        return reader, writer

    async def _open_proxy(self, proxy: UserProxy) -> Streams:
        url = proxy.url
        if url.scheme not in ("http", "https"):
            raise ConnectionRefusedError(f"the sidecar cannot use a {url.scheme} proxy")
        tls = self._context(await self.readable_trust()) if url.scheme == "https" else None
        return await self._connect(url.hostname or "", url.port or (443 if tls else 80), tls)

    async def _connect(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> Streams:
        loop, reader = asyncio.get_running_loop(), Reader(READ_BYTES)
        connect = self.router.connect if self.router else connect_directly
        connected = await connect(self._addresses.get(host, [host]), port)
        transport, protocol = await loop.create_connection(
            lambda: asyncio.StreamReaderProtocol(reader),
            sock=connected,
            ssl=tls,
            server_hostname=host if tls else None,
        )
        _own_ends[reader] = transport.get_extra_info("sockname", ())[:2], port
        return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def connect_directly(names: Sequence[str], port: int) -> socket.socket:
    """Connects from the sidecar's network. If a host's first address hangs, as IPv6 often does, tries the next."""
    loop = asyncio.get_running_loop()
    found = [each for name in names for each in await loop.getaddrinfo(name, port, type=socket.SOCK_STREAM)]
    return await start_connection(found, happy_eyeballs_delay=NEXT_ADDRESS_S, loop=loop)


def tls_context(trust: Trust) -> ssl.SSLContext:
    """Returns the context that verifies servers as a client does.

    Raises:
        DialerFailed: this Python's OpenSSL does not take the client's settings.
    """
    try:
        return trust.new_context()
    except Exception as error:
        raise DialerFailed(f"the sidecar cannot set up TLS as the client does: {error!r}") from error


async def _accepted(reader: asyncio.StreamReader, proxy: SplitResult) -> None:
    """Reads a proxy's answer to ``CONNECT``, and none of the bytes after it."""
    try:
        status = (await reader.readuntil(b"\r\n\r\n")).partition(b" ")[2][:3].decode("latin-1")
    except (asyncio.IncompleteReadError, asyncio.LimitOverrunError):
        status = "nothing"
    if not status.startswith("2"):
        raise ConnectionRefusedError(f"the proxy {proxy.hostname} answered {status}")


def ports_dialed_from(end: tuple[str, int]) -> frozenset[int]:
    """Returns the remote ports of the connections that the proxy has opened for the agent from a local address."""
    return frozenset(port for reader, (local, port) in _own_ends.items() if local == end and not reader.at_eof())


@asynccontextmanager
async def _connect_errors(name: str, within_s: float | None) -> AsyncIterator[None]:
    try:
        async with fair_timeout(within_s):
            yield
    except DialerFailed:
        raise
    except Exception as error:
        # A UnicodeError is about the host's name.
        if not isinstance(error, OSError | UnicodeError) or getattr(error, "errno", 0) in _OUT_OF_RESOURCES:
            raise DialerFailed(f"the sidecar has failed while it connected to {name}: {error!r}") from error
        reason = str(error) or type(error).__name__
        if isinstance(error, ssl.SSLCertVerificationError):
            reason = f"{error.verify_message}; name its CA in SSL_CERT_FILE, unless the client has CAs of its own"
        raise UpstreamFailed(f"the upstream {name} cannot be reached: {reason}", sent=False) from None


def _in_network(host: str, network: str) -> bool:
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(network, strict=False)
    except ValueError:
        return False
