"""Tracking of how long each orphan has been claimable, which staggers the claims of ranked standbys.

The timer restarts when an ``orphaned`` entry is known to be committed. Otherwise standbys that saw the entry long
before its commit would all claim at once.
"""

from __future__ import annotations

from collections.abc import Collection

from sidecar.records import HandoffRow
from sidecar.runtime.claims import untold


class Orphans:
    """The time at which each current orphan was first seen."""

    def __init__(self) -> None:
        self._since: dict[tuple[str, bool], float] = {}

    def waited_ms(self, row: HandoffRow, now: float) -> int:
        """Returns how long a handoff has been seen as an orphan, restarting when its release is committed.

        Args:
            row: the handoff's current row.
            now: the monotonic time in seconds.
        """
        return int((now - self._since.setdefault((row.task, row.released and untold(row)), now)) * 1000)

    def keep(self, tasks: Collection[str]) -> None:
        """Forgets every task not in ``tasks``."""
        self._since = {seen: since for seen, since in self._since.items() if seen[0] in tasks}
