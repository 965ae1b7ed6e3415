"""Tracking of the member list versions that apply to a dispatch.

A committed list does not come into force at once, and its predecessor's voters are still consulted for a while,
because a retried message may have been placed by it. This keeps two sidecars with different lists from dispatching
one message twice. ``bridge.placement`` has the rules; this module holds their state: the committed lists, the
version that each voter holds, and the version in force.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from bridge.journal import Entry
from bridge.placement import MemberList, chosen, hidden, in_force, in_question, lists_of, placed
from bridge.voterset import Voters
from sidecar.ports import Clock
from sidecar.records import Json
from sidecar.sections import JournalOptions

SLACK_MS = 60_000
"""Allowance for wall-clock skew, added to the retry window. It at most doubles the window."""


def repeated_s(journal: JournalOptions) -> float:
    """Returns how long a client may retry a message that an older list placed."""
    return max(journal.idempotency_window_s, journal.unacknowledged_s)


class InForce:
    """The committed member lists, and which of them are in force.

    Args:
        clock: wall time, to tell how long ago a list was replaced.
        window_ms: how long clients may retry a message.

    Attributes:
        lists: all committed lists, oldest first.
        version: the newest version known to be in force; 0 for none.
    """

    def __init__(self, clock: Clock, window_ms: int) -> None:
        self.lists: list[MemberList] = []
        self.version = 0
        self._clock, self._window_ms = clock, window_ms + min(window_ms, SLACK_MS)
        self._named_ms: dict[int, int] = {}
        self._held: dict[str, int] = {}

    @property
    def settled(self) -> bool:
        """Whether the newest list is in force."""
        return not self.lists or self.version >= self.lists[-1].version

    @property
    def lacking(self) -> Voters:
        """Members of the previous list not known to hold the newest one; empty once that is in force."""
        if self.settled:
            return ()
        before, newest = self.lists[-2:]
        held = self._held
        return tuple(
            each for each in before.members if held.get(each, 0) < newest.version and each not in newest.lost
        )

    @property
    def repeated(self) -> tuple[int, ...]:
        """Versions of older lists whose voters must still be consulted before a dispatch, to detect retries."""
        return tuple(each.version for each in self._repeated())

    def read(self, entries: Sequence[Entry]) -> None:
        """Loads the lists from the committed entries of the member list's journal."""
        self.lists = lists_of(entries, entries[-1].seq)
        self._named_ms = {entry.seq: entry.at for entry in entries}
        if len(self.lists) == 1:
            self.version = max(self.version, self.lists[0].version)

    def holds(self, voter: str, version: int) -> None:
        """Records the list version that a voter reports holding."""
        self._held[voter] = max(version, self._held.get(voter, 0))

    def look(self) -> bool:
        """Updates ``version`` and returns whether the newest list has just come into force."""
        if self.settled or in_force(in_question(self.lists), self._held)[-1] != self.lists[-1]:
            return False
        self.version = self.lists[-1].version
        return True

    def names(self, task: str) -> Json:
        """Returns the voter fields for this task's ``dispatched`` entry."""
        used = self._order()[-1]
        return {"voters": [*chosen(task, used.members)], "list": used.version}

    def placed(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to claim at if no journal is known. ``dispatched`` names the last set."""
        order, lost = self._order(), self.lists[-1].lost
        named = chosen(task, order[-1].members)
        return (*(each for each in placed(task, order[:-1], lost) if each != named), named)

    def hides(self, said: Sequence[str]) -> bool:
        """Returns whether a journal could be committed although the voters in ``said`` do not know it."""
        return hidden([*self._repeated(), *in_question(self.lists)], said, self.lists[-1].lost)

    def _order(self) -> list[MemberList]:
        newest = self.lists[-1]
        now = [newest] if self.settled else in_force(in_question(self.lists), self._held)
        return [*(each for each in self._repeated() if each not in now), *now]

    def _repeated(self) -> list[MemberList]:
        """Returns the replaced lists that are still within the retry window."""
        now = self._clock.wall_ms()
        after = pairwise(self.lists)
        return [each for each, then in after if now < self._named_ms.get(then.version, 0) + self._window_ms]
