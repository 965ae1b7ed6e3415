"""Answers ``CONNECT``: the proxy reads a tunnel only if the agent cannot tell, and otherwise copies its bytes.

The client's first bytes show its protocol. Whether the client has a certificate or a CA of its own cannot be seen
before it is too late, so the proxy asks the server, with a handshake and no request.
"""

from __future__ import annotations

import logging
import re
import ssl
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from functools import lru_cache
from typing import NamedTuple

from sidecar.base.errors import ConfigError
from sidecar.base.util.background import fair_timeout
from sidecar.recorder.proxy.envelope import Streams
from sidecar.recorder.proxy.inbound.connection import PEEK_BYTES, Connection
from sidecar.recorder.proxy.outbound.dialer import CONTEXTS_MAX, Dialer, tls_context
from sidecar.recorder.proxy.outbound.trust import Trust
from sidecar.recorder.proxy.routes import Origin
from sidecar.recorder.proxy.startup.credentials import ProxyCredentials

log = logging.getLogger(__name__)

PROBE_WITHIN_S = 5.0
NOTE_CHARACTERS_MAX, TRACE_CHARACTERS_MAX = 500, 2000
NOTED_MAX = 1000

_HANDSHAKE, _CERTIFICATE_REQUEST, _ALPN = 22, 13, 16  # RFC 8446, 4 and 5.1; RFC 7301, 3.1
_ROUND_TRIPS_MAX = 3
_REQUEST_LINE = re.compile(rb"[A-Z-]+ [/h]")
_OTHER_PROTOCOL = "they use gRPC or another protocol than HTTP/1.1"
_DISTRUST = re.compile(r"ALERT_(UNKNOWN_CA|BAD_CERTIFICATE|CERTIFICATE_UNKNOWN)")


class UnprotectedWarnings:
    """Logs once for each server and reason that its calls are not recorded.

    Attributes:
        hook_failures: the traceback of each failure that a hook has reported, by its text.
    """

    def __init__(self) -> None:
        self._noted: set[str] = set()
        self.hook_failures: dict[str, str] = {}

    def log_from_hook(self, text: str, trace: str) -> None:
        """Logs a hook's line, unless it has been logged. With a traceback, the hook itself has failed."""
        text, trace = _printable(text[:NOTE_CHARACTERS_MAX]), _printable(trace[:TRACE_CHARACTERS_MAX])
        if not trace:
            self.log(text)
        elif text not in self.hook_failures and len(self.hook_failures) < NOTED_MAX:
            self.hook_failures[text] = trace
            log.warning("%s; traceback, innermost first: %s", text, trace, extra={"why": "hook_failed"})

    def note(self, origin: Origin, reason: str) -> None:
        """Logs a warning, unless it has been logged."""
        self.log(f"calls to {origin.authority} are not protected, because {reason}; a re-run makes them again")

    def log(self, text: str) -> None:
        """Logs a line, unless it has been logged. The hook's lines pass here, to stay out of a tool's output."""
        if text not in self._noted and len(self._noted) < NOTED_MAX:
            self._noted.add(text)
            log.warning("%s", text, extra={"why": "proxy_unprotected"})


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text)


class Hello(NamedTuple):
    """The parts of a TLS ClientHello that tell client libraries apart."""

    ciphers: bytes
    protocols: tuple[bytes, ...]

    @classmethod
    def parse(cls, record: bytes) -> Hello:
        """Parses a TLS record. Parts that are missing or malformed come out empty."""
        rest = record[43:]  # the record's and the message's header, the version, the random bytes
        _, rest = _vector(rest, 1)
        ciphers, rest = _vector(rest, 2)
        _, rest = _vector(rest, 1)
        extensions, protocols = _vector(rest, 2)[0], b""
        while extensions:
            kind, (value, extensions) = int.from_bytes(extensions[:2]), _vector(extensions[2:], 2)
            protocols = value[2:] if kind == _ALPN else protocols
        return cls(ciphers, tuple(_vectors(protocols)))


def _vector(data: bytes, width: int) -> tuple[bytes, bytes]:
    end = width + int.from_bytes(data[:width])
    return data[width:end], data[end:]


def _vectors(data: bytes) -> Iterator[bytes]:
    while data:
        first, data = _vector(data, 1)
        yield first


def _shows_protocol(first: bytes) -> bool:
    if first[0] == _HANDSHAKE:
        return len(first) >= min(5 + int.from_bytes(first[3:5]), PEEK_BYTES)
    return re.fullmatch(rb"[A-Z-]{1,20} ?", first) is None


class Tunnels:
    """Opens the agent's tunnels.

    Args:
        credentials: issues the certificates.
        unprotected: notes the tunnels that cannot be read.
        discovers: hosts are recorded without being listed, so interception may break their clients.

    Raises:
        ConfigError: this Python cannot speak TLS as the proxy needs to.
    """

    def __init__(
        self, credentials: ProxyCredentials, unprotected: UnprotectedWarnings, *, discovers: bool
    ) -> None:
        self._credentials, self._unprotected, self._discovers = credentials, unprotected, discovers
        self._ordinary: set[tuple[Origin, Trust]] = set()
        self._probe_context = lru_cache(CONTEXTS_MAX)(self._new_probe_context)
        self._distrusting: set[tuple[Origin, Hello]] = set()
        self._certificate_requested: weakref.WeakSet[ssl.SSLObject] = weakref.WeakSet()
        try:
            self._check_tls()
        except Exception as error:
            raise ConfigError(
                f"the sidecar cannot record HTTPS calls on this Python, with {ssl.OPENSSL_VERSION}: {error}",
                "install the sidecar on another Python, or without --attach give --no-record",
            ) from error

    def _check_tls(self) -> None:
        """Has the proxy's TLS client shake hands with its TLS server, in memory."""
        context = self._new_probe_context(Trust(texts=(self._credentials.certificate,)))
        if not self._discovers:  # the CA is missing, or limited to the listed hosts
            return
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(down, up, server_hostname="localhost")
        server = self._credentials.context("localhost").wrap_bio(up, down, server_side=True)
        for side in (client, server) * _ROUND_TRIPS_MAX:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        client.do_handshake()

    async def copy(self, connection: Connection, origin: Origin, dialer: Dialer) -> None:
        """Connects the agent with a server that is not recorded.

        Raises:
            UpstreamFailed: the server cannot be reached, and the ``CONNECT`` has no answer yet.
        """
        server = await dialer.tunnel(origin)
        with closing(server[1]):
            await connection.accept_tunnel()
            await connection.splice(server)

    async def intercept(
        self,
        connection: Connection,
        origin: Origin,
        dialer: Dialer,
        before_copy: Callable[[bool], Awaitable[None]],
        *,
        own_cas: bool = False,
        subject: str = "",
    ) -> Origin | None:
        """Takes the place of a recorded server, and returns it. Returns None after copying the tunnel instead.

        Args:
            connection: has sent the ``CONNECT``.
            origin: the server that it names.
            dialer: connects as this client would.
            before_copy: is awaited if the tunnel will not be recorded. It is told whether only TLS is in the way.
            own_cas: the client is known not to trust the proxy's CA.
            subject: that of a certificate for this connection alone.
        """
        await connection.accept_tunnel()
        first = await connection.peek(_shows_protocol)
        if not first:
            return None
        if _REQUEST_LINE.match(first):  # Node's fetch tunnels plain HTTP too
            await connection.intercept(None)
            return origin._replace(scheme="http")
        hello = Hello.parse(first) if first[0] == _HANDSHAKE else None
        if obstacle := await self._obstacle(origin, hello, dialer, own_cas=own_cas):
            self._unprotected.note(origin, obstacle)
            await before_copy(obstacle != _OTHER_PROTOCOL)
            server: Streams = await dialer.tunnel(origin)
            with closing(server[1]):
                await connection.splice(server)
            return None
        assert hello is not None
        try:
            await connection.intercept(self._credentials.context(origin.host, subject))
        except (ssl.SSLError, ConnectionResetError) as error:
            # Only an alert proves distrust. A connection also breaks when the agent is killed.
            if self._discovers and _DISTRUST.search(str(error)):
                self._distrusting.add((origin, hello))
            log.warning(
                "the agent's TLS handshake for %s failed; its client must trust the CAs in SSL_CERT_FILE, or the "
                "host belongs in --record-except", origin.host, extra={"why": "proxy_ca_untrusted"},
            )  # fmt: skip
            raise
        return origin

    async def _obstacle(self, origin: Origin, hello: Hello | None, dialer: Dialer, *, own_cas: bool) -> str:
        """Returns the reason why a tunnel cannot be read, or ""."""
        if hello is None or (hello.protocols and b"http/1.1" not in hello.protocols):
            return _OTHER_PROTOCOL
        if own_cas or (origin, hello) in self._distrusting:
            return "their client has its own CAs or pins"
        if not self._discovers or (origin, dialer.trust) in self._ordinary:
            return ""
        try:
            async with fair_timeout(PROBE_WITHIN_S):
                wants_certificate = await self._asks_for_certificate(origin, dialer)
        except ssl.SSLCertVerificationError:
            return (
                "the sidecar cannot verify the server's certificate (name its CA in SSL_CERT_FILE, or for Java "
                "in the default trust store)"
            )
        except ssl.SSLError:  # with TLS 1.2, this is how a server refuses a client without a certificate
            return "the server refuses the sidecar's TLS handshake"
        except (OSError, ValueError):  # a replay needs no server
            return ""
        if wants_certificate:
            return "the server asks for a client certificate"
        self._ordinary.add((origin, dialer.trust))
        return ""

    async def _asks_for_certificate(self, origin: Origin, dialer: Dialer) -> bool:
        _, writer = await dialer.handshake(origin, self._probe_context(await dialer.readable_trust()))
        with closing(writer):
            return writer.get_extra_info("ssl_object") in self._certificate_requested

    def _new_probe_context(self, trust: Trust) -> ssl.SSLContext:
        def on_message(
            session: ssl.SSLObject, _direction: str, _version: int, content: int, kind: int, _: bytes
        ) -> None:
            if (content, kind) == (_HANDSHAKE, _CERTIFICATE_REQUEST):
                self._certificate_requested.add(session)

        context = tls_context(trust)
        # The ssl module has no public way to see a handshake's messages.
        context._msg_callback = on_message  # type: ignore[attr-defined]  # noqa: SLF001
        return context
