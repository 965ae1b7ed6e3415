"""Finds the places of the application's bookkeeping while it runs; ``bridge.resume.bookkeeping`` has the rules.

The evidence may come late in a task, so the places that earlier tasks have shown are kept in the sidecar's store.
They outlive those tasks, and are therefore stored as digests.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256

from bridge.admission import FILE_VERBS
from bridge.calls.stored.ledger import CallPhase
from bridge.jsontext import object_at
from bridge.resume import bookkeeping
from bridge.resume.bookkeeping import Mark, has_mark, searchable_text
from bridge.resume.transcript import Reply
from bridge.step_kinds import database_of
from sidecar.base.errors import StoreError
from sidecar.base.ports import KeyValue
from sidecar.base.records import Json
from sidecar.base.util.background import spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.host.agent_side.files import holding
from sidecar.recorder.recording.journal import CallJournal, CallRefused
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.environment import Environment

PLACES_MAX = 2000
UNREAD_MAX, MARKS_MAX = 4, 64
_KEY = "books/"


def digest(name: str) -> str:
    """Returns the form in which a name that may hold a user's id or a secret is stored."""
    return sha256(name.encode(errors="replace")).hexdigest()[:16]


def as_stored(place: str) -> str:
    """Returns a table or a key as journals name it."""
    target, _, name = place.partition("#")
    return bookkeeping.place_of(target, name if database_of(target) else digest(name))


class RunMarks:
    """The evidence from one run's latest answers. An answer is read only when a write is to be judged.

    Attributes:
        files: by each unrecorded file that is no known place, whether it existed at the last check.
        checked_at: the Unix time of that check.
        has_ended_loop: the last answer that ``current`` has read calls no tool.
    """

    def __init__(self, run: Run) -> None:
        self._run = run
        self._unread = deque[Callable[[], Reply | None]](maxlen=UNREAD_MAX)
        self._marks = deque[Mark](maxlen=MARKS_MAX)
        self.files: dict[str, bool] = {}
        self.checked_at, self.has_ended_loop = 0.0, False

    def note_answer(self, read: Callable[[], Reply | None]) -> None:
        """Notes a model call. ``read`` returns None until its answer is whole."""
        self._unread.append(read)

    def current(self) -> list[Mark]:
        """Returns the marks of the answers so far, of the client's last message and of the Task."""
        message = object_at(next(reversed(self._run.messages()), None))
        for read in [*self._unread]:
            if (reply := read()) is not None:
                self._unread.remove(read)
                self.has_ended_loop = not reply.has_calls
                self._marks += bookkeeping.marks_of_reply(reply, str(message.get("parts")))
        of_task = bookkeeping.marks_of_task(self._run.conversation.context())
        return [*self._marks, *bookkeeping.marks_of_message(message), *of_task]


class Bookkeeping:
    """Knows the places of one agent."""

    def __init__(self, env: Environment, store: KeyValue) -> None:
        self._env, self._store, self._key = env, store, _KEY + env.config.program
        self._digests, self._is_loaded = BoundedDict[str, None](PLACES_MAX), False

    async def load(self) -> None:
        """Reads the places that earlier tasks have shown, once."""
        if not self._is_loaded:
            with suppress(StoreError):
                self._digests |= dict.fromkeys((await self._store.get_value(self._key) or "").split())
                self._is_loaded = True

    async def known(self, places: Iterable[str]) -> set[str]:
        """Returns those of some places that any task has shown to be bookkeeping."""
        await self.load()
        return {place for place in places if digest(place) in self._digests}

    async def _learn(self, places: Collection[str]) -> None:
        if places and self._is_loaded:
            with suppress(StoreError):  # another sidecar may have added some
                self._digests |= dict.fromkeys((await self._store.get_value(self._key) or "").split())
            self._digests |= dict.fromkeys(map(digest, places))
            with suppress(StoreError):  # the task's own journal has them too
                await self._store.put_value(self._key, " ".join(self._digests))

    def judge(
        self, writes: Mapping[str, str], runs: Sequence[tuple[CallJournal, RunMarks]], *, is_evident: bool = False
    ) -> Json:
        """Returns the members for the intent of a write to a database, and journals its places.

        ``load`` must have been called.

        Args:
            writes: the written text by place.
            runs: those that may have made the write.
            is_evident: the write is bookkeeping by its kind.
        """
        found = {place for place in writes if digest(place) in self._digests}
        found |= {place for journal, _ in runs if journal.ledger for place in journal.ledger.books & writes.keys()}
        if unknown := writes.keys() - found:
            marks = [*bookkeeping.LEASE_MARKS, *(mark for _, run_marks in runs for mark in run_marks.current())]
            shown = {place for place in unknown if is_evident or has_mark(searchable_text(writes[place]), marks)}
            if shown:
                self._digests |= dict.fromkeys(map(digest, shown))
                spawn(self._learn(shown))
            found |= shown
        for journal, _ in runs:
            note(journal, places=found - (journal.ledger.books if journal.ledger else set()))
        return {"places": sorted(writes)} | ({"is_books": True} if writes and found == writes.keys() else {})

    async def check_files(self, journal: CallJournal, marks: RunMarks, *, is_end: bool = False) -> None:
        """Journals which of a run's unrecorded files are bookkeeping, which others exist, and its stores."""
        if (ledger := journal.ledger) is None:
            return
        if not (ledger.has_loop or is_end):
            note(journal, stores=journal.run.uses.connected - ledger.stores)
        written = (name for (verb, name), rule in ledger.rules.items() if verb in FILE_VERBS and not rule)
        if not (paths := [path for path in written if not bookkeeping.covers_file(ledger.books, path)]):
            return
        since, marks.checked_at = marks.checked_at, time.time()
        places, present = await self.search(paths, marks.current(), since)
        if is_end and marks.has_ended_loop:
            await self._learn(found := bookkeeping.indexes(ledger.books | places, ledger.used_in_round & {*paths}))
            places |= found
        changed = {path for path in paths if marks.files.get(path, False) != (path in present)} - places
        marks.files = {path: path in present for path in paths}
        note(journal, places=places, present=changed & present, gone=changed - present)

    async def search(self, paths: Sequence[str], marks: Sequence[Mark], since: float) -> tuple[set[str], set[str]]:
        """Returns the files that are bookkeeping, and those that exist. It reads those changed since a time."""
        places = await self.known(paths)
        found = await self._env.agent_side.ask_or({}, holding, [*{*paths} - places], marks, since)
        await self._learn(shown := {path for path, is_marked in found.items() if is_marked})
        return places | shown, {*found}


def note(journal: CallJournal, **members: Collection[str] | bool) -> None:
    """Appends a ``books`` entry, unless all its members are empty. The next commit covers it."""
    if body := {
        name: value if isinstance(value, bool) else sorted(value) for name, value in members.items() if value
    }:
        with suppress(CallRefused):
            journal.append({"phase": CallPhase.BOOKS, "call": 0, **body}, may_wait=True)
