"""The way into the durable queue: decides whether a new task may start, and else gives it a place or refuses it.

``recovery.dequeuer`` takes the tasks out again.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Protocol

from bridge.a2a.auth.credentials import digest
from bridge.a2a.protocol.faults import error_object
from bridge.calls.services.children import Parent, depth_of
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.queue import CHILDREN, Place, QueueSize, at_depth, label, lane_of
from bridge.lifecycle.states import State
from bridge.principals import is_authenticated
from sidecar.base.errors import ConfigError, RpcError
from sidecar.base.ports import EntryReader, Gauge, QueueIndex
from sidecar.base.records import Caller, SendCall
from sidecar.base.responses import AgentResponse
from sidecar.base.util.caches import ExpiringCache
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.scheduling.scheduler import AgentSlots
from sidecar.runtime.sessions import OwnLease

COUNT_S = 1.0
"""How old the count of queued tasks may be. Other sidecars can exceed the bound by what they add in this time."""

RECOUNT_S, COUNTED_PER_S = 0.05, 100_000
"""How old a count may be that says that the queue is full, and the most tasks that recounts read in a second."""

CHILDREN_EXTRA = 10_000
"""How far children may take the queue beyond its bound. A refused child wastes its parent's work."""

ACCEPTED_S, ACCEPTED_MAX = 2.0, 1000
"""For how long, and for how many callers, the agent's acceptance of credentials is remembered."""

CredentialsCheck = Callable[[str, Mapping[str, str]], Awaitable[None]]
"""Raises the agent's refusal of a tenant's request with these headers."""


class BacklogStore(EntryReader, QueueIndex, Protocol):
    """The store operations that ``Backlog`` uses."""


class Backlog:
    """This sidecar's view of its group's queue.

    Args:
        keys: returns the keys with which callers' credentials are hashed into lanes.

    Attributes:
        slots: the local agent's slots.
        size: the last count.
        is_drained: the queue holds nothing for this sidecar, so a new task overtakes no other if it starts.
        additions: changes whenever this sidecar begins or finishes queueing a task.
        adding: the number of tasks that it is queueing.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, store: BacklogStore, slots: AgentSlots,
        credentials: ClientCredentials, check_credentials: CredentialsCheck, keys: Callable[[], Sequence[bytes]],
    ) -> None:  # fmt: skip
        self._env, self._lease, self._store, self.slots = env, lease, store, slots
        self._credentials, self._check_credentials, self._keys = credentials, check_credentials, keys
        self.size, self.is_drained, self.additions, self.adding = QueueSize(), False, 0, 0
        self._counted_at, self._added, self._added_when_counted = float("-inf"), 0, 0
        self._has_queue = True
        self._counting = asyncio.Lock()
        self._paused: dict[str, int] = {}
        self._accepted = ExpiringCache[str, bool](ACCEPTED_MAX, ACCEPTED_S, env.clock.monotonic)

    def gauges(self) -> list[Gauge]:
        """Returns the metrics of the queue and the slots."""
        slots, now_ms = self.slots, self._env.clock.wall_ms
        return [
            Gauge("queue_length", "tasks in the group's queue; every sidecar of it reports the same",
                  lambda: self.size.length),
            Gauge("queue_oldest_age_seconds", "how long the oldest task in the group's queue has waited",
                  lambda: max(0, now_ms() - self.size.oldest) / 1000 if self.size.length else 0),
            Gauge("queue_slots", "--max-running; 0 if there is no limit", lambda: self._env.config.max_running),
            Gauge("queue_slots_used", "slots that are in use", lambda: slots.used),
            Gauge("queue_resuming", "answered, interrupted and parent tasks that wait for the next free slot",
                  lambda: len(slots.waiting) + len(slots.interrupted)),
        ]  # fmt: skip

    @property
    def paused_lanes(self) -> list[str]:
        """The lanes for which the local agent has asked for a pause."""
        now_ms = self._env.clock.wall_ms()
        self._paused = {lane: until for lane, until in self._paused.items() if until > now_ms}
        return [*self._paused]

    def may_start(self, task: str, context: str) -> bool:
        """Returns whether a task that has never run may pass the queue."""
        is_clear = not self.slots.is_limited or (self.is_drained and not self.paused_lanes)
        return is_clear and self.slots.fits(task, context, new=True)

    def has_room(self, handoff: Handoff) -> bool:
        """Returns whether ``put_back`` would keep the queue's bound, and the task could run from the queue."""
        stored = self._credentials.stored_credentials(handoff.dispatched)
        lacks_credentials = bool(stored and stored.exact) and not self._credentials.options.keep_credentials
        is_full = self._length >= self._env.config.queue.waiting_max
        return self._has_queue and bool(self._lease.group) and not (is_full or lacks_credentials)

    def needs_count(self, age_s: float = COUNT_S) -> bool:
        """Returns whether ``size`` is older than ``age_s``."""
        return self._env.clock.monotonic() - self._counted_at >= age_s

    async def count(self, age_s: float = COUNT_S) -> None:
        """Updates ``size`` if it is older than ``age_s``.

        Raises:
            StoreError: the queue cannot be read.
            ConfigError: there is a limit, but the store cannot queue tasks.
        """
        async with self._counting:
            now, added = self._env.clock.monotonic(), self._added
            if not self.needs_count(age_s):
                return
            size = await self._store.queue_size(label(self._lease.group))
            self._has_queue = size is not None
            if size is None and self.slots.is_limited:
                raise ConfigError("the store has no queue", "run dhp-sidecar migrate as the database's owner")
            self.size, self._counted_at, self._added_when_counted = size or QueueSize(), now, added

    @asynccontextmanager
    async def admission(self, call: SendCall, context: str, home: str) -> AsyncIterator[Place]:
        """Provides a new task's place. The block must commit the task.

        Raises:
            RpcError: the queue is full, or the agent refuses the caller.
            StoreError, ConfigError: as ``count``.
        """
        await self._check_caller(call)
        is_child = await self._is_child(call)
        limit = self._env.config.queue.waiting_max + (CHILDREN_EXTRA if is_child else 0)
        recount_s = min(COUNT_S, max(RECOUNT_S, self.size.length / COUNTED_PER_S))
        await self.count(recount_s if self._length >= limit else COUNT_S)
        if self._length >= limit:
            raise self._refusal("queue_full", f"{limit} tasks are waiting for the agent (queue.waiting_max)")
        caller = CHILDREN if is_child else self._caller_label(call.caller, call.headers)
        parent = Parent.of(call.headers)
        self.adding, self.additions, self.is_drained = self.adding + 1, self.additions + 1, False
        try:
            yield self._place(caller, parent.depth if parent else 0, context, home)
        finally:
            self.adding -= 1
            self._note_added()

    def put_back(self, handoff: Handoff, context: str, headers: Mapping[str, str], home: str, ms: int) -> Place:
        """Returns the place of an owned task. With ``ms``, a busy agent has asked for that pause."""
        until = self._env.clock.wall_ms() + ms if ms else 0
        caller = self._caller_label(Caller.of(handoff.dispatched), headers)
        place = handoff.place or self._place(caller, depth_of(handoff.dispatched), context)
        place = place.again(home, until)
        if ms:
            self._paused[place.lane] = until
        self.is_drained = False
        self._note_added()
        return place

    @property
    def _length(self) -> int:
        return self.size.length + self._added - self._added_when_counted + self.adding

    def _note_added(self) -> None:
        self._added, self.additions = self._added + 1, self.additions + 1
        self.slots.changed.set()

    def _place(self, caller: str, depth: int, context: str, home: str = "") -> Place:
        depth = min(depth, self._env.config.children.depth_max)  # any client can claim a depth
        lane = lane_of(at_depth(caller, depth), home)
        return Place(label(self._lease.group), lane, label(context), self._env.clock.wall_ms())

    def _caller_label(self, caller: Caller, headers: Mapping[str, str]) -> str:
        """Tells callers apart by their principal or, where the agent authenticates them, their credentials."""
        known = is_authenticated(caller.principal)
        subjects = [] if known else sorted(self._credentials.credentials_of(headers).subjects)
        return hmac.digest(self._keys()[0], write([caller.tenant, caller.principal, subjects]), "sha256").hex()[
            :16
        ]

    async def _check_caller(self, call: SendCall) -> None:
        """Keeps a caller whom the agent would refuse from filling the queue."""
        if is_authenticated(call.caller.principal):
            return
        secrets = self._credentials.secrets_of(call.headers)
        if secrets and not self._credentials.options.keep_credentials:
            text = "the agent is busy, and a task cannot wait without its credentials (agent.keep_credentials)"
            raise self._refusal("agent_busy", text)
        if not self._accepted.get(key := digest((call.caller.tenant, secrets))):
            await self._check_credentials(call.caller.tenant, call.headers)
            self._accepted.put(key, True)

    async def _is_child(self, call: SendCall) -> bool:
        parent = Parent.of(call.headers)
        if parent is None or not parent.task.replace("-", "").isalnum() or not parent.task.isascii():
            return False
        row = await self._store.handoff_row(parent.task)  # any client can send the header
        return row is not None and row.state == State.RUNNING

    def _refusal(self, code: str, reason: str) -> RpcError:
        self._env.observer.count("front.refusals", reason=code)
        details = {"code": code, "retryable": "true", "retryAfter": "1"}
        error = error_object("Internal", f"Too many requests: {reason}", details)
        response = AgentResponse(429, (("retry-after", "1"),))
        return RpcError.of(error).with_response(response)
