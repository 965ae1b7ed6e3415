"""A fake agent on bare sockets that sends exactly the bytes of a script, valid or not.

Real servers cannot be made to answer half a JSON document or to end a line never. In a test's own loop::

    async with RawAgent(half_json) as agent:
        ... agent.url, agent.requests ...

or as a process: ``python -m tests.integration.support.raw_agent --port P --script half_json``. The card is always
answered properly unless the script is started with ``card=False``.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Self

Json = dict[str, Any]
EVENT_STREAM = "text/event-stream"
JSON = "application/json"


@dataclass
class Exchange:
    """One request, and the bytes to answer it with."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes
    writer: asyncio.StreamWriter = field(repr=False)
    number: int = 0  # counts the requests that are not for the card, from 0
    whole: bool = False  # the answer has ended as HTTP wants it; the connection can be used again
    memory: Json = field(default_factory=dict, repr=False)  # shared by the requests to one agent

    @property
    def rpc(self) -> Json:
        """The JSON-RPC request."""
        request: Json = json.loads(self.body)
        return request

    async def write(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()

    async def head(self, status: int = 200, content_type: str = EVENT_STREAM, **headers: str) -> None:
        """Status line and headers; the body is chunked unless a Content_Length or Connection is given."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if not {"Content-Length", "Connection"} & headers.keys():
            headers["Transfer-Encoding"] = "chunked"
        lines = [
            f"HTTP/1.1 {status} X",
            f"Content-Type: {content_type}",
            *(f"{k}: {v}" for k, v in headers.items()),
        ]
        await self.write("\r\n".join([*lines, "", ""]).encode())

    async def chunk(self, data: bytes) -> None:
        await self.write(b"%x\r\n%s\r\n" % (len(data), data))

    async def end(self) -> None:
        """The last chunk: a clean end."""
        await self.write(b"0\r\n\r\n")
        self.whole = True

    def frame(self, result: Json | None = None, error: Json | None = None) -> bytes:
        """A JSON-RPC answer to this request."""
        member = {"error": error} if error is not None else {"result": result}
        return json.dumps({"jsonrpc": "2.0", "id": self.rpc.get("id"), **member}).encode()

    async def event(self, result: Json | None = None, error: Json | None = None) -> None:
        """One SSE event."""
        await self.chunk(b"data: " + self.frame(result, error) + b"\n\n")

    async def answer(self, body: bytes, status: int = 200, content_type: str = JSON) -> None:
        """A whole answer."""
        await self.head(status, content_type, Content_Length=str(len(body)))
        await self.write(body)
        self.whole = True

    def reset(self) -> None:
        """Break the connection with RST."""
        with suppress(OSError):
            self.writer.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            )
        self.writer.transport.abort()


Script = Callable[[Exchange], Awaitable[None]]


@contextmanager
def unreachable(port: int = 0) -> Iterator[int]:
    """A port that leaves every attempt to connect unanswered, as a host does whose network is gone; its number."""
    with socket.socket() as listener, ExitStack() as waiting:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", port))
        listener.listen(0)
        for _ in range(3):  # nobody accepts: with a full queue the kernel leaves handshakes unanswered
            knock = waiting.enter_context(socket.socket())
            knock.setblocking(False)
            knock.connect_ex(listener.getsockname())
        yield listener.getsockname()[1]


class RawAgent:
    """Serves a script on a free port of 127.0.0.1 for as long as the context lasts.

    Attributes:
        url: where it listens.
        requests: every request that was not for the card, in order of arrival.
        open: connections that are open now.
        lists: it answers ListTasks with an empty list, without its script. So a sidecar may list its tasks.
    """

    def __init__(
        self, script: Script, *, streaming: bool = True, card: bool = True, port: int = 0, lists: bool = False,
        **more: Any,
    ) -> None:  # fmt: skip
        self.script, self.lists = script, lists
        self.requests: list[Exchange] = []
        self.open = 0
        self._memory: Json = {}
        self.url = ""
        self._answers_card, self._streaming, self._port, self._more = card, streaming, port, more
        self._connections: set[asyncio.Task[None]] = set()

    @property
    def card(self) -> Json:
        """Its host is deliberately wrong: the path of the URL is what counts."""
        places = {"/rpc": "JSONRPC", "/rest": "HTTP+JSON"}
        named = {"name": "raw", "description": "raw", "version": "1", "skills": []}
        return {
            **named,
            "supportedInterfaces": [
                {"url": f"http://agent.invalid:1{path}", "protocolBinding": binding, "protocolVersion": "1.0"}
                for path, binding in places.items()
            ],
            "capabilities": {"streaming": self._streaming},
            **self._more,
        }

    @property
    def messages(self) -> list[Exchange]:
        """The requests that carried a message."""
        return [each for each in self.requests if b'"messageId"' in each.body]

    _is_down = False

    async def __aenter__(self) -> Self:
        self._is_down = False
        self._server = await asyncio.start_server(self._connected, "127.0.0.1", self._port, limit=2**24)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_down = True
        self._server.close()
        for task in list(self._connections):
            task.cancel()
        if self._connections:
            await asyncio.wait(self._connections)

    @asynccontextmanager
    async def down(self) -> AsyncIterator[None]:
        """Closes every connection, and refuses new ones until the block ends."""
        self._port = self._server.sockets[0].getsockname()[1]
        await self.__aexit__()
        yield
        await self.__aenter__()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        self.open += 1
        try:
            # A connection may have been accepted just before the end, or ``_serve`` may have swallowed its cancel.
            while not self._is_down and await self._serve(reader, writer):
                pass
        except (OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            pass
        finally:
            self.open -= 1
            self._connections.discard(task)
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
        method, path, _ = head[0].split(" ", 2)
        headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in head[1:] if line)}
        body = await self._body(reader, headers)
        exchange = Exchange(method, path, headers, body, writer, memory=self._memory)
        if method == "GET" and path.endswith("agent-card.json") and self._answers_card:
            await exchange.answer(json.dumps(self.card).encode())
            return True
        if self.lists and b'"method":"ListTasks"' in body:
            await exchange.answer(exchange.frame({"tasks": []}))
            return True
        answering = asyncio.ensure_future(self._answering(exchange))
        gone = asyncio.ensure_future(_hung_up(reader))
        try:
            await asyncio.wait({answering, gone}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            gone.cancel()
            answering.cancel()
        with suppress(asyncio.CancelledError):
            await answering
        return exchange.whole and not writer.is_closing()

    async def _answering(self, exchange: Exchange) -> None:
        # In one step: a test that sees a request must find its script begun.
        exchange.number = len(self.requests)
        self.requests.append(exchange)
        await self.script(exchange)

    async def _body(self, reader: asyncio.StreamReader, headers: dict[str, str]) -> bytes:
        if headers.get("transfer-encoding") != "chunked":
            return await reader.readexactly(int(headers.get("content-length", "0")))
        parts = []
        while size := int(await reader.readline(), 16):
            parts.append((await reader.readexactly(size + 2))[:-2])
        await reader.readline()
        return b"".join(parts)


async def _hung_up(reader: asyncio.StreamReader) -> None:
    # Looked for without reading: the first byte of the next request must not be lost.
    while not reader.at_eof() and reader.exception() is None:
        await asyncio.sleep(0.01)


async def main() -> None:
    from tests.integration.support.raw_scripts import SCRIPTS

    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--script", choices=SCRIPTS, required=True)
    parser.add_argument("--no-streaming", action="store_true")
    args = parser.parse_args()
    async with RawAgent(SCRIPTS[args.script], port=args.port, streaming=not args.no_streaming):
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
