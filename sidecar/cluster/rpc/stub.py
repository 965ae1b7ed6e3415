"""Typed RPC client for one peer: voter operations, reads, deliveries and gossip.

Every method may raise ``PeerUnavailable``, which means that the request's outcome is unknown. Callers must treat
it as neither a refusal nor a success.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refused
from bridge.consensus.session import Renewal
from bridge.journal import Entry, Tip
from bridge.lifecycle.queue import QueuePage, QueueQuery, QueueSize
from sidecar.base.records import (
    NO_METADATA,
    AppendMetadata,
    Caller,
    HandoffRow,
    KeyRow,
    ListQuery,
    SessionCard,
    TaskView,
    ViewPage,
)
from sidecar.cluster.rpc import methods
from sidecar.cluster.rpc.client import RpcClient
from sidecar.cluster.rpc.messages import ReportedSession, TaskCount, TaskPosition, TaskQuery, TaskStart


class PeerLink(RpcClient):
    """RPC client for one peer. ``RpcClient`` manages the connection."""

    def leads_to(self, session: str) -> bool:
        """Returns whether the link is connected to this session."""
        return self.connected and self.peer is not None and self.peer.identity.session == session

    @property
    def member(self) -> str:
        """Name of the sidecar at the other end, "" while there is no connection."""
        return self.peer.identity.member if self.connected and self.peer is not None else ""

    async def pre_vote(self, claim: Claim) -> Granted | Refused:
        """Returns the reply that the peer's voter would give to this claim."""
        return await self.request(methods.PRE_VOTE, (self.voter, claim))

    async def claim(self, claim: Claim) -> Granted | Refused:
        """Claims a handoff at the peer's voter."""
        return await self.request(methods.CLAIM, (self.voter, claim))

    async def read_prefix(self, task: str, tip: Tip, after: int) -> tuple[Entry, ...] | None:
        """Returns the next chunk of the journal prefix that ends exactly at ``tip``, or None if it is gone."""
        return await self.request(methods.READ_PREFIX, (self.voter, task, tip, after))

    def append_soon(
        self, append: Append, append_metadata: AppendMetadata = NO_METADATA
    ) -> asyncio.Future[Appended | Refused]:
        """Sends an append. It is queued before this returns, so appends keep their order."""
        return self.request(methods.APPEND, (self.voter, append, append_metadata))

    async def renew(self, renewal: Renewal, card: SessionCard) -> bool:
        """Renews a session's lease and returns whether the voter accepted the renewal."""
        return await self.request(methods.RENEW, (self.voter, renewal, card))

    async def release(self, renewal: Renewal) -> None:
        """Releases a session's lease."""
        await self.request(methods.RELEASE, (self.voter, renewal))

    async def deliver(self, task: str, kind: str, body: bytes) -> bytes:
        """Delivers a message, a cancellation or notice of a sent response to the peer, the presumed owner."""
        return await self.request(methods.DELIVER, (task, kind, body))

    async def row(self, task: str) -> HandoffRow | None:
        """Returns the peer's row for a handoff."""
        return await self.request(methods.ROW_OF, task)

    async def view(self, task: str) -> TaskView | None:
        """Returns the peer's view of a task."""
        return await self.request(methods.VIEW_OF, task)

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the dispatches that the peer has recorded under a message key."""
        return await self.request(methods.KEYS_OF, key_hash)

    async def entries(self, task: str, after: int = 0, limit: int = 1000, bytes_max: int = 1 << 20) -> list[Entry]:
        """Returns committed entries after a position. Only an empty result, not a short one, marks the end."""
        return await self.request(methods.ENTRIES_OF, (task, after, limit, bytes_max))

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> ViewPage:
        """Returns one page of a caller's tasks from the peer's store."""
        return await self.request(methods.LIST, TaskQuery(query, caller, body_max))

    async def count(self, request: TaskCount) -> int:
        """Returns the peer's share of the count of a caller's tasks."""
        return await self.request(methods.COUNT_OF, request)

    async def card(self, group: str, digest: bytes) -> bytes | None:
        """Returns a group's agent card: None if it matches ``digest``, b"" if the peer has none."""
        return await self.request(methods.CARD, (group, digest))

    async def tasks_ahead(self, positions: Sequence[TaskPosition]) -> list[str]:
        """Returns those of the given tasks that the peer has committed further."""
        return await self.request(methods.BEHIND, [*positions])

    async def tasks_after(self, after: int) -> Sequence[TaskStart]:
        """Returns one page of the peer's handoffs with a sequence number above ``after``, oldest first."""
        return await self.request(methods.TASKS_AFTER, after)

    async def sessions(self) -> list[ReportedSession]:
        """Returns the sessions that the peer knows, including its own."""
        return await self.request(methods.SESSIONS, None)

    async def at_work(self, but_of: Sequence[str], promised: str, after: str = "") -> list[HandoffRow]:
        """Returns one page of the peer's ``Reads.handoffs_at_work``, starting after the task id ``after``."""
        return await self.request(methods.AT_WORK, ([*but_of], promised, after))

    async def queue_page(self, query: QueueQuery) -> QueuePage:
        """Returns the first tasks of some lanes of the queue in the peer's store."""
        return await self.request(methods.QUEUE_PAGE, query)

    async def queue_size(self, group: str) -> QueueSize:
        """Returns the size of a group's queue in the peer's store."""
        return await self.request(methods.QUEUE_SIZE, group)

    def tail(self, task: str, after: int) -> AsyncIterator[list[Entry]]:
        """Streams committed entries after a position, existing and future.

        The peer sends only as fast as the caller consumes. Close the iterator (``aclosing``) to unsubscribe. It
        raises if the connection breaks; the caller can resume at another peer from the last position.
        """
        return self.subscribe(methods.TAIL, (task, after))

    def changes(self) -> AsyncIterator[str]:
        """Streams the peer's change notifications, starting with every topic, until the subscription ends."""
        return self.subscribe(methods.CHANGES, None)

    async def gossip(self, payload: bytes, timeout_s: float | None = None) -> bytes:
        """Sends a gossip message and returns the response."""
        return await self.request(methods.GOSSIP, payload, timeout_s)

    async def call(self, kind: str, payload: bytes, timeout_s: float | None = None) -> bytes:
        """Sends an extension request, which fails if the peer does not know ``kind``."""
        return await self.request(methods.EXTENSION, (kind, payload), timeout_s)


def by_voter(links: Sequence[PeerLink]) -> dict[str, PeerLink]:
    """Indexes links by voter id, preferring a connected link if two lead to the same voter."""
    known = [link for link in links if link.voter and not link.is_self]
    return {link.voter: link for link in sorted(known, key=lambda link: link.connected)}
