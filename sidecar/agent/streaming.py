"""Falls back to SendMessage for an agent that declares streaming but does not stream.

The sidecar turns a client's blocking call into a streaming one, to journal progress. If that fails where the
client's own call would have worked, the sidecar makes the client's call, unless the agent may have done the work.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable

from sidecar.ports import AgentRun, EndKind, RunEnd
from sidecar.records import Json

log = logging.getLogger(__name__)

NO_WORK_WITHIN_S = 2.0
"""An empty stream that stayed open for longer may have done the work."""

_UNSUPPORTED_CODES = frozenset({-32601, -32004})
_UNSUPPORTED_STATUSES = frozenset({404, 405, 406, 501})
_UNSUPPORTED_TEXT = re.compile(
    r"(?i)NotImplementedError\W*\Z|NotImplementedError.{0,60}stream|not support stream"
    r"|stream[^.]{0,40}\bnot (yet )?(implemented|supported|found)"
    r"|(unsupported|unknown|invalid) method\W+\w*\W?stream"
)
_MAY_HAVE_RUN = (
    "the agent's stream was empty, and the agent may have done the work, so the message was not sent again; "
    "later blocking calls will not use streaming"
)


class StreamingSupport:
    """What is known about one agent's streams.

    Attributes:
        works: True once a stream has carried an event, False once the fallback was needed, otherwise None.
        suspect: a streaming request got a bare HTTP 500 before any stream had worked.
        keeps_tasks: False once GetTask has turned out not to be implemented.
    """

    def __init__(self) -> None:
        self.works: bool | None = None
        self.suspect = False
        self.keeps_tasks = True

    def serves_blocking_calls(self, *, durable: bool) -> bool:
        """Whether a stream may stand in for a blocking call. A durable agent needs one for its checkpoints."""
        doubtful = not self.keeps_tasks or (self.suspect and not self.works)
        return self.works is not False and (durable or not doubtful)


class StreamOrSend:
    """A streamed run that is replaced by another if the agent turns out not to stream.

    Args:
        run: the streaming request.
        support: updated with the outcome.
        find: follows the task that the empty stream has started after all; returns None if it finds none.
        send: makes the client's own call; None if the client asked for a stream itself.
    """

    def __init__(
        self,
        run: AgentRun,
        support: StreamingSupport,
        find: Callable[[], Awaitable[AgentRun | None]],
        send: Callable[[], AgentRun] | None,
    ) -> None:
        self._run, self._support, self._find, self._send = run, support, find, send
        self._started = time.monotonic()
        self._closed = False
        self.end: RunEnd | None = None

    async def batches(self) -> AsyncIterator[list[Json]]:
        """See ``AgentRun``."""
        try:
            async for batch in self._batches():
                yield batch
        finally:
            self.end = self.end or RunEnd(EndKind.CLOSED)

    async def _batches(self) -> AsyncIterator[list[Json]]:
        async for batch in self._run.batches():
            self._support.works = True
            yield batch
        end = self._run.end
        if end is not None and end.status == 500 and end.error is None and self._support.works is None:
            # The work itself may have failed, so this message is not sent again; a retry avoids the stream.
            self._support.suspect = True
        if self._support.works or self._send is None or end is None or not (end.empty or _is_refused(end)):
            self.end = end
            return
        slow = end.empty and time.monotonic() - self._started > NO_WORK_WITHIN_S
        found = await self._find() if end.empty else None
        if found is None and slow:
            if end.kind is EndKind.CLEAN:
                self._support.works, end = False, RunEnd(EndKind.MALFORMED, _MAY_HAVE_RUN)
            self.end = end
            return
        if found is None and self._closed:
            return
        self._run = found or self._send()
        if self._closed:
            await self._run.close()
        async for batch in self._run.batches():
            if self._support.works is None:
                self._support.works = False
                log.warning("the agent declares streaming but does not stream: blocking calls now use SendMessage")
            yield batch
        # A refused connection must not hide that the first request may have been received.
        refused = self._run.end is not None and self._run.end.kind is EndKind.REFUSED
        self.end = RunEnd(EndKind.BROKEN, end.detail) if refused else self._run.end

    async def close(self) -> None:
        """See ``AgentRun``."""
        self._closed = True
        self.end = self.end or self._run.end or RunEnd(EndKind.CLOSED)
        await self._run.close()


def _is_refused(end: RunEnd) -> bool:
    """Whether the agent says that it has no streaming method."""
    if end.kind not in (EndKind.HTTP_FAILURE, EndKind.RPC_FAILURE):
        return False
    by_code = end.error.get("code") in _UNSUPPORTED_CODES if end.error else end.status in _UNSUPPORTED_STATUSES
    return by_code or _UNSUPPORTED_TEXT.search(end.detail[:1024]) is not None
