"""An agent of the A2A SDK whose message lists its steps: ``agent.py DIRECTORY SHOP PORT [stored]``.

``agent.mjs`` is the same in Node. With ``stored``, its tasks outlive its process.
``own`` is a store that the hook does not know.
"""

import asyncio
import os
import sqlite3
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import httpx
import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import DatabaseTaskStore, InMemoryTaskStore, TaskStore, TaskUpdater
from a2a.types import AgentCard, ListTasksRequest, Part, Task
from sqlalchemy.ext.asyncio import create_async_engine
from starlette.applications import Starlette

DIRECTORY, SHOP, PORT = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])
web = httpx.AsyncClient(base_url=SHOP, timeout=300)
tokens = {"refresh_token": "refresh/secret+0"}
carts = {}
POST = "import sys, urllib.request as web; web.urlopen(sys.argv[1], b'{}')"


async def step(name, cart):
    match name:
        case "url":
            await web.post(f"/add/{cart}")
        case "body":
            await web.post("/add", json={"cart": cart})
        case "header":
            await web.post("/add", headers={"x-cart": cart})
        case "command":
            await (await asyncio.create_subprocess_exec(sys.executable, "-c", POST, f"{SHOP}/add/{cart}")).wait()
        case "sql":
            with closing(sqlite3.connect(DIRECTORY / "shop.db")) as database, database:
                database.execute("INSERT INTO items VALUES (?)", [cart])
        case "count":
            return (await web.get(f"/count/{cart}")).text
        case "refresh":
            form = {"grant_type": "refresh_token", "refresh_token": tokens["refresh_token"]}
            tokens.update((await web.post("/token", data=form)).raise_for_status().json())
        case "pay":
            return (await web.post("/pay", headers={"authorization": f"Bearer {tokens['access_token']}"})).text
    return ""


class Shopper(AgentExecutor):
    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        names, result = context.get_user_input().split(), ""
        for name in names:
            first = carts.setdefault(context.context_id, context.task_id) if "first" in names else context.task_id
            result = await step(name, context.context_id if "context" in names else first)
            if name == "wait":
                await updater.add_artifact([Part(text="waited ")], "note")
                while not (DIRECTORY / "go").exists():
                    await asyncio.sleep(0.02)
        await updater.add_artifact([Part(text=result)], "result")
        await updater.complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


class TableStore(TaskStore):
    """The agent's own store. Its rows name the process, so they differ in a re-run."""

    def query(self, text, *values):
        with closing(sqlite3.connect(DIRECTORY / "tasks.db")) as database, database:
            database.execute("CREATE TABLE IF NOT EXISTS tasks (id PRIMARY KEY, task, writer)")
            return database.execute(text, values).fetchall()

    async def get(self, task_id, context):
        rows = self.query("SELECT task FROM tasks WHERE id = ?", task_id)
        return Task.FromString(rows[0][0]) if rows else None

    async def save(self, task, context):
        verb = "REPLACE" if await self.get(task.id, context) else "INSERT"
        self.query(f"{verb} INTO tasks VALUES (?, ?, ?)", task.id, task.SerializeToString(), os.getpid())

    list = delete = None


async def find(store, task_id, context):
    found = await store.list(ListTasksRequest(include_artifacts=True), context)
    return next((each for each in found.tasks if each.id == task_id), None)


interface = {"url": f"http://127.0.0.1:{PORT}/rpc", "protocol_binding": "JSONRPC", "protocol_version": "1.0"}
card = AgentCard(
    name="shopper", description="Shops.", version="1", supported_interfaces=[interface],
    capabilities={"streaming": True}, default_input_modes=["text/plain"], default_output_modes=["text/plain"],
)  # fmt: skip
store = InMemoryTaskStore()
if "stored" in sys.argv:
    store = DatabaseTaskStore(create_async_engine(f"sqlite+aiosqlite:///{DIRECTORY}/tasks.db"))
if "table" in sys.argv:
    store = TableStore()
if "own" in sys.argv:
    store.get = partial(find, store)
handler = DefaultRequestHandler(agent_executor=Shopper(), task_store=store, agent_card=card)
routes = [*create_jsonrpc_routes(handler, "/rpc"), *create_agent_card_routes(card)]
uvicorn.run(Starlette(routes=routes), port=PORT, log_level="warning")
