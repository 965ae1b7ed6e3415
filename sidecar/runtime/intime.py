"""Work for a client that waits for a journal: the client hears of an outage before it gives up, the work goes on.

This file must not know what the work is, nor how an outage is noticed. The failures it prevents: a call that hangs
for as long as the store does, and a wish that is carried out once for each time that it was asked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from sidecar.errors import StoreUnavailable

T = TypeVar("T")


class InTime:
    """The wishes that wait for one journal.

    Attributes:
        outage: set for as long as the journal has been unwritable for longer than a client should wait.
    """

    def __init__(self) -> None:
        self.outage = asyncio.Event()
        self._working: dict[str, asyncio.Future[Any]] = {}

    async def do(self, what: str, work: Coroutine[Any, Any, T]) -> T:
        """Do something on behalf of a client.

        Args:
            what: names the wish. A repeat joins the work for it that is still waiting.
            work: what is to be done.

        Raises:
            StoreUnavailable: the journal cannot be written; the work goes on beside, and its outcome is unknown.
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
            raise StoreUnavailable(text, "ask the same again later")
        done: T = working.result()
        return done
