"""Rewinds the file of a coding agent's saved session to the start of the turn."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from bridge.calls.services.coding_agents import NEWEST, SavedSession, Session
from sidecar.host.agent_side.writers import open_for_writing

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


def contents_of(root: str) -> dict[str, str]:
    """Returns the digest of a file, or of each file in a directory, by the rest of its path."""
    found = {}
    for file in (Path(root), *Path(root).rglob("*")):
        with suppress(OSError):
            if file.is_file():
                found[str(file).removeprefix(root)] = sha256(file.read_bytes()).hexdigest()
    return found


def digest_of(contents: Mapping[str, str]) -> str:
    """Returns one digest for those, or "" if there are none."""
    return sha256(ascii(sorted(contents.items())).encode()).hexdigest() if contents else ""


def open_in(root: str) -> list[str]:
    """Returns the paths in a session that are open for writing."""
    paths = (str(Path(root).parent / each) for each in open_for_writing(Path(root).parent))
    return [each for each in paths if each.startswith(root)]


def _copy_of(root: str, home: str) -> Path:
    """A coding agent could take a copy beside its session for the newest one."""
    return Path(home, ".cache/dhp-sidecar/sessions", sha256(os.fsencode(root)).hexdigest()[:16], "turn")


def keep_copy(root: str, home: str) -> None:
    """Copies a session for ``set_back``, in place of the previous turn's copy."""
    with suppress(OSError):
        (copy := _copy_of(root, home)).parent.mkdir(0o700, parents=True, exist_ok=True)
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(root, copy, symlinks=True) if Path(root).is_dir() else shutil.copy2(root, copy)


def set_back(sessions: Mapping[str, Sequence[str]], home: str, token: str) -> str:
    """Sets sessions back to their copies. Returns the path of a session that prevents it, or "".

    ``sessions`` has two digests for each path: the one to go back to, and the one that the session must have now.
    """
    now = {root: digest_of(contents_of(root)) for root in sessions}
    changed = {root: (first, last) for root, (first, last) in sessions.items() if now[root] != first}
    for root, (first, last) in changed.items():
        if now[root] != last or (first and digest_of(contents_of(str(_copy_of(root, home)))) != first):
            return root
    for root, (first, _) in changed.items():
        try:
            (copy := _copy_of(root, home)).parent.mkdir(0o700, parents=True, exist_ok=True)
            if Path(root).exists():
                shutil.move(root, copy.with_name(f"before-{token}"))
            if first:
                shutil.move(copy, root)
        except OSError:
            return root
    return ""
