"""Claiming an existing journal: obtain a higher fence, catch up to the granted tip, and commit the claim.

If the journal has advanced since it was read, a binding decided on the old state is not written.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from bridge.a2a.shown import Shown
from bridge.handoff import Handoff
from bridge.journal import Draft, Entry, Fence, Kind, chain
from bridge.jsontext import write
from bridge.quorum import Append, Claim, Granted, Refusal, Refused
from sidecar.failpoints import reach
from sidecar.runtime.beginning import CLAIM_TRIES
from sidecar.runtime.node import Node
from sidecar.runtime.views import Viewer, row_of, told_at, whose


class Known(NamedTuple):
    """A handoff and the complete journal that it was folded from.

    Attributes:
        binding: the ``bound`` entry of a planned new run. It is committed with the claim, unless the journal has
            advanced in the meantime.
    """

    handoff: Handoff
    entries: list[Entry]
    binding: Draft | None = None


class Claimed(NamedTuple):
    """A committed claim and the state that its owner needs. ``bound`` is true if the binding was committed too."""

    handoff: Handoff
    shown: Shown
    viewer: Viewer
    bound: bool


async def claim(node: Node, known: Known, seen: Fence, reason: str) -> Claimed | None:
    """Claims a handoff for this session. Returns None if another session has it or it was never accepted.

    Args:
        node: the sidecar's shared state.
        known: the journal as just read; its handoff is advanced in place.
        seen: the newest fence of an entry that this sidecar has seen (``quorum.Claim``).
        reason: the reason recorded in the ``claimed`` entry.

    Raises:
        StoreError: the claim failed, or its outcome is unknown.
    """
    task, n = known.handoff.task_id, known.handoff.fence.n + 1
    for _ in range(CLAIM_TRIES):
        fence = Fence(n, node.session)
        answer = await node.store.voter.claim(Claim(task, fence, node.session, seen), known.entries)
        if isinstance(answer, Granted):
            reach("claim.granted")
            adopted = await _adopt(node, known, answer)
            return None if adopted is None else await _open(node, adopted, fence, reason)
        if answer.reason is not Refusal.FENCED:
            return None
        n = answer.promised.n + 1
    return None


async def _adopt(node: Node, known: Known, granted: Granted) -> Known | None:
    """Advances the fold to exactly the granted tip. Returns None if it cannot."""
    handoff, tip = known.handoff, granted.tip
    if tip.seq > handoff.tip.seq:
        more = await node.store.voter.read(handoff.task_id, handoff.tip.seq, tip.seq - handoff.tip.seq)
        for entry in more:
            handoff.apply(entry)
        known = Known(handoff, [*known.entries, *more])
    return known if known.entries and (handoff.tip.seq, handoff.tip.hash) == (tip.seq, tip.hash) else None


async def _open(node: Node, known: Known, fence: Fence, reason: str) -> Claimed | None:
    """Commits the ``claimed`` entry. The owner may act only after this commit."""
    handoff, entries, binding = known
    task, tip = handoff.task_id, handoff.tip
    body = {"owner": node.name, "attempt": handoff.attempts, "reason": reason}
    drafts = [Draft(Kind.CLAIMED, write(body)), *([binding] if binding else [])]
    opening = chain(tip, fence, node.clock.wall_ms(), drafts)
    for entry in opening:
        handoff.apply(entry, trusted=True)
    caller, context, fold = whose(handoff, entries)
    view = row_of(handoff, fold, caller, context, told_at(entries))
    reach("claim.before_commit")
    answer = node.store.voter.append_soon(Append(task, fence, tip.seq, tip.hash, opening, tip.seq), view)
    await asyncio.sleep(0)  # lets the append go out to the voters
    shown = Shown.fold(entries)  # overlaps with the disk writes
    if isinstance(await answer, Refused):
        return None
    reach("claim.after_commit")
    viewer = Viewer(fold, caller, context, node.clock, told_at(entries))
    return Claimed(handoff, shown, viewer, bound=binding is not None)
