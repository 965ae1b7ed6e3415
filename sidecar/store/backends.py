"""Selects the storage backend for a URL. A database's libraries are imported only when it is used."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from sidecar.base.config.store_url import is_postgres
from sidecar.base.errors import ConfigError
from sidecar.base.ports import Backend, Store

if TYPE_CHECKING:
    from sidecar.store.postgres.backend import PostgresBackend
    from sidecar.store.sqlite.watch import DiskWatch


def backend_for(url: str | Path) -> Backend:
    """Returns the backend that opens a URL.

    SQLite is the default: it accepts plain paths, and raises ``ConfigError`` on opening an unknown scheme.
    """
    if is_postgres(url):
        return postgres_backend()
    from sidecar.store.sqlite.backend import SqliteBackend  # noqa: PLC0415

    return SqliteBackend()


def disk_watch(store: Store, bytes_max: int) -> DiskWatch | None:
    """Returns the watch over a store's disk, or None if the store is a database server."""
    from sidecar.store.sqlite.store import SqliteStore  # noqa: PLC0415
    from sidecar.store.sqlite.watch import DiskWatch  # noqa: PLC0415

    return DiskWatch(store, bytes_max) if isinstance(store, SqliteStore) else None


def postgres_backend() -> PostgresBackend:
    """Returns the Postgres backend.

    Raises:
        ConfigError: its driver is not installed.
    """
    try:
        import psycopg  # noqa: F401, PLC0415
    except ImportError:
        hint = "install the extra in the project's clone: pip install '.[postgres]'"
        raise ConfigError("a Postgres store needs psycopg, which is not installed", hint) from None
    from sidecar.store.postgres.backend import PostgresBackend  # noqa: PLC0415

    return PostgresBackend()
