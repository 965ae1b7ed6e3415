"""An agent on the SDK's server that orders items: ``ordering_agent.py PORT UPSTREAM DATABASE GO_FILE``.

Each message names an item. After ``ask``, the task waits for its client. After ``wait``, it waits for the file and
orders ``rest``. Only the process's memory holds a conversation.
"""

import asyncio
import json
import os
import sqlite3
import sys
import time
import uuid
from collections import defaultdict
from contextlib import closing
from pathlib import Path

import httpx
import psycopg
import uvicorn
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, Part, Task, TaskState, TaskStatus
from starlette.applications import Starlette

PORT, UPSTREAM, DATABASE, GO_FILE = sys.argv[1:]
DRIVER, MARK = (psycopg, "%s") if "://" in DATABASE else (sqlite3, "?")
CONVERSATIONS = defaultdict(list)
CLIENTS = defaultdict(lambda: httpx.AsyncClient(base_url=UPSTREAM, timeout=None))


async def ask_model(web, messages, text, *, stream):
    messages.append({"role": "user", "content": text})
    answer = await web.post("/v1/chat/completions", json={"model": "m", "messages": messages, "stream": stream})
    messages.append({"role": "assistant", "content": answer.raise_for_status().text})


async def order(web, messages, item):
    """Each step depends on the earlier ones, so a wrong replay shows in a later request."""
    await ask_model(web, messages, f"plan {item} {uuid.uuid4()} {time.time()}", stream=True)
    paid = await web.post("/pay", json={"item": item, "plan": messages[-1], "reference": str(uuid.uuid4())})
    with closing(DRIVER.connect(DATABASE)) as db:
        before = [db.execute(f"SELECT count(*) FROM {table}").fetchone() for table in ("orders", "accounts")]
        db.commit()
        row = db.execute(f"INSERT INTO orders (item) VALUES ({MARK}) RETURNING id", (item,)).fetchall()
        db.execute("UPDATE accounts SET balance = balance - 1 WHERE name = 'ann'")
        db.commit()
        after = db.execute("SELECT sum(balance) FROM accounts").fetchone()
    await ask_model(web, messages, f"confirm {item} {paid.json()['text']} {before} {row} {after}", stream=False)


class Orders(AgentExecutor):
    async def execute(self, context, event_queue):
        task, item = TaskUpdater(event_queue, context.task_id, context.context_id), context.get_user_input()
        messages = CONVERSATIONS[context.context_id]
        web = CLIENTS[os.environ.get("SHARED_COOKIES") or context.context_id]
        if not context.current_task:
            status = TaskStatus(state=TaskState.TASK_STATE_WORKING)
            await event_queue.enqueue_event(Task(id=context.task_id, context_id=context.context_id, status=status))
        await order(web, messages, item)
        ordered = task.new_agent_message([Part(text=f"ordered {item}")])
        if item == "ask":
            await task.requires_input(ordered)
            return
        await task.start_work(ordered)
        if item == "wait":
            while not await asyncio.to_thread(Path(GO_FILE).exists):
                await asyncio.sleep(0.1)
            await order(web, messages, "rest")
        await task.add_artifact([Part(text=json.dumps(messages))])
        await task.complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


interface = AgentInterface(url=f"http://127.0.0.1:{PORT}/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
card = AgentCard(
    name="orders", description="orders items", version="1", supported_interfaces=[interface],
    capabilities=AgentCapabilities(streaming=True), default_input_modes=["text/plain"],
    default_output_modes=["text/plain"], skills=[{"id": "o", "name": "o", "description": "o", "tags": ["o"]}],
)  # fmt: skip
handler = DefaultRequestHandler(agent_executor=Orders(), task_store=InMemoryTaskStore(), agent_card=card)
app = Starlette(routes=[*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/rpc")])
uvicorn.run(app, port=int(PORT), log_level="warning")
