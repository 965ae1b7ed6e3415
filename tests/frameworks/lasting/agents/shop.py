"""What the agents here share: three tools, and an A2A server. ``DATABASE`` is a Postgres URL or a directory.

``AGENT.py PORT`` serves, and ``AGENT.py dump CONTEXT ...`` prints those sessions as JSON.
"""

import os
import smtplib
import sqlite3
import sys
import urllib.request
from contextlib import closing
from email.message import EmailMessage

import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, Part
from starlette.applications import Starlette

DATABASE = os.environ["DATABASE"]
ON_POSTGRES = DATABASE.startswith("postgresql://")
DUMPED = sys.argv[2:] if sys.argv[1] == "dump" else None


def record_order(order: str) -> str:
    """Record an order."""
    if ON_POSTGRES:
        import psycopg

        with psycopg.connect(DATABASE) as connection:
            connection.execute("INSERT INTO orders (name) VALUES (%s)", [order])
    else:
        with closing(sqlite3.connect(f"{DATABASE}/shop.db")) as connection, connection:
            connection.execute("INSERT INTO orders (name) VALUES (?)", [order])
    return "recorded"


def pay(order: str) -> str:
    """Pay for an order."""
    with urllib.request.urlopen(os.environ["PAYMENT_URL"], order.encode(), timeout=60) as answer:
        return answer.read().decode()


def mail_receipt(order: str) -> str:
    """Mail an order's receipt."""
    message = EmailMessage()
    message["From"], message["To"], message["Subject"] = "shop@example.com", "ada@example.com", order
    message.set_content("Thank you.")
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP_PORT"]), local_hostname="shop") as server:
        server.send_message(message)
    return "mailed"


def serve(reply, lifespan=None):
    """Serves ``reply(context, text)``, which yields whether it asks a question, and its text."""

    class Executor(AgentExecutor):
        async def execute(self, context, event_queue):
            if not (task := context.current_task):
                await event_queue.enqueue_event(task := new_task_from_user_message(context.message))
            updater = TaskUpdater(event_queue, task.id, task.context_id)
            async for is_question, text in reply(task.context_id, context.get_user_input()):
                if is_question:
                    await updater.requires_input(updater.new_agent_message([Part(text=text)]))
                else:
                    await updater.add_artifact([Part(text=text)], name="result")
                    await updater.complete()

        async def cancel(self, context, event_queue):
            await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()

    port = int(sys.argv[1])
    address = AgentInterface(url=f"http://127.0.0.1:{port}/", protocol_binding="JSONRPC", protocol_version="1.0")
    card = AgentCard(
        name="shop",
        description="Takes orders.",
        version="1.0.0",
        capabilities=AgentCapabilities(streaming=True),
        supported_interfaces=[address],
    )
    handler = DefaultRequestHandler(agent_executor=Executor(), task_store=InMemoryTaskStore(), agent_card=card)
    routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/")]
    uvicorn.run(Starlette(routes=routes, lifespan=lifespan), host="127.0.0.1", port=port)
