"""Metadata that an owner sends to voters with its entries: task views, message keys and inbox deletions.

Only the newest committed view is sent, with the first append whose commit position covers it, and it is resent if
that append is lost or refused. Message keys accompany their entries until every voter has those. Inbox rows are
deleted only after the entries that consumed them are committed, because until then the entries could be lost with
the owner.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.quorum import Append
from sidecar.records import NO_RIDERS, KeyRow, Riders, TaskView


class Baggage:
    """The metadata that one owner still has to send to its voters.

    Args:
        own: id of this host's voter, whose store holds the inbox.

    Attributes:
        view: the newest task view that reflects only committed entries.
    """

    def __init__(self, own: str) -> None:
        self.view: TaskView | None = None
        self._own = own
        self._view_seq = 0
        self._ahead: list[tuple[int, TaskView]] = []
        self._sent: dict[str, int] = {}
        self._keys: list[tuple[int, tuple[KeyRow, ...]]] = []
        self._inbox: list[tuple[int, tuple[int, ...]]] = []
        self._committed = 0

    def take(
        self, seq: int, view: TaskView | None, keys: Sequence[KeyRow] = (), inbox: Sequence[int] = ()
    ) -> None:
        """Records the metadata for the entries that end at position ``seq``."""
        if view is not None:
            self._ahead.append((seq, view))
        if keys:
            self._keys.append((seq, tuple(keys)))
        if inbox:
            self._inbox.append((seq, tuple(inbox)))

    def committed(self, seq: int) -> None:
        """Advances the commit position, and ``view`` with it."""
        self._committed = seq
        covered = 0
        for at, view in self._ahead:
            if at > seq:
                break
            covered += 1
            self.view, self._view_seq = view, at
        del self._ahead[:covered]

    def to(self, voter: str, append: Append) -> Riders:
        """Returns the metadata to send to a voter with an append."""
        view = self.view if self._sent.get(voter, 0) < self._view_seq <= append.committed else None
        if view is None and not self._keys and not self._inbox:
            return NO_RIDERS
        if view is not None:
            self._sent[voter] = self._view_seq
        end = append.after_seq + len(append.entries)
        keys = tuple(row for seq, rows in self._keys if append.after_seq < seq <= end for row in rows)
        inbox: tuple[int, ...] = ()
        if voter == self._own:
            inbox = tuple(each for seq, ids in self._inbox if seq <= append.committed for each in ids)
        return Riders(view, self._view_seq if view is not None else 0, keys, inbox)

    def lost(self, voter: str) -> None:
        """Arranges to resend the newest view to a voter whose last append may not have been stored."""
        self._sent.pop(voter, None)

    def arrived(self, riders: Riders) -> None:
        """Forgets the inbox deletions that a voter has acknowledged."""
        if riders.inbox:
            gone = frozenset(riders.inbox)
            self._inbox = [(seq, ids) for seq, ids in self._inbox if not gone.issuperset(ids)]

    @property
    def keys_left(self) -> bool:
        """Whether some voter may still lack message keys."""
        return bool(self._keys)

    def everybody_has(self, seq: int) -> None:
        """Forgets the message keys up to a position that all voters have acknowledged."""
        if self._keys and self._keys[0][0] <= seq:
            self._keys = [each for each in self._keys if each[0] > seq]

    def left(self) -> tuple[int, ...]:
        """Returns and forgets the committed inbox ids; used when this host is not a voter of the handoff."""
        ready = tuple(each for seq, ids in self._inbox if seq <= self._committed for each in ids)
        self._inbox = [each for each in self._inbox if each[0] > self._committed]
        return ready
