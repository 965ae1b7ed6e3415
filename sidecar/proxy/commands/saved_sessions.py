"""Takes a coding agent's saved session back to where the turn began, as a re-run's files are.

Each start of a coding agent that names a session has a ``session`` entry with the file's ``path``, ``size`` and
``digest`` at that moment, its ``key``, and the numbers of the ``run`` and the ``turn``.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

from bridge.calls.coding_agents import NEWEST, SavedSession, Session, earlier_state, session_of
from bridge.calls.ledger import CallPhase
from bridge.workspace.tree import escaped
from sidecar.proxy.commands.frames import Start
from sidecar.recording.journal import CallJournal, in_review
from sidecar.records import Json
from sidecar.util.users import User

log = logging.getLogger(__name__)

_HEAD_BYTES = 8192


async def prepare(journal: CallJournal, start: Start, user: User) -> None:
    """Rewinds the session that a program is about to use, if a lost run has used it, and commits its state.

    Raises:
        CallRefused, StoreError: the program must not start.
    """
    run, session = journal.run, session_of(start.resolved_arguments(), start.directory, start.env)
    if session is None or run.journal is None or run.journal.handoff.cut:  # a checkpoint has later files
        return
    answers = run.turn().answers
    turn = len(run.messages()) - 1 if answers is None else answers
    notes = [body async for _, body in journal.calls(CallPhase.SESSION)] if run.number > 1 else []
    earlier = earlier_state(notes, session.key, run.number, turn)
    try:
        state, obstacle = await asyncio.to_thread(user.call, _rewind, session, earlier, run.token)
    except OSError as error:
        state, obstacle = SavedSession(), f"cannot be set back: {error.strerror}" if earlier else ""
    place = {"key": session.key, "run": run.number, "turn": turn}
    await journal.committed(journal.append({"phase": CallPhase.SESSION, "call": 0, **place, **state._asdict()}))
    if obstacle and earlier is not None:
        reason = f"the coding agent's session {escaped(earlier.path)} {obstacle}"
        log.warning("task %s: %s", run.task, reason, extra={"task": run.task, "fence": 0})
        doubt: Json = {"phase": CallPhase.DOUBT, "call": 0, "reason": reason}
        journal.append(doubt)
        await run.stop()
        raise in_review()


def _rewind(session: Session, earlier: SavedSession | None, token: str) -> tuple[SavedSession, str]:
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
