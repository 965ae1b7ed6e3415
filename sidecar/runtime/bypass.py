"""The switch that lets requests bypass the journal while it cannot be written.

It applies with ``store.on_failure = bypass`` and in observe mode. New messages, and requests about tasks without a
journal, then go straight to the agent and do not survive its crash. Once the store recovers, such a task is
adopted like any other that only the agent knows (``adoption``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from sidecar.errors import StoreError
from sidecar.runtime.node import Node
from sidecar.runtime.storewatch import StoreWatch

log = logging.getLogger(__name__)


class Bypass:
    """Decides whether requests bypass the journal.

    Args:
        node: the sidecar's shared state.
        watch: probes the store.
        kept_from_writing: returns why no task can start here although the store is writable, or "".
    """

    def __init__(self, node: Node, watch: StoreWatch, kept_from_writing: Callable[[], str]) -> None:
        self._node, self._watch, self._kept_from_writing = node, watch, kept_from_writing
        self._allowed = node.config.store.on_failure == "bypass" or node.observes
        self._told = False

    @property
    def reason(self) -> str:
        """Why messages bypass the journal now, or "" if they do not."""
        return (self._watch.problem or self._kept_from_writing()) if self._allowed else ""

    def noticed(self, error: StoreError) -> None:
        """Records a failed journal write, so that the next message bypasses the journal at once."""
        if self._allowed:
            self._watch.noticed(error)

    @property
    def open(self) -> bool:
        """Whether messages bypass the journal now. Logs each change."""
        reason = self.reason
        if bool(reason) != self._told:
            self._told = bool(reason)
            if reason:
                log.error("messages go to the agent unjournalled: %s", reason)
            else:
                log.warning("messages are journalled again")
        return self._told

    async def passes(self, task_id: str | None) -> bool:
        """Returns whether a request bypasses the journal: it starts a task, or names one that has no journal.

        Raises:
            StoreError: the journals cannot be read either.
        """
        passes = task_id is None or await self._node.store.handoff_row(task_id) is None
        if passes:
            self._node.observer.count("bypassed")
        return passes
