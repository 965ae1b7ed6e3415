"""The interface through which the peer port serves requests from other sidecars.

Requests on one connection start in arrival order, so a handler must do any order-sensitive work before its first
``await``. ``append_soon`` never awaits, so that the appends of one frame reach the writer together and share a
disk write. A ``SidecarError`` is returned to the peer by its code and means that the outcome is unknown.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Protocol

from bridge.journal import Entry, Tip
from bridge.quorum import Append, Appended, Claim, Granted, Refused
from bridge.session import Renewal
from sidecar.peers.counting import TaskCount
from sidecar.peers.handshake import Peer
from sidecar.peers.shapes import Page
from sidecar.peers.stands import Begun, Stand
from sidecar.peers.told import Told
from sidecar.records import Caller, HandoffRow, KeyRow, ListQuery, Riders, SessionCard, TaskView


class Handler(Protocol):
    """The operations that a sidecar offers its peers. ``to`` is the target voter's id (``bridge.voterid``)."""

    async def pre_vote(self, peer: Peer, to: str, claim: Claim) -> Granted | Refused:
        """Returns the reply that this claim would get, without changing any state."""
        ...

    async def claim(self, peer: Peer, to: str, claim: Claim) -> Granted | Refused:
        """Grants or refuses a claim."""
        ...

    async def read_prefix(self, peer: Peer, to: str, task: str, tip: Tip, after: int) -> tuple[Entry, ...] | None:
        """Returns the next chunk of the journal prefix that ends exactly at ``tip``, or None if it is gone."""
        ...

    def append_soon(
        self, peer: Peer, to: str, append: Append, riders: Riders
    ) -> asyncio.Future[Appended | Refused]:
        """Queues an append before returning, and returns a future for the result."""
        ...

    async def renew(self, peer: Peer, to: str, renewal: Renewal, card: SessionCard) -> bool:
        """Renews a session's lease and returns whether the voter accepted the renewal."""
        ...

    async def release(self, peer: Peer, to: str, renewal: Renewal) -> None:
        """Releases a session's lease, and with it all its handoffs."""
        ...

    async def deliver(self, peer: Peer, task: str, kind: str, body: bytes) -> bytes:
        """Delivers input to a handoff's owner, which the peer believes to be this sidecar."""
        ...

    async def row(self, peer: Peer, task: str) -> HandoffRow | None:
        """Returns the store's row for a handoff."""
        ...

    async def view(self, peer: Peer, task: str) -> TaskView | None:
        """Returns a task's view."""
        ...

    async def keys(self, peer: Peer, key_hash: str) -> list[KeyRow]:
        """Returns the dispatches recorded under a message key."""
        ...

    async def entries(self, peer: Peer, task: str, after: int, limit: int, bytes_max: int) -> Sequence[Entry]:
        """Returns committed entries after a position; at least one if any exists."""
        ...

    async def list_tasks(self, peer: Peer, query: ListQuery, caller: Caller, body_max: int | None) -> Page:
        """Returns one page of a caller's tasks."""
        ...

    async def count(self, peer: Peer, asked: TaskCount) -> int:
        """Returns this voter's share of the count of a caller's tasks."""
        ...

    async def card(self, peer: Peer, group: str, digest: bytes) -> bytes | None:
        """Returns a group's agent card: None if it matches ``digest``, b"" if none is known here."""
        ...

    async def behind(self, peer: Peer, stands: Sequence[Stand]) -> list[str]:
        """Returns those of the given tasks that this host has committed further."""
        ...

    async def begun(self, peer: Peer, after: int) -> Sequence[Begun]:
        """Returns the handoffs whose local sequence number is above ``after``, oldest first."""
        ...

    async def sessions(self, peer: Peer) -> Sequence[Told]:
        """Returns the sessions that this host knows, including its own."""
        ...

    async def at_work(self, peer: Peer, but_of: Sequence[str], promised: str, after: str) -> Sequence[HandoffRow]:
        """Returns active, committed handoffs with ids above ``after``, except those that ``but_of`` own."""
        ...

    def tail(self, peer: Peer, task: str, after: int) -> AsyncIterator[Sequence[Entry]]:
        """Streams committed entries after a position, existing and future, until the stream is closed."""
        ...

    def news(self, peer: Peer) -> AsyncIterator[str]:
        """Streams change notifications to a non-voter, starting with every topic (``listeners.TOPICS``)."""
        ...

    async def gossip(self, peer: Peer, payload: bytes) -> bytes:
        """Handles a gossip message and returns the response."""
        ...

    async def other(self, peer: Peer, kind: str, payload: bytes) -> bytes:
        """Handles an extension request, identified by ``kind``."""
        ...
