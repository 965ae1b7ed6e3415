"""Flow control and retry state from one owner to one voter.

Appends are pipelined up to a window. An append that exceeds the window or fails is dropped instead of queued, so a
slow voter costs no memory; once nothing is in flight, the proposer resends from the voter's position. A gap
refusal is deferred until then too, because every append behind a gap is refused and each would start its own
catch-up. Retries back off exponentially.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from bridge.quorum import Append, Refused

WINDOW_BYTES = 1 << 20
WINDOW_APPENDS = 512
KEPT_BYTES, ENTRY_BYTES = 64 << 10, 256
PAUSE_FIRST_S, PAUSE_NEEDED_S, PAUSE_MOST_S = 0.04, 0.4, 2.0


def size_of(append: Append) -> int:
    """Returns the approximate size of an append on the wire, in bytes."""
    return ENTRY_BYTES + sum([ENTRY_BYTES + len(entry.body or b"") for entry in append.entries])


@dataclass(slots=True)
class Way:
    """One owner's sending state for one voter.

    Attributes:
        appends, size: number and bytes of the appends in flight.
        asked: number of other requests in flight.
        stale: an append that the proposer believes to be sent was dropped or lost.
        failing: the last request got no reply.
        again_at: earliest time for a retry, on the event loop's clock.
        gap: the last gap refusal, not yet passed to the proposer.
        word: a pending commit notice, sent soon unless an entry carries it first.
        proving: the voter needs an append as proof of ownership, even if it lacks no entries.
        spare: the voter's last append was committed without its acknowledgement.
        kept: appends held back for the next commit notice, merged into one. They count as in flight.
    """

    appends: int = 0
    size: int = 0
    asked: int = 0
    stale: bool = False
    failing: bool = False
    again_at: float = 0.0
    gap: Refused | None = None
    word: Append | None = None
    proving: bool = False
    spare: bool = False
    kept: Append | None = None
    _kept_bytes: int = 0
    _pause: float = 0.0

    @property
    def idle(self) -> bool:
        """Whether nothing is in flight."""
        return not self.appends and not self.asked and self.kept is None

    @property
    def full(self) -> bool:
        """Whether pipelining must pause, because the window is full or an append was lost."""
        return self.stale or self.appends >= WINDOW_APPENDS or self.size >= WINDOW_BYTES

    @property
    def wants(self) -> bool:
        """Whether the voter needs a retry or a proof and nothing is in flight."""
        return (self.stale or self.failing or self.proving) and self.idle

    def has_room_for(self, append: Append) -> bool:
        """Returns whether an append can be merged into the held-back one."""
        kept = self.kept
        follows = kept is not None and kept.after_seq + len(kept.entries) == append.after_seq
        return follows and self._kept_bytes + size_of(append) <= KEPT_BYTES

    def keep(self, append: Append) -> None:
        """Holds an append back, merging it into ``kept``. If ``kept`` is set, ``has_room_for`` must be true."""
        if self.kept is None:
            self.kept, self._kept_bytes = append, 0
        else:
            self.kept = replace(self.kept, entries=[*self.kept.entries, *append.entries])
        self._kept_bytes += size_of(append)
        self.word = None

    def failed(self, now: float, *, needed: bool) -> None:
        """Records a request that got no reply, and doubles the backoff.

        Args:
            now: the event loop's time.
            needed: entries are uncommitted and may need this voter, so the backoff has a lower cap.
        """
        self.stale = self.failing = True
        self._pause = min(max(PAUSE_FIRST_S, 2 * self._pause), PAUSE_NEEDED_S if needed else PAUSE_MOST_S)
        self.again_at = now + self._pause * random.uniform(0.75, 1.25)  # noqa: S311 - jitter, not cryptography

    def answered(self) -> None:
        """Clears the failure state after a reply."""
        if self._pause:
            self.failing, self._pause, self.again_at = False, 0.0, 0.0

    def hasten(self) -> None:
        """Resets the backoff, because the voter is reported to be back."""
        self._pause = self.again_at = 0.0
