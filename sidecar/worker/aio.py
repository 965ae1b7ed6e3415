"""The asyncio version of the worker API. Each call runs its blocking counterpart in a thread.

Behaviour and exceptions are those of the same name in ``sidecar.worker``. Concurrent calls share a disk write.
Example::

    from sidecar.worker import Store, aio

    handoff = await aio.dispatch(store, task_kind="count", inputs={"target": 50})
    async with aio.claim(store, handoff, worker_id="w1") as work:
        await work.checkpoint({"n": 1})
        await work.complete({"counted": 50})
"""

from __future__ import annotations

from asyncio import to_thread
from collections.abc import Callable, Generator
from functools import partial
from inspect import isawaitable
from types import TracebackType
from typing import Any

from sidecar.worker import approval, claims, intents, queries, transfer
from sidecar.worker.adapters import SqlEffect
from sidecar.worker.context import TaskContext
from sidecar.worker.effects import Effect, check
from sidecar.worker.ledger import NOT_DONE
from sidecar.worker.queries import Status
from sidecar.worker.store import Store
from sidecar.worker.threads import apart


async def dispatch(store: Store, task_kind: str, *given: Any, **named: Any) -> str:
    """See ``sidecar.worker.dispatch``."""
    return await to_thread(intents.dispatch, store, task_kind, *given, **named)


def claim(store: Store, handoff: str, worker_id: str, *, stall_s: float | None = None) -> Claiming:
    """See ``sidecar.worker.claim``: await it, or use it in an ``async with`` statement."""
    return Claiming(claims.claim, store, handoff, worker_id, stall_s=stall_s)


def recover(
    store: Store, handoff: str, worker_id: str, *, wait_s: float = 0.0, stall_s: float | None = None
) -> Claiming:
    """See ``sidecar.worker.recover``: await it, or use it in an ``async with`` statement."""
    return Claiming(claims.recover, store, handoff, worker_id, wait_s=wait_s, stall_s=stall_s)


def resume(store: Store, handoff: str | bytes, worker_id: str, *, stall_s: float | None = None) -> Claiming:
    """See ``sidecar.worker.resume``: await it, or use it in an ``async with`` statement."""
    return Claiming(transfer.resume, store, handoff, worker_id, stall_s=stall_s)


async def export(store: Store, handoff: str) -> bytes:
    """See ``sidecar.worker.export``."""
    return await to_thread(transfer.export, store, handoff)


async def receive(store: Store, exported: bytes) -> str:
    """See ``sidecar.worker.receive``."""
    return await to_thread(transfer.receive, store, exported)


async def approve(store: Store, handoff: str, approver: str, request: str) -> None:
    """See ``sidecar.worker.approve``."""
    await to_thread(approval.approve, store, handoff, approver, request)


async def deny(store: Store, handoff: str, approver: str, request: str) -> None:
    """See ``sidecar.worker.deny``."""
    await to_thread(approval.deny, store, handoff, approver, request)


async def last_checkpoint(store: Store, handoff: str) -> Any:
    """See ``sidecar.worker.last_checkpoint``."""
    return await to_thread(queries.last_checkpoint, store, handoff)


async def status(store: Store, handoff: str) -> Status:
    """See ``sidecar.worker.status``."""
    return await to_thread(queries.status, store, handoff)


Call = Callable[[str], Any]


async def _called(call: Call, key: str) -> Any:
    found = await apart(partial(call, key))
    return await found if isawaitable(found) else found


class AsyncTaskContext:
    """An asyncio wrapper around ``TaskContext``. Members that do not touch the store need no ``await``.

    Attributes:
        blocking: the wrapped context.
    """

    def __init__(self, blocking: TaskContext) -> None:
        self.blocking = blocking

    @property
    def handoff(self) -> str:
        """See ``TaskContext``."""
        return self.blocking.handoff

    @property
    def worker_id(self) -> str:
        """See ``TaskContext``."""
        return self.blocking.worker_id

    @property
    def fence(self) -> int:
        """See ``TaskContext``."""
        return self.blocking.fence

    @property
    def kind(self) -> str:
        """See ``TaskContext.kind``."""
        return self.blocking.kind

    @property
    def inputs(self) -> Any:
        """See ``TaskContext.inputs``."""
        return self.blocking.inputs

    @property
    def attempt(self) -> int:
        """See ``TaskContext.attempt``."""
        return self.blocking.attempt

    @property
    def last_checkpoint(self) -> Any:
        """See ``TaskContext.last_checkpoint``."""
        return self.blocking.last_checkpoint

    async def checkpoint(self, state: Any) -> int:
        """See ``TaskContext.checkpoint``."""
        return await to_thread(self.blocking.checkpoint, state)

    async def effect(
        self,
        step: str,
        call: Call,
        *,
        key: str | None = None,
        reconcile: Call | None = None,
        checkpoint: Callable[[Any], Any] | None = None,
    ) -> Any:
        """See ``TaskContext.effect``; coroutine functions are awaited, others called in a thread."""
        check(call, reconcile, checkpoint, awaited=True)
        if isinstance(call, SqlEffect):
            await apart(call.check)
        with await apart(partial(Effect, self.blocking.hold, step, key), Effect.__exit__) as effect:
            if effect.known:
                return await to_thread(effect.taken, checkpoint)
            if effect.open:
                ask = reconcile or getattr(call, "reconcile", None)
                found = await (to_thread(effect.review) if ask is None else _called(ask, effect.key))
                if found is not NOT_DONE:
                    return await to_thread(effect.done, found, checkpoint)
            await to_thread(effect.intend)
            return await to_thread(effect.done, await _called(call, effect.key), checkpoint)

    async def suspend(self, reason: str = "") -> bytes:
        """See ``TaskContext.suspend``."""
        return await to_thread(self.blocking.suspend, reason)

    async def require_approval(
        self, action: str, details: Any = None, *, action_class: str | None = None, wait_s: float = 300.0
    ) -> None:
        """See ``TaskContext.require_approval``."""
        asked = self.blocking.require_approval
        await apart(partial(asked, action, details, action_class=action_class, wait_s=wait_s))

    async def require_capability(self, domain: str, resource: str) -> None:
        """See ``TaskContext.require_capability``."""
        await to_thread(self.blocking.require_capability, domain, resource)

    async def heartbeat(self) -> None:
        """See ``TaskContext.heartbeat``."""
        await to_thread(self.blocking.heartbeat)

    async def note_step(self, count: int = 1) -> None:
        """See ``TaskContext.note_step``."""
        await to_thread(self.blocking.note_step, count)

    async def note_spend(self, usd: float) -> None:
        """See ``TaskContext.note_spend``."""
        await to_thread(self.blocking.note_spend, usd)

    def note_activity(self) -> None:
        """See ``TaskContext.note_activity``."""
        self.blocking.note_activity()

    async def complete(self, result: Any) -> None:
        """See ``TaskContext.complete``."""
        await to_thread(self.blocking.complete, result)

    async def fail(self, reason: str) -> None:
        """See ``TaskContext.fail``."""
        await to_thread(self.blocking.fail, reason)

    async def release(self, reason: str = "") -> None:
        """See ``TaskContext.release``."""
        await to_thread(self.blocking.release, reason)


class Claiming:
    """A pending claim, which is made when this object is awaited or entered with ``async with``."""

    def __init__(self, claim: Any, *given: Any, **named: Any) -> None:
        self._claim, self._given, self._named = claim, given, named
        self._work: AsyncTaskContext | None = None

    def __await__(self) -> Generator[Any, None, AsyncTaskContext]:
        return self._made().__await__()

    async def __aenter__(self) -> AsyncTaskContext:
        self._work = await self._made()
        return self._work

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, traceback: TracebackType | None
    ) -> None:
        assert self._work is not None
        await to_thread(self._work.blocking.__exit__, kind, value, traceback)

    async def _made(self) -> AsyncTaskContext:
        return AsyncTaskContext(await apart(partial(self._claim, *self._given, **self._named), claims.take_back))
