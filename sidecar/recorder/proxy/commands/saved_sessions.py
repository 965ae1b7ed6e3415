"""Takes a coding agent's saved session back to where the turn began, as a re-run's files are.

Each start of a coding agent that names a session has a ``session`` entry with the file's ``path``, ``size`` and
``digest`` at that moment, its ``key``, and the numbers of the ``run`` and the ``turn``.
"""

from __future__ import annotations

import logging

from bridge.calls.services.coding_agents import SavedSession, earlier_state, session_of
from bridge.calls.stored.ledger import CallPhase
from bridge.workspace.tree import escaped
from sidecar.base.records import Json
from sidecar.host.agent_side.client import AgentSideClient, KeeperLost
from sidecar.host.agent_side.saved_sessions import contents_of, digest_of, keep_copy, open_in, rewind, set_back
from sidecar.recorder.proxy.commands.frames import Start
from sidecar.recorder.recording.journal import CallJournal, in_review

log = logging.getLogger(__name__)


async def prepare(journal: CallJournal, start: Start, side: AgentSideClient) -> None:
    """Rewinds the session that a program is about to use, if a lost run has used it, and commits its state.

    Raises:
        CallRefused, StoreError, KeeperLost: the program must not start.
    """
    run, session = journal.run, session_of(start.resolved_arguments, start.directory, start.env)
    if session is None or run.journal is None or run.journal.handoff.cut:  # a checkpoint has later files
        return
    answers = run.conversation.turn().answers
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
        await _ask_for_review(journal, earlier.path, obstacle)


async def _ask_for_review(journal: CallJournal, path: str, obstacle: str) -> None:
    run, reason = journal.run, f"the coding agent's session {escaped(path)} {obstacle}"
    log.warning("task %s: %s", run.task, reason, extra={"task": run.task, "fence": 0})
    doubt: Json = {"phase": CallPhase.DOUBT, "call": 0, "reason": reason}
    journal.append(doubt)
    await run.stop()
    raise in_review()


class SessionFiles:
    """The sessions that an unlisted coding agent, the step ``call``, is seen to write.

    An ``agent`` entry has them in ``sessions``, each with its digest before the first write and after the last.
    Every method may raise ``CallRefused``, ``StoreError`` or ``KeeperLost``.
    """

    def __init__(self, journal: CallJournal, call: int, home: str, side: AgentSideClient) -> None:
        self._journal, self._call, self._home, self._side = journal, call, home, side
        self._first: dict[str, str] = {}
        self._contents: dict[str, dict[str, str]] = {}  # as the coding agent has left them
        self._written: dict[str, set[str]] = {}  # the paths in each since the last commit

    async def rewind(self) -> None:
        """Undoes a lost run's writes. If another program may have written there too, it asks for a review."""
        journal, files = self._journal, dict[str, list[str]]()
        if journal.run.number > 1:
            async for _, body in journal.calls(CallPhase.AGENT):
                files = body.get("sessions", files) if body["call"] == self._call else files
        if files:
            obstacle = await self._side.ask_as_agent(set_back, files, self._home, journal.run.token)
            await self._append()
            if obstacle:
                await _ask_for_review(journal, obstacle, "is not as the lost run has left it")

    async def before_write(self, root: str, path: str) -> None:
        """Notes that it is about to change a path in a session. One that another has changed is never set back."""
        if root not in self._written:
            contents = await self._side.ask_as_agent(contents_of, root)
            if root not in self._first:
                self._first[root], self._contents[root] = digest_of(contents), contents
                if contents:
                    await self._side.ask_as_agent(keep_copy, root, self._home)
            if contents != self._contents[root]:
                return
        self._written.setdefault(root, set()).add(path)

    async def commit(self) -> None:
        """Commits the present state of the sessions that only the coding agent has changed."""
        written, self._written = self._written, {}
        for root, paths in written.items():
            if still_open := paths.intersection(await self._side.ask(open_in, root)):
                self._written[root] = still_open
            contents, own = await self._side.ask_as_agent(contents_of, root), tuple(f"{each}/" for each in paths)
            if all(
                f"{root}{name}/".startswith(own) for name, _ in contents.items() ^ self._contents[root].items()
            ):
                self._contents[root] = contents
        if written:
            await self._append()

    async def _append(self) -> None:
        pairs = {root: (first, digest_of(self._contents[root])) for root, first in self._first.items()}
        sessions = {root: pair for root, pair in pairs.items() if any(pair)}
        entry = {"phase": CallPhase.AGENT, "call": self._call, "sessions": sessions}
        await self._journal.committed(self._journal.append(entry))
