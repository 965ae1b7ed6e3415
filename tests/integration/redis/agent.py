"""An a2a-sdk agent that uses its stores as tutorials do: ``agent.py DIRECTORY REDIS_URL SHOP_URL WAY``.

It has a rate limiter in middleware. ``WORK`` has the ways; a ``polled`` agent does not stream.
A task whose message is ``NAME STEP`` waits to be killed at that step, unless ``notes.log`` says that it has.
"""

import asyncio
import json
import os
import sys
import time
from collections import Counter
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

DIRECTORY, URL, SHOP, WAY = Path(sys.argv[1]), *sys.argv[2:5]
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
HELD = {json.loads(each).get("value") for each in (DIRECTORY / "notes.log").read_text().splitlines()}
client = redis.from_url(URL, decode_responses=True)
turns = Counter()
sys.path.append(str(DIRECTORY))
if WAY == "polled":
    from agents.extensions.memory import RedisSession
elif WAY == "job":
    import jobs
elif WAY == "tools":
    import tools
elif WAY.endswith("graph"):
    from langgraph.checkpoint.redis import AsyncRedisSaver, RedisSaver
    from langgraph.graph import START, MessagesState, StateGraph


def note(what, value=None):
    os.write(LOG, json.dumps({"what": what, "value": value, "pid": os.getpid()}).encode() + b"\n")


def waits(text, number):
    if is_due := text.endswith(f" {number}") and text not in HELD:
        note("hold", text)
    return is_due


async def step(text, number):
    if waits(text, number):
        await asyncio.Event().wait()


async def pay(text):
    async with httpx.AsyncClient() as web:
        await web.post(f"{SHOP}/pay/{text.replace(' ', '')}")


async def shop(name, text):
    """A lock, a flag, a cache and a history. Its count is in memory, or in a session of the OpenAI Agents SDK."""
    lock = client.lock(f"busy:{name}", timeout=600, blocking=False)
    if not await lock.acquire():
        return "this conversation is busy"
    await step(text, 1)
    flag = await client.get("flag")
    if WAY == "polled":
        session = RedisSession(name, redis_client=client)
        await session.add_items([{"role": "user", "content": text}])
        turns[name] = len(await session.get_items())
    await step(text, 2)
    await client.rpush(f"history:{name}", text)
    await step(text, 3)
    await pay(text)
    await client.setex(f"cache:{name}", 600, text)
    await step(text, 4)
    counts = [turns[name], await client.llen(f"history:{name}")]
    await lock.release()
    await step(text, 5)
    return f"{flag} {counts}"


async def job(name, text):
    await step(text, 1)
    pending = jobs.count.delay(f"counted:{name}")
    await step(text, 2)
    count = pending.get()
    await step(text, 3)
    await pay(text)
    await step(text, 4)
    return f"{turns[name]} {count}"


async def use_tools(name, text):
    results = []
    for number, tool in enumerate(tools.ALL, 1):
        results.append(await asyncio.to_thread(tool, name, text))
        await step(text, number)
    return f"{turns[name]} {results}"


def graph_of(text):
    """Returns a graph of three nodes, the second of which pays."""

    def node(number):
        def work(state):
            if number == 2:
                httpx.post(f"{SHOP}/pay/{text.replace(' ', '')}")
            while waits(text, number):
                time.sleep(600)
            return {"messages": [("ai", f"{number} of {len(state['messages'])}")]}

        return f"node{number}", work

    return StateGraph(MessagesState).add_sequence([*map(node, (1, 2, 3))]).add_edge(START, "node1")


async def think(name, text):
    arguments = {"messages": [("user", text)]}, {"configurable": {"thread_id": name}}
    if WAY == "graph":
        with RedisSaver.from_conn_string(URL) as saver:
            saver.setup()
            state = await asyncio.to_thread(graph_of(text).compile(checkpointer=saver).invoke, *arguments)
    else:
        async with AsyncRedisSaver.from_conn_string(URL) as saver:
            await saver.asetup()
            state = await graph_of(text).compile(checkpointer=saver).ainvoke(*arguments)
    await step(text, 4)
    return ", ".join(each.content for each in state["messages"])


WORK = {"streams": shop, "polled": shop, "job": job, "tools": use_tools, "graph": think, "async graph": think}


async def limit(request, call_next):
    key = f"rate:{request.client.host}:{int(time.time() // 60)}"
    if (count := await client.incr(key)) == 1:
        await client.expire(key, 120)
    return Response(status_code=429) if count > 1000 else await call_next(request)


class Shopper(AgentExecutor):
    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        updater, text = TaskUpdater(event_queue, context.task_id, context.context_id), context.get_user_input()
        for key in ("flag", f"pending:{context.task_id}"):  # a re-run has another id
            await client.get(key)
        turns[name := text.split()[0]] += 1
        answer = await WORK[WAY](name, text)
        await updater.complete(updater.new_agent_message([Part(text=answer)]))

    async def cancel(self, context, event_queue):
        raise NotImplementedError


interface = AgentInterface(url="http://127.0.0.1/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
card = AgentCard(
    name="shopper",
    version="1",
    supported_interfaces=[interface],
    capabilities=AgentCapabilities(streaming=WAY != "polled"),
)
handler = DefaultRequestHandler(agent_executor=Shopper(), task_store=InMemoryTaskStore(), agent_card=card)
app = Starlette(routes=[*create_jsonrpc_routes(handler, "/rpc"), *create_agent_card_routes(card)])
app.add_middleware(BaseHTTPMiddleware, dispatch=limit)
note("start")
uvicorn.run(app, host="127.0.0.1", port=int(os.environ.get("PORT", "0")), log_level="warning")
