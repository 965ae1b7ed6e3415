"""Values that are loaded from files, and loaded again when the files change."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Generic, TypeVar

from sidecar.base.errors import ConfigError

log = logging.getLogger(__name__)

T = TypeVar("T")


class Reloading(Generic[T]):
    """A value that follows its files, at the cost of one ``stat`` per file and use.

    Args:
        load: reads the files, or raises ``ConfigError``.
        fallback: the value while changed files cannot be loaded. Without one, the last good value stays in use: a
            certificate and its key are rarely replaced in the same instant.

    Raises:
        ConfigError: the first load failed.
    """

    def __init__(self, paths: Iterable[str | Path], load: Callable[[], T], fallback: T | None = None) -> None:
        self._paths, self._load, self._fallback = [Path(each).expanduser() for each in paths], load, fallback
        self._loaded_versions = self._versions()
        self._value = load()

    def current(self) -> T:
        """Returns the value, after reloading it if a file has changed."""
        if (versions := self._versions()) != self._loaded_versions:
            self._loaded_versions = versions
            try:
                self._value = self._load()
            except ConfigError as error:
                if self._fallback is None:
                    log.warning("a changed file was not loaded, so its previous content stays in use: %s", error)
                else:
                    self._value = self._fallback
                    log.warning("a changed file was not loaded, so nothing in it is valid: %s", error)
            else:
                log.info("reloaded %s", ", ".join(map(str, self._paths)))
        return self._value

    def _versions(self) -> list[tuple[int, ...]]:
        return [file_version(path) for path in self._paths]


def file_version(path: Path) -> tuple[int, ...]:
    """Returns a value that changes whenever the file is written or replaced; empty if it is missing."""
    try:
        status = path.stat()
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
