"""The conformance suite's agent, on the SDK's server. The first word of a message selects its behaviour.

    python -m tests.conformance.agent --port P [--grpc-port P] [--bare] [--guarded DIRECTORY]

    complete    a Task: works, writes an artifact in two pieces, completes with a few words
    reply       a Message, without a task
    ask         asks for input; whatever the next message says, it completes
    authorize   asks for authorization, likewise
    reject, fail
    work        works until it is canceled

``--bare`` has it offer nothing that is optional. ``--guarded`` has it demand tokens, sign its card and speak TLS,
with the keys that are there. Agents elsewhere may know these words, too; what a test needs and does not get there,
it skips.
"""

from __future__ import annotations

import argparse
import asyncio
from pathlib import Path
from typing import Any

import grpc
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler, GrpcHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes, create_rest_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCard, AgentExtension, Part, Task, TaskState, TaskStatus, a2a_pb2_grpc

from tests.conformance import guard, keys
from tests.integration.support.agent_card import REST_PATH, RPC_PATH, card_of

REQUIRED_EXTENSION = "urn:example:conformance:required"
PAUSE_S = 0.02


class Obedient(AgentExecutor):
    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        word = context.get_user_input().partition(" ")[0]
        known = context.current_task
        task_id, context_id = context.task_id or "", context.context_id or ""
        task = TaskUpdater(event_queue, task_id, known.context_id if known else context_id)
        if word == "reply":
            await event_queue.enqueue_event(task.new_agent_message([Part(text="a reply")]))
            return
        if known is None:
            status = TaskStatus(state=TaskState.TASK_STATE_SUBMITTED)
            history = [context.message] if context.message else []
            await event_queue.enqueue_event(
                Task(id=task_id, context_id=context_id, status=status, history=history)
            )
        else:
            word = "complete"
        await self.act(word, task)

    async def act(self, word: str, task: TaskUpdater) -> None:
        says = task.new_agent_message([Part(text=f"about {word}")])
        ends = {
            "ask": task.requires_input,
            "authorize": task.requires_auth,
            "reject": task.reject,
            "fail": task.failed,
        }
        await task.start_work()
        if word in ends:
            await ends[word](says)
        elif word == "work":
            await asyncio.Event().wait()
        else:
            for piece in (1, 2):
                await asyncio.sleep(PAUSE_S)
                parts = [Part(text=f"piece {piece} ")]
                await task.add_artifact(parts, "a", name="a", append=piece > 1, last_chunk=piece == 2)
            await task.complete(says)

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        await TaskUpdater(event_queue, context.task_id or "", context.context_id or "").cancel()


def offered(url: str, grpc_address: str, *, bare: bool) -> AgentCard:
    """The card: everything that is optional, or nothing of it."""
    card = card_of("obedient", url, streaming=not bare, grpc=grpc_address)
    card.capabilities.push_notifications = card.capabilities.extended_agent_card = not bare
    if bare:
        card.capabilities.extensions.append(AgentExtension(uri=REQUIRED_EXTENSION, required=True))
    return card


async def serve_grpc(handler: Any, address: str, guarded: Path | None) -> Any:
    """The SDK's gRPC server, listening."""
    door = guard.OverGrpc() if guarded else None
    server = grpc.aio.server(interceptors=[door] if door else [])
    a2a_pb2_grpc.add_A2AServiceServicer_to_server(GrpcHandler(handler, door), server)
    if guarded:
        pair = (guarded / keys.PRIVATE).read_bytes(), (guarded / keys.CERTIFICATE).read_bytes()
        server.add_secure_port(address, grpc.ssl_server_credentials([pair]))
    else:
        server.add_insecure_port(address)
    await server.start()
    return server


async def main() -> None:
    import uvicorn
    from a2a.server.tasks import BasePushNotificationSender, InMemoryPushNotificationConfigStore
    from httpx import AsyncClient
    from starlette.applications import Starlette

    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--bare", action="store_true")
    parser.add_argument("--grpc-port", type=int)
    parser.add_argument("--guarded", type=Path)
    args = parser.parse_args()
    address = f"127.0.0.1:{args.grpc_port}" if args.grpc_port else ""
    card = offered(f"{'https' if args.guarded else 'http'}://127.0.0.1:{args.port}", address, bare=args.bare)
    if args.guarded:
        guard.declare(card, args.guarded)
    configs = InMemoryPushNotificationConfigStore()
    handler: Any = DefaultRequestHandler(
        agent_executor=Obedient(),
        task_store=InMemoryTaskStore(),
        agent_card=card,
        extended_agent_card=None if args.bare else card,
        push_config_store=configs,
        push_sender=BasePushNotificationSender(AsyncClient(), configs),
        validate_input_modes=True,
    )
    routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, RPC_PATH)]
    app = Starlette(routes=[*routes, *create_rest_routes(handler, path_prefix=REST_PATH)])
    config = uvicorn.Config(
        guard.over_http(app) if args.guarded else app,
        host="127.0.0.1",
        port=args.port,
        log_level="warning",
        access_log=False,
        ssl_keyfile=args.guarded and args.guarded / keys.PRIVATE,
        ssl_certfile=args.guarded and args.guarded / keys.CERTIFICATE,
    )
    server = await serve_grpc(handler, address, args.guarded) if address else None
    await uvicorn.Server(config).serve()
    if server:
        await server.stop(None)


if __name__ == "__main__":
    asyncio.run(main())
