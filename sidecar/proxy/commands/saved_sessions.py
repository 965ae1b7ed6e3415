"""Takes a coding agent's saved session back to where the turn began, as a re-run's files are.

Each start of a coding agent that names a session has a ``session`` entry with the file's ``path``, ``size`` and
``digest`` at that moment, its ``key``, and the numbers of the ``run`` and the ``turn``.
"""

from __future__ import annotations

import logging

from bridge.calls.services.coding_agents import SavedSession, earlier_state, session_of
from bridge.calls.stored.ledger import CallPhase
from bridge.workspace.tree import escaped
from sidecar.agent_side.client import AgentSideClient, KeeperLost
from sidecar.agent_side.saved_sessions import rewind
from sidecar.proxy.commands.frames import Start
from sidecar.recording.journal import CallJournal, in_review
from sidecar.records import Json

log = logging.getLogger(__name__)


async def prepare(journal: CallJournal, start: Start, side: AgentSideClient) -> None:
    """Rewinds the session that a program is about to use, if a lost run has used it, and commits its state.

    Raises:
        CallRefused, StoreError, KeeperLost: the program must not start.
    """
    run, session = journal.run, session_of(start.resolved_arguments, start.directory, start.env)
    if session is None or run.journal is None or run.journal.handoff.cut:  # a checkpoint has later files
        return
    answers = run.turn().answers
    turn = len(run.messages()) - 1 if answers is None else answers
    notes = [body async for _, body in journal.calls(CallPhase.SESSION)] if run.number > 1 else []
    earlier = earlier_state(notes, session.key, run.number, turn)
    try:
        state, obstacle = await side.ask_as_agent(rewind, session, earlier, run.token)
    except KeeperLost:
        raise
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
