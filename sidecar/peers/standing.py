"""Each voter's replication progress under one fence, and its latest proof of the ownership.

A voter proves the ownership by acknowledging an append at or after this fence's own ``claimed`` entry; earlier
acknowledgements and earlier fences do not count. ``bridge.session`` uses the proofs to decide whether reads are
fresh and effects may start.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bridge.journal import Fence, genesis
from bridge.quorum import Appended, Granted, Refusal, Refused

_REASONS = {each.value: each for each in Refusal}

FENCED_MS = 700
"""How long an owner that a voter has fenced waits before claiming again. A viable rival has won by then."""


class Standing:
    """The voters' replies under one fence.

    Args:
        task: the handoff's task id.
        now_ms: the current time on the sidecar's monotonic clock.

    Attributes:
        opened: position of this fence's ``claimed`` entry; 0 before it is written.
        fenced: the voters that have promised a higher fence, with that fence. They refuse this one.
        held: a voter reports a live owner. If the others are silent, the caller must leave its input for that
            owner or the next.
        given_up: the owner has written ``orphaned`` or ``resolved``. Another sidecar may claim the handoff before
            the owner learns that the entry is committed.
        tip: the reply with the most advanced journal tip so far; informational.
    """

    def __init__(self, task: str, now_ms: int) -> None:
        self.opened = 0
        self.fenced: dict[str, Fence] = {}
        self.held = self.given_up = False
        self.tip: Granted | Refused | None = None
        self._task = task
        self._proven_ms: dict[str, int] = {}
        self._acked: dict[str, int] = {}
        self._knows: dict[str, int] = {}
        self._well_ms = now_ms

    @property
    def proven_ms(self) -> Mapping[str, int]:
        """For each voter, the send time of the latest append that proved the ownership."""
        return self._proven_ms

    def answered(self, voter: str, sent_ms: int, answer: Appended | Granted | Refused) -> None:
        """Records a voter's reply to a request that was sent at ``sent_ms``."""
        if isinstance(answer, Appended):
            self._acked[voter] = max(self._acked.get(voter, 0), answer.seq)
            self._knows[voter] = max(self._knows.get(voter, 0), answer.committed)
            if 0 < self.opened <= answer.seq:
                self._proven_ms[voter] = max(self._proven_ms.get(voter, 0), sent_ms)
            return
        if self.tip is None or (answer.tip.fence, answer.tip.seq) > (self.tip.tip.fence, self.tip.tip.seq):
            self.tip = answer
        if isinstance(answer, Refused):
            if answer.reason is Refusal.FENCED:
                self.fenced[voter] = answer.promised
            self.held |= answer.reason is Refusal.HELD

    def acked(self, voter: str) -> int:
        """Returns the highest position that a voter has acknowledged under this fence."""
        return self._acked.get(voter, 0)

    def behind(self, voters: Sequence[str], end: int) -> bool:
        """Returns whether any voter has not acknowledged position ``end``."""
        return any(self._acked.get(voter, 0) < end for voter in voters)

    def complete(self, voters: Sequence[str], end: int) -> bool:
        """Returns whether every voter has all entries and knows that they are committed.

        After the handoff was given up, a voter that has promised a higher fence need not know: it refuses this
        owner's commit notices and will learn from the next owner.
        """
        untold = [voter for voter in voters if self._knows.get(voter, 0) < end]
        return not self.behind(voters, end) and all(self.given_up and voter in self.fenced for voter in untold)

    def refusal(self, reason: str, promised: Fence) -> Refused:
        """Builds the ``Refused`` that ends this fence, with the most advanced known tip."""
        heard = self.tip
        tip, committed = (heard.tip, heard.committed) if heard is not None else (genesis(self._task), 0)
        # Other reasons count as fenced: a vanished prefix was truncated for a rival, so try a new fence.
        return Refused(_REASONS.get(reason, Refusal.FENCED), promised, tip, committed)

    def hopeless(self, now_ms: int, *, well: bool) -> bool:
        """Returns whether the owner should claim again, above the fence that some voter has promised.

        That voter never accepts this fence again, so its host serves stale data while this owner lives. If the
        other voters are silent too, nothing commits and no read is fresh, so the owner can neither act nor give up
        a hung run. A new claim needs only the voters that reply.

        Args:
            now_ms: the sidecar's clock.
            well: all entries are committed and at every voter, and reads are fresh if the lease is valid.
        """
        if not self.fenced or well:
            self._well_ms = now_ms
        return now_ms - self._well_ms > FENCED_MS
