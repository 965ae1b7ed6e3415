"""An a2a-sdk agent that calls the coroutine function which its message names.

The function takes the task's ``TaskUpdater`` and the message's arguments. Its result is the final status's text.
"""

from __future__ import annotations

import json
import pkgutil
import sys

import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill, Part
from starlette.applications import Starlette
from starlette.routing import Route


class Worker(AgentExecutor):
    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.message is not None
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        updater = TaskUpdater(event_queue, context.task_id or "", context.context_id or "")
        order = json.loads(context.get_user_input())
        result = await pkgutil.resolve_name(order["work"])(updater, **order["arguments"])
        await updater.complete(updater.new_agent_message([Part(text=json.dumps(result))]))

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        await TaskUpdater(event_queue, context.task_id or "", context.context_id or "").cancel()


def serve(port: int, *routes: Route) -> None:
    url, about = f"http://127.0.0.1:{port}/rpc", "Does the work of a benchmark."
    card = AgentCard(
        name="worker",
        description=about,
        version="1",
        supported_interfaces=[AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")],
        capabilities=AgentCapabilities(streaming=True),
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        skills=[AgentSkill(id="work", name="work", description=about, tags=["work"])],
    )
    handler = DefaultRequestHandler(agent_executor=Worker(), task_store=InMemoryTaskStore(), agent_card=card)
    app = Starlette(routes=[*routes, *create_jsonrpc_routes(handler, "/rpc"), *create_agent_card_routes(card)])
    uvicorn.run(app, host="127.0.0.1", port=port, log_level="warning", loop="asyncio")


if __name__ == "__main__":
    serve(int(sys.argv[1]))
