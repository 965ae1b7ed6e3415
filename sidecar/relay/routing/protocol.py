"""The requests that a gateway sends to an owner's A2A port, how they are sealed, and where they go.

Clients reach the same port, so every request carries a ticket that only a holder of the sidecars' shared key can
make. A ticket is valid for one request at one session. It also yields the key that encrypts the request and its
reply.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from msgspec import Struct

from sidecar.base.config import Config
from sidecar.base.config.keys import KeyRing
from sidecar.base.records import Json, KeyRow, SendCall, SessionRow
from sidecar.base.util.caches import BoundedDict

PATH = "/.dhp/route"
HEADER = "dhp-route"


# -----------------------------------------------------------------------------------------------------------------
# Messages, as JSON. Unknown members are ignored, so later releases can add some.


class Dispatch(Struct, tag="dispatch"):
    """Asks the owner to create, claim and run a task. The ``dispatched`` entry's body follows on a second line."""

    key: KeyRow
    call: SendCall


class Answered(Struct, tag="answered"):
    """Asks the owner to record that the response to a message was sent."""

    key: KeyRow
    message_id: str


class Ping(Struct, tag="ping"):
    """Checks that the owner can be reached."""


Request = Dispatch | Answered | Ping


class Reply(Struct):
    """The owner's reply to any request.

    Attributes:
        load: the number of runs in progress at its agent.
        done: it committed what was asked.
        exists: it did not dispatch, because the task has a journal already.
        needs_mode: the group's ``auth.mode``, if it did not dispatch because the gateway has not used that mode.
        refusal: the error for the client, if the task would have to wait and may not: its code, message and
            data, and the HTTP response.
    """

    load: int
    done: bool = False
    exists: bool = False
    needs_mode: str = ""
    refusal: tuple[int, str, Any, Json | None] | None = None


# -----------------------------------------------------------------------------------------------------------------
# Tickets: the sender's random id, a counter, and a MAC over both and the receiving session.


SENDER_BYTES, COUNTER_BYTES, MAC_BYTES = 16, 8, 32
WINDOW = 4096
"""How far a ticket's counter may lag behind its sender's newest, since requests overtake each other."""

SENDERS_MAX = 10_000
_REQUEST, _REPLY = b"request\0\0\0\0\0", b"reply\0\0\0\0\0\0\0"  # nonces; each ticket has its own key


class BrokenSeal(Exception):
    """A request or reply was altered, or was not sealed for this ticket."""


class Ticket:
    """The credential and the encryption of one request and its reply.

    Args:
        key: the key that the sidecars share.
        session: the receiving session.
        serial: the sender's id and counter.

    Attributes:
        text: the value of the request's ``HEADER``.
    """

    def __init__(self, key: bytes, session: str, serial: bytes) -> None:
        derived = hmac.new(key, serial + session.encode(), "sha512").digest()
        self.text, self._key = (serial + derived[:MAC_BYTES]).hex(), derived[MAC_BYTES:]

    def seal(self, data: bytes, *, reply: bool) -> bytes:
        """Encrypts the request or the reply."""
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415 - saves 8 MB if unused

        return AESGCM(self._key).encrypt(_REPLY if reply else _REQUEST, data, None)

    def open(self, sealed: bytes | bytearray, *, reply: bool) -> bytes:
        """Decrypts the request or the reply. Raises ``BrokenSeal`` if it is not authentic."""
        from cryptography.exceptions import InvalidTag  # noqa: PLC0415
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415

        try:
            return AESGCM(self._key).decrypt(_REPLY if reply else _REQUEST, sealed, None)
        except InvalidTag:
            raise BrokenSeal from None


class TicketIssuer:
    """Makes one gateway's tickets for one session."""

    def __init__(self, session: str) -> None:
        self._session, self._sender, self._counter = session, secrets.token_bytes(SENDER_BYTES), 0

    def issue(self, key: bytes) -> Ticket:
        """Returns a new ticket."""
        self._counter += 1
        return Ticket(key, self._session, self._sender + self._counter.to_bytes(COUNTER_BYTES))


class TicketChecker:
    """Accepts each authentic ticket for one session once, with a sliding window per sender (RFC 4303 §3.4.3)."""

    def __init__(self, session: str) -> None:
        self._session = session
        self._windows = BoundedDict[bytes, tuple[int, int]](SENDERS_MAX)

    def redeem(self, text: str, keys: Sequence[bytes]) -> Ticket | None:
        """Returns the ticket, or None if it was used before or not made for this session with one of the keys."""
        try:
            serial = bytes.fromhex(text)[: SENDER_BYTES + COUNTER_BYTES]
        except ValueError:
            return None
        for key in keys:
            ticket = Ticket(key, self._session, serial)
            if hmac.compare_digest(ticket.text, text):
                return (
                    ticket
                    if self._use_counter(serial[:SENDER_BYTES], int.from_bytes(serial[SENDER_BYTES:]))
                    else None
                )
        return None

    def _use_counter(self, sender: bytes, counter: int) -> bool:
        newest, used = self._windows.get(sender, (0, 0))  # bit n of ``used`` stands for counter ``newest - n``
        if counter > newest:
            newest, used = counter, (used << min(counter - newest, WINDOW)) & ((1 << WINDOW) - 1)
        lag = newest - counter
        if lag >= WINDOW or used >> lag & 1:
            return False
        self._windows[sender] = newest, used | 1 << lag
        return True


# -----------------------------------------------------------------------------------------------------------------
# Addresses.
#
# A session's URL is its public one, which may lead to a load balancer. A sidecar that takes routed tasks appends
# the address at which it listens as a fragment.
#
# Peers without a cluster secret share no key, and all run on one host. Each of them announces a random key too.


_MARK, _KEY_MARK = "#route=", "&key="
_WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound
LOOKUP_S = 0.5


async def session_url(config: Config, listener: socket.socket) -> str:
    """Returns the URL to register for a sidecar whose A2A port has this listener."""
    if config.gateway:
        return config.public_url
    host, port = listener.getsockname()[:2]
    if host in _WILDCARDS:  # a container's name resolves to the address that other containers reach
        host = socket.gethostname()
        with suppress(OSError, TimeoutError, UnicodeError):
            async with asyncio.timeout(LOOKUP_S):
                host = (await asyncio.get_running_loop().getaddrinfo(host, port, family=listener.family))[0][4][0]
    key = _KEY_MARK + secrets.token_hex(32) if config.peer_urls and not config.cluster_secret else ""
    return config.public_url + _MARK + _origin(config.tls.scheme("a2a"), host, port) + key


def keys_of(url: str, shared: KeyRing) -> Sequence[bytes]:
    """Returns the keys of the tickets for the session with this URL, the current one first."""
    announced = url.partition(_MARK)[2].partition(_KEY_MARK)[2]
    return [announced.encode()] if announced else shared.derive("routing")


def addresses_of(row: SessionRow) -> list[str]:
    """Returns the base URLs at which a session may take routed tasks, likeliest first; none if it takes none."""
    public, _, announced = row.url.partition(_MARK)
    listening = announced.partition(_KEY_MARK)[0]
    if not listening:
        return []
    own, peer_host = urlsplit(listening), urlsplit(row.address).hostname  # among peers, the address is a URL
    beside_peer_port = [_origin(own.scheme, peer_host, own.port)] if peer_host else []
    return list(dict.fromkeys([listening, *beside_peer_port, public.rstrip("/")]))


def _origin(scheme: str, host: str, port: int | None) -> str:
    return f"{scheme}://{f'[{host}]' if ':' in host else host}:{port}"
