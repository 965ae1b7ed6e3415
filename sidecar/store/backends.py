"""Selects the storage backend for a URL.

To add a database, implement ``ports.Backend`` and list it in ``_BACKENDS``. Then allow its URLs in the
``store.url`` option and add it to the ``store_url`` fixture of the store contract tests.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from sidecar.ports import Backend


def _sqlite() -> Backend:
    from sidecar.store.sqlite.backend import SqliteBackend  # noqa: PLC0415 - loads SQLAlchemy

    return SqliteBackend()


_BACKENDS: dict[str, Callable[[], Backend]] = {"sqlite": _sqlite}
"""Loaders by URL scheme. Each imports its database's libraries on first use."""


def backend_for(url: str | Path) -> Backend:
    """Returns the backend that opens a URL.

    SQLite is the default: it accepts plain paths, and raises ``ConfigError`` on opening an unknown scheme.
    """
    scheme, separator, _ = str(url).partition("://")
    return _BACKENDS.get(scheme if separator else "", _sqlite)()
