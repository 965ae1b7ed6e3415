"""Server code shared by the example agents: the SDK's JSON-RPC routes and the agent card, on uvicorn.

It prints a JSON line with a monotonic timestamp to stdout when a message arrives and when a run ends. The demo
reads these lines to learn when a standby was called and whether an agent is still running.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import time

import uvicorn
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill
from starlette.applications import Starlette

RPC_PATH = "/a2a"


class Cancelable(AgentExecutor):
    """An executor base class that supports cancellation; the SDK itself cancels the running ``execute``."""

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        """Marks the task as canceled."""
        await TaskUpdater(event_queue, context.task_id or "", context.context_id or "").cancel()


class Announced(AgentExecutor):
    """An executor wrapper that prints a line before and after each run."""

    def __init__(self, inner: AgentExecutor) -> None:
        self._inner = inner

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        """Runs the wrapped executor between a "received" line and an "ended" line."""
        self._announce("received", context)
        try:
            await self._inner.execute(context, event_queue)
        finally:
            self._announce("ended", context)

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        """Forwards the cancellation to the wrapped executor."""
        await self._inner.cancel(context, event_queue)

    @staticmethod
    def _announce(event: str, context: RequestContext) -> None:
        # A re-run's ``time.monotonic()`` is replayed. On Linux this is the same clock, and is left alone.
        now = time.clock_gettime(time.CLOCK_MONOTONIC) if sys.platform == "linux" else time.monotonic()
        print(json.dumps({event: now, "pid": os.getpid(), "task": context.task_id}), flush=True)


def options(description: str | None, port: int) -> argparse.ArgumentParser:
    """Returns an argument parser with the options that every example shares.

    Args:
        description: the help text, usually the example's docstring.
        port: the default port.
    """
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=port, help=f"default {port}")
    return parser


def card(name: str, description: str, args: argparse.Namespace) -> AgentCard:
    """Returns an agent card for streaming JSON-RPC at the host and port in ``args``."""
    url = f"http://{args.host}:{args.port}{RPC_PATH}"
    return AgentCard(
        name=name,
        description=description,
        version="1.0.0",
        supported_interfaces=[AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")],
        capabilities=AgentCapabilities(streaming=True),
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        skills=[AgentSkill(id=name, name=name, description=description, tags=["example"])],
    )


def serve(executor: AgentExecutor, agent_card: AgentCard, args: argparse.Namespace) -> None:
    """Serves the agent until SIGTERM or Ctrl-C."""
    asyncio.run(_serve(executor, agent_card, args))


async def _serve(executor: AgentExecutor, agent_card: AgentCard, args: argparse.Namespace) -> None:
    handler = DefaultRequestHandler(
        agent_executor=Announced(executor), task_store=InMemoryTaskStore(), agent_card=agent_card
    )
    app = Starlette(routes=[*create_jsonrpc_routes(handler, RPC_PATH), *create_agent_card_routes(agent_card)])
    config = uvicorn.Config(app, host=args.host, port=args.port, log_level="warning", timeout_graceful_shutdown=1)
    try:
        await uvicorn.Server(config).serve()
    finally:
        await handler.aclose()
