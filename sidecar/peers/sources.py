"""Inputs of the membership classes: the sidecar's identity and its functions for reading journals."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from bridge.journal import Entry
from bridge.voterset import Voters, VoterSets
from sidecar.ports import TaskReader
from sidecar.records import HandoffRow
from sidecar.store.store import SqliteStore

Read = Callable[[str, int, int], Awaitable[list[Entry]]]


class Own(NamedTuple):
    """A sidecar's identity.

    Attributes:
        voter: id of this host's voter, or "" if it has none.
        name: the sidecar's name.
        session: boot nonce of this process.
    """

    voter: str
    name: str
    session: str


class Sources(NamedTuple):
    """The store functions that membership uses.

    Attributes:
        read: reads committed entries from the local store.
        row: reads a handoff's row from the local store.
        entries: reads committed entries, from a peer if necessary.
        kept: reads a small durable value.
        keep: writes a small durable value.
    """

    read: Read
    row: Callable[[str], Awaitable[HandoffRow | None]]
    entries: Read
    kept: Callable[[str], Awaitable[str | None]]
    keep: Callable[[str, str], Awaitable[None]]


async def sets_of(given: Sequence[Voters], task: str, read: Read) -> tuple[Voters, ...]:
    """Returns a handoff's voter sets according to its committed entries, starting from ``given``.

    Raises:
        StoreError: the journal cannot be read.
    """
    sets, known = VoterSets(given), 0
    while entries := await read(task, known, 1000):
        sets.follow(entries)
        known = entries[-1].seq
    return sets.needed(known)


def sources_of(local: SqliteStore, cluster: TaskReader) -> Sources:
    """Returns a store's ``Sources``. Only ``entries`` may query peers."""
    return Sources(local.reads.entries, local.reads.handoff_row, cluster.entries, local.kept, local.keep)
