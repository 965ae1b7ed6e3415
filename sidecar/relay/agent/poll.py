"""Polling of an agent that cannot stream, presented as an ordinary run.

Each Task that differs from the previous one is yielded whole; ``bridge.a2a.reconciliation.run_reconciler``
computes the differences.

An agent that ignores ``returnImmediately`` simply answers late. Polling continues at AUTH_REQUIRED, as a stream
would stay open, because credentials may arrive out of band (A2A §7.6.1).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from hashlib import sha256
from typing import Any

from bridge.a2a.protocol.dialect import COMPLETED, UNSPECIFIED, ends_stream
from bridge.jsontext import write
from sidecar.base.errors import AgentTimeout
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util.background import wait_for_event
from sidecar.relay.agent.binding import RunEndCallback
from sidecar.relay.agent.responses import is_event
from sidecar.relay.agent.stream import Run

PendingCall = Coroutine[Any, Any, Json | RunEnd]
_UNUSABLE = "the answer is neither a Task with an id nor a Message"
_GROWTH = 1.5
_RATE_LIMIT = re.compile(r"(?i)rate.?limit|too many requests")
_THROTTLED_MAX_S = 10.0
"""Polls count towards the client's own rate limit at the agent, so each refusal doubles their interval."""
_BACKOFF_MAX_S = 30.0
"""While other work waits for memory, polls pause for a second for each MiB of the Task, up to this long."""


class PollRun(Run):
    """Follows one task by polling GetTask.

    Args:
        first: the request whose answer names the task: SendMessage, or GetTask for a subscription.
        get_task: calls GetTask for an agent's task id; may raise AgentTimeout.
        interval_s: the shortest and longest polling interval. The interval grows while nothing changes.
        process_ended: ends a pause. ``get_task`` must then report the run's loss.
        may_subscribe: the run ends once a poll has found its task, so that its owner subscribes to it.
    """

    def __init__(
        self,
        first: PendingCall,
        get_task: Callable[[str], PendingCall],
        interval_s: tuple[float, float],
        process_ended: asyncio.Event,
        on_end: RunEndCallback,
        *,
        may_subscribe: bool = False,
    ) -> None:
        super().__init__(first, on_end)
        self._may_subscribe = may_subscribe
        self._call, self._process_ended = get_task, process_ended
        self._shortest, self._longest = interval_s

    async def _receive(self) -> AsyncGenerator[list[Json]]:
        answer = await self._wait(self._pending)
        delay = self._shortest
        task, last_digest, size, reservation = "", b"", 0, memory.current()
        while not isinstance(answer, RunEnd):
            if answer is not _UNANSWERED:
                event = answer if is_event(answer) else {"task": answer}
                if not last_digest and "task" in event:
                    _complete_if_stateless(event["task"])
                if not _is_usable(event):
                    self._ended = RunEnd(EndKind.MALFORMED, _UNUSABLE)
                    return
                # The consumer rewrites the event's ids in place, so read everything needed before the yield.
                ends, text, task = ends_stream(event), write(event), event.get("task", {}).get("id", "")
                size, digest = len(text), sha256(text).digest()
                del text
                ends = ends or (self._may_subscribe and bool(last_digest))
                if digest == last_digest:
                    delay = min(delay * _GROWTH, self._longest)
                else:
                    delay, last_digest = self._shortest, digest
                    yield [event]
                if ends:
                    self._ended = RunEnd(EndKind.CLEAN)
                    return
                answer = _UNANSWERED  # the Task may be large, and must not be held during the pause
                del event
            reservation.release()
            backoff = min(size / memory.MIB, _BACKOFF_MAX_S) if memory.budget.contended else 0
            await self._next(wait_for_event(self._process_ended, max(delay, backoff)))
            await self._next(reservation.grow(memory.REQUEST_COPIES * size))
            answer = await self._next(_ignore_timeout(self._call(task)))
            is_throttled = isinstance(answer, RunEnd) and (
                answer.status == 429 or _RATE_LIMIT.search(answer.detail)
            )
            if is_throttled:
                delay = self._longest = max(self._longest, min(2 * self._longest, _THROTTLED_MAX_S))
            if isinstance(answer, RunEnd) and (answer.busy or is_throttled):
                delay = min(delay * _GROWTH, self._longest)
                await self._next(wait_for_event(self._process_ended, answer.retry_after_s))
                answer = _UNANSWERED
        self._ended = _while_polled(answer) if last_digest else answer


_UNANSWERED: Json = {}


async def _ignore_timeout(call: Awaitable[Json | RunEnd]) -> Json | RunEnd:
    """Treats a timeout as no answer yet. Probes and the progress limit decide whether the agent is dead."""
    try:
        return await call
    except AgentTimeout:
        return _UNANSWERED


def _complete_if_stateless(task: Json) -> None:
    """Marks a first answer as completed if it holds a result but names no state."""
    status = task.get("status") or {}
    if status.get("state", UNSPECIFIED) == UNSPECIFIED and (task.get("artifacts") or "message" in status):
        task["status"] = {**status, "state": COMPLETED}


def _is_usable(event: Json) -> bool:
    """Whether an answer is a Message, or a Task that can be polled or needs no polling."""
    task = event.get("task")
    return "message" in event or (isinstance(task, dict) and bool(task.get("id") or ends_stream(event)))


def _while_polled(end: RunEnd) -> RunEnd:
    """Turns REFUSED into BROKEN, because the agent has already received the run's request."""
    if end.kind is EndKind.REFUSED:
        return RunEnd(
            EndKind.BROKEN, f"the agent refused a connection while its task was being polled: {end.detail}"
        )
    return end
