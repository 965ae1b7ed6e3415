"""A periodic write probe of the store.

It turns readiness false before a client's message fails, even on an idle sidecar, and true again after recovery.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from sidecar.errors import StoreError

log = logging.getLogger(__name__)

LOOK_S = 1.5
LOOK_FAILING_S = 0.5


class StoreWatch:
    """Probes the store periodically.

    Args:
        attempt: makes a write that changes nothing, and returns once it is durable.

    Attributes:
        problem: why the last attempt failed, or "" if it succeeded.
    """

    def __init__(self, attempt: Callable[[], Awaitable[None]]) -> None:
        self._attempt = attempt
        self.problem = ""

    def noticed(self, error: StoreError) -> None:
        """Records a failed write without waiting for the next probe."""
        self.problem = self.problem or f"{error}; retrying"

    async def run_forever(self) -> None:
        """Probes until cancelled."""
        while True:
            try:
                await self._attempt()
                self.problem = ""
            except StoreError as error:
                self.problem = f"{error}; retrying"
            except Exception as error:
                log.exception("the store write check failed; will retry")
                self.problem = f"{type(error).__name__}: {error}; retrying"
            await asyncio.sleep(LOOK_FAILING_S if self.problem else LOOK_S)
