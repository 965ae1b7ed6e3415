"""The voters of a cluster, and the few values that a member remembers across restarts."""

from __future__ import annotations

import asyncio
from typing import Protocol

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refused
from bridge.consensus.session import Renewal
from bridge.journal import Entry, Tip
from sidecar.base.ports.store import KeyValue
from sidecar.base.records import (
    AppendMetadata,
    SessionCard,
)


class RemoteVoter(Protocol):
    """One of a cluster's voters: this sidecar's own file, or a peer's.

    Requests are delivered and processed in order, because a proof of ownership depends on the renewal sent before
    it. A voter responds only after its write is on disk. Without a response (no connection, a timeout, a failed
    disk), a call raises ``StoreError``. The outcome is then unknown, which is not a refusal.

    Attributes:
        voter: id of the voter's file; a file with another id refuses requests meant for this one.
    """

    @property
    def voter(self) -> str: ...

    async def pre_vote(self, claim: Claim) -> Granted | Refused:
        """Returns the response that this claim would get, without changing anything."""
        ...

    async def claim(self, claim: Claim) -> Granted | Refused: ...

    async def read_prefix(self, task: str, tip: Tip, after: int) -> tuple[Entry, ...] | None:
        """Reads a chunk of the journal that ends in exactly this tip, committed or not; None if it is gone."""
        ...

    def append_soon(self, append: Append, append_metadata: AppendMetadata) -> asyncio.Future[Appended | Refused]:
        """Queues an append before returning. If the future fails, the append may be retried."""
        ...

    async def renew(self, renewal: Renewal, card: SessionCard) -> bool:
        """Renews a session's lease and returns whether this voter accepts the renewal."""
        ...

    async def release(self, renewal: Renewal) -> None:
        """Ends a session, releasing all of its handoffs."""
        ...


class VoterKeyValue(KeyValue, Protocol):
    """A ``KeyValue`` that also exposes its store's voter id (``bridge.consensus.voterid``)."""

    voter_id: str
