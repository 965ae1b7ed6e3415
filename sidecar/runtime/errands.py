"""Background recovery jobs: at most one per task, with bounded concurrency and a pause after a failure.

Jobs are not queued. The supervisor submits them again at each sweep, and this module decides which ones start. A
task whose voters are unreachable does not block the others, and its repeated failures are not each logged.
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
    """Runs the recovery jobs of one sidecar.

    Args:
        node: the sidecar's shared state.
        fence_of: returns the fence under which a task is owned here, or 0.
        failed: called when a job has failed and needs a retry.
        room: called when a slot becomes free after all were taken.
    """

    def __init__(
        self, node: Node, fence_of: Callable[[str], int], failed: Callable[[], None], room: Callable[[], None]
    ) -> None:
        self._node, self._fence_of, self._tell_failed, self._tell_room = node, fence_of, failed, room
        self._running: dict[str, asyncio.Task[None]] = {}
        self._failed: dict[str, _Failed] = {}

    def run(self, task: str, errand: Errand) -> None:
        """Starts the job, or drops it if the task has one already, has just failed, or no slot is free."""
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
                told = "task %s: recovery failed; retrying until it succeeds: %s"
                why = str(error).removeprefix(f"task {task}: ").replace(f"task {task}", "it")
                log.warning(told, task, why, extra=self._extra(task))
        except Exception:
            self._fails(task)
            log.exception("task %s: recovery failed", task, extra=self._extra(task))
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
