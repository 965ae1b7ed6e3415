"""Wiring of a cluster node: the local voter, the links to peers, the peer port and the session.

This module only connects the parts, so that they all share one view of the peers.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from bridge.journal import Entry
from bridge.placement import MEMBERS
from bridge.voterset import Voters, everyone
from sidecar.config import Config
from sidecar.peers.behind import Behind
from sidecar.peers.changing import Change, Changing, no_list, of_a_pair
from sidecar.peers.circle import Circle
from sidecar.peers.clusterstore import ClusterStore, MemberReads
from sidecar.peers.erasing import Erasing
from sidecar.peers.forcing import Means
from sidecar.peers.forwarding import Forwarding
from sidecar.peers.groupcards import GroupCards
from sidecar.peers.guests import Guests
from sidecar.peers.handshake import Peer, Side
from sidecar.peers.heard import Heard
from sidecar.peers.hints import Here, Hints
from sidecar.peers.inforce import InForce, repeated_s
from sidecar.peers.line import Line
from sidecar.peers.link import PeerLink, by_voter
from sidecar.peers.listeners import Listeners
from sidecar.peers.lives import Lives
from sidecar.peers.lostvoters import LostVoters
from sidecar.peers.members import Members
from sidecar.peers.misfits import Misfits
from sidecar.peers.near import Near
from sidecar.peers.others import Others
from sidecar.peers.pair import AnyMembers, Pair
from sidecar.peers.pairstore import PairReads
from sidecar.peers.port import PeerPort
from sidecar.peers.quorum import QuorumVoter
from sidecar.peers.reach import Reach
from sidecar.peers.rehoming import Around, Rehoming
from sidecar.peers.report import Report
from sidecar.peers.sealing import Identity
from sidecar.peers.service import Hearsay, PeerService
from sidecar.peers.sessions import ClusterSessions
from sidecar.peers.sources import Own, Sources, sources_of
from sidecar.peers.startup import Startup
from sidecar.peers.whoami import role_of, url_of
from sidecar.ports import Clock, Observer, RemoteVoter
from sidecar.records import Session, SessionRow

Told = Callable[[str], Awaitable[None]]


class Cluster:
    """One sidecar's node in a cluster.

    Args:
        config: the complete configuration.
        store: the node's store, which ``begin`` joins to the cluster.
        observer: records metrics.
        clock: wall and monotonic time.
        listener: the peer port's listening socket.

    Attributes:
        session: this sidecar's session, set by ``begin``.
        members: the member list.
        links: one link to each configured peer.
        reach: which peers are reachable, and why the others are not.
        report: the cluster's status as data.
        change: changes the member list for an operator (``Changing.carry_out``).
        rehoming: moves handoffs to new voters; None without a vote in a member list.
        gossip: the gossip layer; None in a pair.
        erasing: propagates the erasure of a task to all hosts.
    """

    session: Session
    members: AnyMembers
    report: Report
    change: Change
    rehoming: Rehoming | None = None

    def __init__(
        self, config: Config, store: ClusterStore, observer: Observer, clock: Clock, listener: socket.socket
    ) -> None:
        self.store = store
        self._config, self._observer, self._clock, self._listener = config, observer, clock, listener
        lease, proof = config.lease, config.takeover.refused_is_dead
        self._patience_ms = lease.ttl_ms + lease.margin_ms
        self._heard = Heard(self._now_ms, lease.ttl_ms, lease.margin_ms, refused_is_dead=proof)
        self._local = store.local.local_voter(self._heard, listed=not config.pair)
        self._listeners = Listeners(self._heard, store)
        self._own: dict[str, RemoteVoter] = {} if config.join else {store.voter_id: self._local}
        self._voters = {**self._own}
        self._peers: dict[str, PeerLink] = {}
        self._talking: asyncio.Task[None] | None = None
        self.gossip: Hints | None = None
        self._behind: Behind | None = None
        self.links = [PeerLink(url, self._side, observer, on_change=self._changed) for url in config.peer_urls]
        self.reach = Reach("" if config.join else store.voter_id, config.name, self.links)
        self._sessions = ClusterSessions(
            self._heard, self._voters, self._sets, store, peer_url=self._url, missing=self.reach.missing
        )
        self._lives, self._forwarding, self.erasing = Lives(store), Forwarding(store), Erasing(store, self._lines)

    async def begin(self, role: str) -> Session:
        """Registers a new session and builds the parts that depend on it.

        Raises:
            StoreError: the new incarnation number could not be stored.
        """
        config, store = self._config, self.store
        session = self.session = await self._sessions.register(
            config.name, group=config.group, role=role, url=config.public_url
        )
        self.members = self._list()
        await self._lives.recall()
        await self.members.recall()  # handshakes need the cluster id
        circle = Circle(
            session.session, self.reach.voter, self._voters, self._sessions, self._now_ms,
            taken_in=self._forwarding.taken_in, lost=self.members.lost, reached=self.reach.reached,
        )  # fmt: skip
        self._lost = LostVoters(self.reach.voter, lambda: self.members.list.lost)
        self._quorum = QuorumVoter(circle, self.members, self._read)
        self._sessions.on_contact(self._quorum.contact)
        near = Near(self.links, self._members, self._keepers)
        others = Others(near, self.members, self.links, self.reach.voter, config.name)
        self._guests = Guests(self.links, self._living, session.session, self._dial, self._members)
        self.reach.guests = self._guests.links
        what = "pair" if config.pair else "cluster"
        startup = Startup(self.members, self.reach, self._sessions, config.agent.absent_timeout_s, what)
        policy = self._read_policy(others)
        store.join(self._quorum, self._sessions, self.members, policy, guests=self._guests, startup=startup)
        store.on_change(self._written)
        self.report = Report(config.name, store, self.members, self.reach, self._sessions.known, self._patience_ms)
        self.change = of_a_pair if config.pair else no_list
        if isinstance(self.members, Members) and not config.join:
            who = Around(self._living, (self.links, self._guests.links), self._patience_ms)
            means = Means(self.members, self._quorum, self.reach, store.local.reads, who)
            self.change = Changing(means, self._guests).carry_out
            self.rehoming = self.report.rehoming = Rehoming(
                self._of_list()[0], self.members, store.local.reads, who
            )
        if not config.pair:  # two hosts talk directly and need no gossip
            here = Here(config, circle, self._quorum, self._sessions, store, self._observer)
            self.gossip = self.report.gossip = Hints(here, self._lines, self._side)
        return session

    def _list(self) -> AnyMembers:
        config, store = self._config, self.store
        if config.pair:
            return Pair(store.voter_id, config.peer_urls, self.reach, store, self._read, self._clock)
        return Members(*self._of_list())

    def _read_policy(self, others: Others) -> MemberReads:
        parts = self.store.local, self._quorum, self.members, others, self.store.swept
        return PairReads(*parts, links=self._peers) if self._config.pair else MemberReads(*parts)

    def _of_list(self) -> tuple[Own, Sources, Reach, Clock, InForce]:
        own = Own(self.reach.voter, self._config.name, self.session.session)
        used = InForce(self._clock, int(repeated_s(self._config.journal) * 1000))
        return own, sources_of(self.store.local, self.store), self.reach, self._clock, used

    async def _read(self, task: str, after: int, limit: int) -> list[Entry]:
        """Returns committed entries from the nearest store."""
        return await self.store.local.reads.entries(task, after, limit)

    @property
    def problem(self) -> str:
        """Human-readable reason why this node accepts no work, or "" if it does."""
        return self.members.problem

    async def run(self, deliver: Callable[[str, str, bytes], Awaitable[int]], learn: Told, move: Told) -> None:
        """Runs all peer communication. It continues until ``close``, even if this call is cancelled.

        Args:
            deliver: passes an input to a handoff's local owner.
            learn: claims a handoff to fetch its journal.
            move: moves a handoff to new voters, claiming it first if necessary.

        Raises:
            DeclaredLost: the cluster has declared this sidecar's voter lost.
        """
        if isinstance(self.members, Members) and not self._config.join:  # a pair needs no catch-up
            self._behind = Behind(
                self.links, self.store, self.session.session, self.members.votes_for, learn,
                lambda: self.members.list.version if self.members.formed else 0,
            )  # fmt: skip
        self._talking = asyncio.create_task(self._talk(deliver, move))
        await self._lost.unless(self._talking)

    async def _talk(self, deliver: Callable[[str, str, bytes], Awaitable[int]], move: Told) -> None:
        misfits = Misfits(self.store.voter_id, lambda: self.members.cluster, self._observer)
        hearsay = Hearsay(self._listeners.news, self.gossip.heard if self.gossip else None)
        service = PeerService(self._local, self.store, deliver, misfits, self.erasing.orders(move), hearsay)
        port = PeerPort(service, self._side, self._observer, on_met=self._heard_from)
        async with asyncio.TaskGroup() as group:
            parts = [self.store.startup.run(), *(link.run_forever() for link in self.links)]
            parts += [port.run_forever(self._listener), self.members.run_forever(self._quorum)]
            parts += [self._lives.run_forever(), self._forwarding.run_forever(), self.erasing.run_forever()]
            if not self._config.pair:
                parts += [self._guests.run_forever(), self.store.policy.tails.compare_forever()]
                parts += [self._lost.part_forever(port)]
            parts += [each.run_forever() for each in (self.gossip, self._behind) if each is not None]
            if self.rehoming is not None:
                parts.append(self.rehoming.run_forever(move))
            if self._config.gateway:
                parts.append(GroupCards(self._guests, self._sessions, self.store).run_forever())
            for part in (*parts, *self._parts()):
                group.create_task(part)

    async def close(self) -> None:
        """Stops all peer communication. Call it after releasing the session, so that peers learn of that."""
        self._quorum.close()
        if self._talking is not None:
            if self.gossip is not None:
                await self.gossip.leave()
            self._talking.cancel()
            await asyncio.gather(self._talking, return_exceptions=True)

    def _parts(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Returns additional background tasks; a hook for subclasses."""
        return ()

    def _living(self) -> list[SessionRow]:
        return [row for row in self._sessions.known() if row.evidence is None and row.age_ms < self._patience_ms]

    def _dial(self, url: str) -> PeerLink:
        return PeerLink(url, self._side, self._observer, on_change=self._guest_changed)

    def _guest_changed(self, line: Line) -> None:
        self._guests.take_up()
        if line.connected:
            self.store.left.set()  # the local inbox may hold messages for this peer
        if line.voter:
            self._changed(line)
        elif not line.connected:
            self._deserted(line)

    def _lines(self) -> Sequence[PeerLink]:
        return self._guests.lines

    def _deserted(self, line: Line) -> None:
        if line.deserted and line.peer is not None:
            self._heard.refused(line.peer.identity.session)

    def _written(self, tasks: frozenset[str] | None, _: bool) -> None:
        if isinstance(self.members, Members) and (tasks is None or MEMBERS in tasks):
            self.members.news()

    def _heard_from(self, peer: Peer) -> None:
        """Redials a disconnected peer at once when it dials in, since it is evidently up."""
        for link in self.links:
            if not link.connected and (link.peer is None or link.peer.identity.member == peer.identity.member):
                link.hurry()

    def _members(self) -> Voters:
        return self.members.list.members

    def _keepers(self, task: str) -> Voters:
        return everyone(self.members.placed(task)) if self._members() else ()

    def _side(self) -> Side:
        config, session = self._config, self.session
        role, voter, cluster = role_of(config) if config.join else "voter", self.reach.voter, self.members.cluster
        who = config.name, session.session, session.boot, role, voter, cluster
        identity = Identity(*who, self._url(), self.members.list.lost)
        return Side(identity, config.cluster_secret.encode(), lives=self._lives, stops=self._lost.stops)

    def _url(self) -> str:
        """Returns this sidecar's peer URL: the configured one that leads back here, else the listener's."""
        return next((link.url for link in self.links if link.itself), "") or url_of(self._listener)

    def _now_ms(self) -> int:
        return int(self._clock.monotonic() * 1000)

    def _sets(self) -> tuple[Voters, ...]:
        if self._config.pair:  # the local voter suffices, so tasks taken over survive without the other host
            return ((self.store.voter_id,),)
        return (self.members.list.members,) if self.members.list.members else ()

    def _changed(self, line: Line) -> None:
        """Handles a link's change of state. Voters are keyed by store id: a replaced store is a new voter."""
        self._take_stock()
        if line.connected:
            self._sessions.met(line.voter)
            self._look_behind()
        elif line.deserted and line.peer is not None:
            self._deserted(line)
        else:  # the peer may be a dead owner: once its lease has expired, catch up from the other voters
            self._look_behind(self._patience_ms / 1000)

    def _take_stock(self) -> None:
        self._peers.clear()
        self._peers.update(by_voter(self.links))
        self._voters.clear()
        # Include hosts that are about to be added: their votes count once a voter set names them.
        self._voters.update({**by_voter(self._guests.links), **self._peers, **self._own})

    def _look_behind(self, in_s: float = 0.0) -> None:
        if self._behind is not None:
            self._behind.look(in_s)
