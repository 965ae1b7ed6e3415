"""A client's disconnect never affects its task."""

from __future__ import annotations

import asyncio
import json
import socket
import struct
from typing import Any
from urllib.parse import urlsplit

import pytest
import uvicorn

from sidecar.base.net.server import BoundedHttp, Server
from sidecar.relay.front.asgi import Receive, Scope, Send
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.raw_scripts import no_answer
from tests.integration.support.scripted import COMPLETED, WORKING, Play, chunk, status, stream, task
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for


async def send_raw(sidecar: SidecarProcess, method: str, params: Any) -> tuple[Any, Any]:
    """Write a request on a socket of its own."""
    address = urlsplit(sidecar.url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
    head = f"POST /rpc HTTP/1.1\r\nHost: localhost\r\nA2A-Version: 1.0\r\nContent-Length: {len(body)}\r\n\r\n"
    writer.write(head.encode() + body)
    await writer.drain()
    return reader, writer


def hang_up(writer: asyncio.StreamWriter, *, reset: bool) -> None:
    """End a connection, politely or not."""
    if reset:
        linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    writer.transport.abort()


async def all_completed(stage: Stage, sidecar: SidecarProcess, count: int) -> bool:
    """As many tasks as that are there, all of them completed."""
    page = await stage.rpc(sidecar, "ListTasks", {"pageSize": 1, "status": COMPLETED})
    everything = await stage.rpc(sidecar, "ListTasks", {"pageSize": 1})
    return bool(page.get("totalSize") == everything.get("totalSize") == count)


async def gauge(stage: Stage, sidecar: SidecarProcess, which: str) -> int:
    """How many connections to its agent a sidecar says that it has."""
    page = (await stage.web.get(f"{sidecar.control}/metrics")).text
    name = f"dhp_sidecar_agent_connections_{which} "
    return next(int(float(line.split()[1])) for line in page.splitlines() if line.startswith(name))


@pytest.mark.parametrize("method", ["SendStreamingMessage", "SendMessage"])
async def test_leaving_is_not_canceling(stage: Stage, method: str) -> None:
    pieces = [chunk(f"{number} ", append=number > 0) for number in range(20)]
    play = Play(SendStreamingMessage=stream(task(WORKING), *pieces, status(COMPLETED), pause_s=0.03))
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        _, writer = await send_raw(sidecar, method, message("x"))
        await wait_for(lambda: play.sent)
        hang_up(writer, reset=False)
        await wait_for(lambda: all_completed(stage, sidecar, 1))
        (task_id,) = await stage.task_ids()
        done = await stage.task(sidecar, task_id)
        assert len(done["artifacts"][0]["parts"]) == 20
        assert play.commands == [method]
    await stage.verify()


@pytest.mark.parametrize("body", [b"", b"Content-Length: 2\r\n\r\n{}"], ids=["no body", "a body"])
async def test_a_proxied_request_to_a_silent_agent_ends_with_its_client(stage: Stage, body: bytes) -> None:
    """The agent never answers a request for one of its own pages, and the client disconnects."""
    async with RawAgent(no_answer) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        address = urlsplit(sidecar.url)
        _, writer = await asyncio.open_connection(address.hostname, address.port)
        writer.write(b"POST /own/page HTTP/1.1\r\nHost: localhost\r\n" + (body or b"\r\n"))
        await writer.drain()
        await wait_for(lambda: [each.path for each in agent.requests] == ["/own/page"])
        assert await gauge(stage, sidecar, "in_use") == 1
        hang_up(writer, reset=False)
        async with asyncio.timeout(30):
            while await gauge(stage, sidecar, "in_use"):
                await asyncio.sleep(0.05)


@pytest.mark.parametrize("behind", [b"GET /next HTTP/1.1\r\nHost: localhost\r\n\r\n", b"\x00 no request\r\n\r\n"])
async def test_a_disconnect_after_pipelined_bytes_ends_the_first_request(behind: bytes) -> None:
    """A server that only tells what came last of it keeps the other one, and its body, for ever."""
    ended: asyncio.Queue[str] = asyncio.Queue()

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        while (await receive())["type"] != "http.disconnect":
            pass
        await ended.put(scope["path"])

    server = Server(uvicorn.Config(app, http=BoundedHttp, lifespan="off", port=0, log_config=None))
    serving = asyncio.create_task(server.serve())
    await wait_for(lambda: server.started)
    port = server.servers[0].sockets[0].getsockname()[1]
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"POST /first HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{}" + behind)
    await writer.drain()
    writer.close()
    async with asyncio.timeout(30):
        assert await ended.get() == "/first"
    server.should_exit = True
    await serving
