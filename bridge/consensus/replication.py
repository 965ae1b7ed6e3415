"""Replication of an owner's journal: tracks each voter's progress and chooses the next append to send.

Appends to an up-to-date voter are pipelined: each new entry is sent at once. A lagging voter gets one bounded
chunk at a time, each after the previous one is acknowledged. Every new committed position is sent even if no entry
follows it, until the voter's answer confirms it; otherwise voters would never learn that a finished task's last
entry is committed. The ``proposer`` module decides when acknowledgements amount to a commit.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from bridge.consensus.catchup import Bounds, chunk
from bridge.consensus.proposal import SendAppend
from bridge.consensus.quorum import Append, Appended, Granted, Refused
from bridge.errors import InvariantViolation
from bridge.journal import Entry, Fence, genesis


@dataclass(slots=True)
class _ReplicaState:
    match_seq: int  # position up to which the voter's journal is assumed to match the owner's
    sent: int  # last position sent; moves back on a resend
    acked: int = 0  # last position acknowledged under this fence
    commit_sent: int = 0  # committed position last sent to the voter
    commit_confirmed: int = 0  # committed position that the voter has confirmed


class ReplicationProgress:
    """The replication progress of one owner's journal at each voter.

    Args:
        task: the journal's id.
        fence: the owner's fence.
        log: the owner's journal, shared with the caller, which appends to it.
        bounds: size limits of one message.
    """

    def __init__(self, task: str, fence: Fence, log: list[Entry], bounds: Bounds) -> None:
        self._task, self._fence, self._log, self._bounds = task, fence, log, bounds
        self._copies: dict[str, _ReplicaState] = {}
        self._cached_append: tuple[tuple[int, int, int], Append] | None = None

    def track(self, voter: str, granted: Granted | None) -> None:
        """Starts tracking a voter afresh. Without a grant, the voter is assumed to have the whole journal."""
        # A wrong assumption costs one refusal.
        meets = len(self._log) if granted is None else self._match_position(granted)
        self._copies[voter] = _ReplicaState(meets, meets)

    def appends_after(self, voters: Iterable[str], before: int, committed: int) -> list[SendAppend]:
        """Returns appends of the entries after ``before`` for the voters that were sent everything up to it."""
        return [self._send(voter, before, committed) for voter in voters if self._copies[voter].sent == before]

    def catch_up(self, voters: Iterable[str], committed: int) -> list[SendAppend]:
        """Returns appends for the voters that lack entries or the committed position, after adoption or loss."""
        end = len(self._log)
        late = [
            each for each in voters if self._copies[each].acked < end or self.confirmed_commit(each) < committed
        ]
        return [self._send(voter, self._from(voter), committed) for voter in late]

    def record_ack(self, voter: str, answer: Appended) -> None:
        """Records a voter's acknowledgement.

        Raises:
            InvariantViolation: the voter acknowledged an entry that this owner did not send.
        """
        known = answer.seq <= len(self._log) and self._hash_at(answer.seq) == answer.hash
        if answer.fence != self._fence or not known:
            raise InvariantViolation(
                f"{self._task}: {voter} acknowledged entry {answer.seq}, which this owner did not write"
            )
        copy = self._copies[voter]
        copy.acked, copy.commit_confirmed = (
            max(copy.acked, answer.seq),
            max(copy.commit_confirmed, answer.committed),
        )
        copy.sent = max(copy.sent, copy.acked)

    def follow_up(self, voters: Iterable[str], committed: int) -> list[SendAppend]:
        """Returns the next chunk for each lagging voter, and the new committed position for the others."""
        return [
            self._send(voter, self._copies[voter].acked, committed)
            for voter in voters
            if self._needs_commit_notice(voter, committed)
        ]

    def gap(self, voter: str, answer: Refused, committed: int) -> SendAppend:
        """Returns an append that restarts a voter that reported a gap from the last position known to match."""
        self._copies[voter].match_seq = self._match_position(answer)
        return self._send(voter, self._from(voter), committed)

    def acked_voters(self, seq: int) -> tuple[str, ...]:
        """Returns the voters that have acknowledged this position under this fence."""
        return tuple(voter for voter, copy in self._copies.items() if copy.acked >= seq)

    def positions(self, above: int) -> list[int]:
        """Returns the voters' acknowledged positions that exceed ``above``, highest first."""
        return sorted({copy.acked for copy in self._copies.values() if copy.acked > above}, reverse=True)

    def confirmed_commit(self, voter: str) -> int:
        """Returns the committed position that this voter has confirmed."""
        copy = self._copies.get(voter)
        return copy.commit_confirmed if copy else 0

    def _needs_commit_notice(self, voter: str, committed: int) -> bool:
        copy = self._copies[voter]
        if copy.acked < copy.sent:
            return False  # an append is in flight; its answer triggers this check again
        if copy.acked < len(self._log):
            return True
        return copy.commit_sent < committed and copy.commit_confirmed < committed

    def _from(self, voter: str) -> int:
        copy = self._copies[voter]
        return max(copy.acked, copy.match_seq)

    def _match_position(self, answer: Granted | Refused) -> int:
        # The voter's tip if that entry is in this journal; else its committed position, on which all journals
        # agree.
        tip, end = answer.tip, len(self._log)
        same = tip.seq <= end and self._hash_at(tip.seq) == tip.hash
        return max(tip.seq if same else 0, min(answer.committed, end))

    def _hash_at(self, seq: int) -> str:
        return self._log[seq - 1].hash if seq else genesis(self._task).hash

    def _send(self, voter: str, after: int, committed: int) -> SendAppend:
        cache_key = after, len(self._log), committed
        if (
            self._cached_append is None or self._cached_append[0] != cache_key
        ):  # up-to-date voters share one cached append
            entries = chunk(self._log, after, self._bounds)
            self._cached_append = (
                cache_key,
                Append(self._task, self._fence, after, self._hash_at(after), entries, committed),
            )
        append, copy = self._cached_append[1], self._copies[voter]
        copy.sent, copy.commit_sent = after + len(append.entries), committed
        return SendAppend(voter, append)
