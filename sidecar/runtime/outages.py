"""Lets the work for a run wait out an outage of the store, as the run's commits do.

An error in its place would reach the agent as that of a call, or cost it its conversation.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar, cast

from sidecar.base.errors import StoreError
from sidecar.runtime.agent_state.runs import CALL_WAIT_S
from sidecar.runtime.sessions import OwnLease

T = TypeVar("T")

RETRY_S = 0.25
FAILURES_WHILE_UP = 3
"""After so many failures, each after a renewal, the store is up and the error concerns only this object."""

caller_hung_up: ContextVar[asyncio.Event | None] = ContextVar("caller_hung_up", default=None)
"""Set when the agent gives the current call up. That ends its wait, so that it cannot follow its own retry."""

_REPEATABLE = frozenset({
    "entries", "handoff_row", "handoffs_at_work", "open_handoffs", "view", "list_tasks", "keys", "get_value",
    "put_value", "value_names",
})  # fmt: skip


async def outlast_outage(
    lease: OwnLease, work: Callable[..., Awaitable[T]], *arguments: object, **more: object
) -> T:
    """Repeats an operation of the store for as long as the whole store is down, which the lease shows.

    Raises:
        StoreError: the operation fails although the store is up, or nothing waits for it any more.
    """
    deadline, term, failures = time.monotonic() + CALL_WAIT_S, lease.term, 0
    while True:
        try:
            return await work(*arguments, **more)
        except StoreError as error:
            failures, term = failures + (lease.term is not term), lease.term
            if not error.retryable or failures >= FAILURES_WHILE_UP:
                raise
            await lease.next_renewal(RETRY_S)
            if not _may_wait(lease, deadline):
                raise


async def outlast_lapse(lease: OwnLease) -> bool:
    """Waits until a lapsed lease is renewed. Returns False if it is not."""
    deadline = time.monotonic() + CALL_WAIT_S
    while lease.lapsed:
        await lease.next_renewal(RETRY_S)
        if not _may_wait(lease, deadline):
            return False
    return True


def waiting_out_outages(store: T, lease: OwnLease) -> T:
    """Returns a view of a store whose reads and stored values pass through ``outlast_outage``."""
    return cast("T", _WaitingStore(store, lease))


class _WaitingStore:
    def __init__(self, store: object, lease: OwnLease) -> None:
        self._store, self._lease = store, lease

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._store, name)
        return partial(outlast_outage, self._lease, member) if name in _REPEATABLE else member


def _may_wait(lease: OwnLease, deadline: float) -> bool:
    hung_up = caller_hung_up.get()
    return time.monotonic() < deadline and not lease.superseded and not (hung_up and hung_up.is_set())
