"""Tombstones: the record of a purged handoff, which makes the voter refuse every claim and append for it.

Without a tombstone, a deleted journal would look like a new one, and a late repeat of the message would run the
task again. A handoff may be purged only after its terminal entry is committed. Every later owner's journal then
has that entry, so a single voter's *purged* answer is authoritative.

Each voter purges by its own retention. A voter that missed the end may replace its copy with another voter's
tombstone.
"""

from __future__ import annotations

from typing import NamedTuple

from bridge.consensus.quorum import Refusal, Refused, VoterView
from bridge.journal import Tip


class Tombstone(NamedTuple):
    """The remains of a purged handoff.

    Attributes:
        task: the journal's id.
        tip: fence, position and hash of the journal's last entry.
    """

    task: str
    tip: Tip


def decide_purge(view: VoterView, task: str, terminal_seq: int) -> tuple[VoterView, Tombstone] | None:
    """Decides whether a voter may delete a handoff's entries.

    Args:
        view: the voter's state.
        task: the journal's id.
        terminal_seq: position of the terminal entry in the voter's journal; 0 if there is none.

    Returns:
        The view to store in the transaction that deletes the entries, and the tombstone (the existing one if
        already purged). None if no terminal entry is known to be committed: then nothing may be deleted.
    """
    if view.purged or 0 < terminal_seq <= view.committed:
        return view._replace(granted=None, purged=True), Tombstone(task, view.tip)
    return None


def adopt_tombstone(view: VoterView, tombstone: Tombstone) -> VoterView:
    """Returns the view after adopting another voter's tombstone; delete the entries in the same transaction."""
    if view.purged:
        return view
    tip, promised = tombstone.tip, max(view.promised, tombstone.tip.fence)
    return VoterView(promised, tip, tip.seq, purged=True)


def tombstone_in(task: str, answer: Refused) -> Tombstone | None:
    """Returns the tombstone that a *purged* refusal describes, or None for any other refusal."""
    return Tombstone(task, answer.tip) if answer.reason is Refusal.PURGED else None
