"""A stock SDK agent that imitates an LLM agent: its memory is volatile and its wording differs between runs.

Its commands, separated by ";" in a message:

    name Ada      remember a name for the context      who       answer with that name, or "unknown"
    write ID      an artifact; ID may hold {uuid}, {task} and {pid}
    first CMD     only in the process started with --first
    hold          wait for ever                        ask       ask a question, worded by this process
    reply         answer with a Message, not a task
"""

import asyncio
import os
import sys
import uuid

import uvicorn
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes, create_rest_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import Message, Part, Role, Task, TaskState, TaskStatus
from starlette.applications import Starlette

from examples import serving

RAW_PATH = "/rpc"  # where ``Stage`` expects it; importing that module would slow every start
CHAT = [sys.executable, "-m", "tests.integration.support.chat_agent", "--port", "{port}"]


class Chat(serving.Cancelable):
    def __init__(self, first):
        self.first, self.names = first, {}

    async def execute(self, context, event_queue):
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        text = context.get_user_input()
        if text == "reply":
            parts = [Part(text="hello")]
            reply = Message(message_id="r", role=Role.ROLE_AGENT, context_id=context.context_id, parts=parts)
            await event_queue.enqueue_event(reply)
            return
        if context.current_task is None:
            status = TaskStatus(state=TaskState.TASK_STATE_SUBMITTED)
            task = Task(
                id=context.task_id, context_id=context.context_id, status=status, history=[context.message]
            )
            await event_queue.enqueue_event(task)
        await updater.start_work()
        for command in text.split(";"):
            verb, _, rest = command.strip().removeprefix("first " if self.first else "").partition(" ")
            if verb == "name":
                self.names[context.context_id] = rest
            elif verb == "who":
                await updater.add_artifact([Part(text=self.names.get(context.context_id, "unknown"))])
            elif verb == "write":
                artifact = rest.format(uuid=uuid.uuid4(), task=context.task_id, pid=os.getpid())
                await updater.add_artifact([Part(text="old" if self.first else "new")], artifact)
            elif verb == "hold":
                await asyncio.Event().wait()
            elif verb == "ask":
                await updater.requires_input(updater.new_agent_message([Part(text=f"{os.getpid()} asks: which?")]))
                return
        await updater.complete()


def main():
    parser = serving.options(__doc__, 0)
    parser.add_argument("--first", action="store_true")
    parser.add_argument("--tasks", choices=["kept", "never found", "always found"], default="kept")
    args = parser.parse_args()

    class Handler(DefaultRequestHandler):
        async def on_get_task(self, params, context):
            if args.tasks == "always found":  # as with a task store that outlives the process
                return Task(id=params.id, status=TaskStatus(state=TaskState.TASK_STATE_COMPLETED))
            if args.tasks == "never found":
                params.id = "none"
            return await super().on_get_task(params, context)

    card = serving.card("chat", "Remembers names.", args)
    offered = [(RAW_PATH, "JSONRPC", "1.0"), (RAW_PATH, "JSONRPC", "0.3"), ("/rest", "HTTP+JSON", "1.0")]
    del card.supported_interfaces[:]
    for path, binding, version in offered:
        url = f"http://{args.host}:{args.port}{path}"
        card.supported_interfaces.add(url=url, protocol_binding=binding, protocol_version=version)
    handler = Handler(agent_executor=Chat(args.first), task_store=InMemoryTaskStore(), agent_card=card)
    app = Starlette(
        routes=[
            *create_jsonrpc_routes(handler, RAW_PATH, enable_v0_3_compat=True),
            *create_agent_card_routes(card),
        ]
    )
    app.routes.extend(create_rest_routes(handler, path_prefix="/rest"))
    uvicorn.run(app, host=args.host, port=args.port, log_level="warning")


if __name__ == "__main__":
    main()
