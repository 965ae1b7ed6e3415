"""Serves a function ``answer(customer, item, history)`` with the A2A SDK. The histories are in memory."""

import os
from collections import defaultdict
from contextlib import asynccontextmanager

import httpx
import uvicorn
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import Part, Task, TaskState, TaskStatus
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

from examples import serving

api = httpx.AsyncClient(base_url=os.environ["API_URL"], timeout=600)


async def post(path, **body):
    return (await api.post(path, json=body)).raise_for_status().json()


async def ask(history, text):
    """Asks the model, and adds both messages to the history."""
    history.append({"role": "user", "content": text})
    history.append((await post("/v1/chat/completions", model="m", messages=history))["choices"][0]["message"])
    return history[-1]["content"]


async def pay(customer, amount, order):
    return (await post("/payments", customer=customer, amount=amount, order=str(order)))["receipt"]


def serve(answer, set_up=None):
    histories = defaultdict(list)

    class Executor(serving.Cancelable):
        async def execute(self, context, event_queue):
            status = TaskStatus(state=TaskState.TASK_STATE_WORKING)
            await event_queue.enqueue_event(Task(id=context.task_id, context_id=context.context_id, status=status))
            text = await answer(*context.get_user_input().split(), histories[context.context_id])
            updater = TaskUpdater(event_queue, context.task_id, context.context_id)
            await updater.add_artifact([Part(text=text)])
            await updater.complete()

    @asynccontextmanager
    async def lifespan(_):
        if set_up:
            await set_up()
        yield

    args = serving.options(__doc__, 0).parse_args()
    card = serving.card("shop", "Takes orders.", args)
    handler = DefaultRequestHandler(agent_executor=Executor(), task_store=InMemoryTaskStore(), agent_card=card)
    routes = [*create_jsonrpc_routes(handler, serving.RPC_PATH), *create_agent_card_routes(card)]
    routes.append(Route("/pid", lambda _: JSONResponse(os.getpid())))
    uvicorn.run(Starlette(routes=routes, lifespan=lifespan), port=args.port, log_level="warning")
