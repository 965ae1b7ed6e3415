"""An A2A agent that also serves a chat. Tasks and chats do the same actions: ``WHO ACTION...``."""

import asyncio
import collections
import json
import os
import secrets
import smtplib
import socket
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing
from importlib import import_module
from pathlib import Path

import httpx
import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface
from mcp import ClientSession, StdioServerParameters
from mcp.client.stdio import stdio_client
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.responses import PlainTextResponse, StreamingResponse
from starlette.routing import Route

from sidecar.worker.agents.decorator import recorded

PORT, SHOP, MAIL_PORT = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
OWN, POST = f"http://127.0.0.1:{PORT}", "import sys, urllib.request as r; r.urlopen(sys.argv[1], b'{}')"
web, blocking, pool = httpx.AsyncClient(), httpx.Client(), ThreadPoolExecutor(2)
jobs, kept, sessions, checks, readings = collections.deque(), [], [], [], [0.0]


def pay(who, body=""):
    blocking.post(f"{SHOP}/pay/{who}", json={"id": str(uuid.uuid4()), "for": body}).raise_for_status()


def pay_in_a_loop(who):
    for _ in range(1):
        pay(who)


def work():
    while True:
        if jobs:
            pay(jobs.popleft())
        time.sleep(0.01)


class Actions:
    async def pay(who):
        (await web.post(f"{SHOP}/pay/{who}", json={"id": str(uuid.uuid4())})).raise_for_status()

    async def model(who):
        body = {"model": "gpt-4o", "messages": [{"role": "user", "content": f"from {who}"}]}
        (await web.post(f"{SHOP}/{who}/v1/chat/completions", json=body)).raise_for_status()

    async def parallel(who):
        await asyncio.gather(Actions.pay(who), asyncio.to_thread(pay, who))

    async def thread(who):
        await asyncio.get_running_loop().run_in_executor(pool, pay_in_a_loop, who)

    async def sql(who):
        with closing(sqlite3.connect("shop.db")) as database, database:
            database.execute("create table if not exists orders (who)")
            database.execute("insert into orders values (?)", [who])

    async def file(who):
        Path(f"{who}.txt").write_text(who, "utf-8")

    async def socket(who):
        with socket.create_connection(("127.0.0.1", httpx.URL(SHOP).port)) as connection:
            connection.sendall(f"GET /socket/{who} HTTP/1.1\r\n\r\n".encode())
            connection.recv(1)

    async def command(who):
        script = f"exec >> commands.txt; echo {who}; curl -sf -d 1 {SHOP}/curl/{who}"
        assert not await (await asyncio.create_subprocess_exec("bash", "-c", script)).wait()

    async def program(who):
        await asyncio.to_thread(subprocess.run, [sys.executable, "-c", POST, f"{SHOP}/program/{who}"], check=True)

    async def function(who):
        recorded(pay)(who)

    async def mail(who):
        with smtplib.SMTP("127.0.0.1", MAIL_PORT, "agent.test") as client:
            client.sendmail("a@shop.test", "b@shop.test", f"Subject: {who}\r\n\r\nHello")

    async def mcp(who):
        assert not (await sessions[0].call_tool("order", {"who": who})).is_error

    async def wait(who):
        (await web.get(f"{SHOP}/waiting/{who}")).raise_for_status()
        while not Path(f"../{who}.go").exists():
            await asyncio.sleep(0.01)

    async def odd_calls(who):
        found = await asyncio.to_thread(import_module("odd_calls").outcomes)
        Path(f"../{who}.json").write_text(json.dumps(found), "utf-8")

    async def key(who):
        kept[:] = kept or [secrets.token_hex(16)]
        (await web.post(f"{SHOP}/keys/{who}", content=kept[0])).raise_for_status()

    async def timed(who):
        await asyncio.to_thread(pay, who, f"at {time.monotonic():.1f}")

    async def worker(_):
        threading.Thread(target=work, daemon=True).start()

    async def enqueue(who):
        jobs.append(who)

    async def check(who):
        checks[:] = [who] * (who != "nobody")

    async def leave(who):
        kept.append((who, f"{who} leave wait"))

    async def drain(_):
        pay(*kept.pop())

    async def own_client(who):
        (await web.post(f"{OWN}/chat", content=f"{who} pay")).raise_for_status()

    async def own_front(who):
        (await web.post(f"{Path('../front').read_text()}/chat", content=f"{who} pay")).raise_for_status()

    async def own_command(who):
        curl = await asyncio.create_subprocess_exec("curl", "-sf", "-d", f"{who} pay", f"{OWN}/chat")
        assert not await curl.wait()

    async def own_direct(who):
        curl = await asyncio.create_subprocess_exec("curl", "--noproxy", "*", "-sfd", f"{who} pay", f"{OWN}/chat")
        assert not await curl.wait()

    async def own_socket(who, port=PORT):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(f"POST /chat HTTP/1.0\r\nContent-Length: {len(who) + 4}\r\n\r\n{who} pay".encode())
        assert b" 200 " in await reader.read()

    async def own_front_socket(who):
        await Actions.own_socket(who, httpx.URL(Path("../front").read_text("utf-8")).port)


async def act(text):
    who, *actions = text.split()
    for each in actions:
        await getattr(Actions, each)(who)


class Executor(AgentExecutor):
    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(task := new_task_from_user_message(context.message))
        await (updater := TaskUpdater(event_queue, task.id, task.context_id)).start_work()
        await act(context.get_user_input())
        await updater.complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


class CheckedStore(InMemoryTaskStore):
    """Like middleware that checks a caller, it acts during a GetTask."""

    async def get(self, *arguments):
        if checks and arguments[-1].state.get("method") == "GetTask":
            await act(f"{checks[0]} pay sql")
        return await super().get(*arguments)


def limited(app):
    """Like a token bucket, it compares the clock's readings of all requests."""

    async def call(scope, receive, send):
        if (now := time.monotonic()) < readings[0]:
            Path("../backwards").touch()
        readings[0] = now
        await app(scope, receive, send)

    return call


async def chat(request):
    await act((await request.body()).decode())
    return PlainTextResponse("done")


async def stream(request):
    text = (await request.body()).decode()

    async def chunks():
        yield "do"
        await act(text)
        yield "ne"

    return StreamingResponse(chunks())


def sync(request):
    pay(request.query_params["who"])
    return PlainTextResponse("done")


def later(request):
    return PlainTextResponse("done", background=BackgroundTask(pay, request.query_params["who"]))


@asynccontextmanager
async def lifespan(_):
    server = StdioServerParameters(command=sys.executable, args=[str(Path(__file__).with_name("order_server.py"))])
    async with AsyncExitStack() as stack:
        streams = await stack.enter_async_context(stdio_client(server))
        sessions.append(await stack.enter_async_context(ClientSession(*streams)))
        await sessions[0].initialize()
        yield


if __name__ == "__main__":
    Path("../pid").write_text(str(os.getpid()), "utf-8")
    interface = AgentInterface(url=f"{OWN}/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
    card = AgentCard(
        name="chatting", version="1", capabilities=AgentCapabilities(streaming=True),
        supported_interfaces=[interface],
    )  # fmt: skip
    handler = DefaultRequestHandler(agent_executor=Executor(), task_store=CheckedStore(), agent_card=card)
    routes = [Route(f"/{each.__name__}", each, methods=["POST"]) for each in (chat, stream, sync, later)]
    routes += [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/rpc")]
    uvicorn.run(limited(Starlette(routes=routes, lifespan=lifespan)), port=PORT, log_level="warning")
