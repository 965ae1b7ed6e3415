"""Which run of which agent a task is, or was last, bound to: what its agent calls it.

It stands in the task's journal, which is read for it; of a task that has ended it never changes and is kept. This
file must not know who asks. The failure it prevents: whole journals read for every message of a conversation.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from bridge.handoff import Handoff
from bridge.journal import Kind
from bridge.jsontext import parse_stored
from sidecar.records import Json
from sidecar.store import Store

KEPT = 1_000
READ_ENTRIES = 2000
READ_BYTES = 1 << 20


class Binding(NamedTuple):
    """The agent's side of a task.

    Attributes:
        endpoint: of the agent, "" where no run ever began.
        task: its id there, "" while unknown.
        context: its context there, "" while unknown.
        at: a time at which that agent had it, in milliseconds since 1970 UTC.
        forgotten: why that agent had not seen the earlier turns of the context; "" if it had.
    """

    endpoint: str = ""
    task: str = ""
    context: str = ""
    at: int = 0
    forgotten: str = ""


class Bindings:
    """Remembers those of tasks that have ended."""

    def __init__(self) -> None:
        self._ended: OrderedDict[str, Binding] = OrderedDict()

    def note(self, handoff: Handoff, at: int = 0) -> None:
        """A task has ended, at this time, and that is durable."""
        self._keep(handoff.task_id, _binding(handoff.bound or {}, at))

    async def of(self, store: Store, task: str, *, ended: bool) -> Binding:
        """The last binding of a task.

        Args:
            store: has its journal.
            task: public task id.
            ended: whether it is over, durably.

        Raises:
            StoreError: its journal cannot be read.
        """
        if (kept := self._ended.get(task)) is not None:
            return kept
        found, after = Binding(), 0
        while entries := await store.entries(task, after, READ_ENTRIES, READ_BYTES):
            after = entries[-1].seq
            bound = ((each.body, each.at) for each in reversed(entries) if each.kind is Kind.BOUND and each.body)
            if (last := next(bound, None)) is not None:
                found = _binding(parse_stored(last[0]), last[1])
        if ended:
            self._keep(task, found)
        return found

    def _keep(self, task: str, bound: Binding) -> None:
        self._ended[task] = bound
        if len(self._ended) > KEPT:
            self._ended.popitem(last=False)


async def was_bound(store: Store, task: str, agent_task: str) -> bool:
    """Whether any run of a task had this id at its agent.

    Raises:
        StoreError: its journal cannot be read.
    """
    after = 0
    while entries := await store.entries(task, after, READ_ENTRIES, READ_BYTES):
        after = entries[-1].seq
        bound = (parse_stored(each.body) for each in entries if each.kind is Kind.BOUND and each.body)
        if any(_binding(each).task == agent_task for each in bound):
            return True
    return False


def _binding(bound: Json, at: int = 0) -> Binding:
    forgotten = bound.get("forgotten", {}).get("reason", "")
    return Binding(bound.get("endpoint", ""), bound.get("task", ""), bound.get("context", ""), at, forgotten)
