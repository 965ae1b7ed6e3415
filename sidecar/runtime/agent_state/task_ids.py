"""The public task ids that are in use, and the journals to which they lead.

A journal's id is derived from its first message, before an agent has named the task. Each other id has rows among
the message keys, which outlive the erasure and the purge of their task:

- a *named* row leads from the id that the agent gave a task in its first run. It holds that id and its caller;
- a *chosen* row leads from a message's ``taskId`` to the journal that this message began;
- a *run* row, of generation 0, only marks an id of another run as used.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from uuid import uuid4
from zlib import crc32

from bridge.a2a.auth.access import UNIQUE_ID_CHARACTERS, Answer
from bridge.journal import Entry, Kind
from bridge.lifecycle.chosen_ids import JOURNAL_ID_LONGEST, as_uuid, chosen_id, is_reserved, journal_id, public_id
from bridge.lifecycle.envelope import MessageKey, key_hash
from bridge.lifecycle.public_ids import named_in, namings
from bridge.lifecycle.states import FINAL, State
from sidecar.base.errors import StoreError, StoreUnavailable
from sidecar.base.ports import EntryReader, TaskCatalog
from sidecar.base.records import FINDS_AGENT_IDS, Caller, Json, KeyRow
from sidecar.base.telemetry.context import note_public_id
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.environment import Environment
from sidecar.runtime.sessions import PeerDirectory

COMMIT_POLL_S, COMMIT_POLLS_MAX = 0.05, 100
TAKEN_MAX = 2_000
NAMED = "named "
"""Begins the intent of a named row. The caller's digest, a space and the id follow."""
_CHOSEN = "chosen"
_TIE_BITS = 10
_NAMED_GENERATION = 1 << 32  # above those of the id's other rows
_PAGE = 8


def id_key(task: str) -> str:
    """Returns the key of a task id's rows. Its principal is no caller's, so no message has this key."""
    return key_hash(MessageKey("", "task id", None, as_uuid(task) or task))


def rows_of_run(agent_task: str, public: str, journal: str) -> list[KeyRow]:
    """Returns the row that marks an agent's id as used, unless it is the task's public id."""
    is_own = not agent_task or agent_task == public
    return [] if is_own else [KeyRow(id_key(agent_task), 0, journal, "run", True)]


def generation_at(at_ms: int, task: str) -> int:
    """Returns a generation that orders a key's rows by time. The task's hash keeps those of one moment apart."""
    return at_ms << _TIE_BITS | crc32(task.encode()) % (1 << _TIE_BITS)


def time_of_row(row: KeyRow) -> int:
    """Returns the time that ``generation_at`` was given."""
    return row.generation >> _TIE_BITS


def rows_of_dispatch(dispatched: Json) -> list[KeyRow]:
    """Returns the row that leads to a journal from its chosen id, or from the messages that equal its first."""
    if sender := dispatched.get("sender"):
        task = dispatched["task"]
        return [KeyRow(sender["key"], generation_at(sender["ms"], task), task, sender["session"], True)]
    if not (chosen := chosen_id(dispatched)):
        return []
    journal = dispatched["task"]
    number = 0 if journal == chosen else int(journal.rpartition(".try")[2])
    return [KeyRow(id_key(chosen), number + 1, journal, _CHOSEN, True)]


def row_of_name(public: str, journal: str, digest: str) -> KeyRow:
    """Returns the row that leads to a journal from the id that its agent has given the task of a caller."""
    generation = _NAMED_GENERATION | crc32(journal.encode())
    return KeyRow(id_key(public), generation, journal, f"{NAMED}{digest} {public}", True)


def rows_of_entries(journal: str, entries: Sequence[Entry]) -> tuple[KeyRow, ...]:
    """Returns the named row if these entries establish it, for a replica that copies them."""
    first = (body for body in namings(entries) if "named_for" in body)
    return tuple(row_of_name(body["public"], journal, body["named_for"]) for body in first)


def names_of(rows: Sequence[KeyRow]) -> dict[str, str]:
    """Returns the public ids in the named rows, by journal."""
    return {row.task_id: row.intent.split(" ", 2)[2] for row in rows if row.intent.startswith(NAMED)}


def caller_digest(caller: Caller) -> str:
    """Returns the digest by which a named row identifies its caller."""
    return key_hash(MessageKey(caller.tenant, caller.principal, None, ""))[:32]


def _named(rows: Sequence[KeyRow], task: str) -> KeyRow | None:
    """Returns the row of the task that an agent has given this id. If two have raced for it, neither has it."""
    found = [row for row in rows if row.intent.startswith(NAMED) and row.intent.split(" ", 2)[2] == task]
    return found[0] if len({row.task_id for row in found}) == 1 else None


def _last_number(rows: Sequence[KeyRow], task: str) -> int:
    """Returns the number of the newest journal whose first message has named this id, or -1."""
    chosen = (row for row in rows if row.intent == _CHOSEN and public_id(row.task_id) == task)
    return max((row.generation for row in chosen), default=0) - 1


async def journal_of(store: TaskCatalog, task: str) -> str:
    """Returns the newest journal that shows a task under this public id, or else the id. It checks no access."""
    rows = await store.keys(id_key(task))
    last = _last_number(rows, task)
    while last >= 0 and await store.view(journal_id(task, last + 1)) is not None:
        last += 1  # a replica that has caught up with a journal lacks its row
    for number in range(last, -1, -1):
        view = await store.view(journal_id(task, number))
        if view is not None and (view.listed or view.state not in FINAL):
            return view.task_id
    if (named := _named(rows, task)) is not None:
        return named.task_id
    return journal_id(task, last) if last >= 0 and await store.view(task) is None else task


async def journals_of(store: TaskCatalog, task: str) -> list[str]:
    """Returns every journal of a public id, oldest first: also those of messages to the ended task."""
    if (named := _named(await store.keys(id_key(task)), task)) is not None:
        found = [named.task_id]
    else:  # a client has chosen the id, or it is the journal's own
        found = [task if await store.handoff_row(journal_id(task)) is None else journal_id(task)]
    while await store.handoff_row(later := journal_id(task, len(found))) is not None:
        found.append(later)
    return found


async def public_of(store: EntryReader, journal: str) -> str:
    """Returns the id by which clients know a journal's task, or the journal's if the store cannot tell."""
    after = 0
    with suppress(StoreError):
        while page := await store.entries(journal, after, max(after, _PAGE)):
            if named := named_in(page):
                note_public_id(journal, named)
                return named
            if any(entry.kind is Kind.EVENT for entry in page):
                break
            after = page[-1].seq
    return public_id(journal)


async def was_named_for(store: TaskCatalog, task: str, caller: Caller) -> bool:
    """Returns whether an agent has given this id to a task of the caller, whose journal may be gone."""
    named = _named(await store.keys(id_key(task)), task)
    return named is not None and named.intent.startswith(NAMED + caller_digest(caller))


async def is_named_for_another(store: TaskCatalog, task: str, caller: Caller) -> bool:
    """Returns whether an agent has given this id, in any spelling, to a task of another caller."""
    named = [row.intent for row in await store.keys(id_key(task)) if row.intent.startswith(NAMED)]
    return not all(intent.startswith(NAMED + caller_digest(caller)) for intent in named)


class TaskNames:
    """Decides whether the id that an agent has given a task becomes its public id."""

    def __init__(self, env: Environment, peers: PeerDirectory, store: TaskCatalog) -> None:
        self._env, self._peers, self._store = env, peers, store
        self._taken = BoundedDict[str, None](TAKEN_MAX)  # their rows may not be committed yet

    async def take(self, task: str) -> bool:
        """Reserves an id unless a task has had it in any spelling. If True, commit ``row_of_name`` next."""
        key = id_key(task)
        if key in self._taken or len(task) > JOURNAL_ID_LONGEST or not task.isprintable() or is_reserved(task):
            return False
        self._taken[key] = None
        try:
            serving = (row for row in self._peers.alive(await self._peers.recent()) if row.url)
            if not all(row.session.endswith(FINDS_AGENT_IDS) for row in serving):
                return False  # in a rolling upgrade, a client may ask an older sidecar for this task
            if len(task) < UNIQUE_ID_CHARACTERS and not await self._is_alone():
                return False  # another sidecar's agent may count its tasks too, and be at the same number
            if await self._store.own_keys(key):  # a host that is stalled must not delay every new task
                return False
            is_derived = as_uuid(task)[12:13] == "8"  # the UUID version of a journal's id
            return not is_derived or await self._store.handoff_row(task) is None
        except StoreError:
            return False

    async def _is_alone(self) -> bool:
        config = self._env.config
        return not (config.peer_urls or config.store.remote) and len(await self._peers.live_sessions()) <= 1


async def free_journal(store: TaskCatalog, chosen: str, *, follows: bool) -> str:
    """Returns the id for the journal of a message that names a task without an open journal; "" if there is none.

    Args:
        store: has the rows.
        chosen: the message's ``taskId``.
        follows: the caller may continue the tasks that have had this id. Otherwise the id must be new.

    Raises:
        StoreError: the store is not certain.
    """
    if len(journal_id(chosen, 1 if follows else 0)) > JOURNAL_ID_LONGEST:
        return ""
    rows = await store.all_keys(id_key(chosen))
    if not follows and any(row.intent != _CHOSEN or public_id(row.task_id) != chosen for row in rows):
        return ""
    for other in () if follows else {chosen, chosen.lower() if as_uuid(chosen) else chosen} - {journal_id(chosen)}:
        if await store.handoff_row(other) is not None:  # a derived id
            return ""
    number, polls = max(_last_number(rows, chosen), int(follows)), 0
    while (row := await store.handoff_row(journal_id(chosen, number))) is not None and row.voter.tip.seq:
        is_refusal = bool(rows) and not row.voter.purged and row.state in (State.REPLY, State.EXPIRED)
        if not (is_refusal or (follows and (row.voter.purged or row.state in FINAL))):
            return ""
        if row.terminal or row.voter.purged:
            number += 1
        elif (polls := polls + 1) < COMMIT_POLLS_MAX:  # a replica learns of the commit after the client
            await asyncio.sleep(COMMIT_POLL_S)
        else:
            raise StoreUnavailable(f"task {chosen} may or may not have begun", "send the message again")
    return journal_id(chosen, number)


def id_for_run(task: str, at_agent: Answer) -> str:
    """Returns the id for another run of a task with a chosen id, given the agent's answer about that id.

    The run keeps the id that its effects may have named. If the agent may have stored it, the message would
    continue the stored task, so the run gets a new id.
    """
    return task if at_agent is Answer.MISSING else str(uuid4())
