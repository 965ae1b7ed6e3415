"""The handler of peers' requests: it votes, serves reads from the local store and delivers input to owners.

Peers can read only what the store's normal reads expose, and can write to journals only through the local voter.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from hashlib import sha256
from typing import TypeVar

from bridge.consensus.placement import MEMBERS
from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.consensus.session import Renewal
from bridge.journal import Entry, Tip
from sidecar.base.errors import PeerUnavailable
from sidecar.base.ports import Observer
from sidecar.base.records import HandoffRow, SessionCard
from sidecar.base.util.background import failed_future
from sidecar.base.util.caches import BoundedDict
from sidecar.cluster.connections import CLUSTER_ID, ID_SHOWN
from sidecar.cluster.reads.routing import count
from sidecar.cluster.rpc import methods
from sidecar.cluster.rpc.messages import BEHIND_MAX, ROWS_MAX, ReportedSession, TaskPosition, sessions_to_report
from sidecar.cluster.rpc.server import Handlers
from sidecar.cluster.store import ClusterStore
from sidecar.cluster.transport.handshake import Peer
from sidecar.runtime.agent_state.cards import group_card_key
from sidecar.store.sqlite.queries import committed_handoffs_page, committed_positions
from sidecar.store.sqlite.voter import LocalVoter

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Reporting of requests from misconfigured peers: counted every time, logged once per peer session.
#
# The voter itself refuses requests meant for another voter or placed by another list version. Another cluster's
# member list is rejected here, before it reaches the voter: it conflicts with committed entries and would force
# the voter to stop.


T = TypeVar("T")

LOGGED_MAX = 256
_EXPLANATIONS = {
    Refusal.UNKNOWN_VOTER: (
        "addressed a voter other than this one, {mine}: the store file at this address was replaced"
    ),
    Refusal.MISPLACED: "places tasks by a different version of the member list than this sidecar has",
}


class MisconfigurationDetector:
    """Detects, counts and logs requests from misconfigured peers.

    Args:
        voter: id of this sidecar's voter.
        cluster: returns the cluster id, or "" while it is unknown.
        observer: records metrics.
    """

    def __init__(self, voter: str, cluster: Callable[[], str], observer: Observer) -> None:
        self._voter, self._cluster, self._observer = voter, cluster, observer
        self._logged = BoundedDict[tuple[str, str], None](LOGGED_MAX)

    def foreign(self, peer: Peer, append: Append) -> asyncio.Future[Appended | Refused] | None:
        """Returns a failed future if the append starts another cluster's member list, otherwise None."""
        first = append.entries[0] if append.entries and append.task == MEMBERS else None
        own_cluster = self._cluster()
        if first is None or first.seq != 1 or not own_cluster or first.hash[:CLUSTER_ID] == own_cluster:
            return None
        peer_cluster = first.hash[:ID_SHOWN]
        self._log_once(
            peer,
            "cluster",
            f"sent the member list of cluster {peer_cluster}, but this is cluster {own_cluster[:ID_SHOWN]}",
        )
        return failed_future(PeerUnavailable("member list refused: it belongs to another cluster"))

    def on_append_done(self, peer: Peer, done: asyncio.Future[Appended | Refused]) -> None:
        """Inspects the voter's reply to a finished append."""
        if not done.cancelled() and done.exception() is None:
            self.check_reply(peer, done.result())

    def check_reply(self, peer: Peer, answer: T) -> T:
        """Reports the voter's reply if it indicates a misconfigured peer, and returns it unchanged."""
        if isinstance(answer, Refused) and answer.reason in _EXPLANATIONS:
            self._log_once(
                peer, str(answer.reason), _EXPLANATIONS[answer.reason].format(mine=self._voter[:ID_SHOWN])
            )
        return answer

    def _log_once(self, peer: Peer, code: str, explanation: str) -> None:
        self._observer.count("peers.unfit", code=code)
        log_key = peer.identity.session, code
        if log_key in self._logged:
            return
        self._logged[log_key] = None
        log.warning(
            "peer %s at %s %s; it is refused", peer.identity.member, peer.address, explanation, extra={"why": code}
        )


# -----------------------------------------------------------------------------------------------------------------
# The request handler.


TAIL_ENTRIES = 500
TAIL_BYTES = 1 << 20

Deliver = Callable[[str, str, bytes], Awaitable[int]]
Orders = Mapping[str, Callable[[bytes], Awaitable[bytes | None]]]
"""Handlers for the orders that a peer may send, by name. Each takes the payload."""
Gossips = Callable[[str, bytes], bytes]


class PeerService:
    """Serves peers' requests from the local voter and store. ``stub.PeerLink`` describes the requests.

    Args:
        voter: the local voter.
        store: the node's store. Only its local part is read; requests are never passed on to other peers.
        deliver: passes input to a local owner (``InboxConsumer.accept_forwarded``).
        misconfig_detector: reports requests from misconfigured peers.
        orders: handlers for peers' extension requests, by kind.
        gossip: handles a member's gossip message and returns the response; None if gossip is off.
    """

    def __init__(
        self, voter: LocalVoter, store: ClusterStore, deliver: Deliver,
        misconfig_detector: MisconfigurationDetector, orders: Orders, gossip: Gossips | None,
    ) -> None:  # fmt: skip
        self._voter, self._to_owner, self._to_gossip = voter, deliver, gossip
        self._misconfig_detector, self._orders = misconfig_detector, orders
        self._store, self._sessions = store.local, store.sessions
        self._waiting: dict[str, list[asyncio.Event]] = {}
        store.on_change(self._on_commit)

    def handlers(self, changes: Callable[[str], AsyncIterator[str]]) -> Handlers:
        """Returns the peer port's handlers. ``changes`` streams the change notifications for a session."""
        handlers, store = Handlers(self._append_soon), self._store
        handlers.add_call(methods.PRE_VOTE, self._pre_vote)
        handlers.add_call(methods.CLAIM, self._claim)
        handlers.add_call(methods.READ_PREFIX, self._read_prefix)
        handlers.add_call(methods.RENEW, self._renew)
        handlers.add_call(methods.RELEASE, self._release)
        handlers.add_call(methods.DELIVER, self._deliver)
        handlers.add_call(methods.ROW_OF, lambda _, task: store.handoff_row(task))
        handlers.add_call(methods.VIEW_OF, lambda _, task: store.view(task))
        handlers.add_call(methods.KEYS_OF, lambda _, key_hash: store.keys(key_hash))
        handlers.add_call(methods.ENTRIES_OF, lambda _, request: store.entries(*request))
        handlers.add_call(methods.LIST, lambda _, request: store.list_tasks(*request))
        handlers.add_call(methods.COUNT_OF, lambda _, request: count(store, request, store.voter_id))
        handlers.add_call(methods.CARD, lambda _, request: self._card(*request))
        handlers.add_call(methods.BEHIND, lambda _, positions: self._tasks_ahead(positions))
        handlers.add_call(methods.TASKS_AFTER, lambda _, after: committed_handoffs_page(store, after, BEHIND_MAX))
        handlers.add_call(methods.SESSIONS, lambda *_: self._reported_sessions())
        handlers.add_call(methods.AT_WORK, lambda _, request: self._at_work(*request))
        handlers.add_call(methods.QUEUE_PAGE, lambda _, query: store.queue_page(query))
        handlers.add_call(methods.QUEUE_SIZE, lambda _, group: store.queue_size(group))
        handlers.add_call(methods.GOSSIP, self._gossip)
        handlers.add_call(methods.EXTENSION, lambda _, request: self._extension(*request))
        handlers.add_stream(methods.TAIL, lambda _, request: self._tail(*request))
        handlers.add_stream(methods.CHANGES, lambda peer, _: changes(peer.identity.session))
        return handlers

    async def _pre_vote(self, peer: Peer, request: tuple[str, Claim]) -> Granted | Refused:
        to, claim = request
        return self._misconfig_detector.check_reply(peer, await self._voter.pre_vote(claim, recipient=to))

    async def _claim(self, peer: Peer, request: tuple[str, Claim]) -> Granted | Refused:
        to, claim = request
        return self._misconfig_detector.check_reply(peer, await self._voter.claim(claim, recipient=to))

    async def _read_prefix(self, _: Peer, request: tuple[str, str, Tip, int]) -> tuple[Entry, ...] | None:
        to, task, tip, after = request
        return await self._voter.read_prefix(task, tip, after, recipient=to)

    def _append_soon(self, peer: Peer, request: methods.AppendRequest) -> asyncio.Future[Appended | Refused]:
        """Queues a peer's append at the local voter, unless it carries another cluster's member list."""
        to, append, append_metadata = request
        if (foreign := self._misconfig_detector.foreign(peer, append)) is not None:
            return foreign
        answer = self._voter.append_soon(append, append_metadata, recipient=to)
        answer.add_done_callback(lambda done: self._misconfig_detector.on_append_done(peer, done))
        return answer

    async def _renew(self, peer: Peer, request: tuple[str, Renewal, SessionCard]) -> bool:
        """Renews a lease and returns whether the local voter accepted. A peer may renew only its own session."""
        to, renewal, card = request
        if not renewal.session == card.session == peer.identity.session:
            return False
        return await self._voter.renew(renewal, card, recipient=to)

    async def _release(self, peer: Peer, request: tuple[str, Renewal]) -> None:
        _, renewal = request
        if renewal.session == peer.identity.session:
            await self._voter.release(renewal)

    async def _deliver(self, _: Peer, request: tuple[str, str, bytes]) -> bytes:
        """Delivers input to the local owner and returns the resulting journal position in decimal digits."""
        return b"%d" % await self._to_owner(*request)

    async def _card(self, group: str, digest: bytes) -> bytes | None:
        """Returns the last stored card (``CardStore.save``), or None if it matches ``digest``."""
        card = (await self._store.get_value(group_card_key(group)) or "").encode()
        return card if not card or sha256(card).digest() != digest else None

    async def _tasks_ahead(self, positions: Sequence[TaskPosition]) -> list[str]:
        known = await committed_positions(self._store, [task for task, _ in positions])
        return [task for task, seq in positions if known.get(task, 0) > seq]

    async def _reported_sessions(self) -> list[ReportedSession]:
        return sessions_to_report(await self._sessions.list())

    async def _at_work(self, but_of: Sequence[str], promised: str, after: str) -> list[HandoffRow]:
        """Returns one page of active local handoffs, leaving out those with nothing committed here."""
        rows = await self._store.handoffs_at_work(but_of, promised)
        return [row for row in rows if row.voter.committed and row.task > after][:ROWS_MAX]

    async def _tail(self, task: str, after: int) -> AsyncIterator[list[Entry]]:
        """Streams committed entries after a position, existing and future."""
        changed = asyncio.Event()
        waiting = self._waiting.setdefault(task, [])
        waiting.append(changed)
        try:
            while True:
                changed.clear()
                while more := await self._store.latest(task, after, TAIL_ENTRIES, TAIL_BYTES):
                    after = more[-1].seq
                    yield more
                await changed.wait()
        finally:
            waiting.remove(changed)
            if not waiting:
                self._waiting.pop(task, None)

    def _on_commit(self, tasks: frozenset[str] | None, _: bool) -> None:
        for task in list(self._waiting) if tasks is None else tasks:
            for changed in self._waiting.get(task, ()):
                changed.set()

    async def _gossip(self, peer: Peer, payload: bytes) -> bytes:
        if self._to_gossip is None:
            raise PeerUnavailable("this sidecar does not gossip")
        return self._to_gossip(peer.identity.member, payload)

    async def _extension(self, kind: str, payload: bytes) -> bytes:
        if kind not in self._orders:
            raise PeerUnavailable(f"this sidecar does not support {kind}")
        return await self._orders[kind](payload) or b""
