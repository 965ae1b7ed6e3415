"""An application's ordinary work: ``python -m benchmarks.rows.work.ordinary PORT``. ``ordinary.mjs`` is its twin.

Each function does its work ``count`` times, and returns how often it has.
"""

from __future__ import annotations

import asyncio
import functools
import os
import sqlite3
import sys
import uuid
from contextlib import closing
from datetime import UTC, datetime
from importlib import import_module
from typing import Any

import httpx
from a2a.server.tasks import TaskUpdater
from a2a.types import Part
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

from benchmarks.rows.work.__main__ import serve

_web = functools.cache(httpx.AsyncClient)


@functools.cache
def _redis() -> Any:
    return import_module("redis.asyncio").from_url(os.environ["REDIS_URL"])


async def empty(_: TaskUpdater, count: int) -> int:
    return count


async def redis_writes(_: TaskUpdater, count: int) -> int:
    return sum([await _redis().set(f"key:{number}", "value") for number in range(count)])


async def sqlite_writes(_: TaskUpdater, count: int) -> int:
    found = 0
    with closing(sqlite3.connect(os.environ["DATABASE"])) as database:
        for number in range(count):
            row = database.execute("INSERT INTO notes (text) VALUES (?)", (f"note {number}",)).lastrowid
            database.commit()
            found += len(database.execute("SELECT text FROM notes WHERE id = ?", (row,)).fetchall())
    return found


async def stream(updater: TaskUpdater, count: int, *, stamps: bool = False, saves: bool = False) -> int:
    for number in range(count):
        metadata = {"at": datetime.now(UTC).isoformat()} if stamps else None
        await updater.add_artifact([Part(text="word ")], f"part-{number // 50}", metadata=metadata)
        if saves and number % 10 == 0:
            await _redis().set("progress", number)
        await asyncio.sleep(0)
    return count


async def uuids(_: TaskUpdater, count: int) -> int:
    return len({str(uuid.uuid4()) for _number in range(count)})


async def clock_readings(_: TaskUpdater, count: int) -> int:
    return len([datetime.now(UTC).isoformat() for _number in range(count)])


async def tasks(_: TaskUpdater, count: int) -> int:
    async def one() -> int:
        return 1

    return sum(await asyncio.gather(*[asyncio.create_task(one()) for _number in range(count)]))


async def file_in(_: TaskUpdater, count: int) -> int:
    return count


async def file_out(updater: TaskUpdater, count: int) -> int:
    await updater.add_artifact([Part(raw=bytes(range(250)) * (count // 250))], "file")
    return count


async def report(_: Request) -> JSONResponse:
    """A route that is no task's."""
    with closing(sqlite3.connect(os.environ["DATABASE"])) as database:
        [(newest,)] = database.execute("SELECT max(id) FROM notes").fetchall()
    return JSONResponse([newest, (await _web().get(os.environ["SHOP_URL"])).text])


if __name__ == "__main__":
    serve(int(sys.argv[1]), Route("/report", report))
