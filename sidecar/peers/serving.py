"""Server side of RPC on one connection: dispatches requests to the handler and sends the replies.

Adjacent appends in a frame are handed over together. Every other request runs in its own task, started in arrival
order, so an append never overtakes its claim. Pending requests are bounded; above the limit a request fails as
*busy* and has no effect. A slow disk therefore neither grows memory nor stops the connection from being read.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, Final, cast

from bridge.catchup import Bounds, chunk
from bridge.errors import BridgeError
from bridge.journal import Entry
from sidecar.errors import SidecarError
from sidecar.peers import frames, kinds
from sidecar.peers.channel import Channel
from sidecar.peers.frames import PIECES_AHEAD, Ask, Credit, Message, Stop
from sidecar.peers.handler import Handler
from sidecar.peers.handshake import Peer
from sidecar.peers.kinds import Kind
from sidecar.peers.packing import Malformed
from sidecar.peers.sealing import Rejected, Rejection
from sidecar.ports import Observer
from sidecar.sizes import QUEUE_CHARGE_MAX

log = logging.getLogger(__name__)

UNANSWERED_MAX = 32768
UNANSWERED_BYTES_MAX = 96 << 20
"""Limit on the bytes of pending requests. The last request admitted may exceed it."""

TASKS_MAX = 4096
"""Limit on pending requests other than appends, including subscriptions. Each costs a task."""

BULKY_MAX = 16
"""Limit on large replies being built concurrently for one connection."""

PIECE = Bounds(512, 256 << 10)

Call = Callable[[Handler, Peer, Any], Awaitable[Any]]

CALLS: Final[Mapping[str, tuple[Kind[Any, Any], Call]]] = {
    kind.name: (kind, call)
    for kind, call in cast(
        "list[tuple[Kind[Any, Any], Call]]",
        [
            (kinds.PRE_VOTE, lambda to, peer, ask: to.pre_vote(peer, *ask)),
            (kinds.CLAIM, lambda to, peer, ask: to.claim(peer, *ask)),
            (kinds.READ_PREFIX, lambda to, peer, ask: to.read_prefix(peer, *ask)),
            (kinds.RENEW, lambda to, peer, ask: to.renew(peer, *ask)),
            (kinds.RELEASE, lambda to, peer, ask: to.release(peer, *ask)),
            (kinds.DELIVER, lambda to, peer, ask: to.deliver(peer, *ask)),
            (kinds.ROW_OF, lambda to, peer, ask: to.row(peer, ask)),
            (kinds.VIEW_OF, lambda to, peer, ask: to.view(peer, ask)),
            (kinds.KEYS_OF, lambda to, peer, ask: to.keys(peer, ask)),
            (kinds.ENTRIES_OF, lambda to, peer, ask: to.entries(peer, *ask)),
            (kinds.LIST, lambda to, peer, ask: to.list_tasks(peer, *ask)),
            (kinds.COUNT_OF, lambda to, peer, ask: to.count(peer, ask)),
            (kinds.CARD, lambda to, peer, ask: to.card(peer, *ask)),
            (kinds.BEHIND, lambda to, peer, ask: to.behind(peer, ask)),
            (kinds.BEGUN, lambda to, peer, ask: to.begun(peer, ask)),
            (kinds.SESSIONS, lambda to, peer, _: to.sessions(peer)),
            (kinds.AT_WORK, lambda to, peer, ask: to.at_work(peer, *ask)),
            (kinds.GOSSIP, lambda to, peer, ask: to.gossip(peer, ask)),
            (kinds.OTHER, lambda to, peer, ask: to.other(peer, *ask)),
        ],
    )
}


SUBSCRIPTIONS: Final[Mapping[str, Kind[Any, Any]]] = {kind.name: kind for kind in (kinds.TAIL, kinds.NEWS)}


class Serving:
    """Serves the requests of one connection.

    Args:
        channel: the connection.
        peer: the authenticated client.
        handler: serves the requests.
        observer: records metrics.
        fatal: called with an error that must stop the process.
        news: returns whether to log a refusal with this code; its state outlives the connection.
    """

    def __init__(
        self,
        channel: Channel,
        peer: Peer,
        handler: Handler,
        observer: Observer,
        fatal: Callable[[BaseException], None],
        news: Callable[[str], bool],
    ) -> None:
        self._channel, self._peer, self._handler = channel, peer, handler
        self._observer, self._fatal, self._news = observer, fatal, news
        self._loop = asyncio.get_running_loop()
        self._sizes: dict[int, int] = {}
        self._bytes = 0
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._credits: dict[int, asyncio.Semaphore] = {}
        self._bulky = asyncio.Semaphore(BULKY_MAX)
        self._closed = False

    def take(self, messages: list[Message]) -> None:
        """Starts the requests in one frame.

        Raises:
            Rejected: a message is not one that a client may send.
        """
        appends: list[tuple[int, kinds.AppendAsk]] = []
        for message in messages:
            match message:
                case Ask(id=ask_id) if ask_id in self._sizes:
                    raise Rejected(Rejection.MALFORMED, f"request id {ask_id} is already in use")
                case Ask(kind=kinds.APPEND.name):
                    ask = self._admitted(message, kinds.APPEND)
                    if ask is not None:
                        appends.append((message.id, ask))
                case Ask():
                    self._hand_over_soon(appends)
                    appends = []
                    self._begin(message)
                case Credit() if (allowed := self._credits.get(message.id)) is not None:
                    allowed.release()
                case Stop() if (task := self._tasks.get(message.id)) is not None:
                    task.cancel()
                case Credit() | Stop():
                    pass  # its request has just finished
                case _:
                    raise Rejected(Rejection.MALFORMED, f"unexpected {type(message).__name__} from the client")
        self._hand_over_soon(appends)

    async def close(self) -> None:
        """Cancels the running requests. Appends that were already handed over still complete."""
        self._closed = True
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _admitted(self, ask: Ask, kind: Kind[Any, Any]) -> Any:
        size = min(memoryview(ask.body).nbytes, QUEUE_CHARGE_MAX)
        crowded = len(self._sizes) >= UNANSWERED_MAX or len(self._tasks) >= TASKS_MAX
        if crowded or self._bytes >= UNANSWERED_BYTES_MAX:
            self._observer.count("peers.busy")
            self._fail(ask.id, "busy", "too many requests are pending on this peer")
            return None
        try:
            asked = kind.asked.read(ask.body)
        except Malformed as error:
            self._malformed(ask.id, error.code, f"{ask.kind}: {error.detail}")
            return None
        self._sizes[ask.id] = size
        self._bytes += size
        return asked

    def _hand_over_soon(self, appends: list[tuple[int, kinds.AppendAsk]]) -> None:
        if appends and len(self._tasks) > len(self._credits):  # let earlier requests run their first step
            self._loop.call_soon(self._hand_over, appends)
        else:
            self._hand_over(appends)

    def _hand_over(self, appends: list[tuple[int, kinds.AppendAsk]]) -> None:
        for ask_id, (to, append, riders) in appends:
            try:
                answered = self._handler.append_soon(self._peer, to, append, riders)
            except BaseException as error:  # noqa: BLE001 - ``_failed`` classifies it
                self._failed(ask_id, error)
            else:
                answered.add_done_callback(partial(self._appended, ask_id))

    def _appended(self, ask_id: int, answered: asyncio.Future[Any]) -> None:
        if answered.cancelled():
            self._failed(ask_id, asyncio.CancelledError())
        elif (error := answered.exception()) is not None:
            self._failed(ask_id, error)
        else:
            self._answer(ask_id, kinds.APPEND.answered.pack(answered.result()))

    def _begin(self, ask: Ask) -> None:
        subscribed = SUBSCRIPTIONS.get(ask.kind)
        if subscribed is not None:
            asked = self._admitted(ask, subscribed)
            if ask.id in self._sizes:
                self._credits[ask.id] = asyncio.Semaphore(PIECES_AHEAD)
                pieces = self._tail(asked) if subscribed is kinds.TAIL else self._handler.news(self._peer)
                self._tasks[ask.id] = self._loop.create_task(
                    self._run(ask.id, self._push(ask.id, subscribed, pieces))
                )
            return
        known = CALLS.get(ask.kind)
        if known is None:
            self._fail(ask.id, "unsupported", f"unknown method {ask.kind}")
            return
        kind, call = known
        asked = self._admitted(ask, kind)
        if ask.id in self._sizes:
            answering = self._called(ask.id, kind, call, asked)
            self._tasks[ask.id] = self._loop.create_task(self._run(ask.id, answering))

    async def _called(self, ask_id: int, kind: Kind[Any, Any], call: Call, asked: Any) -> None:
        if not kind.bulky:
            self._answer(ask_id, kind.answered.pack(await call(self._handler, self._peer, asked)))
            return
        async with self._bulky:  # backpressure against a peer that does not read its replies
            await self._channel.room()
            self._answer(ask_id, kind.answered.pack(await call(self._handler, self._peer, asked)))

    async def _push(self, ask_id: int, kind: Kind[Any, Any], pieces: AsyncIterator[Any]) -> None:
        allowed = self._credits[ask_id]
        async with aclosing(cast("Any", pieces)):
            async for piece in pieces:
                await allowed.acquire()
                await self._channel.room()
                left = asyncio.Event()
                self._channel.send(frames.pushed(ask_id, kind.answered.pack(piece)), urgent=True, sent=left.set)
                await left.wait()  # a long item uses the ordered lane, so the next could overtake it
        self._answer(ask_id, None)

    async def _tail(self, asked: kinds.TailAsk) -> AsyncIterator[Sequence[Entry]]:
        """Streams a tail in bounded chunks, so that other traffic can interleave."""
        async with aclosing(cast("Any", self._handler.tail(self._peer, *asked))) as tail:
            async for entries in tail:
                at = 0
                while at < len(entries):
                    piece = chunk(entries, at, PIECE)
                    at += len(piece)
                    yield list(piece)

    async def _run(self, ask_id: int, answering: Awaitable[None]) -> None:
        try:
            await answering
        except BaseException as error:  # noqa: BLE001 - ``_failed`` classifies it
            self._failed(ask_id, error)
        finally:
            self._tasks.pop(ask_id, None)
            self._credits.pop(ask_id, None)

    def _failed(self, ask_id: int, error: BaseException) -> None:
        if isinstance(error, SidecarError):
            self._fail(ask_id, error.code, str(error))
        elif isinstance(error, BridgeError):  # the request held an invalid journal or invalid JSON
            self._malformed(ask_id, error.code, str(error))
        elif isinstance(error, asyncio.CancelledError):
            self._fail(ask_id, "stopped", "the request was canceled")
        elif isinstance(error, Exception):
            log.error("a request from peer %s failed", self._peer.identity.member, exc_info=error)
            self._fail(ask_id, "internal", type(error).__name__)
        else:
            self._fatal(error)

    def _answer(self, ask_id: int, body: object) -> None:
        self._done(ask_id)
        if not self._closed:
            self._channel.send(frames.answer(ask_id, body), urgent=True)

    def _fail(self, ask_id: int, code: str, text: str) -> None:
        self._done(ask_id)
        if not self._closed:
            self._channel.send(frames.failed(ask_id, code, text), urgent=True)

    def _done(self, ask_id: int) -> None:
        self._bytes -= self._sizes.pop(ask_id, 0)

    def _malformed(self, ask_id: int, code: str, detail: str) -> None:
        self._observer.count("peers.malformed", code=code)
        if self._news(code):
            who = self._peer.identity.member
            log.warning("refused a request from peer %s at %s: %s: %s", who, self._peer.address, code, detail)
        self._fail(ask_id, code, detail)
