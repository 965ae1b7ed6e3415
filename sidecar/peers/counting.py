"""Distributed count of the tasks in a listing that spans several stores, and the request's wire format.

Each task is counted by exactly one of its voters.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sidecar.peers.packing import Codec, Packed, Plain
from sidecar.peers.pages import counts
from sidecar.peers.shapes import QUERY, QueryPacked, TaskQuery
from sidecar.records import Caller, ListQuery
from sidecar.store.counted import count_tasks
from sidecar.store.reads import Reads


class TaskCount(NamedTuple):
    """A request to count those of a caller's tasks for which the receiver is the first participating voter.

    Attributes:
        query: the filters.
        caller: the caller whose tasks are counted.
        members: ids of all voters on the requester's member list.
        at: ids of the voters that take part in the count.
    """

    query: ListQuery
    caller: Caller
    members: Sequence[str]
    at: Sequence[str]


async def count(reads: Reads, asked: TaskCount, voter: str) -> int:
    """Returns the number of matching tasks that ``voter`` is responsible for counting."""
    query, caller, members, at = asked
    return await count_tasks(reads, query, caller, lambda task: counts(task, members, at, voter))


class _Count(Packed):
    query: QueryPacked
    members: list[Plain]
    at: list[Plain]


def _packed(asked: TaskCount) -> object:
    return (QUERY.pack(TaskQuery(asked.query, asked.caller)), asked.members, asked.at)


def _unpacked(packed: _Count) -> TaskCount:
    query, caller, _ = QUERY.unpack(packed.query)
    return TaskCount(query, caller, packed.members, packed.at)


COUNT: Codec[TaskCount] = Codec(_Count, _packed, _unpacked)
