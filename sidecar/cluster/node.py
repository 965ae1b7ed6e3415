"""Assembly, start and shutdown of a sidecar's cluster components, for voters and for non-voters."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeVar

from bridge.consensus.placement import MEMBERS, VOTERS_PER_HANDOFF
from bridge.consensus.voterset import Voters, all_voters
from bridge.journal import Entry
from sidecar.base.config import Config, peer_secrets
from sidecar.base.errors import PeerUnavailable, SidecarError
from sidecar.base.ports import Clock, Observer, RemoteVoter, Store
from sidecar.base.records import Session
from sidecar.base.util.background import cancel_all, wait_for_event
from sidecar.cluster.cards import GroupCards
from sidecar.cluster.connections import ID_SHOWN, GuestLinks, PeerConnections, url_of
from sidecar.cluster.erasure import ERASE, ErasurePropagator
from sidecar.cluster.forwarding import InboxForwarder
from sidecar.cluster.gossip import GossipAdapter, GossipDeps
from sidecar.cluster.leases import ClusterSessions, LeaseTable
from sidecar.cluster.membership.catchup import CatchUp
from sidecar.cluster.membership.members import ActiveMemberLists, Members, retry_window_s
from sidecar.cluster.membership.nonvoter import (
    SESSIONS,
    WORK,
    NonVoterMembers,
    NotificationPublisher,
    NotificationSubscriber,
)
from sidecar.cluster.membership.pair import AnyMembers, Pair
from sidecar.cluster.membership.rebalance import MOVE, Rebalancer
from sidecar.cluster.membership.reconfigure import (
    Change,
    LostVoterGuard,
    ReconfigureDeps,
    Reconfigurer,
    refuse_on_nonvoter,
    refuse_on_pair,
)
from sidecar.cluster.membership.restored import RestoredVoter
from sidecar.cluster.reads.routing import RemoteReads, ReplicaSelector
from sidecar.cluster.replication.context import ReplicationContext
from sidecar.cluster.replication.quorum import QuorumVoter
from sidecar.cluster.requirements import PEER_REQUEST, RequirementExchange
from sidecar.cluster.rpc.client import RpcClient
from sidecar.cluster.rpc.server import PeerServer
from sidecar.cluster.rpc.stub import PeerLink, by_voter
from sidecar.cluster.service import MisconfigurationDetector, Orders, PeerService
from sidecar.cluster.startup import Startup
from sidecar.cluster.status import StatusReporter
from sidecar.cluster.store import ClusterStore, MemberReads, NonVoterReads, PairReads
from sidecar.cluster.transport.channel import Identity
from sidecar.cluster.transport.handshake import HandshakeConfig, Incarnations, Peer
from sidecar.cluster.transport.tls import PeerTls
from sidecar.runtime.requirements import GroupRequirement
from sidecar.store.sqlite.store import SqliteStore

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Wiring of a cluster node: the local voter, the links to peers, the peer port and the session.
#
# The components are connected in one place, so that they all share one view of the peers.


REQUEST_TIMEOUT_S = 5.0

M = TypeVar("M", bound=Members)
TaskCallback = Callable[[str], Awaitable[None]]


class Cluster:
    """One sidecar's node in a cluster.

    Args:
        config: the complete configuration.
        store: the node's store, which ``start_session`` joins to the cluster.
        observer: records metrics.
        clock: wall and monotonic time.
        listener: the peer port's listening socket.

    Attributes:
        session: this sidecar's session, set by ``start_session``.
        members: the member list.
        links: one link to each configured peer.
        peers: which peers are reachable, and why the others are not.
        report: the cluster's status as data.
        change: changes the member list for an operator (``Reconfigurer.carry_out``).
        rebalancer: moves handoffs to new voters; None without a vote in a member list.
        gossip: the gossip layer; None in a pair.
        erasing: propagates the erasure of a task to all hosts.
        extensions: handlers for further kinds of peers' requests; add them before ``run``.
    """

    session: Session
    members: AnyMembers
    report: StatusReporter
    change: Change
    rebalancer: Rebalancer | None = None

    def __init__(
        self, config: Config, store: ClusterStore, observer: Observer, clock: Clock, listener: socket.socket
    ) -> None:
        self.store = store
        self._config, self._observer, self._clock, self._listener = config, observer, clock, listener
        self._tls, self._secrets = PeerTls.load(config), peer_secrets(config)
        lease, proof = config.lease, config.takeover.refused_is_dead
        self._lease_table = LeaseTable(self._now_ms, lease.ttl_ms, lease.margin_ms, refused_is_dead=proof)
        self._local = store.local.local_voter(self._lease_table, listed=not config.pair)
        self._listeners = NotificationPublisher(self._lease_table, store)
        self._local_voters: dict[str, RemoteVoter] = {} if config.join else {store.voter_id: self._local}
        self._voters = {**self._local_voters}
        self.extensions: dict[str, Callable[[bytes], Awaitable[bytes]]] = {}
        self._peers: dict[str, PeerLink] = {}
        self._communication: asyncio.Task[None] | None = None
        self.gossip: GossipAdapter | None = None
        self._catch_up: CatchUp | None = None
        self.links = [
            PeerLink(url, self._handshake_config, observer, on_change=self._on_link_change)
            for url in config.peer_urls
        ]
        self.peers = PeerConnections("" if config.join else store.voter_id, config.name, self.links)
        self._restored = RestoredVoter(store.local, self._local, self.peers)
        self._sessions = ClusterSessions(
            self._lease_table,
            self._voters,
            self._sets,
            store,
            peer_url=self._url,
            missing=self.peers.describe_disconnected,
        )
        self._incarnations, self._forwarding = Incarnations(store), InboxForwarder(store)
        self.erasing = ErasurePropagator(store, self._all_links)

    async def start_session(self, role: str) -> Session:
        """Registers a new session and builds the parts that depend on it.

        Raises:
            StoreError: the new incarnation number could not be stored.
        """
        config, store = self._config, self.store
        session = self.session = await self._sessions.register(
            config.name, group=config.group, role=role, url=config.public_url
        )
        self.members = self._build_members()
        await self._incarnations.load()
        await self.members.load()  # handshakes need the cluster id
        replication = ReplicationContext(
            session.session, self.peers.voter, self._voters, self._sessions, self._now_ms,
            taken_in=self._forwarding.taken_in, lost_voters=self.members.lost_voters,
            connected_voters=self.peers.connected_voters, keep_keys=self._forwarding.keep_keys,
        )  # fmt: skip
        self._lost_guard = LostVoterGuard(self.peers.voter, lambda: self.members.list.lost)
        self._quorum = QuorumVoter(replication, self.members, self._read)
        self._sessions.on_contact(self._quorum.contact)
        replicas = ReplicaSelector(self.links, self._members, self._voters_of)
        others = RemoteReads(replicas, self.members, self.links, self.peers.voter, config.name)
        self._guests = GuestLinks(
            self.links, self._sessions.live_sessions, session.session, self._dial, self._members
        )
        self.peers.guests = self._guests.links
        kind = "pair" if config.pair else "cluster"
        startup = Startup(self.members, self.peers, self._sessions, config.agent.absent_timeout_s, kind)
        policy = self._read_policy(others)
        store.join(self._quorum, self._sessions, self.members, policy, guests=self._guests, startup=startup)
        store.on_change(self._on_commit)
        self.report = StatusReporter(store, self.members, self.peers, self._sessions)
        self.change = refuse_on_pair if config.pair else refuse_on_nonvoter
        if isinstance(self.members, Members) and not config.join:
            deps = ReconfigureDeps(self.members, self._quorum, self.peers, store.local, self._sessions)
            await self._restored.suspend_if_restored()
            self.change = Reconfigurer(deps, self._guests).carry_out
            self.rebalancer = Rebalancer(self.members, store.local, self._sessions, self._guests)
            self.report.rebalancer = self.rebalancer
        if not config.pair:  # two hosts talk directly and need no gossip
            gossip_deps = GossipDeps(config, replication, self._quorum, self._sessions, store, self._observer)
            self.gossip = self.report.gossip = GossipAdapter(gossip_deps, self._all_links, self._handshake_config)
        return session

    def _build_members(self) -> AnyMembers:
        config, store = self._config, self.store
        if config.pair:
            # The pair's id is made from its URLs, and must not change when they are switched to https.
            urls = [url.replace("https:", "http:", int(config.tls.covers("peer"))) for url in config.peer_urls]
            return Pair(store.voter_id, urls, self.peers, store, self._read, self._clock)
        return self._member_list(Members)

    def _read_policy(self, others: RemoteReads) -> MemberReads:
        parts = self.store.local, self._quorum, self.members, others, self.store.swept
        return PairReads(*parts, links=self._peers) if self._config.pair else MemberReads(*parts)

    def _member_list(self, kind: type[M]) -> M:
        used = ActiveMemberLists(self._clock, int(retry_window_s(self._config.journal) * 1000))
        return kind(self.session.session, self.store.local, self.store.entries, self.peers, self._clock, used)

    async def _read(self, task: str, after: int, limit: int) -> list[Entry]:
        """Returns committed entries from the nearest store."""
        return await self.store.local.entries(task, after, limit)

    @property
    def problem(self) -> str:
        """Human-readable reason why this node accepts no work, or "" if it does."""
        return self._local.suspended or self.members.problem

    async def run(
        self, deliver: Callable[[str, str, bytes], Awaitable[int]], learn: TaskCallback, move: TaskCallback
    ) -> None:
        """Runs all peer communication. It continues until ``close``, even if this call is cancelled.

        Args:
            deliver: passes an input to a handoff's local owner.
            learn: claims a handoff to fetch its journal.
            move: moves a handoff to new voters, claiming it first if necessary.

        Raises:
            DeclaredLost: the cluster has declared this sidecar's voter lost.
        """
        if isinstance(self.members, Members) and not self._config.join:  # a pair needs no catch-up
            self._catch_up = CatchUp(
                self.links, self.store.local, self.store.open_handoffs, self.session.session, self.members, learn
            )
        self._communication = asyncio.ensure_future(self._communicate(deliver, move))
        await self._lost_guard.run_unless_lost(self._communication)

    async def _communicate(self, deliver: Callable[[str, str, bytes], Awaitable[int]], move: TaskCallback) -> None:
        misconfig_detector = MisconfigurationDetector(
            self.store.voter_id, lambda: self.members.cluster, self._observer
        )
        orders: Orders = {
            ERASE: self.erasing.on_peer_erasure,
            MOVE: lambda payload: move(payload.decode(errors="replace")),
            **self.extensions,
        }
        gossip = self.gossip.on_message if self.gossip else None
        service = PeerService(self._local, self.store, deliver, misconfig_detector, orders, gossip)
        handlers = service.handlers(self._listeners.changes)
        port = PeerServer(handlers, self._handshake_config, self._observer, on_authenticated=self._on_inbound_peer)
        async with asyncio.TaskGroup() as group:
            parts = [self.store.startup.run(), *(link.run_forever() for link in self.links)]
            parts += [port.run_forever(self._listener), self.members.run_forever(self._quorum)]
            parts += [self._incarnations.run_forever(), self._forwarding.run_forever(), self.erasing.run_forever()]
            if not self._config.pair:
                parts += [self._guests.run_forever(), self.store.policy.tails.compare_forever()]
                parts += [self._lost_guard.disconnect_forever(port)]
            parts += [each.run_forever() for each in (self.gossip, self._catch_up) if each is not None]
            if isinstance(self.members, Members):
                parts.append(self._restored.run(self.members))
            if self.rebalancer is not None:
                parts.append(self.rebalancer.run_forever(move))
            if self._config.gateway:
                parts.append(GroupCards(self._guests, self._sessions, self.store).run_forever())
            for part in (*parts, *self._parts()):
                group.create_task(part)

    def share(self, requirement: GroupRequirement) -> None:
        """Replicates the groups' requirements for authentication. Call it before ``run``."""
        exchange = RequirementExchange(
            requirement, self._all_links, lambda: self.store.startup.has_ended, votes=not self._config.join
        )
        requirement.query_peers, self.extensions[PEER_REQUEST] = exchange.exchange, exchange.answer

    def dead_sessions(self) -> set[str]:
        """Returns the known sessions that have lost their lease."""
        return {row.session for row in self._sessions.all_sessions() if not self._sessions.is_alive(row)}

    async def query_other_voters(
        self, kind: str, payload: bytes, *, always: bool = False
    ) -> dict[str, bytes | None]:
        """Sends an extension request to the other voters; unless ``always``, only if they hold further tasks.

        Returns:
            Each voter's reply by its name; None if it is unreachable, or too old to know the request.
        """
        members, own = self._members(), self.peers.voter
        if own in members and len(members) <= VOTERS_PER_HANDOFF and not (self._config.pair or always):
            return {}

        async def query(voter: str) -> tuple[str, bytes | None]:
            link = self._voters.get(voter)
            if not isinstance(link, PeerLink):
                return f"voter {voter[:ID_SHOWN]}", None
            try:
                return link.name, await link.call(kind, payload, REQUEST_TIMEOUT_S)
            except SidecarError:
                return link.name, None

        return dict(await asyncio.gather(*(query(voter) for voter in members or self._peers if voter != own)))

    async def close(self) -> None:
        """Stops all peer communication. Release the session first, so that peers learn of the release."""
        self._quorum.close()
        if self._communication is not None:
            if self.gossip is not None:
                await self.gossip.leave()
            await cancel_all([self._communication])

    def _parts(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Returns additional background tasks; a hook for subclasses."""
        return ()

    def _dial(self, url: str) -> PeerLink:
        return PeerLink(url, self._handshake_config, self._observer, on_change=self._guest_changed)

    def _guest_changed(self, link: RpcClient) -> None:
        self._guests.promote_guests()
        if link.connected:
            self.store.has_forwardable.set()  # the local inbox may hold messages for this peer
        if link.voter:
            self._on_link_change(link)
        elif not link.connected:
            self._check_refused_dial(link)

    def _all_links(self) -> Sequence[PeerLink]:
        return self._guests.all_links

    def _check_refused_dial(self, link: RpcClient) -> None:
        if link.dial_refused and link.peer is not None:
            self._lease_table.record_refused_connection(link.peer.identity.session)

    def _on_commit(self, tasks: frozenset[str] | None, _: bool) -> None:
        if isinstance(self.members, Members) and (tasks is None or MEMBERS in tasks):
            self.members.request_refresh()

    def _on_inbound_peer(self, peer: Peer) -> None:
        """Redials a disconnected peer at once when it dials in, since it is evidently up."""
        for link in self.links:
            if not link.connected and (link.peer is None or link.peer.identity.member == peer.identity.member):
                link.redial_now()

    def _members(self) -> Voters:
        return self.members.list.members

    def _voters_of(self, task: str) -> Voters:
        return all_voters(self.members.initial_voter_sets(task)) if self._members() else ()

    def _handshake_config(self) -> HandshakeConfig:
        config, session = self._config, self.session
        role, voter, cluster = config.role if config.join else "voter", self.peers.voter, self.members.cluster
        identity_fields = config.name, session.session, session.boot, role, voter, cluster
        identity = Identity(*identity_fields, self._url(), self.members.list.lost, self.store.local.is_encrypted)
        return HandshakeConfig(
            identity, self._secrets[0], incarnations=self._incarnations, stops=self._lost_guard.stops,
            fallbacks=self._secrets[1:],
            tls=self._tls,
        )  # fmt: skip

    def _url(self) -> str:
        """Returns this sidecar's peer URL: the configured one that leads back here, else the listener's."""
        configured = next((link.url for link in self.links if link.is_self), "")
        return configured or url_of(self._listener, scheme=self._tls.scheme)

    def _now_ms(self) -> int:
        return int(self._clock.monotonic() * 1000)

    def _sets(self) -> tuple[Voters, ...]:
        if self._config.pair:  # the local voter suffices, so tasks taken over survive without the other host
            return ((self.store.voter_id,),)
        return (self.members.list.members,) if self.members.list.members else ()

    def _on_link_change(self, link: RpcClient) -> None:
        """Handles a link's change of state. Voters are keyed by store id: a replaced store is a new voter."""
        self._update_voters()
        if link.connected:
            self._sessions.on_voter_connected(link.voter)
            self._schedule_catch_up()
        elif link.dial_refused and link.peer is not None:
            self._check_refused_dial(link)
        else:  # the peer may be a dead owner: once its lease has expired, catch up from the other voters
            self._schedule_catch_up(self._sessions.dead_after_ms / 1000)

    def _update_voters(self) -> None:
        self._peers.clear()
        self._peers.update(by_voter(self.links))
        self._voters.clear()
        # Include hosts that are about to be added: their votes count once a voter set names them.
        self._voters.update({**by_voter(self._guests.links), **self._peers, **self._local_voters})

    def _schedule_catch_up(self, in_s: float = 0.0) -> None:
        if self._catch_up is not None:
            self._catch_up.schedule(in_s)


# -----------------------------------------------------------------------------------------------------------------
# Wiring of a non-voting cluster node: a gateway or a standby.
#
# It writes to the voters like a member and reads from one of them; its own store never counts towards a majority.
# It fetches the session list only when a voter notifies it of a change, so idle non-voters cost the voters almost
# nothing. It also runs a peer port, so that voters can deliver input for the handoffs that it owns.


SESSION_POLL_MISSING_S, SESSION_POLL_SUBSCRIBED_S = 0.1, 60.0
"""Polling intervals for the session list: while no voter replies, and while a voter pushes changes."""


class NonVoterNode(Cluster):
    """A cluster node started with --join: it stores no journals and has no vote."""

    members: NonVoterMembers
    _policy: NonVoterReads

    def __init__(
        self, config: Config, store: ClusterStore, observer: Observer, clock: Clock, listener: socket.socket
    ) -> None:
        super().__init__(config, store, observer, clock, listener)
        self._sessions_changed = asyncio.Event()
        self._listening = NotificationSubscriber(self.links, self._on_topic)

    async def start_session(self, role: str) -> Session:
        """Registers a new session and builds the parts that depend on it. Only voters get permanent links."""
        session = await super().start_session(role)
        self._guests.keeps = lambda row: self.gossip is not None and self.gossip.votes(row.name)
        self._sessions.owns = lambda: bool(self._quorum.replicators)
        self._sessions.listens = self._listening.voters
        self._policy.set_work_callbacks(lambda: self._listening.is_subscribed, lambda: self._sessions.card.idle)
        return session

    def _build_members(self) -> NonVoterMembers:
        members = self._member_list(NonVoterMembers)
        members.is_subscribed = lambda: self._listening.is_subscribed
        return members

    def _read_policy(self, others: RemoteReads) -> NonVoterReads:
        self._policy = NonVoterReads(self.store.local, self._quorum, self.members, others, self.store.swept)
        return self._policy

    async def _read(self, task: str, after: int, limit: int) -> list[Entry]:
        return await self.store.entries(task, after, limit)

    def _parts(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._poll_sessions_forever(), self._listening.run_forever()]

    def _schedule_catch_up(self, in_s: float = 0.0) -> None:  # noqa: ARG002 - a non-voter refreshes its sessions at once
        self._listening.refresh()
        self._sessions_changed.set()

    def _on_topic(self, topic: str) -> None:
        if topic == SESSIONS:
            self._sessions_changed.set()
        elif topic == WORK:
            self._policy.sweep_voters()
        else:
            self.members.request_refresh()

    def _url(self) -> str:
        """Returns the peer URL; for a wildcard listener, with the local address of a connection to a voter."""
        seen_as = next((link.from_host for link in self.links if link.from_host), "")
        return url_of(self._listener, seen_as, self._tls.scheme)

    async def _poll_sessions_forever(self) -> None:
        """Keeps the session table up to date from a voter, which receives the renewals directly."""
        while True:
            pause = SESSION_POLL_MISSING_S
            self._sessions_changed.clear()
            link = self._policy.remote.replicas.link()
            subscribed = False
            if link is not None:
                try:
                    for card, age_ms, released, refused in await link.sessions():
                        self._lease_table.record_peer_report(card, age_ms, released=released)
                        if refused:
                            self._lease_table.record_refused_connection(card.session)
                    subscribed = link.voter in self._listening.voters
                    pause = SESSION_POLL_SUBSCRIBED_S if subscribed else self._config.lease.ttl_ms / 4000
                except PeerUnavailable as error:
                    log.debug("could not get the session list from %s: %s", link.name, error)
                    self._policy.remote.replicas.demote(link)
            self._lease_table.freeze_ages(frozen=subscribed)
            if subscribed:
                self.store.request_sweep()  # the set of live sessions may have changed
            await wait_for_event(self._sessions_changed, pause)


# -----------------------------------------------------------------------------------------------------------------
# Opening of a sidecar's store and session: standalone, as a cluster member, in a pair, or as a non-voter.


async def open_member(
    config: Config, observer: Observer, clock: Clock, listener: socket.socket
) -> tuple[Store, Session, Cluster]:
    """Opens the store of a sidecar that has peers, and returns it with a new session and the cluster node.

    Raises:
        StoreError: the store cannot be opened, or another process is using it.
    """
    ttl_ms, margin_ms = config.lease.ttl_ms, config.lease.margin_ms
    # A voter among several is always a SQLite file: the cluster replicates it.
    own = ClusterStore(await SqliteStore.open(config.store.url, ttl_ms=ttl_ms, margin_ms=margin_ms, alone=False))
    cluster = (NonVoterNode if config.join else Cluster)(config, own, observer, clock, listener)
    return own, await cluster.start_session(config.role), cluster
