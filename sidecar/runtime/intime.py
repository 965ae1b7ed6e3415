"""Journal writes on behalf of a client.

During a store outage the request fails early and the write continues in the background. A retry joins the pending
write, so the operation is carried out once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from sidecar.errors import StoreUnavailable

T = TypeVar("T")


class InTime:
    """The client operations that are waiting for one journal.

    Attributes:
        outage: set while the journal has been unwritable for longer than a client should wait.
    """

    def __init__(self) -> None:
        self.outage = asyncio.Event()
        self._working: dict[str, asyncio.Future[Any]] = {}

    async def do(self, what: str, work: Coroutine[Any, Any, T]) -> T:
        """Runs an operation and returns its result, unless an outage is declared first.

        Args:
            what: identifies the operation. A call with the same value joins the pending one.
            work: the operation.

        Raises:
            StoreUnavailable: the journal cannot be written. The operation continues, with unknown outcome.
        """
        working = self._working.get(what)
        if working is None:
            working = self._working[what] = asyncio.ensure_future(work)
            working.add_done_callback(lambda _: self._working.pop(what))
        else:
            work.close()
        telling = asyncio.ensure_future(self.outage.wait())
        try:
            await asyncio.wait((working, telling), return_when=asyncio.FIRST_COMPLETED)
        finally:
            telling.cancel()
        if not working.done():
            text = "The journal cannot be written, the outcome is unknown"
            raise StoreUnavailable(text, "repeat the same request later")
        done: T = working.result()
        return done
