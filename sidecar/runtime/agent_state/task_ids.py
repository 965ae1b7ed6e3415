"""The task ids that are in use: those that clients have chosen, and those that agents have given their runs.

Each has a row among the message keys, which outlive the erasure and the purge of their task. The row holds only a
hash of an agent's id. Generation 0 is an agent's id; the later ones are the journals of a chosen id.
"""

from __future__ import annotations

import asyncio
from uuid import uuid4
from zlib import crc32

from bridge.a2a.auth.access import Answer
from bridge.lifecycle.chosen_ids import JOURNAL_ID_LONGEST, as_uuid, chosen_id, journal_id, public_id
from bridge.lifecycle.envelope import MessageKey, key_hash
from bridge.lifecycle.states import State
from sidecar.base.errors import StoreUnavailable
from sidecar.base.ports import TaskCatalog
from sidecar.base.records import Json, KeyRow

COMMIT_POLL_S, COMMIT_POLLS_MAX = 0.05, 100
_TIE_BITS = 10


def id_key(task: str) -> str:
    """Returns the key of a task id's rows. No caller has its principal."""
    return key_hash(MessageKey("", "task id", None, as_uuid(task) or task))


def rows_of_run(agent_task: str, journal: str) -> list[KeyRow]:
    """Returns the row that marks an agent's id as used, unless it is the task's public id."""
    is_own = not agent_task or agent_task == public_id(journal)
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
    return [KeyRow(id_key(chosen), number + 1, journal, "chosen", True)]


async def journal_of(store: TaskCatalog, task: str) -> str:
    """Returns the id of the newest journal for a public id. It checks no access."""
    rows = [row for row in await store.keys(id_key(task)) if row.generation and public_id(row.task_id) == task]
    if not rows:
        return task
    number = rows[-1].generation - 1
    # A replica that has caught up with a journal lacks its row.
    while (view := await store.view(journal_id(task, number))) is not None and not view.listed:
        if await store.view(journal_id(task, number + 1)) is None:
            break
        number += 1
    return journal_id(task, number)


async def free_journal(store: TaskCatalog, chosen: str) -> str:
    """Returns the id for the journal of a new task with a chosen id; "" if the id is in use or too long.

    Raises:
        StoreError: the store is not certain.
    """
    if len(journal_id(chosen)) > JOURNAL_ID_LONGEST:
        return ""
    rows = await store.all_keys(id_key(chosen))
    if any(not row.generation or public_id(row.task_id) != chosen for row in rows):
        return ""
    for other in {chosen, chosen.lower() if as_uuid(chosen) else chosen} - {journal_id(chosen)}:
        if await store.handoff_row(other) is not None:  # a derived or an adopted id
            return ""
    number, polls = rows[-1].generation - 1 if rows else 0, 0
    while (row := await store.handoff_row(journal_id(chosen, number))) is not None and row.voter.tip.seq:
        if row.voter.purged or not rows or row.state not in (State.REPLY, State.EXPIRED):
            return ""
        if row.terminal:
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
