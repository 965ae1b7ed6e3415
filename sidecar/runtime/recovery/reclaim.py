"""Claims that start no run: to settle a journal, raise its fence, pass it on, deliver webhooks or change voters.

With several voters, it can happen that no live session knows whether a journal's last entries are committed, or
that a voter has promised the handoff to a session that never claimed it. Only a new claim settles either case.
Without one, a finished or suspended task would appear to run for ever.
"""

from __future__ import annotations

from collections.abc import Callable

from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.push import DeliveryStatus
from bridge.lifecycle.states import State
from bridge.lifecycle.summary import WORKING, at_work
from sidecar.base.ports import Observer, Placement
from sidecar.base.records import HandoffRow
from sidecar.runtime.ownership.registry import OwnerRegistry

LEARN_AFTER_MS = 1_000
"""Delay before a claim that only settles a journal, so that a sidecar that can run the task claims first."""


def has_uncommitted_entries(row: HandoffRow) -> bool:
    """Returns whether the journal has entries that are not known here to be committed."""
    return row.voter.committed < row.voter.tip.seq


def reclaim_after_promise(
    store: Placement, observer: Observer, ownership: OwnerRegistry, retry: Callable[[], None]
) -> list[str]:
    """Abandons and returns the tasks that a voter has promised to another session, which has not claimed them.

    The caller claims them again above the promised fence and reattaches to their runs. The agent is not affected.
    A run that could not be found again would begin twice, so its task is kept until the agent has named it.
    An open call would lose its answer, so its task is kept too. ``retry`` is called when the last one has ended,
    because a poll could miss every pause of a busy agent.
    """

    def may_wait(task: str) -> bool:
        if (owner := ownership.owners.live(task)) is None:
            return False
        if (calls := owner.open_calls) is not None:
            calls.reclaim = retry
        return calls is not None or owner.has_unnamed_run

    tasks = [*store.drop_stale_claims(may_wait)]
    for task in tasks:
        owner = ownership.owners.get(task)
        if owner is not None:
            owner.journal.abandon()
        observer.count("claimed_anew")
    return tasks


async def release_unrunnable(ownership: OwnerRegistry, task: str, reason: str) -> None:
    """Orphans a task that is owned here but cannot run here, so that another sidecar can claim it."""
    owner = await ownership.own(task, reason)
    if owner is not None and not owner.working:
        await owner.hand_over("no_agent_here")


async def claim_to_notify(ownership: OwnerRegistry, row: HandoffRow, handoff: Handoff, reason: str) -> bool:
    """Claims a finished or waiting task that has undelivered webhook events, since only the owner delivers.

    Returns:
        Whether the task needs nothing but that delivery.
    """
    undelivered = handoff.push is not None and handoff.push.standing is DeliveryStatus.PENDING
    active = at_work(handoff.state, due=bool(handoff.due), cancel=handoff.cancel_pending)
    if not undelivered or active in WORKING or active is State.QUEUED:
        return False
    # Any sidecar can post, but a suspended task should be owned by one that can continue it.
    if ownership.is_owner(row) or await ownership.may_run():
        await ownership.own(row.task, reason)
    return True


async def change_voters(store: Placement, observer: Observer, ownership: OwnerRegistry, task: str) -> None:
    """Claims a handoff if possible and writes its new voter set, after a membership change."""
    owner = await ownership.own(task, "members")
    body = store.voter_change(task)
    if owner is not None and body is not None and owner.journal.flowing:
        owner.write([Draft(Kind.VOTERS, write(body))])
        observer.count("moved")
        await owner.journal.written()
