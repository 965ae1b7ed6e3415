"""``Runner3``: dhp-protocol's pair of a store and a worker's name, which its programs pass to ingest."""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Any

from sidecar.worker.handoffs.claims import claim, recover
from sidecar.worker.handoffs.context import TaskContext
from sidecar.worker.handoffs.queries import last_checkpoint
from sidecar.worker.storage.store import Store


class Runner3:
    """Calls the worker API with one store and one worker id.

    Args:
        root: the store to open, unless ``store`` is given.
        runner_id: the worker id; by default a random one.
        store: an open store.
    """

    def __init__(self, root: str | Path, runner_id: str | None = None, store: Store | None = None) -> None:
        self.store = store or Store(root)
        self.runner_id = runner_id or f"worker-{secrets.token_hex(4)}"

    def claim(self, hid: str) -> TaskContext:
        """See ``claim``."""
        return claim(self.store, hid, self.runner_id)

    def recover(self, hid: str) -> TaskContext:
        """See ``recover``."""
        return recover(self.store, hid, self.runner_id)

    def last_checkpoint(self, hid: str) -> Any:
        """See ``last_checkpoint``."""
        return last_checkpoint(self.store, hid)
