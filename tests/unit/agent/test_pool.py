"""The pool of connections to the agent."""

import asyncio
import socket

import aiohttp

from sidecar.relay.agent.pool import Pool


async def answer(listener):
    """Answers one request on a new connection, and returns that connection."""
    loop = asyncio.get_running_loop()
    connection, _ = await loop.sock_accept(listener)
    await loop.sock_recv(connection, 4096)
    await loop.sock_sendall(connection, b"HTTP/1.1 204 No Content\r\n\r\n")
    return connection


async def test_no_message_is_sent_on_a_connection_whose_end_is_still_unread():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        async with aiohttp.ClientSession(connector=Pool(lambda: None)) as session:
            for _ in range(2):
                answering = asyncio.ensure_future(answer(listener))
                response = await session.post(url)
                assert response.status == 204
                (await answering).close()  # the event loop has no turn before the next request
