"""What is done for handoffs beside one another: one errand for each, a few at once; what fails is tried again.

Whoever wants an errand asks again and again; this file says which begin. It must not know what they do. The
failures it prevents: a task whose voters are away and that keeps others from being looked after; tries that follow
one another without a pause while nobody can be reached; and a log with a line for each of them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any

from sidecar.errors import SidecarError
from sidecar.runtime.node import Node
from sidecar.trouble import Trouble

log = logging.getLogger(__name__)

AT_ONCE = 16
PAUSE_S = 0.5
FAILED_KEPT = 1000

Errand = Coroutine[Any, Any, None]


@dataclass(slots=True)
class _Failed:
    not_before: float = 0.0
    trouble: Trouble = field(default_factory=Trouble)


class Errands:
    """One sidecar's.

    Args:
        node: what this sidecar holds in common.
        fence_of: under which a task is owned here, 0 where it is not.
        failed: told that something is to be tried again.
        room: told that there is room for what was left out.
    """

    def __init__(
        self, node: Node, fence_of: Callable[[str], int], failed: Callable[[], None], room: Callable[[], None]
    ) -> None:
        self._node, self._fence_of, self._tell_failed, self._tell_room = node, fence_of, failed, room
        self._running: dict[str, asyncio.Task[None]] = {}
        self._failed: dict[str, _Failed] = {}

    def run(self, task: str, errand: Errand) -> None:
        """Begin it, unless something is done for the task already, it has just failed, or there is no room."""
        failed = self._failed.get(task)
        pauses = failed is not None and self._node.clock.monotonic() < failed.not_before
        if pauses or task in self._running or len(self._running) >= AT_ONCE:
            errand.close()
            return
        self._running[task] = asyncio.get_running_loop().create_task(self._guarded(task, errand))

    async def _guarded(self, task: str, errand: Errand) -> None:
        done = False
        try:
            await errand
            done = True
        except SidecarError as error:
            if self._fails(task).wrong(str(error), self._node.clock.monotonic()) is not None:
                told = "task %s: recovering failed and is tried again until it is done: %s"
                why = str(error).removeprefix(f"task {task}: ").replace(f"task {task}", "it")
                log.warning(told, task, why, extra=self._extra(task))
        except Exception:
            self._fails(task)
            log.exception("task %s: recovering failed", task, extra=self._extra(task))
        finally:
            full = len(self._running) >= AT_ONCE
            del self._running[task]
            if done:
                self._failed.pop(task, None)
                if full:
                    self._tell_room()

    def _fails(self, task: str) -> Trouble:
        if len(self._failed) >= FAILED_KEPT:
            self._failed.clear()
        failed = self._failed.setdefault(task, _Failed())
        failed.not_before = self._node.clock.monotonic() + PAUSE_S
        self._node.observer.count("recovery_failures")
        self._tell_failed()
        return failed.trouble

    def _extra(self, task: str) -> dict[str, object]:
        return {"task": task, "fence": self._fence_of(task)}
