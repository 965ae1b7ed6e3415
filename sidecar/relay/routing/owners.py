"""A gateway's view of the sidecars that could own a new task: their load, their health and the calls to them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import cached_property

import aiohttp
from msgspec.json import Decoder, encode

from sidecar.base.config.keys import KeyRing
from sidecar.base.errors import ConfigError, PeerUnavailable
from sidecar.base.net.dns import FallbackResolver
from sidecar.base.net.tls import client_context
from sidecar.base.records import SessionRow
from sidecar.relay.routing.protocol import (
    HEADER,
    PATH,
    BrokenSeal,
    Ping,
    Reply,
    Request,
    TicketIssuer,
    addresses_of,
    keys_of,
)
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.ownership.lease import load_of
from sidecar.runtime.sessions import PeerDirectory

log = logging.getLogger(__name__)

CONNECT_S = 0.5
REPLY_S = 2.0
"""After this long the gateway goes on without the owner's reply. Large requests get more time."""

BYTES_PER_S = 4 << 20
REPLY_BYTES_MAX = 4096
PING_EVERY_S = 1.0
REPORT_TTL_S = 1.0
"""For this long, the load in an owner's reply is preferred to the coarser one in its session row."""

_REPLIES = Decoder(Reply)


class Candidate:
    """One session that takes routed tasks.

    Attributes:
        row: its latest session row.
        addresses: its possible base URLs; the one that worked last comes first.
        problem: why the last call failed, or "". While it is set, the session gets only pings.
        pinged_at: the monotonic time of the last ping; infinite while one is under way.
        reported, reported_at: the load in its last reply, and the monotonic time of that reply.
        pending: the number of tasks that are on their way to it.
        routed_at: the monotonic time at which it last took a task.
    """

    def __init__(self, row: SessionRow) -> None:
        self.row, self.addresses, self.tickets = row, addresses_of(row), TicketIssuer(row.session)
        self.problem = ""
        self.pinged_at = self.reported_at = self.routed_at = float("-inf")
        self.reported = self.pending = 0

    def load(self, now: float) -> int:
        """Returns the estimated number of runs at its agent."""
        return self.pending + (self.reported if now - self.reported_at < REPORT_TTL_S else load_of(self.row))


class OwnerPool:
    """The sidecars of a gateway's group that have a ready agent.

    Args:
        keys: the keys that the sidecars share.
    """

    def __init__(self, env: Environment, peers: PeerDirectory, keys: KeyRing) -> None:
        self._tls = client_context(env.config.tls.as_client(env.config.auth.mode))
        self._env, self._peers = env, peers
        self._keys = keys
        self._candidates: dict[str, Candidate] = {}
        self._rows: Sequence[SessionRow] = ()
        self._pings = BackgroundTasks()

    @cached_property
    def _http(self) -> aiohttp.ClientSession:
        """The pooled session. It is made when first used, so that a start that fails leaves none open."""
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(
                limit=0, ssl=self._tls, resolver=FallbackResolver(), use_dns_cache=False
            ),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_S),
            skip_auto_headers=("accept", "accept-encoding", "user-agent"),
        )

    async def choose(self, home: str, but: Sequence[Candidate]) -> Candidate | None:
        """Returns the sidecar named ``home`` or, without a name, the least loaded one; None if there is none.

        Args:
            home: the name of the sidecar that has the task's conversation, or "".
            but: sidecars to leave out.
        """
        usable = self._usable(self._peers.known, home, but)
        if not usable:  # the last sweep may not have seen a sidecar that has just become ready
            usable = self._usable(await self._peers.refresh(), home, but)
        now = self._env.clock.monotonic()
        return min(usable, key=lambda each: (each.load(now), each.routed_at), default=None)

    async def call(self, owner: Candidate, request: Request, body: bytes = b"") -> Reply:
        """Sends a request to an owner and returns its reply.

        Raises:
            PeerUnavailable: no authentic reply came, so the outcome is unknown.
        """
        data, problems = b"%b\n%b" % (encode(request), body), []
        for address in [*owner.addresses]:
            try:
                async with asyncio.timeout(REPLY_S + len(data) / BYTES_PER_S):
                    reply = await self._post(owner, address, data)
            except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, _WrongAddress) as error:
                problems.append(f"{address}: {error}")  # it was not carried out, so another address may be tried
                continue
            except (aiohttp.ClientError, OSError, BrokenSeal, ConfigError) as error:  # the last: no key file
                problems.append(f"{address}: {str(error) or 'no valid reply'}")
                owner.addresses.sort(key=address.__eq__)
                break
            if owner.problem:
                log.info("tasks are routed to sidecar %s again", owner.row.name)
            owner.addresses.sort(key=address.__ne__)
            owner.problem, owner.reported, owner.reported_at = "", reply.load, self._env.clock.monotonic()
            return reply
        logged, owner.problem = owner.problem, "; ".join(problems)
        if not logged:
            log.warning("tasks cannot be routed to sidecar %s; retrying: %s", owner.row.name, owner.problem)
        raise PeerUnavailable(f"sidecar {owner.row.name} does not reply: {owner.problem}")

    async def close(self) -> None:
        """Stops the pings and closes the connections."""
        await self._pings.cancel()
        await self._http.close()

    async def _post(self, owner: Candidate, address: str, data: bytes) -> Reply:
        ticket = owner.tickets.issue(keys_of(owner.row.url, self._keys)[0])
        sealed, headers = ticket.seal(data, reply=False), {HEADER: ticket.text}
        async with self._http.post(
            address + PATH, data=sealed, headers=headers, allow_redirects=False
        ) as response:
            if 300 <= response.status < 500:
                raise _WrongAddress(f"HTTP {response.status}: another server is there, or its key differs")
            response.raise_for_status()
            if (response.content_length or REPLY_BYTES_MAX) >= REPLY_BYTES_MAX:
                raise BrokenSeal
            return _REPLIES.decode(ticket.open(await response.read(), reply=True))

    def _usable(self, rows: Sequence[SessionRow], home: str, but: Sequence[Candidate]) -> list[Candidate]:
        now = self._env.clock.monotonic()
        if rows is not self._rows:
            self._rows, known, self._candidates = rows, self._candidates, {}
            for row in self._peers.available(rows):
                self._candidates[row.session] = known.get(row.session) or Candidate(row)
                self._candidates[row.session].row = row
        usable = []
        for each in self._candidates.values():
            if each.problem and now - each.pinged_at > PING_EVERY_S:
                each.pinged_at = float("inf")
                self._pings.start(self._ping(each))
            elif not each.problem and each.addresses and each not in but and home in ("", each.row.name):
                usable.append(each)
        return usable

    async def _ping(self, owner: Candidate) -> None:
        try:
            await self.call(owner, Ping())
        except PeerUnavailable as error:
            log.debug("%s", error)
        finally:
            owner.pinged_at = self._env.clock.monotonic()


class _WrongAddress(Exception):
    """The server at an address refused the request without carrying it out."""
