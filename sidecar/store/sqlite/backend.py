"""The SQLite ``ports.Backend``: opens a file for a sidecar, a worker, a supervisor or a command."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from sqlalchemy import select

from bridge.consensus.lease import LEASE_MARGIN_MS, LEASE_TTL_MS
from bridge.lifecycle.states import FINAL
from bridge.lifecycle.work import PRINCIPAL
from sidecar.base.ports import BlockingStore, Store, StoreInspector, StoreMonitor, StoreOverview
from sidecar.base.records import Caller, Encryption
from sidecar.store.sqlite import encryption
from sidecar.store.sqlite.blocking import TTL_MS, DirectVoter, SqliteMonitor
from sidecar.store.sqlite.connection import path_of
from sidecar.store.sqlite.reads import Reads
from sidecar.store.sqlite.schema import tasks
from sidecar.store.sqlite.store import SqliteStore, readable_path


class SqliteBackend:
    """A ``ports.Backend`` for stores named by ``sqlite:///relative``, ``sqlite:////absolute`` or a path."""

    async def open(
        self, url: str | Path, *, ttl_ms: int = LEASE_TTL_MS, margin_ms: int = LEASE_MARGIN_MS
    ) -> Store:
        return await SqliteStore.open(url, ttl_ms=ttl_ms, margin_ms=margin_ms)

    def open_blocking(self, url: str | Path, *, ttl_ms: int = TTL_MS) -> BlockingStore:
        return DirectVoter.open(url, ttl_ms=ttl_ms)

    def open_monitor(self, url: str | Path, name: str) -> StoreMonitor:
        return SqliteMonitor(url, name)

    def encryption(self, url: str | Path) -> Encryption:
        return encryption.state(path_of(url))

    def encrypt(self, url: str | Path) -> None:
        encryption.turn_on(path_of(url))

    def seal_rest(self, url: str | Path) -> Iterator[float]:
        return encryption.seal_rest(readable_path(url))

    def open_inspector(self, url: str | Path) -> StoreInspector:
        return SqliteInspector(readable_path(url))


class SqliteInspector(Reads):
    """A ``ports.StoreInspector``: ``Reads`` plus the queries that only CLI commands need."""

    def overview(self) -> StoreOverview:
        from sidecar.store.sqlite.overview import SqliteOverview  # noqa: PLC0415 - only the console needs it

        return SqliteOverview(self, self._path)

    async def callers(self) -> list[Caller]:
        statement = select(tasks.c.tenant, tasks.c.principal).distinct()
        return await self.run(lambda connection: [Caller(*row) for row in connection.execute(statement)])

    async def ended_work(self) -> list[str]:
        """Returns the ids of finished worker handoffs, newest first. No client's task list includes them."""
        condition = (tasks.c.principal == PRINCIPAL) & (tasks.c.listed == 0) & tasks.c.state.in_(map(str, FINAL))
        statement = select(tasks.c.task).where(condition).order_by(tasks.c.status_at.desc(), tasks.c.task)
        return await self.run(lambda connection: list(connection.execute(statement).scalars()))
