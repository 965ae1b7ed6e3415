"""The SQLite ``ports.Backend``: opens a file for a sidecar, a worker, a supervisor or a command."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from bridge.journal import Entry
from bridge.lease import LEASE_MARGIN_MS, LEASE_TTL_MS
from sidecar.ports import BlockingStore, Store, StoreInspector, StoreMonitor
from sidecar.records import Caller
from sidecar.store.sqlite.blocking import TTL_MS, DirectVoter, SqliteMonitor
from sidecar.store.sqlite.queries import callers, ended_work
from sidecar.store.sqlite.reads import Reads
from sidecar.store.sqlite.retention import remaining_entries
from sidecar.store.sqlite.store import SqliteStore, readable_path


class SqliteBackend:
    """Opens stores named by ``sqlite:///relative``, ``sqlite:////absolute`` or a path."""

    async def open(
        self, url: str | Path, *, ttl_ms: int = LEASE_TTL_MS, margin_ms: int = LEASE_MARGIN_MS
    ) -> Store:
        """See ``Backend.open``."""
        return await SqliteStore.open(url, ttl_ms=ttl_ms, margin_ms=margin_ms)

    def open_blocking(self, url: str | Path, *, ttl_ms: int = TTL_MS) -> BlockingStore:
        """See ``Backend.open_blocking``."""
        return DirectVoter.open(url, ttl_ms=ttl_ms)

    def open_monitor(self, url: str | Path, name: str) -> StoreMonitor:
        """See ``Backend.open_monitor``."""
        return SqliteMonitor(url, name)

    def open_inspector(self, url: str | Path) -> StoreInspector:
        """See ``Backend.open_inspector``."""
        return SqliteInspector(readable_path(url))


class SqliteInspector(Reads):
    """``Reads`` with the queries that only commands need."""

    async def callers(self) -> list[Caller]:
        """See ``StoreInspector.callers``."""
        return await callers(self)

    async def ended_work(self) -> list[str]:
        """See ``StoreInspector.ended_work``."""
        return await ended_work(self)

    async def erased_entries(self, task: str) -> Sequence[Entry]:
        """See ``StoreInspector.erased_entries``."""
        return await remaining_entries(self, task)
