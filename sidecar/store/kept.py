"""A small persistent key-value table, and a probe that tests whether the store is writable.

For example, a sidecar that restarts while its agent is down reads the agent's last card from here to know which
paths are A2A.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from sqlalchemy import bindparam, select

from sidecar.store.reads import Reads
from sidecar.store.rows import Rows
from sidecar.store.schema import meta
from sidecar.store.writer import OPERATION_BYTES, Writer

KEEP = "INSERT INTO meta (name, value) VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value"
_VALUE = select(meta.c.value).where(meta.c.name == bindparam("name"))


class Keep:
    """The writer operation that stores a value under a name."""

    __slots__ = ("_name", "_value", "future", "size")

    def __init__(self, future: asyncio.Future[None], name: str, value: str) -> None:
        self.future = future
        self.size = OPERATION_BYTES + len(value)
        self._name, self._value = name, value

    def run(self, rows: Rows) -> None:
        """Inserts or replaces the row."""
        rows.connection.execute(KEEP, (self._name, self._value))


class Attempt:
    """The writer operation that tests writability with a write that changes no data."""

    __slots__ = ("future", "size")

    def __init__(self, future: asyncio.Future[None]) -> None:
        self.future = future
        self.size = OPERATION_BYTES

    def run(self, rows: Rows) -> None:
        """Rewrites the ``meta`` rows unchanged; SQLite still writes the page to the WAL."""
        rows.connection.execute("UPDATE meta SET value = value")


def keep(writer: Writer, name: str, value: str) -> Coroutine[Any, Any, None]:
    """Stores a value under a name. The value is durable when the coroutine returns.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    writer.submit(Keep(future, name, value))
    return _answer(future)


def attempt(writer: Writer) -> Coroutine[Any, Any, None]:
    """Tests whether the store is writable.

    Raises:
        StoreError: the write failed.
    """
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    writer.submit(Attempt(future))
    return _answer(future)


async def kept(reads: Reads, name: str) -> str | None:
    """Returns the value stored under a name, or None."""
    return await reads.run(lambda connection: connection.execute(_VALUE, {"name": name}).scalar_one_or_none())


async def kept_names(reads: Reads, prefix: str) -> set[str]:
    """Returns the stored names that start with a prefix, with the prefix removed."""
    statement = select(meta.c.name).where(meta.c.name.startswith(prefix, autoescape=True))
    names = await reads.run(lambda connection: list(connection.execute(statement).scalars()))
    return {name.removeprefix(prefix) for name in names}


async def _answer(future: asyncio.Future[None]) -> None:
    await future
