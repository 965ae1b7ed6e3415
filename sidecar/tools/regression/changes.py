"""Reads what a test's agent has changed in its copies of files and SQLite databases."""

from __future__ import annotations

import hashlib
import os
import shutil
import sqlite3
import tempfile
from collections import Counter
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path

from bridge.forks.changes import BINARY, Change, Place

TEXT_BYTES_MAX = 32 << 20
_SQLITE = b"SQLite format 3\0"
_SIDE_FILES = ("-wal", "-shm", "-journal")


class Copies:
    """The state of some temporary directories, each given with the real one that it stands for."""

    def __init__(self, directories: Mapping[Path, Path]) -> None:
        self._directories = directories
        self._before = self._files()

    def _files(self) -> set[tuple[Path, Path, int]]:
        found = set()
        for copy, real in self._directories.items():
            for path in (Path(parent, name) for parent, _, names in os.walk(copy) for name in names):
                with suppress(FileNotFoundError):
                    found.add((path, real / path.relative_to(copy), path.lstat().st_ctime_ns))
        return found

    def changes(self) -> dict[Place, Change]:
        """Returns how the files that have been written since differ from the real ones."""
        written, found = set(), {}
        for copy, real, _ in self._before ^ self._files():
            name = copy.name.rpartition("-")[0]
            is_side_file = name and copy.name.endswith(_SIDE_FILES) and _is_sqlite(copy.with_name(name))
            written.add((copy.with_name(name), real.with_name(name)) if is_side_file else (copy, real))
        for copy, real in written:
            old, new = _content(real), _content(copy)
            directory = "" if old else str(next(filter(os.path.isdir, real.parents)))
            for table in old | new:
                before, after = old.get(table, Counter()), new.get(table, Counter())
                if before != after:
                    found[Place(str(real), table)] = Change(directory, after - before, before - after)
        return found


def _is_sqlite(path: Path) -> bool:
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return file.read(len(_SQLITE)) == _SQLITE
    return False


def _content(path: Path) -> dict[str, Counter[str]]:
    """Returns a database's rows by table, or under "" a file's lines or its digest."""
    try:
        if path.is_symlink():
            return {"": Counter([f"a link to {path.readlink()}"])}
        if not path.is_file():
            return {"": Counter(["a directory"])} if path.is_dir() else {}
        with suppress(sqlite3.Error, UnicodeError):
            if _is_sqlite(path):
                return _tables(path)
            if path.stat().st_size <= TEXT_BYTES_MAX and "\0" not in (text := path.read_text("utf-8")):
                return {"": Counter(text.splitlines() or [""])}
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()[:16]
            return {"": Counter([f"{BINARY} {file.tell()} bytes, digest {digest}"])}
    except PermissionError:
        return {"": Counter([f"unreadable as {path}"])}  # the path of a copy is new in each run, so it varies


def _readable(value: object) -> object:
    """Returns a cell of a table, with one word for a blob."""
    return f"blob-{hashlib.sha256(value).hexdigest()[:16]}" if isinstance(value, bytes) else value


def _tables(path: Path) -> dict[str, Counter[str]]:
    """Reads a copy, since SQLite changes a database's side files even for a query."""
    with tempfile.TemporaryDirectory() as directory:
        for suffix in ("", "-wal", "-journal"):
            with suppress(FileNotFoundError):
                if (file := Path(f"{path}{suffix}")).is_file():  # an overlay marks a removed one with a device
                    shutil.copyfile(file, f"{directory}/db{suffix}")
        with closing(sqlite3.connect(f"{directory}/db")) as database:
            database.row_factory = lambda _, row: tuple(map(_readable, row))
            database.text_factory = lambda data: data.decode(errors="backslashreplace")
            # A virtual table has no pages, and keeps its content in ordinary ones.
            names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage").fetchall()
            quoted = {name: name.replace('"', '""') for (name,) in names}
            return {
                name: Counter(map(repr, database.execute(f'SELECT * FROM "{each}"')))  # noqa: S608
                for name, each in quoted.items()
            }
