"""Task counts for clusters, where a task is replicated in several stores but must be counted once."""

from __future__ import annotations

from collections.abc import Callable

from sidecar.records import Caller, ListQuery
from sidecar.store.lists import names
from sidecar.store.reads import Reads


async def count_tasks(reads: Reads, query: ListQuery, caller: Caller, counts: Callable[[str], bool]) -> int:
    """Counts the caller's tasks that match the query and the ``counts`` predicate, ignoring pagination."""
    return await reads.run(lambda connection: sum(map(counts, names(connection, query, caller))))
