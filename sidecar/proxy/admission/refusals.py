"""Notes a refused effect for each task that may have made it.

The journal of a task that has ended takes no entry, so the note is a value in this sidecar's store. It outlives an
erasure of the task, and therefore holds only a time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress

from bridge.steps.attribution import REFUSED_KEY
from sidecar.errors import StoreError
from sidecar.ports import KeyValue
from sidecar.util.command_line import visible

log = logging.getLogger(__name__)

_LINE_MAX = 2000


async def note_refused_effect(store: KeyValue, tasks: Collection[str], description: str, wall_ms: int) -> None:
    """Logs a refusal, and stores its time for each of the tasks that has no earlier one."""

    async def note(task: str) -> None:
        with suppress(StoreError):
            if await store.get_value(REFUSED_KEY + task) is None:
                await store.put_value(REFUSED_KEY + task, str(wall_ms))

    text = f"{description}. It may be the work of these tasks: {', '.join(tasks)}"
    log.warning("%s", visible(text, _LINE_MAX), extra={"why": "effect_refused"})
    await asyncio.gather(*map(note, tasks))
