"""The proxy's side of ``sidecar/hook/jvm``, which leads a JVM's HTTP clients here.

The JDK's clients cannot be made to send the proxy's secret, and their settings are not in their variables. So the
JVM *announces* each call, with the secret and with the proxy and the CAs that it would use alone. A connection
without the secret is then served if it comes from that process and leads to that server.

A client may have other CAs than the JVM's default. So the certificate for each connection names a *ticket*, and
the client's trust manager sends its own CAs for that ticket before it accepts the certificate.
"""

from __future__ import annotations

import secrets
import weakref
from collections.abc import Mapping
from contextlib import closing
from functools import lru_cache

from sidecar.base.util.caches import BoundedDict
from sidecar.recorder.proxy.messages import UpstreamFailed
from sidecar.recorder.proxy.outbound.dialer import CONTEXTS_MAX, Dialer, UserProxy
from sidecar.recorder.proxy.outbound.trust import Trust
from sidecar.recorder.proxy.routes import Origin, Refusal

ANNOUNCED_MAX = 4096
_TICKET = "dhp-sidecar connection "


class Ticket:
    """One intercepted connection of a JVM.

    Attributes:
        name: the subject of its certificate.
        trust: the CAs of its client, once that has sent them.
    """

    def __init__(self) -> None:
        self.name = _TICKET + secrets.token_hex(16)
        self.trust: Trust | None = None


class Jvms:
    """What the agent's JVMs have announced.

    Args:
        dialer: the sidecar's own.
    """

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._announced = BoundedDict[tuple[int, str], Dialer](ANNOUNCED_MAX)
        self._open_proxies = BoundedDict[tuple[str, str], bool](ANNOUNCED_MAX)
        self._tickets = weakref.WeakValueDictionary[str, Ticket]()

    @property
    def has_any(self) -> bool:
        """Whether a JVM has announced a call."""
        return bool(self._announced)

    async def announce(self, pid: int, server: Origin, report: Mapping[str, str], cas: bytes) -> str:
        """Notes how a JVM would call a server. Returns why the proxy cannot do that in its place, or "".

        Raises:
            Refusal: the report is malformed.
        """
        try:
            proxy = UserProxy.parse(url) if (url := report.get("proxy", "")) else None
        except ValueError:
            raise Refusal(400, "proxy_bad_request", "the JVM's proxy is not a host and a port") from None
        dialer = self._dialer.trusting(_trust_in(cas)).through(proxy)
        if dialer.permits is None:  # no call may get past a test
            if "own_trust" in report:
                return "the JVM checks revocation, or has a security provider or trust store that cannot be used"
            if proxy and proxy.url.scheme != "http":
                return "the JVM uses a SOCKS proxy"
            if proxy and await self._needs_password(dialer, url, server):
                return "the JVM's proxy wants a password (set the properties http[s].proxyUser and proxyPassword)"
        self._announced[pid, server.address] = dialer
        return ""

    async def _needs_password(self, dialer: Dialer, url: str, server: Origin) -> bool:
        """Asks the user's proxy. Only the JVM can answer its challenge with the program's ``Authenticator``."""
        if (url, server.address) not in self._open_proxies:
            try:
                with closing((await dialer.tunnel(server))[1]):
                    pass
            except UpstreamFailed as error:
                if str(error).endswith("answered 407"):
                    return True
                if " answered " not in str(error):
                    return False
            self._open_proxies[url, server.address] = True
        return False

    def dialer(self, pid: int, server: Origin) -> Dialer | None:
        """Returns the way in which a process would call a server, if it has announced that call."""
        return self._announced.get((pid, server.address))

    def new_ticket(self) -> Ticket:
        """Returns a ticket, which is valid for as long as the caller holds it."""
        ticket = Ticket()
        self._tickets[ticket.name] = ticket
        return ticket

    def note_trust(self, ticket: str, cas: bytes) -> None:
        """Takes the CAs of one connection's client.

        Raises:
            Refusal: there is no such connection.
        """
        if (found := self._tickets.get(_TICKET + ticket)) is None:
            raise Refusal(400, "proxy_bad_request", "the JVM's ticket belongs to no open connection")
        found.trust = _trust_in(cas)


@lru_cache(CONTEXTS_MAX)
def _trust_in(cas: bytes) -> Trust:
    """Returns one object for equal texts, since they are long. In Java, any trusted certificate ends a chain."""
    return Trust(texts=(cas,), partial_chain=True)
