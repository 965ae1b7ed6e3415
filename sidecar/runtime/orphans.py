"""Since when each orphan could be taken, as seen from here: so long standbys leave it to those ranked before them.

The failure this prevents: several who claim at once what was given up, because each had heard of it long before
anybody could know that it is so.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from bridge.recovery import rank
from sidecar.runtime.claims import untold
from sidecar.store import HandoffRow


def own_share_first(rows: Sequence[HandoffRow], standbys: Sequence[str], name: str) -> list[HandoffRow]:
    """The order in which one standby looks at orphans: its share, then those of the others from their far end.

    A dead host's handoffs take longer than any standby waits for another. In one order for all, they would
    contend for each.

    Args:
        rows: what can be claimed.
        standbys: names of the sidecars that could run it.
        name: of the one that looks.
    """
    if name not in standbys:
        return [*rows]
    place = {row.task: rank(standbys, row.task).index(name) for row in rows}
    own = sorted((row for row in rows if not place[row.task]), key=lambda row: row.task)
    others = [row for row in rows if place[row.task]]
    return own + sorted(others, key=lambda row: (-place[row.task], row.task), reverse=True)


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
