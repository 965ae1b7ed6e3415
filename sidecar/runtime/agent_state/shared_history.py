"""Keeps the list of the tasks that an agent process has served, once its conversations prove to share a history.

``bridge.a2a.turns.shared_history`` has the rules, and ``restore`` replays such a list.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from bridge.a2a.turns.shared_history import PREFIX, Sample, Served, name_of, to_search
from sidecar.base.errors import StoreError
from sidecar.base.ports import KeyValue
from sidecar.base.records import Json

log = logging.getLogger(__name__)


class ProcessHistory:
    """What one agent process has been sent.

    Attributes:
        name: under which ``served`` is stored; "" until the process is known to share one history.
        restoring: held while a lost history is rebuilt. Any other message would get between its turns.
        failure: why that has failed, or "".
        replayed_contexts: the conversations whose tasks it has been given for that.
        splices: what gives its model a lost history that cannot be replayed; see ``bridge.resume.requests``.
    """

    def __init__(self) -> None:
        self.splices = Json()
        self.served, self.name, self.failure = Served(), "", ""
        self.replayed_contexts: set[str] = set()
        self.restoring, self._saving = asyncio.Lock(), asyncio.Lock()
        self._sample, self._task = Sample(), ""
        self._context: Callable[[], str] = str  # the agent may name it only later

    def is_remembering(self, task: str, context: Callable[[], str], message: Json, prompt: object) -> bool:
        """Takes a run's first prompt, and returns whether it has the last message of another conversation."""
        is_other = task != self._task and not (context() and context() == self._context())
        found = is_other and self._sample.is_remembered(message, prompt)
        if (sample := Sample.of(message, prompt)).occurrences:
            self._sample, self._task, self._context = sample, task, context
        return found

    def note_shared(self, process: str, at_ms: int) -> None:
        """Notes that the process shares one history."""
        self.name = name_of(process, at_ms)
        log.warning(
            "the agent keeps one history for all conversations, so a caller's messages may reach others' "
            "prompts, and a restart may need a review; give each contextId its own history"
        )

    async def save(self, store: KeyValue) -> None:
        """Stores the list if the history is shared."""
        if self.name:
            try:
                async with self._saving:
                    await store.put_value(PREFIX + self.name, self.served.written())
            except StoreError as error:
                log.warning("cannot store the order of the agent's tasks: %s", error)


async def find(store: KeyValue, names: set[str], task: str, process: str) -> tuple[str, Served] | None:
    """Returns the newest history that has a task, with its name. Raises the store's errors.

    Args:
        store: the sidecar's.
        names: those of all stored histories.
        task: the task's id.
        process: the one that has had it, if that is known.
    """
    for name in to_search(names, process):
        served = Served.parse(await store.get_value(PREFIX + name) or Served().written())
        if task in served.tasks or name.endswith(f"-{process}"):  # its own list may have missed a write
            return name, served
    return None
