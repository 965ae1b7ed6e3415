"""Wiring of a non-voting cluster node: a gateway or a standby.

It writes to the voters like a member and reads from one of them; its own store never counts towards a majority. It
fetches the session list only when a voter notifies it of a change, so idle non-voters cost the voters almost
nothing. It also runs a peer port, so that voters can deliver input for the handoffs that it owns.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from typing import Any

from bridge.journal import Entry
from sidecar.config import Config
from sidecar.errors import PeerUnavailable
from sidecar.peers.cluster import Cluster
from sidecar.peers.clusterstore import ClusterStore
from sidecar.peers.joinedmembers import JoinedMembers
from sidecar.peers.joinedstore import NonVoterReads
from sidecar.peers.listeners import WHO, WORK
from sidecar.peers.listening import Listening
from sidecar.peers.others import Others
from sidecar.peers.whoami import url_of
from sidecar.ports import Clock, Observer
from sidecar.records import Session

log = logging.getLogger(__name__)

HEAR_MISSING_S, HEAR_TOLD_S = 0.1, 60.0
"""Polling intervals for the session list: while no voter replies, and while a voter pushes changes."""


class Joined(Cluster):
    """A cluster node without a vote; see ``Cluster``."""

    members: JoinedMembers
    _policy: NonVoterReads

    def __init__(
        self, config: Config, store: ClusterStore, observer: Observer, clock: Clock, listener: socket.socket
    ) -> None:
        super().__init__(config, store, observer, clock, listener)
        self._news = asyncio.Event()
        self._listening = Listening(self.links, self._told)

    async def begin(self, role: str) -> Session:
        """See ``Cluster.begin``. Permanent links are kept to voters only."""
        session = await super().begin(role)
        self._guests.keeps = lambda row: self.gossip is not None and self.gossip.votes(row.name)
        self._sessions.owns = lambda: bool(self._quorum.hands)
        self._sessions.listens = self._listening.voters
        self._policy.told_of_work(lambda: self._listening.everywhere, lambda: self._sessions.card.idle)
        return session

    def _list(self) -> JoinedMembers:
        members = JoinedMembers(*self._of_list())
        members.told = lambda: self._listening.everywhere
        return members

    def _read_policy(self, others: Others) -> NonVoterReads:
        self._policy = NonVoterReads(self.store.local, self._quorum, self.members, others, self.store.swept)
        return self._policy

    async def _read(self, task: str, after: int, limit: int) -> list[Entry]:
        return await self.store.entries(task, after, limit)

    def _parts(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._hear_forever(), self._listening.run_forever()]

    def _look_behind(self, in_s: float = 0.0) -> None:  # noqa: ARG002 - a non-voter refreshes its sessions at once
        self._listening.look()
        self._news.set()

    def _told(self, topic: str) -> None:
        if topic == WHO:
            self._news.set()
        elif topic == WORK:
            self._policy.look_elsewhere()
        else:
            self.members.news()

    def _url(self) -> str:
        """Returns the peer URL; for a wildcard listener, with the local address of a connection to a voter."""
        return url_of(self._listener, next((link.from_host for link in self.links if link.from_host), ""))

    async def _hear_forever(self) -> None:
        """Keeps the session table up to date from a voter, which receives the renewals directly."""
        while True:
            pause = HEAR_MISSING_S
            self._news.clear()
            link = self._policy.others.near.link()
            told = False
            if link is not None:
                try:
                    for card, age_ms, released, refused in await link.sessions():
                        self._heard.told(card, age_ms, released=released)
                        if refused:
                            self._heard.refused(card.session)
                    told = link.voter in self._listening.voters
                    pause = HEAR_TOLD_S if told else self._config.lease.ttl_ms / 4000
                except PeerUnavailable as error:
                    log.debug("could not get the session list from %s: %s", link.name, error)
                    self._policy.others.near.leave(link)
            self._heard.stands(told=told)
            if told:
                self.store.look()  # the set of live sessions may have changed
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._news.wait()
