"""Marking of handoffs whose journal continues on another host, so that sweeps skip them.

In a pair, each host stores the first entries of the handoffs that it dispatches, to deduplicate messages. Later
entries go only to the other host, which is the sole voter. Without the mark these handoffs would look newly
started forever, and sweeps would keep getting slower.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from sidecar.store.rows import Rows
from sidecar.store.writer import OPERATION_BYTES, Writer


class _Mark:
    """The writer operation that sets ``Held.elsewhere``."""

    __slots__ = ("_tasks", "future", "size")

    def __init__(self, future: asyncio.Future[None], tasks: Sequence[str]) -> None:
        self.future = future
        self.size = OPERATION_BYTES
        self._tasks = tasks

    def run(self, rows: Rows) -> None:
        """Marks the rows."""
        for task in self._tasks:
            held = rows.held(task)
            if held.id and not held.elsewhere:
                held.elsewhere = True
                rows.put(held, held.view)


async def mark(writer: Writer, tasks: Sequence[str]) -> None:
    """Marks these handoffs so that sweeps skip them.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    writer.submit(_Mark(future, tasks))
    await future
