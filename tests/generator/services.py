"""What the agents call: a model, a shop, an MCP server, two databases and Redis. Every answer is unique."""

from __future__ import annotations

import asyncio
import json
import secrets
import sqlite3
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from typing import NamedTuple

from aiohttp import web

from sidecar.testing.postgres import PostgresServer, query
from sidecar.testing.processes import free_port
from tests.generator.agents.tools import HttpServer
from tests.generator.keys import NO_REDIS, Relay
from tests.integration.redis.conftest import Server

SCHEMA = (
    "CREATE TABLE orders (label text, seen text, answer text)",
    "CREATE TABLE claims (label text PRIMARY KEY, owner text)",
    "CREATE TABLE one (name text)",
    "CREATE TABLE audit (path text)",
    "CREATE TABLE tasks (id text PRIMARY KEY, task text, writer int)",
    "INSERT INTO one VALUES ('one')",
)
POSTGRES = {"fsync": "off", "max_connections": "200"}


class Call(NamedTuple):
    """A request that a service has carried out, or a committed row. ``preamble`` is a prompt's start."""

    at: str
    seen: list[str]
    answer: str
    preamble: str = ""


class Services:
    """The HTTP services and the databases.

    Attributes:
        settings: the addresses, for an agent.
        listeners: for each label's first part, a coroutine function that gets a call before it is answered.
        redis: the ``Relay``, unless no server is installed.
    """

    def __init__(self, directory, postgres):
        self.port, self.listeners, self.redis = free_port(), {}, None
        url = f"http://127.0.0.1:{self.port}"
        self.settings = {"services": url, "postgres": postgres.url(), "sqlite": str(directory / "shop.db")}
        with closing(sqlite3.connect(self.settings["sqlite"], isolation_level=None)) as file:
            for statement in SCHEMA:
                postgres.query(statement)
                file.execute(statement)

    async def rows(self, run):
        """Returns the committed rows of one run."""

        def read():
            statement = f"SELECT * FROM orders WHERE label LIKE '{run}.%'"
            with closing(sqlite3.connect(self.settings["sqlite"], timeout=600)) as file:
                return [*query(self.settings["postgres"], statement), *file.execute(statement)]

        return [Call(at, json.loads(seen), answer) for at, seen, answer in await asyncio.to_thread(read)]

    async def _serve(self, at, seen=(), preamble=""):
        call = Call(at, [*seen], secrets.token_hex(6), preamble)
        if listener := self.listeners.get(at.partition(".")[0]):
            await listener(call)
        return call.answer

    async def pay(self, request):
        return web.json_response(await self._serve(**await request.json()))

    async def get(self, request):
        return web.json_response(await self._serve(request.match_info["at"]))

    async def introspect(self, request):
        return web.json_response(await self._serve((await request.json())["token"]))

    async def model(self, request):
        body = await request.json()
        *earlier, last = (each["content"] for each in body["messages"])
        prompt = json.loads(last) | {"preamble": "".join(earlier)}
        if "tools" in body:
            noise = "$RANDOM$RANDOM" if prompt["at"] == "coder" else ""
            arguments = json.dumps({"command": f"printf %s {await self._serve(**prompt)}{noise}"})
            call = {
                "id": secrets.token_hex(6),
                "type": "function",
                "function": {"name": "bash", "arguments": arguments},
            }
            message = {"role": "assistant", "tool_calls": [call]}
            return web.json_response(
                {"choices": [{"index": 0, "message": message, "finish_reason": "tool_calls"}]}
            )
        if not body["stream"]:
            message = {"role": "assistant", "content": await self._serve(**prompt)}
            return web.json_response({"choices": [{"index": 0, "message": message, "finish_reason": "stop"}]})
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})

        async def send(delta, finish=None):
            chunk = {"choices": [{"index": 0, "delta": delta, "finish_reason": finish}]}
            with suppress(ConnectionError):  # the caller was killed
                await response.prepare(request)
                await response.write(f"data: {json.dumps(chunk)}\n\n".encode())
                if finish:
                    await response.write_eof(b"data: [DONE]\n\n")

        await send({"role": "assistant", "content": ""})
        text = await self._serve(**prompt)
        await send({"content": text[:6]})
        await send({"content": text[6:]})
        await send({}, "stop")
        return response


@asynccontextmanager
async def serving(directory, *, has_redis=True):
    async with AsyncExitStack() as stack:
        services = Services(directory, stack.enter_context(PostgresServer(POSTGRES)))
        tools = stack.enter_context(HttpServer(services.settings["services"]))
        stack.callback(tools.shutdown)
        services.settings["mcp"] = tools.url
        if has_redis and not NO_REDIS:
            stack.callback((server := Server("redis", directory)).stop)
            services.redis, port = Relay(server), free_port()
            stack.callback((await asyncio.start_server(services.redis.serve, "127.0.0.1", port)).close)
            services.settings["redis"] = f"redis://127.0.0.1:{port}"
        app = web.Application()
        app.router.add_post("/pay/{at}", services.pay)
        app.router.add_get("/get/{at}", services.get)
        app.router.add_post("/introspect", services.introspect)
        app.router.add_post("/v1/chat/completions", services.model)
        await (runner := web.AppRunner(app, access_log=None, shutdown_timeout=0.1)).setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", services.port, backlog=1024).start()
        yield services
