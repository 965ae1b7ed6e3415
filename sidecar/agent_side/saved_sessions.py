"""Rewinds the file of a coding agent's saved session to the start of the turn."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

from bridge.calls.services.coding_agents import NEWEST, SavedSession, Session

_HEAD_BYTES = 8192


def rewind(session: Session, earlier: SavedSession | None, token: str) -> tuple[SavedSession, str]:
    """Returns the session's state afterwards, and the reason if it is not that of the turn's start."""
    files = _files_of(session)
    if (file := next(files, None)) is None:
        return SavedSession(), "is not on this host" if earlier is not None and earlier.path else ""
    path, content, obstacle = str(file.relative_to(session.home)), file.read_bytes(), ""
    aside = file.with_name(f"{file.name}.before-{token}")
    # The turn may have begun without a session to continue. Of several, some are not the lost run's.
    is_only_newest = session.key == NEWEST and next(files, None) is None
    if earlier is not None and not earlier.path and (session.is_new or is_only_newest):
        file.rename(aside)
        return SavedSession(), ""
    if earlier is not None and earlier.path == path:
        if sha256(content[: earlier.size]).hexdigest() != earlier.digest:
            obstacle = "lacks what it held when the turn began"
        elif len(content) > earlier.size:
            with open(aside, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as copy:
                copy.write(content)
                copy.flush()
                os.fsync(copy.fileno())
            os.truncate(file, earlier.size)
            content = content[: earlier.size]
    return SavedSession(path, len(content), sha256(content).hexdigest()), obstacle


def _files_of(session: Session) -> Iterator[Path]:
    """Yields the files that may be the session's, newest first."""
    files = sorted(Path(session.home).glob(session.pattern), key=lambda each: each.stat().st_mtime_ns)
    mark = json.dumps(os.path.normpath(session.directory), ensure_ascii=False).encode(errors="replace")
    for each in reversed(files):
        with each.open("rb") as file:
            head = file.read(_HEAD_BYTES)
        if not session.directory or mark in head:
            yield each
