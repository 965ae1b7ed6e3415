"""Monitors a SQLite store's disk: exports sizes as metrics, logs warnings, and finishes interrupted deletions."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import time
from collections.abc import Callable

from sidecar.base.errors import StoreError
from sidecar.base.ports import Gauge
from sidecar.base.telemetry.context import LogThrottle
from sidecar.store.sqlite import retention
from sidecar.store.sqlite.connection import LOG_BYTES
from sidecar.store.sqlite.entries import driver
from sidecar.store.sqlite.space import BYTES_MAX, MIB, Usage
from sidecar.store.sqlite.store import SqliteStore
from sidecar.store.sqlite.wal import has_reset_bug

log = logging.getLogger(__name__)

POLL_S, TIDY_S = 1.0, 60.0
WAL_WARNING_BYTES = 4 * LOG_BYTES


class DiskWatch:
    """Measures a store once a second.

    Args:
        bytes_max: the option ``store.bytes_max``.

    Attributes:
        warnings: the present problems, for operators.
    """

    def __init__(self, store: SqliteStore, bytes_max: int) -> None:
        self.warnings: list[str] = []
        self._store, self._bytes_max = store, bytes_max
        self._usage = Usage(0, 0, 0, 0, bytes_max, 0, 0, shrinks=False)
        self._full, self._large, self._erasing = LogThrottle(), LogThrottle(), LogThrottle()
        self._unscrubbed: set[str] = set()

    def gauges(self) -> list[Gauge]:
        """Returns the gauges of the store's sizes."""

        def gauge(name: str, text: str, measure: Callable[[Usage], int]) -> Gauge:
            return Gauge(f"store_{name}", text, lambda: measure(self._usage))

        return [
            gauge("bytes", "size of the store's database file", lambda usage: usage.file),
            gauge("wal_bytes", "size of the store's write-ahead log", lambda usage: usage.wal),
            gauge("used_bytes", "the store's content, which store.bytes_max limits", lambda usage: usage.used),
            gauge("limit_bytes", "store.bytes_max; 0 if there is no limit", lambda usage: usage.limit),
            gauge("free_bytes", "free space on the store's file system", lambda usage: usage.free),
            gauge("full", "1 while new tasks are refused for lack of room", lambda usage: bool(usage.refusal)),
        ]

    async def start(self) -> None:
        """Stores the limit and takes the first measurement. If the store cannot be written, it logs a warning."""
        if has_reset_bug():
            log.info(
                "working around the WAL-reset bug of SQLite %s; an upgrade to 3.51.3 or later is needed only "
                "if older sidecars or other programs write to this store", sqlite3.sqlite_version,
            )  # fmt: skip
        try:
            if int(await self._store.get_value(BYTES_MAX) or 0) != self._bytes_max:
                await self._store.put_value(BYTES_MAX, str(self._bytes_max))
            await self._check()
        except StoreError as error:
            log.warning("could not apply store.bytes_max: %s", error)

    async def run_forever(self) -> None:
        """Measures until cancelled, and finishes deletions that a crash, a full disk or a reader held up."""
        tidy_at = 0.0
        while True:
            await asyncio.sleep(POLL_S)
            try:
                await self._check()
                if self._unscrubbed or self._usage.pending_shrinkage > MIB:  # a reader has delayed the checkpoint
                    await retention.carry_out(self._store.writer, retention.scrub_op())
                elif time.monotonic() > tidy_at:
                    await retention.carry_out(self._store.writer, retention.tidy_op())
                    tidy_at = time.monotonic() + TIDY_S
            except StoreError as error:
                log.debug("could not measure or tidy the store; will retry: %s", error)

    async def _check(self) -> None:
        path = self._store.path
        usage = self._usage = await self._store.run(lambda connection: Usage.measure(driver(connection), path))
        full = f"{path}: {refusal}" if (refusal := usage.refusal) else ""
        large = (
            f"the write-ahead log (WAL) of {path} has grown to {usage.wal // MIB} MiB: a reader, such as a backup "
            "tool, keeps a transaction open; the file shrinks when that ends"
            if usage.wal > min(WAL_WARNING_BYTES, usage.capacity // 4)
            else ""
        )
        before, self._unscrubbed = self._unscrubbed, await self._store.value_names(retention.UNSCRUBBED)
        erasing = (
            f"the content of {len(overdue)} erased task(s) is still in the files of {path}: end the reader that "
            "keeps a transaction open"
            if (overdue := before & self._unscrubbed)
            else ""
        )
        self.warnings = [each for each in (full, large, erasing) if each]
        _log_problem(self._erasing, erasing, "the erased content has left the store's files")
        _log_problem(self._full, full, "the store has room for new tasks again")
        _log_problem(self._large, large, "the write-ahead log has its usual size again")


def _log_problem(throttle: LogThrottle, problem: str, solved: str) -> None:
    if not problem:
        if throttle.recovered(time.monotonic()) is not None:
            log.info("%s", solved)
    elif throttle.failed("", time.monotonic()) is not None:
        log.warning("%s", problem)
