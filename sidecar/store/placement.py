"""``Placement``, ``ReplicaCache`` and ``Readiness`` (``ports``) for a store that is its handoffs' only voter."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TypeVar

from bridge.journal import Fence
from sidecar.base.records import HandoffRow, Json

T = TypeVar("T")


class SingleVoterPlacement:
    """A stateless base class for stores whose handoffs never move and are always reachable."""

    def names(self, task: str) -> Json:  # noqa: ARG002 - a single store holds every task
        """Returns the fields of a task's ``dispatched`` entry that name its voters."""
        return {"voters": ["self"]}

    def holds(self, task: str) -> bool:  # noqa: ARG002
        """Returns whether this session can keep writing to a handoff it owned without a new claim; here always."""
        return True

    def may_act(self, task: str) -> bool:  # noqa: ARG002
        """Returns whether the voters confirm this session's ownership; here the session's lease says it all."""
        return True

    def is_outbid(self, row: HandoffRow, fence: Fence) -> bool:
        """Returns whether the ownership under ``fence`` has ended because a higher fence was promised."""
        return row.voter.promised > fence

    def drop_stale_claims(self, may_wait: Callable[[str], bool]) -> Sequence[str]:  # noqa: ARG002
        """Returns the handoffs that must be claimed again; always none, since a single store needs no majority."""
        return ()

    def voter_change(self, task: str) -> Json | None:  # noqa: ARG002
        """Returns the entry body that would move an owned handoff to other voters; None if no move is needed."""
        return None

    def let_go(self, task: str) -> None:
        """Tells the store that this sidecar currently has no work for a handoff. A single store ignores it."""

    def unload(self, task: str) -> None:
        """Tells the store to keep no events of an owned task in memory. A single store keeps none."""

    def replica_names(self, task: str, *, all_too: bool = False) -> Collection[str]:  # noqa: ARG002
        """Returns the names of the sidecars that replicate a handoff; empty if all do, unless ``all_too``."""
        return ()

    async def wait_started(self) -> None:
        """Waits until the store can accept tasks; returns at once for a single store."""

    def once_started(self, operation: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Runs an idempotent operation for a client, retrying it after ``wait_started`` if it came too early."""
        return operation()

    async def in_reach(self, task: str) -> None:
        """Checks that a handoff can be written now. A single store passes; others may raise StoreUnavailable."""
