"""The inbox: durable storage for requests that a sidecar receives for a handoff that it does not own.

Inputs and cancels wait here until the owner journals them and deletes them in the same transaction. The receiving
sidecar may also claim the handoff and do that itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any

from sidecar.store.rows import Rows
from sidecar.store.writer import OPERATION_BYTES, Writer


class Put:
    """The writer operation that adds one item to the inbox."""

    __slots__ = ("_body", "_kind", "_task", "future", "size")

    def __init__(self, future: asyncio.Future[None], task: str, kind: str, body: bytes) -> None:
        self.future = future
        self.size = OPERATION_BYTES + len(body)
        self._task, self._kind, self._body = task, kind, body

    def run(self, rows: Rows) -> None:
        """Queues the insert."""
        rows.inbox_put(self._task, self._kind, self._body)


class Done:
    """The writer operation that deletes inbox rows."""

    __slots__ = ("_ids", "future", "size")

    def __init__(self, future: asyncio.Future[None], ids: Sequence[int]) -> None:
        self.future = future
        self.size = OPERATION_BYTES
        self._ids = ids

    def run(self, rows: Rows) -> None:
        """Queues the deletions."""
        rows.inbox_done(self._ids)


def put(writer: Writer, task: str, kind: str, body: bytes) -> Coroutine[Any, Any, int]:
    """Adds an item to a handoff's inbox. The item is durable when the coroutine returns.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    writer.submit(Put(future, task, kind, body))
    return _waits(future)


def done(writer: Writer, ids: Sequence[int]) -> Coroutine[Any, Any, int]:
    """Deletes inbox rows that another sidecar has consumed.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    writer.submit(Done(future, ids))
    return _waits(future)


async def _waits(future: asyncio.Future[None]) -> int:
    await future
    return 0
