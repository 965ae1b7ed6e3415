"""Gossip announcements of the handoffs that this sidecar owns, derived from committed entries.

Most tasks finish before an announcement would be useful. Ownership is therefore announced after a delay, and its
end only if its start was announced.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from bridge.gossip.owners import Tenure
from bridge.journal import TERMINAL, Entry, Fence, Kind
from bridge.placement import MEMBERS

AFTER_S = 1.0
SEEN_MAX = 50_000

Announce = Callable[[str, Fence, Tenure], None]


class Tenures:
    """Announces the start and end of this sidecar's ownerships. Bound to the running event loop.

    Args:
        announce: publishes an announcement through gossip.
    """

    def __init__(self, announce: Announce) -> None:
        self._announce = announce
        self._seen: dict[str, tuple[Fence, int]] = {}
        self._soon: dict[str, asyncio.TimerHandle] = {}
        self._told: set[str] = set()

    def committed(self, task: str, fence: Fence, log: Sequence[Entry], seq: int) -> None:
        """Updates the announcements after an owned journal was committed up to ``seq``."""
        if task == MEMBERS:
            return
        before = self._seen.pop(task, (fence, 0))
        self._seen[task] = fence, seq
        if len(self._seen) > SEEN_MAX:
            oldest = next(iter(self._seen))
            self._over(oldest, self._seen[oldest][0], Tenure.LET_GO)  # evicted: announce its end now
        tenure = _last(log[before[1] if before[0] == fence else 0 : seq], fence)
        if tenure is Tenure.OWNS:
            self._hold(task)
            if task in self._told:  # announced under an earlier fence
                self._announce(task, fence, tenure)
            else:
                self._soon[task] = asyncio.get_running_loop().call_later(AFTER_S, self._owns, task, fence)
        elif tenure is not None:
            self._over(task, fence, tenure)

    def _over(self, task: str, fence: Fence, tenure: Tenure) -> None:
        self._hold(task)
        del self._seen[task]
        if task in self._told:
            self._told.discard(task)
            self._announce(task, fence, tenure)

    def _hold(self, task: str) -> None:
        if (timer := self._soon.pop(task, None)) is not None:
            timer.cancel()

    def _owns(self, task: str, fence: Fence) -> None:
        del self._soon[task]
        self._told.add(task)
        self._announce(task, fence, Tenure.OWNS)


def _last(entries: Sequence[Entry], fence: Fence) -> Tenure | None:
    tenure: Tenure | None = None
    for entry in entries:
        if entry.kind in TERMINAL:
            return Tenure.ENDED
        if entry.kind is Kind.CLAIMED and entry.fence == fence:
            tenure = Tenure.OWNS
        elif entry.kind is Kind.ORPHANED:
            tenure = Tenure.LET_GO
    return tenure
