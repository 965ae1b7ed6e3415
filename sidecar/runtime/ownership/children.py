"""A task's open children at their agents: asks whether they work, and cancels them if it is canceled or fails.

The task's outbox records that a cancel is due, so any later owner finishes it if this one dies.
"""

from __future__ import annotations

import asyncio
import logging

from bridge.calls.services.children import OpenChildren
from bridge.entries import parse_entry
from bridge.journal import Kind
from sidecar.base.ports import CHILD_NOT_FOUND, EntryReader, PushSender
from sidecar.base.util.background import next_pause
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import entries_of

log = logging.getLogger(__name__)

PAUSE_FIRST_S, PAUSE_MAX_S = 0.1, 30.0
ARRIVAL_S = 30.0
"""How long a child whose id is not known may take to appear at its agent."""


class RemoteChildren:
    """Reaches the children that a task's journal names."""

    def __init__(self, env: Environment, store: EntryReader, sender: PushSender) -> None:
        self._env, self._store, self._sender = env, store, sender

    async def cancel_all(self, task: str, fence: int) -> None:
        """Cancels every child of a task that is not known to have ended, for up to ``push.end_patience_s``.

        Raises:
            StoreError: the journal cannot be read.
        """
        await asyncio.gather(*(self._cancel(task, fence, *each) for each in await self._open(task)))

    async def any_at_work(self, task: str) -> bool:
        """Returns whether an agent shows a child of the task as queued or working. Raises as ``cancel_all``."""
        for address, child in reversed(await self._open(task)):
            if await self._sender.is_child_at_work(address, child):
                return True
        return False

    async def _open(self, task: str) -> list[tuple[str, str]]:
        children = OpenChildren()
        async for entry in entries_of(self._store, task):
            if entry.kind is Kind.CALL and entry.body:
                children.apply(parse_entry(entry))
        return children.to_cancel()

    async def _cancel(self, parent: str, fence: int, address: str, child: str) -> None:
        now, pause_s = self._env.clock.monotonic, 0.0
        began = now()
        while (result := await self._sender.cancel_child(address, child)).problem:
            retry_limit_s = self._env.config.push.end_patience_s
            if result.problem == CHILD_NOT_FOUND:
                retry_limit_s = 0 if child else ARRIVAL_S
            if result.final or now() - began >= retry_limit_s:
                self._env.observer.count("children.cancel_failed")
                template = "task %s: its child %r could not be canceled: %s"
                extra = {"task": parent, "fence": fence}
                log.warning(template, parent, child or "of unknown id", result.problem, extra=extra)
                return
            pause_s = next_pause(pause_s, PAUSE_FIRST_S, 1 if result.problem == CHILD_NOT_FOUND else PAUSE_MAX_S)
            await asyncio.sleep(pause_s)
        self._env.observer.count("children.canceled")
