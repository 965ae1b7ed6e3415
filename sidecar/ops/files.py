"""The command ``files``: writes a task's saved files, as they were at one step, into a new directory."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import closing
from functools import lru_cache
from pathlib import Path

from bridge.errors import MalformedJson
from bridge.journal import Entry
from bridge.workspace.history import History, chunks_of
from bridge.workspace.tree import Exclusions
from sidecar.base.errors import ConfigError, WorkspaceError
from sidecar.host.workspace.directory import Directory
from sidecar.ops.inspect import OK, CommandOutput, JournalReader, resolve


def write_files(reader: JournalReader, screen: CommandOutput, prefix: str, into: Path, step: str = "") -> int:
    """Writes a task's files.

    ``into`` must be missing or empty. ``step`` is the number of an entry, with or without ``call-``, or "" for the
    newest files.

    Raises:
        ConfigError: the step is no entry of the task, or the directory is in use.
        WorkspaceError: the task has no files at that step, or they cannot be written.
    """
    task = resolve(reader, prefix)
    entries = reader.entries(task)
    number = re.fullmatch(r"(?:call-)?([0-9]{1,9})", step or str(len(entries)))
    if number is None or not 0 < int(number[1]) <= len(entries):
        raise ConfigError(
            f"--step {step!r} is no entry of the task", f"`dhp-sidecar show {prefix}` lists the steps"
        )
    try:
        _write(History.of(task, entries[: int(number[1])]), entries, into, screen)
    except MalformedJson as error:
        raise WorkspaceError(f"the files of task {reader.listed_as(task)} cannot be read: {error}") from None
    return OK


def _write(history: History, entries: Sequence[Entry], into: Path, screen: CommandOutput) -> None:
    @lru_cache(4)
    def pack(position: int) -> dict[str, bytes]:
        return chunks_of(entries[position - 1].body or b"")

    if history.unprotected:
        hint = "give a --step from before that" if history.at else ""
        raise WorkspaceError(f"the task's files were no longer saved: {history.unprotected}", hint)
    if not history.at:
        raise WorkspaceError("the task has no saved files at this step", "was its sidecar run with --workspace?")
    if into.exists() and not (into.is_dir() and not any(into.iterdir())):
        raise ConfigError(f"{into} exists, and is not an empty directory", "name a new directory")
    tree = history.tree(history.at)
    with closing(Directory(into.resolve(), Exclusions(()))) as directory:
        directory.restore(
            {}, tree, lambda each: pack(history.chunks[each])[each], into / "displaced", lambda: None
        )
    screen.line(f"wrote {len(tree):,} paths to {into}, from the snapshot at entry {history.at}")
