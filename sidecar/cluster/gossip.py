"""Gossip between sidecars. It yields only hints about liveness and ownership, and never decides a claim."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from bridge.consensus.placement import MEMBERS
from bridge.errors import BridgeError
from bridge.gossip.effect import Effect, NameTaken, OwnerChanged, PersistBootCount, Send
from bridge.gossip.member import Incarnation, Member, MemberStatus, Role, State
from bridge.gossip.member_table import StateChange
from bridge.gossip.owners import OwnershipRecord, OwnershipState
from bridge.gossip.swim import Gossip
from bridge.journal import TERMINAL, Entry, Fence, Kind
from bridge.jsontext import parse, write
from sidecar.base.config import Config
from sidecar.base.errors import PeerUnavailable, StoreError
from sidecar.base.ports import Gauge, KeyValue, Observer
from sidecar.base.records import Json
from sidecar.base.util.background import spawn, wait_for_event
from sidecar.cluster.leases import INCARNATION, ClusterSessions
from sidecar.cluster.replication.context import ReplicationContext
from sidecar.cluster.replication.quorum import QuorumVoter
from sidecar.cluster.rpc import methods
from sidecar.cluster.rpc.client import RpcClient
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.store import ClusterStore
from sidecar.cluster.transport.handshake import HandshakeConfig

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Temporary links for sending a message to a peer to which no other link leads.
#
# They avoid a full mesh: their number is bounded and they close when idle. A message waits briefly for its link
# and is dropped if the link does not connect.


TEMPORARY_LINKS_MAX = 16
IDLE_S = 10.0
WAIT_S = 1.0

Dial = Callable[[str, Callable[[RpcClient], None]], PeerLink]


class _TemporaryLink:
    def __init__(self, url: str, dial: Dial) -> None:
        self.changed = asyncio.Event()
        self.link = dial(url, lambda _: self.changed.set())
        self.dialling = spawn(self.link.run_forever())
        self.close_timer: asyncio.TimerHandle | None = None

    async def wait_connected(self) -> bool:
        """Waits up to ``WAIT_S`` for the link and returns whether it is connected."""
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                while not (self.link.connected or self.link.dial_refused):
                    self.changed.clear()
                    await self.changed.wait()
        return self.link.connected


class TemporaryLinks:
    """One sidecar's pool of temporary links.

    Args:
        dial: creates a link from a URL and a callback for its state changes.
    """

    def __init__(self, dial: Dial) -> None:
        self._dial = dial
        self._links: dict[str, _TemporaryLink] = {}
        self._send_tasks: set[asyncio.Task[None]] = set()

    def __len__(self) -> int:
        return len(self._links)

    def send_to(self, url: str, send: Callable[[PeerLink], None], refused: Callable[[], None]) -> None:
        """Sends a message over a temporary link, in the background.

        Args:
            url: URL of a peer port.
            send: called with the connected link; not called if it does not connect in time.
            refused: called if the address refuses the connection.
        """
        if len(self._send_tasks) >= TEMPORARY_LINKS_MAX * 4:
            return
        task = spawn(self._send_when_connected(url, send, refused))
        self._send_tasks.add(task)
        task.add_done_callback(self._send_tasks.discard)

    def close(self) -> None:
        """Closes all temporary links and drops the waiting messages."""
        for task in self._send_tasks:
            task.cancel()
        for url in list(self._links):
            self._end(url)

    async def _send_when_connected(
        self, url: str, send: Callable[[PeerLink], None], refused: Callable[[], None]
    ) -> None:
        entry = self._links.get(url)
        if entry is None:
            while len(self._links) >= TEMPORARY_LINKS_MAX:
                self._end(next(iter(self._links)))
            entry = self._links[url] = _TemporaryLink(url, self._dial)
        if entry.close_timer is not None:
            entry.close_timer.cancel()
        entry.close_timer = asyncio.get_running_loop().call_later(IDLE_S, self._end, url)
        if await entry.wait_connected():
            send(entry.link)
        elif entry.link.dial_refused:
            refused()

    def _end(self, url: str) -> None:
        entry = self._links.pop(url, None)
        if entry is not None:
            if entry.close_timer is not None:
                entry.close_timer.cancel()
            entry.dialling.cancel()


# -----------------------------------------------------------------------------------------------------------------
# I/O driver for ``bridge.gossip``: feeds it time, randomness and messages, and carries out its effects.
#
# A message uses an existing link to its recipient, or else a temporary one; an immediate response is piggybacked
# on the reply. A message that cannot be sent is dropped, which the protocol tolerates. Gossip does not decide
# ownership or lease expiry.


STATUS_S = 0.5
LEAVE_S = 0.5
"""How long a departing sidecar waits for its leave announcement to spread."""


class GossipTransport(NamedTuple):
    """The transport for gossip messages.

    Attributes:
        links: returns the existing links to peers.
        temporary: dials peers to which no link exists.
        observer: records metrics.
    """

    links: Callable[[], Iterable[PeerLink]]
    temporary: TemporaryLinks
    observer: Observer

    def connected_link(self, member: str) -> PeerLink | None:
        """Returns the connected link to a member, or None."""
        return next((link for link in self.links() if link.member == member), None)

    def link_for(self, send: Send) -> PeerLink | None:
        """Returns the link for a message, by member name or URL. It may be disconnected."""
        return self.connected_link(send.to or "?") or next(
            (link for link in self.links() if link.url == send.url), None
        )


class GossipRunner:
    """Runs one sidecar's gossip protocol. Bound to the running event loop.

    Args:
        me: returns this sidecar's current description; its name and incarnation never change.
        seeds: peer addresses from which to discover other members.
        transport: the transport.
        key_value: the local store.
        now_ms: a monotonic clock.

    Attributes:
        rules: the protocol's state; read-only for callers.
        on_moved: callbacks for a member's change of state.
        on_owner: callbacks for new information about a handoff's owner.
    """

    def __init__(
        self,
        me: Callable[[], MemberStatus],
        seeds: Sequence[str],
        transport: GossipTransport,
        key_value: KeyValue,
        now_ms: Callable[[], int],
    ) -> None:
        self._me, self._transport, self._key_value, self._now_ms = me, transport, key_value, now_ms
        self.rules = Gossip(me(), seeds, now_ms(), _seed())
        self.on_moved: list[Callable[[str, State | None], None]] = []
        self.on_owner: list[Callable[[OwnershipRecord], None]] = []
        self._wakeup = asyncio.Event()
        self._status_due_ms = 0
        self._boot_count = 0
        self._conflicting_session = ""

    async def run_forever(self) -> None:
        """Drives the protocol's timers until cancelled."""
        try:
            while True:
                self._wakeup.clear()
                if self._now_ms() >= self.rules.due_ms:
                    self._tick()
                    await self._store_boot_count()
                await wait_for_event(self._wakeup, max(0.001, (self.rules.due_ms - self._now_ms()) / 1000))
        finally:
            self._transport.temporary.close()

    def on_message(self, member: str, payload: bytes) -> bytes:
        """Handles a member's gossip message and returns the immediate response, or b"" if there is none.

        Raises:
            MalformedGossip: the message is invalid.
            ForeignGossip: the message is addressed to another member.
            PeerUnavailable: the message names a sender other than ``member``.
        """
        value = parse(payload)
        if not isinstance(value, dict) or value.get("from") != member:
            raise PeerUnavailable(f"{member} sent gossip under another member's name")
        self._transport.observer.count("gossip.messages", side="heard")
        return self._carry_out(self.rules.receive(value, self._now_ms(), _seed()), member)

    def announce(self, task: str, fence: Fence, ownership: OwnershipState) -> None:
        """Announces that this sidecar owns a handoff, or no longer does."""
        self.rules.announce(task, fence, ownership)
        self._wakeup.set()

    def owner_of(self, task: str) -> str:
        """Returns the name of a handoff's owner according to gossip, or "". The name may be out of date."""
        record = self.rules.owners.get(task)
        return record.owner if record is not None and record.state is OwnershipState.OWNS else ""

    async def leave(self) -> None:
        """Announces this sidecar's departure, so that peers need not detect it as a failure."""
        self.rules.leave()
        self._wakeup.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                while not self.rules.is_idle:  # noqa: ASYNC110 - ``is_idle`` changes with time, not on an event
                    await asyncio.sleep(0.02)

    def members(self) -> list[tuple[Member, State]]:
        """Returns every known member with its state."""
        return self.rules.members.all()

    def count_members(self, state: State) -> int:
        """Returns the number of members in a state. This sidecar counts as alive."""
        return sum(each is state for _, each in self.members())

    def _tick(self) -> None:
        now = self._now_ms()
        if now >= self._status_due_ms:
            self._status_due_ms = now + int(STATUS_S * 1000)
            self.rules.set_status(self._me())
        self._carry_out(self.rules.tick(now, _seed()))

    def _carry_out(self, effects: Sequence[Effect], requester: str = "") -> bytes:
        response = b""
        for effect in effects:
            match effect:
                case Send() if requester and effect.to == requester and not response:
                    response = write(effect.message)
                case Send():
                    self._send(effect)
                case PersistBootCount(boot_count):
                    self._boot_count = max(self._boot_count, boot_count)
                case NameTaken(session):
                    self._on_name_conflict(session)
                case OwnerChanged(record):
                    for callback in self.on_owner:
                        callback(record)
                case StateChange(name, before, after):
                    self._on_state_change(name, before, after)
        if effects:
            self._wakeup.set()
        return response

    def _send(self, send: Send) -> None:
        self._transport.observer.count("gossip.messages", side="sent")
        payload = write(send.message)
        link = self._transport.link_for(send)
        if link is None:
            if send.url:
                self._transport.temporary.send_to(
                    send.url, partial(self._send_request, payload), partial(self._schedule_refusal, send.seq)
                )
        elif link.connected:
            self._send_request(payload, link)
        elif link.dial_refused:
            self._schedule_refusal(send.seq)

    def _send_request(self, payload: bytes, link: PeerLink) -> None:
        response = link.request(methods.GOSSIP, payload)
        response.add_done_callback(partial(self._on_response, link.member))

    def _on_response(self, member: str, answer: asyncio.Future[bytes]) -> None:
        if answer.cancelled() or answer.exception() is not None or not answer.result():
            return
        try:
            response = self.on_message(member, answer.result())
        except (BridgeError, PeerUnavailable) as error:
            log.debug("invalid gossip reply from %s: %s", member, error)
            return
        if response and (link := self._transport.connected_link(member)) is not None:
            self._send_request(response, link)  # a reply cannot be replied to

    def _schedule_refusal(self, seq: int) -> None:
        if seq:  # deferred, to avoid re-entering the rules
            asyncio.get_running_loop().call_soon(self._on_refusal, seq)

    def _on_refusal(self, seq: int) -> None:
        self._carry_out(self.rules.on_refusal(seq, self._now_ms(), _seed()))

    def _on_state_change(self, name: str, before: State | None, after: State | None) -> None:
        if before is not None:
            record = self.rules.members.get(name)
            by = ", ".join(record.accused.by) if record is not None and record.accused is not None else ""
            descriptions = {
                State.SUSPECT: f"does not answer {by}",
                State.DEAD: "is considered dead",
                State.LEFT: "has left",
            }
            log.info(
                "gossip: %s %s", name, descriptions.get(after, "is there") if after is not None else "is forgotten"
            )
        for listener in self.on_moved:
            listener(name, after)

    def _on_name_conflict(self, session: str) -> None:
        if session != self._conflicting_session:
            self._conflicting_session = session
            log.warning(
                "another sidecar gossips as %s, in session %s: two sidecars have the same name, or a store was "
                "copied",
                self.rules.me.name, session,
            )  # fmt: skip

    async def _store_boot_count(self) -> None:
        """Stores a higher incarnation of this sidecar that peers report, so that the next start exceeds it."""
        if not self._boot_count:
            return
        try:
            stored = await self._key_value.get_value(INCARNATION)
            if stored is None or int(stored) < self._boot_count:
                await self._key_value.put_value(INCARNATION, str(self._boot_count))
            self._boot_count = 0
        except StoreError as error:
            log.debug("could not store the gossip incarnation number yet: %s", error)


def _seed() -> int:
    return random.getrandbits(64)


# -----------------------------------------------------------------------------------------------------------------
# Gossip announcements of the handoffs that this sidecar owns, derived from committed entries.
#
# Most tasks finish before an announcement would be useful. Ownership is therefore announced after a delay, and its
# end only if its start was announced.


AFTER_S = 1.0
SEEN_MAX = 50_000

Announce = Callable[[str, Fence, OwnershipState], None]


class OwnershipAnnouncer:
    """Announces the start and end of this sidecar's ownerships. Bound to the running event loop.

    Args:
        announce: publishes an announcement through gossip.
    """

    def __init__(self, announce: Announce) -> None:
        self._announce = announce
        self._seen: dict[str, tuple[Fence, int]] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._announced: set[str] = set()

    def committed(self, task: str, fence: Fence, log: Sequence[Entry], seq: int) -> None:
        """Updates the announcements after an owned journal was committed up to ``seq``."""
        if task == MEMBERS:
            return
        before = self._seen.pop(task, (fence, 0))
        self._seen[task] = fence, seq
        if len(self._seen) > SEEN_MAX:
            oldest = next(iter(self._seen))
            self._announce_end(oldest, self._seen[oldest][0], OwnershipState.LET_GO)  # it is evicted
        ownership = _last(log[before[1] if before[0] == fence else 0 : seq], fence)
        if ownership is OwnershipState.OWNS:
            self._cancel_timer(task)
            if task in self._announced:  # announced under an earlier fence
                self._announce(task, fence, ownership)
            else:
                self._timers[task] = asyncio.get_running_loop().call_later(
                    AFTER_S, self._announce_start, task, fence
                )
        elif ownership is not None:
            self._announce_end(task, fence, ownership)

    def _announce_end(self, task: str, fence: Fence, ownership: OwnershipState) -> None:
        self._cancel_timer(task)
        del self._seen[task]
        if task in self._announced:
            self._announced.discard(task)
            self._announce(task, fence, ownership)

    def _cancel_timer(self, task: str) -> None:
        if (timer := self._timers.pop(task, None)) is not None:
            timer.cancel()

    def _announce_start(self, task: str, fence: Fence) -> None:
        del self._timers[task]
        self._announced.add(task)
        self._announce(task, fence, OwnershipState.OWNS)


def _last(entries: Sequence[Entry], fence: Fence) -> OwnershipState | None:
    ownership: OwnershipState | None = None
    for entry in entries:
        if entry.kind in TERMINAL:
            return OwnershipState.ENDED
        if entry.kind is Kind.CLAIMED and entry.fence == fence:
            ownership = OwnershipState.OWNS
        elif entry.kind is Kind.ORPHANED:
            ownership = OwnershipState.LET_GO
    return ownership


# -----------------------------------------------------------------------------------------------------------------
# Uses of gossip: a member overview for operators, an owner to try first, and well-timed sweeps.
#
# Any hint may be wrong or missing. The only cost is a detour for a message, a takeover that starts at the next
# sweep, or a stale status page. A hint never shortens a lease or skips a wait.


ROOM, ROOM_STEP = 1_000, 100
"""Nominal capacity, and the step in which it is advertised. It is only for comparison and limits nothing."""

AFTER_MS = 5
OUTBOX_MAX = 500


class GossipDeps(NamedTuple):
    """The parts of a sidecar that gossip reads from or notifies."""

    config: Config
    replication: ReplicationContext
    quorum: QuorumVoter
    sessions: ClusterSessions
    store: ClusterStore
    observer: Observer


class GossipAdapter:
    """Connects the gossip protocol to the rest of the sidecar.

    Args:
        deps: the sidecar's parts.
        links: returns the existing links to peers.
        handshake_config: returns this sidecar's handshake inputs, for new links.
    """

    def __init__(
        self,
        deps: GossipDeps,
        links: Callable[[], Iterable[PeerLink]],
        handshake_config: Callable[[], HandshakeConfig],
    ) -> None:
        self._local, observer = deps, deps.observer
        temporary = TemporaryLinks(
            lambda url, changed: PeerLink(url, handshake_config, observer, on_change=changed)
        )
        transport = GossipTransport(links, temporary, observer)
        self._gossip = GossipRunner(
            self._own_status, deps.config.peer_urls, transport, deps.store, deps.replication.now_ms
        )
        self._gossip.on_moved.append(self._on_state_change)
        self._gossip.on_owner.append(self._on_owner_change)
        self.on_message, self.leave, self.run_forever = (
            self._gossip.on_message, self._gossip.leave, self._gossip.run_forever
        )  # fmt: skip
        deps.replication.committed = OwnershipAnnouncer(self._gossip.announce).committed
        deps.store.gossiped_owner = self._gossip.owner_of

    def _own_status(self) -> MemberStatus:
        """Returns this sidecar's current description for gossip."""
        config, card = self._local.config, self._local.sessions.card
        role = Role.VOTER if not config.join else Role.GATEWAY if config.gateway else Role.STANDBY
        room = max(0, ROOM - len(self._local.quorum.replicators)) // ROOM_STEP * ROOM_STEP
        return MemberStatus(
            card.name, Incarnation(card.incarnation, 0), card.session, role, card.group, card.url, card.peer_url,
            card.ready, card.draining, room if card.ready and not card.draining else 0,
        )  # fmt: skip

    def votes(self, name: str) -> bool:
        """Returns whether gossip lists a sidecar as a voter."""
        member = self._gossip.rules.members.get(name)
        return member is not None and member.status.role is Role.VOTER

    def _on_state_change(self, name: str, after: State | None) -> None:
        """Schedules a sweep for the moment when a suspected member's lease expires, and no earlier."""
        if after is not State.SUSPECT:
            return
        lease = self._local.config.lease
        for row in self._local.sessions.all_sessions():
            wait_ms = lease.ttl_ms + lease.margin_ms - row.age_ms
            if row.name == name and row.evidence is None and wait_ms > 0:
                asyncio.get_running_loop().call_later((wait_ms + AFTER_MS) / 1000, self._local.store.request_sweep)

    def _on_owner_change(self, record: OwnershipRecord) -> None:
        if record.state is OwnershipState.LET_GO:
            self._local.store.refresh_released(record.task)

    def status_report(self) -> Json:
        """Returns the gossip state for the status report."""
        rules = self._gossip.rules
        return {
            "members": [
                {
                    "name": record.name, "state": str(state), "life": record.incarnation.boot_count,
                    "word": record.incarnation.version, "session": record.session, "role": str(record.role),
                    "group": record.group, "ready": record.ready, "draining": record.draining,
                    "capacity": record.capacity, "peer_url": record.peer_url,
                    "accused_by": [*member.accused.by] if member.accused and member.suspected else [],
                }
                for member, state in self._gossip.members()[:OUTBOX_MAX]
                for record in (member.status,)
            ],
            "owners": len(rules.owners.active()),
            "slowness": rules.health_score,
        }  # fmt: skip

    def gauges(self) -> Sequence[Gauge]:
        """Returns the gossip gauges."""
        count, rules = self._gossip.count_members, self._gossip.rules
        rows = (
            ("alive", "members that gossip considers alive, this one included", lambda: count(State.ALIVE)),
            ("suspect", "members that gossip suspects of having failed", lambda: count(State.SUSPECT)),
            ("dead", "members that gossip considers dead", lambda: count(State.DEAD)),
            ("owned", "handoffs whose owner is known by gossip", lambda: len(rules.owners.active())),
            ("slowness", "this sidecar's estimate of its own slowness, 0 to 8", lambda: rules.health_score),
        )
        return [Gauge(f"gossip_{name}", text, value) for name, text, value in rows]
