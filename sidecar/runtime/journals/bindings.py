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
        named: see ``Handoff``.
        has_event_ids: see ``BoundBody``; of any run.
        splices: what the conversation's next task must mend; see ``bridge.resume.requests``.
    """

    endpoint: str = ""
    task: str = ""
    context: str = ""
    at: int = 0
    forgotten: str = ""
    process: str = ""
    splices: Json = {}  # noqa: RUF012 - never changed
    named: str = ""
    has_event_ids: bool = False


class BindingCache:
    """Cache of the bindings of finished tasks."""

    def __init__(self, store: EntryReader) -> None:
        self._store = store
        self._ended = BoundedDict[str, Binding](CACHE_SIZE)

    def note(self, handoff: Handoff, at: int = 0) -> None:
        """Caches the binding of a task that ended at time ``at``. The terminal entry must be committed."""
        self._ended[handoff.task_id] = binding_of(handoff.bound or {}, at, handoff.named)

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
            for entry in entries:
                if entry.kind is Kind.BOUND and entry.body:
                    bound = parse_entry(entry, BoundBody)
                    has_event_ids = found.has_event_ids or "has_event_ids" in bound
                    found = binding_of(bound, entry.at, found.named)._replace(has_event_ids=has_event_ids)
        if ended:
            self._ended[task] = found
        return found


def binding_of(bound: BoundBody, at: int = 0, named: str = "") -> Binding:
    """Returns the binding in the body of a ``bound`` entry. ``named`` is that of the earlier ones."""
    forgotten = bound.get("forgotten", {}).get("reason", "")
    endpoint, task, context, process = Bound.of(bound)
    return Binding(
        endpoint, task, context, at, forgotten, process, bound.get("splices", {}), bound.get("public", named)
    )
