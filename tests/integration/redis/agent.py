"""An a2a-sdk agent that uses Redis as tutorials do: ``agent.py DIRECTORY REDIS_URL SHOP_URL [polled]``.

It has a rate limiter in middleware, a lock, a flag, a cache, a history and a count in memory.
With ``polled`` it does not stream, and keeps that count in a session of the OpenAI Agents SDK.
A task whose message is ``NAME STEP`` waits to be killed at that step, once.
"""

import asyncio
import json
import os
import sys
import time
from pathlib import Path

import httpx
import redis.asyncio as redis
import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, Part
from starlette.applications import Starlette
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import Response

DIRECTORY, URL, SHOP = Path(sys.argv[1]), *sys.argv[2:4]
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
HELD = {json.loads(each).get("value") for each in (DIRECTORY / "notes.log").read_text().splitlines()}
client = redis.from_url(URL, decode_responses=True)
turns = {}
if IS_POLLED := "polled" in sys.argv:
    from agents.extensions.memory import RedisSession


def note(what, value=None):
    os.write(LOG, json.dumps({"what": what, "value": value, "pid": os.getpid()}).encode() + b"\n")


async def limit(request, call_next):
    key = f"rate:{request.client.host}:{int(time.time() // 60)}"
    if (count := await client.incr(key)) == 1:
        await client.expire(key, 120)
    return Response(status_code=429) if count > 1000 else await call_next(request)


class Shopper(AgentExecutor):
    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        updater, text = TaskUpdater(event_queue, context.task_id, context.context_id), context.get_user_input()
        name, stop = text.split()
        turns[name] = turns.get(name, 0) + 1

        async def step(number):
            if str(number) == stop and text not in HELD:
                note("hold", text)
                await asyncio.Event().wait()

        lock = client.lock(f"busy:{name}", timeout=600, blocking=False)
        answer = "this conversation is busy"
        if await lock.acquire():
            await step(1)
            flag = await client.get("flag")
            if IS_POLLED:
                session = RedisSession(name, redis_client=client)
                await session.add_items([{"role": "user", "content": text}])
                turns[name] = len(await session.get_items())
            await step(2)
            await client.rpush(f"history:{name}", text)
            await step(3)
            async with httpx.AsyncClient() as web:
                await web.post(f"{SHOP}/pay/{name}{stop}")
            await client.setex(f"cache:{name}", 600, stop)
            await step(4)
            counts = [turns[name], await client.llen(f"history:{name}")]
            await lock.release()
            await step(5)
            answer = f"{flag} {counts}"
        await updater.complete(updater.new_agent_message([Part(text=answer)]))

    async def cancel(self, context, event_queue):
        raise NotImplementedError


interface = AgentInterface(url="http://127.0.0.1/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
card = AgentCard(
    name="shopper",
    version="1",
    supported_interfaces=[interface],
    capabilities=AgentCapabilities(streaming=not IS_POLLED),
)
handler = DefaultRequestHandler(agent_executor=Shopper(), task_store=InMemoryTaskStore(), agent_card=card)
app = Starlette(routes=[*create_jsonrpc_routes(handler, "/rpc"), *create_agent_card_routes(card)])
app.add_middleware(BaseHTTPMiddleware, dispatch=limit)
note("start")
uvicorn.run(app, host="127.0.0.1", port=0, log_level="warning")
