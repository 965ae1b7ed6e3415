"""The in-memory form of a ``handoffs`` row, and its conversion to and from the stored columns."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from bridge.gist import TELLING, Gist, folded
from bridge.journal import TERMINAL, Entry, Fence, Kind, Tip
from bridge.push import Standing
from bridge.quorum import VoterView
from bridge.states import State
from sidecar.records import TaskView

COLUMNS = (
    "id, task, promised_n, promised_session, tip_n, tip_session, tip_seq, tip_hash, committed, "
    "granted_n, granted_session, granted_until_ms, granted_boot, terminal_seq, purged, released, "
    "state, due, cancel, waits, shown_seq, push"
)

_NAMES = COLUMNS.split(", ")
_LASTING_FROM, _WAITS = _NAMES.index("terminal_seq"), _NAMES.index("waits")
LASTING = ", ".join(_NAMES[_LASTING_FROM:])
"""The trailing columns of a row. They summarise the handoff for sweeps, and most appends do not change them."""

OVER = 2
NOTHING = Gist()


@dataclass(slots=True)
class Held:
    """One handoff's state as the current write transaction sees it.

    Attributes:
        id: the row id; 0 if there is no row yet.
        task: the task id.
        view: the voter's state.
        terminal_seq: the position of the terminal entry, or 0.
        gist: the summary of the journal that sweeps use.
        shown_seq: the journal position of the stored task view, or 0 if unknown.
        task_view: the task view that this process last wrote, or None if unknown.
        elsewhere: another host is the only voter and continues the journal (see the ``elsewhere`` module).
        lasting: the stored values of the ``LASTING`` columns, or None if there is no row yet.
    """

    id: int
    task: str
    view: VoterView
    terminal_seq: int
    gist: Gist = NOTHING
    shown_seq: int = 0
    task_view: TaskView | None = None
    elsewhere: bool = False
    lasting: tuple[Any, ...] | None = None

    @property
    def let_go(self) -> bool:
        """Whether the owner's release is committed. Until then no other sidecar can continue the handoff."""
        return self.gist.released and self.view.committed >= self.view.tip.seq

    @property
    def waits(self) -> bool:
        """Whether sweeps skip the handoff, because it is at rest or continues on another host."""
        return self.elsewhere or self.rests

    @property
    def over(self) -> bool:
        """Whether the handoff is purged, or has a committed end and no pending push notifications."""
        ended = 0 < self.terminal_seq <= self.view.committed and self.gist.push is not Standing.OWED
        return ended or self.view.purged

    @property
    def rests(self) -> bool:
        """Whether the journal is fully committed and leaves no work or push notification pending."""
        return self.view.committed >= self.view.tip.seq and self.gist.rests


def held_of(row: Sequence[Any], boot: str) -> Held:
    """Builds a ``Held`` from a stored row (all columns, in schema order)."""
    granted = Fence(row[9], row[10]) if row[9] is not None and row[12] == boot else None
    view = VoterView(
        promised=Fence(row[2], row[3]),
        tip=Tip(Fence(row[4], row[5]), row[6], row[7].hex()),
        committed=row[8],
        granted=granted,
        granted_until_ms=row[11] if granted else 0,
        purged=bool(row[14]),
    )
    gist = Gist(State(row[16]), bool(row[17]), bool(row[18]), bool(row[15]), Standing(row[21]))
    held = Held(row[0], row[1], view, row[13], gist, row[20])
    held.elsewhere = bool(row[19]) and not held.rests and not held.over
    held.lasting = tuple(row[_LASTING_FROM : len(_NAMES)])
    return held


def row_of(held: Held, boot: str) -> tuple[Any, ...]:
    """Returns the row to store for a ``Held`` (all columns, in schema order)."""
    view, gist = held.view, held.gist
    granted = view.granted
    return (
        held.id, held.task, *view.promised, *view.tip.fence, view.tip.seq, bytes.fromhex(view.tip.hash),
        view.committed, granted and granted.n, granted and granted.session, view.granted_until_ms,
        granted and boot, held.terminal_seq, view.purged,
        gist.released, gist.state.value, gist.due, gist.cancel, OVER if held.over else held.waits, held.shown_seq,
        gist.push.value,
    )  # fmt: skip


def to_write(held: Held, boot: str) -> tuple[tuple[Any, ...], int]:
    """Returns the row to store and how much of it has changed, and updates ``held.lasting``.

    The level is 0 if no ``LASTING`` column changed, 1 if one did, and 2 if the row is new or ``waits`` changed,
    which also affects the sweep's index.
    """
    row = row_of(held, boot)
    before, held.lasting = held.lasting, row[_LASTING_FROM:]
    if before == held.lasting:
        return row, 0
    return row, 1 if before and before[_WAITS - _LASTING_FROM] == row[_WAITS] else 2


def flatten(base: int, add: Sequence[Entry]) -> tuple[list[Any], list[tuple[int, Kind]]]:
    """Returns the entries' column values in one flat list, and (seq, kind) of those that can change the gist.

    Args:
        base: the ``entries.position`` of the handoff's position 0.
        add: the entries to add.

    Raises:
        ValueError, AttributeError: an entry is malformed.
    """
    flat: list[Any] = []
    telling: list[tuple[int, Kind]] = []
    for seq, fence, kind, at, body_hash, prev, digest, body in add:
        flat += (
            base + seq, fence.n, fence.session, kind.value, at,
            bytes.fromhex(body_hash), bytes.fromhex(prev), bytes.fromhex(digest), body,
        )  # fmt: skip
        if kind in TELLING:
            telling.append((seq, kind))
    return flat, telling


def told(gist: Gist, terminal_seq: int, telling: Sequence[tuple[int, Kind]]) -> tuple[Gist, int]:
    """Returns the gist and the terminal position after applying more entries."""
    ends = (seq for seq, kind in telling if kind in TERMINAL)
    return folded(gist, [kind for _, kind in telling]), terminal_seq or next(ends, 0)
