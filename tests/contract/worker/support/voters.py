"""Third-party stores for ``dhp-conform``: a correct one and a faulty one."""

from __future__ import annotations

import time
from typing import ClassVar

from bridge.consensus.quorum import Append, Appended, Claim, Refused
from sidecar.base.records import TaskView
from tests.contract.worker.support.memory import MemoryVoter, SharedState

SHELF, CARELESS = SharedState(), SharedState()
TTL_MS = 3000


class Lapsing(MemoryVoter):
    """A voter that treats a session as dead once it has not renewed in time."""

    heard_at: ClassVar[dict[str, float]] = {}

    def __init__(self) -> None:
        super().__init__(SHELF)
        self.ttl_ms = TTL_MS
        self.renew()

    def renew(self) -> bool:
        self.heard_at[self.session] = time.monotonic()
        return super().renew()

    def gone(self, session: str) -> str:
        if time.monotonic() - self.heard_at[session] > TTL_MS / 1000:
            SHELF.dead.setdefault(session, "expired")
        return super().gone(session)

    def claim(self, claim: Claim, append: Append, view: TaskView | None = None) -> Appended | Refused:
        for session in [*self.heard_at]:
            self.gone(session)
        return super().claim(claim, append, view)


def careful() -> MemoryVoter:
    """One more process at a store in memory."""
    return Lapsing()


def careless() -> MemoryVoter:
    """Return another process on a store that treats every session as dead."""
    voter = MemoryVoter(CARELESS)
    voter.die()
    return voter
