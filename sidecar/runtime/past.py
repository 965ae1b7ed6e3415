"""The Task as it was at a given journal position, which A2A 0.3 webhooks receive after each event.

It is folded from the journal, never taken from the owner's fold, which runs ahead. A redelivery after a restart or
takeover therefore sends the same Task.
"""

from __future__ import annotations

from bridge.a2a.fold import TaskFold, task_json
from bridge.a2a.refold import refold
from sidecar.errors import StoreUnavailable
from sidecar.ports import Store

READ_ENTRIES = 500
READ_BYTES = 1 << 20


class Past:
    """Folds one task's journal incrementally. Requested positions must not decrease.

    Args:
        store: holds the journal.
        task: the public task id.
    """

    def __init__(self, store: Store, task: str) -> None:
        self._store, self._task = store, task
        self._fold, self._seq = TaskFold(), 0

    async def task(self, seq: int) -> bytes:
        """Returns the Task as JSON text, as of the committed position ``seq``.

        Raises:
            StoreError: the journal cannot be read.
        """
        while self._seq < seq:
            limit = min(seq - self._seq, READ_ENTRIES)
            entries = await self._store.entries(self._task, self._seq, limit, READ_BYTES)
            if not entries:
                raise StoreUnavailable(f"task {self._task}: the reachable replicas are behind the other voters")
            self._fold, self._seq = refold(entries, self._fold), entries[-1].seq
        return task_json(self._fold)
