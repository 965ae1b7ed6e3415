"""Replication of the groups' requirements for authentication to every host of a cluster.

Declarations are only ever added, so two hosts agree after one request: each sends all that it has. A host sends
that request when it connects and when it has learnt of a declaration. Voters may have no link to a non-voter, so
a non-voter also asks one of them now and then.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Sequence

import msgspec

from sidecar.base.errors import PeerUnavailable
from sidecar.base.util.background import spawn
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.runtime.requirements import GroupRequirement

log = logging.getLogger(__name__)

PEER_REQUEST = "requirements"
REPLY_S = 2.0
POLL_VOTER_S = 3.0
RECHECK_S = 0.1
"""How soon a waiting exchange notices that another one has caught up."""


class RequirementExchange:
    """Exchanges declarations with the connected peers.

    Args:
        requirement: holds this host's declarations.
        links: returns the links to all other sidecars.
        started: returns whether a majority has been reached since the start.
        votes: this host is a voter.
    """

    def __init__(
        self, requirement: GroupRequirement, links: Callable[[], Sequence[PeerLink]], started: Callable[[], bool],
        *, votes: bool,
    ) -> None:  # fmt: skip
        self._requirement, self._links, self._started, self._votes = requirement, links, started, votes
        self._sent: dict[str, frozenset[str]] = {}  # by the peer's session
        self._under_way: set[asyncio.Task[None]] = set()  # the loop keeps only weak references
        self._synced = False
        self._polled_at = 0.0

    async def exchange(self, again: bool) -> bool:
        """Updates the peers that may differ, or all if ``again``. Returns whether this host has caught up."""
        started, now = self._started(), asyncio.get_running_loop().time()
        peers, own = self._connected(), self._requirement.declarations
        self._sent = {session: sent for session, sent in self._sent.items() if session in peers}
        due = {each for each in peers if again or self._sent.get(each) != own}
        if peers and not self._votes and now - self._polled_at > POLL_VOTER_S:
            self._polled_at = now
            due.add(random.choice([*peers]))  # noqa: S311 - spreads the load
        pending = {spawn(self._exchange_with(each, peers[each])) for each in due}
        self._under_way = pending | {each for each in self._under_way if not each.done()}
        # To catch up, it hears every peer. After that one confirmation will do, so a stopped host delays nobody.
        while pending and (again or not self._synced or not self._is_confirmed(own)):
            _, pending = await asyncio.wait(pending, timeout=RECHECK_S, return_when=asyncio.FIRST_COMPLETED)
        # If the start has ended meanwhile with these peers, a request must not wait for a silent one again.
        started = started or (self._started() and self._connected().keys() == peers.keys())
        self._requirement.peers_are_silent = bool(peers) and not self._is_confirmed(own)
        self._synced = self._synced or (started and (not peers or any(each in self._sent for each in peers)))
        return self._synced

    async def answer(self, payload: bytes) -> bytes:
        """Answers a peer's ``PEER_REQUEST``."""
        self._add(payload)
        return msgspec.msgpack.encode(self._requirement.declarations)

    def _is_confirmed(self, declarations: frozenset[str]) -> bool:
        return any(declarations <= each for each in self._sent.values())

    def _connected(self) -> dict[str, PeerLink]:
        return {
            link.peer.identity.session: link
            for link in self._links()
            if link.connected and link.peer is not None and not link.is_self
        }

    async def _exchange_with(self, session: str, link: PeerLink) -> None:
        sent = self._requirement.declarations
        try:
            self._add(await link.call(PEER_REQUEST, msgspec.msgpack.encode(sent), REPLY_S))
        except PeerUnavailable as error:
            log.debug("could not exchange requirements with %s; will retry: %s", link.name, error)
            return
        self._sent[session] = sent.union(self._sent.get(session, ()))  # an older exchange may end later

    def _add(self, payload: bytes) -> None:
        try:
            declarations = msgspec.msgpack.decode(payload, type=list[str])
        except msgspec.DecodeError as error:
            raise PeerUnavailable(f"cannot decode the requirements: {error}") from error
        self._requirement.add(declarations)
