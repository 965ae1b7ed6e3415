"""Since when each orphan could be taken, as seen from here: so long standbys leave it to those ranked before them.

The failure this prevents: several who claim at once what was given up, because each had heard of it long before
anybody could know that it is so.
"""

from __future__ import annotations

from collections.abc import Collection

from sidecar.runtime.claims import untold
from sidecar.store import HandoffRow


class Orphans:
    """What the last looks have found."""

    def __init__(self) -> None:
        self._since: dict[tuple[str, bool], float] = {}

    def waited_ms(self, row: HandoffRow, now: float) -> int:
        """For how long a handoff is an orphan, from its first look; from its next one once that is committed.

        Args:
            row: as it stands now.
            now: of the sidecar's clock, in seconds.
        """
        return int((now - self._since.setdefault((row.task, row.released and untold(row)), now)) * 1000)

    def keep(self, tasks: Collection[str]) -> None:
        """Forget all others: they are no orphans any more."""
        self._since = {seen: since for seen, since in self._since.items() if seen[0] in tasks}
