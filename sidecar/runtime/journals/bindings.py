"""Lookup of a task's latest binding: the agent that ran it, and that agent's task and context ids.

Bindings are read from the journal. Those of finished tasks never change and are cached, so that a conversation
does not read whole journals for every message.
"""

from __future__ import annotations

from typing import NamedTuple

from bridge.entries import Bound, BoundBody, parse_entry
from bridge.journal import Kind
from bridge.lifecycle.handoff import Handoff
from sidecar.base.ports import EntryReader
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.journals.journal import read_pages

CACHE_SIZE = 1_000


class Binding(NamedTuple):
    """A task's identity at the agent that ran it.

    Attributes:
        endpoint: the agent's address, "" if no run ever started.
        task: the agent's task id, "" while unknown.
        context: the agent's context id, "" while unknown.
        at: a time at which that agent had the task, in milliseconds since 1970 UTC.
        forgotten: why that agent had not seen the earlier turns of the context; "" if it had.
        process: the launched process that had its last message, or "".
        splices: what the conversation's next task must mend; see ``bridge.resume.requests``.
    """

    endpoint: str = ""
    task: str = ""
    context: str = ""
    at: int = 0
    forgotten: str = ""
    process: str = ""
    splices: Json = {}  # noqa: RUF012 - never changed


class BindingCache:
    """Cache of the bindings of finished tasks."""

    def __init__(self, store: EntryReader) -> None:
        self._store = store
        self._ended = BoundedDict[str, Binding](CACHE_SIZE)

    def note(self, handoff: Handoff, at: int = 0) -> None:
        """Caches the binding of a task that ended at time ``at``. The terminal entry must be committed."""
        self._ended[handoff.task_id] = binding_of(handoff.bound or {}, at)

    async def of(self, task: str, *, ended: bool) -> Binding:
        """Returns the latest binding of a task.

        ``ended`` says that the task's end is committed, so that the result may be cached.

        Raises:
            StoreError: the journal cannot be read.
        """
        if (cached := self._ended.get(task)) is not None:
            return cached
        found = Binding()
        async for entries in read_pages(self._store, task):
            bound = (entry for entry in reversed(entries) if entry.kind is Kind.BOUND and entry.body)
            if (last := next(bound, None)) is not None:
                found = binding_of(parse_entry(last, BoundBody), last.at)
        if ended:
            self._ended[task] = found
        return found


async def was_bound(store: EntryReader, task: str, agent_task: str) -> bool:
    """Returns whether any run of the task had the agent-side id ``agent_task``.

    Raises:
        StoreError: its journal cannot be read.
    """
    async for entries in read_pages(store, task):
        bound = (parse_entry(each, BoundBody) for each in entries if each.kind is Kind.BOUND and each.body)
        if any(Bound.of(each).task == agent_task for each in bound):
            return True
    return False


def binding_of(bound: BoundBody, at: int = 0) -> Binding:
    """Returns the binding in the body of a ``bound`` entry."""
    forgotten = bound.get("forgotten", {}).get("reason", "")
    endpoint, task, context, process = Bound.of(bound)
    return Binding(endpoint, task, context, at, forgotten, process, bound.get("splices", {}))
