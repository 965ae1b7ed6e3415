"""Limits on each caller's request rate, open streams and running tasks.

Each sidecar counts the requests that it receives, in memory. A refusal is HTTP status 429 with ``Retry-After``, or
``RESOURCE_EXHAUSTED`` in gRPC.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from math import inf

from sidecar.base.config.callers import LimitOptions
from sidecar.base.errors import RpcError
from sidecar.base.ports import Observer
from sidecar.base.util.caches import BoundedDict
from sidecar.relay.front.errors import over_limit

CALLERS_MAX = 20_000
"""Beyond this many callers, the one that has been silent for longest is forgotten."""

FEW_TASKS = 64
"""Up to this many tasks may be looked up for each request; more at most once in ``LOOKUP_EVERY_S``."""
LOOKUP_EVERY_S = 5.0

IsRunning = Callable[[str], Awaitable[bool]]


class Quota:
    """One caller's use of its limits.

    A task counts from its message until the front sees it end or ask a question. If the client has left by then,
    the task stays in the count until ``recount`` looks it up.
    """

    __slots__ = (
        "_filled_at", "_limits", "_observer", "_recount_above", "_recounted_at", "_requests", "_starting",
        "_streams", "_tasks",
    )  # fmt: skip

    def __init__(self, limits: LimitOptions, observer: Observer | None = None) -> None:
        self._limits, self._observer = limits, observer
        self._requests, self._filled_at = inf, 0.0
        self._streams = self._starting = 0
        self._tasks: set[str] = set()
        self._recount_above, self._recounted_at = FEW_TASKS, -inf

    def request(self) -> None:
        """Counts a request against a token bucket that holds one second's worth.

        Raises:
            RpcError: the bucket is empty.
        """
        if rate := self._limits.requests_per_s:
            now = time.monotonic()
            left = min(self._requests + (now - self._filled_at) * rate, max(rate, 1.0))
            if left < 1:
                raise self._refusal("requests_per_s", f"{rate:g} requests per second", (1 - left) / rate)
            self._requests, self._filled_at = left - 1, now

    @contextmanager
    def stream(self) -> Iterator[None]:
        """Counts an open stream for the duration of the block.

        Raises:
            RpcError: the caller has too many.
        """
        if 0 < self._limits.open_streams <= self._streams:
            raise self._refusal("open_streams", f"{self._limits.open_streams} open streams")
        self._streams += 1
        try:
            yield
        finally:
            self._streams -= 1

    @contextmanager
    def new_task(self) -> Iterator[None]:
        """Counts a task while its first message is being journalled; call ``add_task`` within the block.

        Raises:
            RpcError: the caller has too many running tasks.
        """
        if self.full:
            raise self._refusal("running_tasks", f"{self._limits.running_tasks} running tasks")
        self._starting += 1
        try:
            yield
        finally:
            self._starting -= 1

    def add_task(self, task_id: str) -> None:
        """Counts a task that has received a message."""
        if self._limits.running_tasks:
            self._tasks.add(task_id)

    def remove_task(self, task_id: str) -> None:
        """Stops counting a task that has ended or waits for its client."""
        self._tasks.discard(task_id)

    @property
    def full(self) -> bool:
        """Whether the count of running tasks leaves no room for another."""
        return 0 < self._limits.running_tasks <= len(self._tasks) + self._starting

    @property
    def needs_recount(self) -> bool:
        """Whether the count has doubled since the last ``recount``, which would therefore free memory."""
        return len(self._tasks) > self._recount_above

    async def recount(self, is_running: IsRunning) -> None:
        """Stops counting the tasks that have stopped unseen.

        Raises:
            StoreError: a task could not be looked up.
        """
        now = time.monotonic()
        if len(self._tasks) > FEW_TASKS and not self.needs_recount and now < self._recounted_at + LOOKUP_EVERY_S:
            return
        self._recounted_at, self._recount_above = now, max(FEW_TASKS, 2 * len(self._tasks))
        for task_id in tuple(self._tasks):
            if task_id in self._tasks and not await is_running(task_id):
                self.remove_task(task_id)
        self._recount_above = max(FEW_TASKS, 2 * len(self._tasks))

    def _refusal(self, option: str, limit: str, wait_s: float = 1.0) -> RpcError:
        if self._observer is not None:
            self._observer.count("front.refusals", reason=option)
        return over_limit(f"limits.{option}", limit, wait_s)


UNLIMITED = Quota(LimitOptions(0, 0, 0))


class Quotas:
    """The quotas of the callers seen most recently."""

    def __init__(self, limits: LimitOptions, observer: Observer) -> None:
        self._limits, self._observer = limits, observer
        self._quotas = BoundedDict[Hashable, Quota](CALLERS_MAX)

    def for_caller(self, caller: Hashable) -> Quota:
        """Returns a caller's quota."""
        quota = self._quotas.get(caller)
        if quota is None:
            quota = self._quotas[caller] = Quota(self._limits, self._observer)
        else:
            self._quotas.move_to_end(caller)
        return quota
