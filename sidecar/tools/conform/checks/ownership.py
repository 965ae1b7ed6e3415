"""Checks for kinds 1 to 7: a handoff has one owner, under any interleaving of calls and any crash.

To interleave two workers, one is paused before each of its store calls in turn while the other runs to its end.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from sidecar.tools.conform import actors
from sidecar.tools.conform.faults import PausedThread, PauseHook
from sidecar.tools.conform.fixture import PAUSE_POINTS_MAX, TIMEOUT_S, Broken, Fixture, at_every_store_call

OLD, NEW = {"by": "old"}, {"by": "new"}


def contended_claim(at: Fixture) -> None:
    """Races two workers that each claim and complete the same handoff."""
    _race(at, at.open(PauseHook()), at.dispatch_new, at.lib.claim)


def killed_while_claiming(at: Fixture) -> None:
    """Sends SIGKILL before each store call of a claim, for a new handoff and for a dead worker's."""
    left, orphans = [], [at.dispatch_new() for _ in range(PAUSE_POINTS_MAX)]
    at.kill_owner(orphans)
    for begin in (at.dispatch_new, orphans.pop):
        for place in range(1, PAUSE_POINTS_MAX + 1):
            left.append(begin())
            if at.start(actors.die_during_claim, left[-1], place).survived():
                break
    stranded = [each for each in left if not at.succeeds(_finish, at, each)]
    if stranded:
        raise Broken(f"{len(stranded)} of {len(left)} crashes left a handoff that no worker can claim")


def written_late(at: Fixture) -> None:
    """Pauses a worker during a checkpoint or a completion, replaces it, and lets it continue."""
    slow, standby = at.open(halts := PauseHook(), brief=True), at.open(brief=True)

    def begin() -> Any:
        work = at.lib.claim(slow, at.dispatch_new(), "old")
        work.checkpoint(OLD)
        return work

    late = at_every_store_call(begin, lambda work: work.checkpoint({"by": "late"}))
    ends = at_every_store_call(begin, lambda work: work.complete(OLD))
    halts.hang()
    for work, first in [*late[:-1], *ends[:-1]]:
        try:
            new = at.lib.recover(standby, work.handoff, "new", wait_s=TIMEOUT_S)
        except at.lib.REFUSED:  # the completion was written before the pause
            first.finish()
            _one_end(at, work.handoff, old=_done(at, first), new=False)
            continue
        new.checkpoint(NEW)
        first.finish()
        if at.lib.last_checkpoint(at.store, work.handoff) != NEW:
            raise Broken("the previous worker's checkpoint replaced the new owner's")
        ended = at.succeeds(new.complete, NEW)
        _one_end(at, work.handoff, old=(work, first) in ends and _done(at, first), new=ended)


def completed_while_taken_over(at: Fixture) -> None:
    """Lets a hung worker wake up and complete while a standby is in the middle of replacing it."""
    slow, standby = at.open(halts := PauseHook(), brief=True), at.open(PauseHook(), brief=True)

    def begin() -> Any:
        return at.lib.claim(slow, at.dispatch_new(), "old")

    def replace(handoff: str) -> None:
        at.lib.recover(standby, handoff, "new", wait_s=0).complete(NEW)

    canary = begin()
    crossed = [at_every_store_call(begin, lambda work: work.complete(OLD))[:-1] for _ in range(PAUSE_POINTS_MAX)]
    halts.hang()
    at.takes(canary.handoff, at.open(brief=True))
    for place, owners in enumerate(crossed, 1):
        reached = False
        for work, first in owners:
            second = PausedThread(place, replace, work.handoff)
            reached |= second.reached
            first.finish()
            second.finish()
            _one_end(at, work.handoff, old=_done(at, first), new=_done(at, second))
        if not reached:
            break


def polled_by_many(at: Fixture) -> None:
    """Races two standbys for a dead worker's handoff, one running in the middle of the other's claim."""
    slow, orphans = at.open(PauseHook()), [at.dispatch_new() for _ in range(PAUSE_POINTS_MAX + 1)]
    at.kill_owner(orphans)
    at.takes(orphans.pop()).complete(NEW)

    _race(at, slow, orphans.pop, partial(at.lib.recover, wait_s=0))


def released_in_between(at: Fixture) -> None:
    """Releases a handoff, claims it again under the same worker id, and writes through the old context."""
    handoff, other = at.dispatch_new(), at.open()
    old = at.lib.claim(at.store, handoff, "w")
    old.checkpoint(OLD)
    old.release()
    new = at.lib.claim(other, handoff, "w")
    at.refuses("a checkpoint from an owner that had released the handoff", old.checkpoint, {"by": "late"})
    at.refuses("a result from an owner that had released the handoff", old.complete, OLD)
    if at.lib.last_checkpoint(at.store, handoff) != OLD:
        raise Broken("the last checkpoint is not the one that was written last")
    new.complete(NEW)
    _one_end(at, handoff, old=False, new=True)


def named_alike(at: Fixture) -> None:
    """Replaces a hung session by one with the same worker id, then wakes the old session."""
    slow, standby = at.open(halts := PauseHook(), brief=True), at.open(brief=True)
    handoff = at.dispatch_new()
    old = at.lib.tools(at.lib.claim(slow, handoff, "w"))
    halts.hang()
    new = at.lib.tools(at.takes(handoff, standby, "w"))
    new.checkpoint(NEW)
    halts.wake()
    at.refuses("a checkpoint from the previous session", old.checkpoint, OLD)
    at.refuses("a result from the previous session", old.complete, OLD)
    new.complete(NEW)
    _one_end(at, handoff, old=False, new=True)


def _race(at: Fixture, slow: Any, begin: Callable[[], str], claim: Callable[..., Any]) -> None:
    """Claims and completes a handoff before each store call of a slow worker that does the same."""

    def work(store: Any, worker: str, result: object, handoff: str) -> None:
        claim(store, handoff, worker).complete(result)

    for handoff, first in at_every_store_call(begin, partial(work, slow, "old", OLD)):
        second = at.succeeds(work, at.store, "new", NEW, handoff)
        first.finish()
        _one_end(at, handoff, old=_done(at, first), new=second)


def _finish(at: Fixture, handoff: str) -> None:
    at.lib.recover(at.store, handoff, "standby", wait_s=TIMEOUT_S).complete(NEW)


def _done(at: Fixture, thread: PausedThread) -> bool:
    """Returns whether the worker's call succeeded. Raises ``Broken`` if it failed with an untyped error."""
    if thread.refused is not None and not isinstance(thread.refused, at.lib.REFUSED):
        raise Broken(f"a worker got an untyped {type(thread.refused).__name__}: {thread.refused}"[:200])
    return thread.refused is None


def _one_end(at: Fixture, handoff: str, *, old: bool, new: bool) -> None:
    """Checks that at most one worker completed the handoff and that its result is the stored one.

    If neither did, a standby must be able to complete it.
    """
    found = at.state(handoff)
    if old and new:
        raise Broken("two workers ran the handoff and both completions were acknowledged")
    if not old and not new:
        if not at.succeeds(_finish, at, handoff):
            raise Broken(f"the handoff is not completed and no worker can complete it: it is {found['status']}")
        return
    if found["status"] != "completed" or found["result"] != (OLD if old else NEW):
        raise Broken(f"a completion was acknowledged, but the handoff is now {found['status']}: {found['result']}")
