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
from collections.abc import Callable, Coroutine, Generator
from functools import partial, wraps
from inspect import isawaitable
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, TypeVar

from sidecar.worker.adapters import SqlEffect
from sidecar.worker.handoffs import approval, claims, intents, queries, transfer
from sidecar.worker.handoffs.context import TaskContext
from sidecar.worker.handoffs.effects import check
from sidecar.worker.ledger import NOT_DONE
from sidecar.worker.storage.store import Store
from sidecar.worker.threads import run_in_thread

P = ParamSpec("P")
T = TypeVar("T")


def _threaded(function: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    @wraps(function)
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        return await to_thread(function, *args, **kwargs)

    return call


def _claiming(function: Callable[P, TaskContext]) -> Callable[P, Claiming]:
    """Returns the form of a claiming call that is used with ``await`` or ``async with``."""
    return wraps(function)(lambda *args, **kwargs: Claiming(partial(function, *args, **kwargs)))


claim = _claiming(claims.claim)
recover = _claiming(claims.recover)
resume = _claiming(transfer.resume)
export = _threaded(queries.export)
receive = _threaded(transfer.receive)
last_checkpoint = _threaded(queries.last_checkpoint)
status = _threaded(queries.status)


async def dispatch(store: Store, task_kind: str, *args: Any, **kwargs: Any) -> str:
    """Creates a handoff and returns its id; the async form of ``sidecar.worker.dispatch``."""
    return await to_thread(intents.dispatch, store, task_kind, *args, **kwargs)


async def approve(store: Store, handoff: str, approver: str, request: str) -> None:
    """Approves a handoff's pending request; the async form of ``sidecar.worker.approve``."""
    await to_thread(approval.approve, store, handoff, approver, request)


async def deny(store: Store, handoff: str, approver: str, request: str) -> None:
    """Denies a handoff's pending request; the async form of ``sidecar.worker.deny``."""
    await to_thread(approval.deny, store, handoff, approver, request)


Call = Callable[[str], Any]


async def _call(call: Call, key: str) -> Any:
    found = await run_in_thread(partial(call, key))
    return await found if isawaitable(found) else found


def _threaded_method(
    method: Callable[Concatenate[TaskContext, P], T],
) -> Callable[Concatenate[AsyncTaskContext, P], Coroutine[Any, Any, T]]:
    @wraps(method)
    async def call(self: AsyncTaskContext, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await to_thread(getattr(self.blocking, method.__name__), *args, **kwargs)  # it may be overridden

    return call


class AsyncTaskContext:
    """An asyncio wrapper around ``TaskContext``. Members that do not touch the store need no ``await``.

    Attributes:
        blocking: the wrapped context.
        handoff, hid, worker_id, kind: as in ``TaskContext``.
    """

    def __init__(self, blocking: TaskContext) -> None:
        self.blocking = blocking
        self.handoff = self.hid = blocking.handoff
        self.worker_id, self.kind = blocking.worker_id, blocking.kind

    @property
    def fence(self) -> int:
        """The fence number of this ownership; the store refuses writes under an earlier fence."""
        return self.blocking.fence

    @property
    def inputs(self) -> Any:
        """A copy of the inputs given to ``dispatch``."""
        return self.blocking.inputs

    @property
    def attempt(self) -> int:
        """The attempt number, from 1. Each new run and each rejected result adds one."""
        return self.blocking.attempt

    @property
    def last_checkpoint(self) -> Any:
        """The latest checkpoint by any worker, or None if there is none."""
        return self.blocking.last_checkpoint

    checkpoint = _threaded_method(TaskContext.checkpoint)
    heartbeat = _threaded_method(TaskContext.heartbeat)
    note_step = _threaded_method(TaskContext.note_step)
    note_spend = _threaded_method(TaskContext.note_spend)
    require_capability = _threaded_method(TaskContext.require_capability)
    complete = _threaded_method(TaskContext.complete)
    fail = _threaded_method(TaskContext.fail)
    release = _threaded_method(TaskContext.release)
    suspend = _threaded_method(TaskContext.suspend)
    stop_shipping = _threaded_method(TaskContext.stop_shipping)

    async def effect(
        self,
        step: str,
        call: Call,
        *,
        key: str | None = None,
        reconcile: Call | None = None,
        checkpoint: Callable[[Any], Any] | None = None,
    ) -> Any:
        """Performs a side effect that must not happen twice, like ``TaskContext.effect``.

        Callbacks that are coroutine functions are awaited; other callbacks run in a thread.
        """
        check(call, reconcile, checkpoint, awaited=True)
        if isinstance(call, SqlEffect):
            await run_in_thread(call.check)
        begin = partial(self.blocking._effect, step, key)  # noqa: SLF001 - this is the context's twin
        effect = await run_in_thread(begin, lambda _intent: _intent.__exit__())
        try:
            if effect.has_receipt:
                return await to_thread(effect.stored_result, checkpoint)
            if effect.open:
                reconciler = reconcile or getattr(call, "reconcile", None)
                found = await (to_thread(effect.review) if reconciler is None else _call(reconciler, effect.key))
                if found is not NOT_DONE:
                    return await to_thread(effect.done, found, checkpoint)
            await to_thread(effect.intend)
            return await to_thread(effect.done, await _call(call, effect.key), checkpoint)
        finally:
            await run_in_thread(effect.__exit__)  # a remote store is told of an effect that raised

    async def require_approval(
        self, action: str, details: Any = None, *, action_class: str | None = None, wait_s: float = 300.0
    ) -> None:
        """Waits until a person approves an action, like ``TaskContext.require_approval``."""
        require = self.blocking.require_approval
        await run_in_thread(partial(require, action, details, action_class=action_class, wait_s=wait_s))

    def note_activity(self) -> None:
        """Resets the claim's ``stall_s`` timer, like ``TaskContext.note_activity``."""
        self.blocking.note_activity()


class Claiming:
    """A pending claim, which is made when this object is awaited or entered with ``async with``."""

    def __init__(self, claim: Callable[[], TaskContext]) -> None:
        self._claim = claim
        self._work: AsyncTaskContext | None = None

    def __await__(self) -> Generator[Any, None, AsyncTaskContext]:
        return self._create_context().__await__()

    async def __aenter__(self) -> AsyncTaskContext:
        self._work = await self._create_context()
        return self._work

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, traceback: TracebackType | None
    ) -> None:
        assert self._work is not None
        await to_thread(self._work.blocking.__exit__, kind, value, traceback)

    async def _create_context(self) -> AsyncTaskContext:
        return AsyncTaskContext(await run_in_thread(self._claim, claims.take_back))
