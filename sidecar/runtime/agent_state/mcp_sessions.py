"""Reads a conversation's MCP sessions from the journals of its tasks; ``bridge.steps.sessions`` has the rules."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from typing import NamedTuple, Protocol

from bridge.calls.stored.ledger import CallPhase
from bridge.entries import BoundBody, parse_entry
from bridge.journal import Kind
from bridge.steps.history import OldSession
from bridge.steps.sessions import Sessions, TaskUses, Use
from sidecar.base.ports import EntryReader, KeyValue
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.journals.bindings import Binding, binding_of
from sidecar.runtime.journals.journal import entries_of

CACHED_TASKS = 2_000
CLOSED_PREFIX, SLOT_DIGITS, SLOT_SIZE = "mcp_closed/", 3, 64
"""Values cannot be deleted, so the clients that were closed after their tasks' end share 4,096 short lists."""

_PHASES = (CallPhase.INTENT, CallPhase.HELD, CallPhase.FAILED, CallPhase.REPLAYED, CallPhase.CLOSED)
_STARTS = tuple(f'{{"phase":"{each}"'.encode() for each in _PHASES)


class Conversation(NamedTuple):
    """What a run needs to find its conversation's sessions.

    Attributes:
        tasks: the other tasks, oldest first, each with whether it has ended.
        is_lost: returns whether the process of a binding has ended. It is told whether that is the run's own task.
        rehearsed: by task, the ``History.sessions`` of its rehearsal at the agent's current process.
        may_continue: see ``Sessions``.
    """

    tasks: Sequence[tuple[str, bool]]
    is_lost: Callable[[Binding, bool], bool]
    rehearsed: Mapping[str, Mapping[tuple[str, str], OldSession]]
    may_continue: bool


class _Task(NamedTuple):
    uses: list[tuple[Use, Binding]]
    closed: set[tuple[str, str]]


class SessionStore(EntryReader, KeyValue, Protocol):
    """The store operations that ``SessionReader`` uses."""


class SessionReader:
    """Reads journals, and caches those of ended tasks. Its methods raise the store's errors."""

    def __init__(self, store: SessionStore) -> None:
        self._store, self._ended = store, BoundedDict[str, _Task](CACHED_TASKS)

    async def read(
        self, conversation: Conversation, opened: Callable[[Json], Json], task: str, run: int,
        is_skipped: Callable[[int], bool],
    ) -> Sessions:  # fmt: skip
        """Returns the sessions for a task's run. It replays those of its own uses that it does not skip."""
        sessions = Sessions(may_continue=conversation.may_continue)
        for name, has_ended in (*conversation.tasks, (task, False)):
            found = self._ended.get(name) or await self._read_task(name, opened)
            if has_ended:
                self._ended[name] = found
            sessions.closed |= found.closed
            is_own = name == task
            for use, binding in found.uses:
                if not is_own or use.run == run or is_skipped(use.position):
                    is_orphaned = (is_own and use.run != run) or conversation.is_lost(binding, is_own)
                    sessions.add(use._replace(is_orphaned=is_orphaned, may_be_own=use.may_be_own and not is_own))
                elif use.starts_over:
                    sessions.add(use._replace(has_state=False))
            for (target, client), old in conversation.rehearsed.get(name, {}).items():
                sessions.add(Use(target, client, old.id, old.has_state))
        for each in sessions.orphans():
            slot, digest = _place(each.target, each.client)
            if digest in (await self._store.get_value(slot) or ""):
                sessions.closed.add((each.target, each.client))
        return sessions

    async def _read_task(self, task: str, opened: Callable[[Json], Json]) -> _Task:
        uses, bindings, binding = TaskUses(), list[Binding](), Binding()
        async for entry in entries_of(self._store, task):
            if entry.kind is Kind.BOUND and entry.body:
                bound, earlier = parse_entry(entry, BoundBody), binding
                binding = binding_of(bound, entry.at)
                # A run's calls may precede its agent's first event.
                if not (earlier.process or bound.get("fresh")):
                    bindings = [binding if each is earlier else each for each in bindings]
            elif entry.kind is Kind.CALL and entry.body and entry.body.startswith(_STARTS):
                body = parse_entry(entry)
                uses.apply(entry.seq, opened(body) if "in_session" in body else body)
                bindings += [binding] * (len(uses.uses) - len(bindings))
        return _Task([*zip(uses.uses, bindings, strict=True)], uses.closed)

    async def note_closed(self, target: str, client: str) -> None:
        """Stores that the agent has closed a client. If that is lost, a review may ask for its session."""
        slot, digest = _place(target, client)
        digests = [*(await self._store.get_value(slot) or "").split(), digest]
        await self._store.put_value(slot, " ".join(digests[-SLOT_SIZE:]))


def _place(target: str, client: str) -> tuple[str, str]:
    digest = sha256(ascii((target, client)).encode()).hexdigest()[:20]
    return CLOSED_PREFIX + digest[:SLOT_DIGITS], digest
