"""The ``long`` agent of ``tests.integration.support.agents`` on the A2A SDK before 1.0.

    python old_agent.py --port P --binding JSONRPC|HTTP+JSON --log FILE

It needs ``old_sdk.environment`` and imports nothing from this project. It logs one line per execution, and before
step ``hold`` waits for a file named "go" beside the log.
"""

from __future__ import annotations

import argparse
import asyncio
from importlib import import_module
from pathlib import Path
from typing import Any

import uvicorn
from starlette.applications import Starlette
from starlette.routing import Route

# The checker of types sees the newer SDK.
types: Any = import_module("a2a.types")
tasks: Any = import_module("a2a.server.tasks")
apps: Any = import_module("a2a.server.apps")
RestAdapter: Any = import_module("a2a.server.apps.rest.rest_adapter").RESTAdapter
Handler: Any = import_module("a2a.server.request_handlers").DefaultRequestHandler
Executor: Any = import_module("a2a.server.agent_execution").AgentExecutor


class Long(Executor):  # type: ignore[misc]
    """A status and an artifact chunk for each step."""

    def __init__(self, log: Path) -> None:
        self._log = log

    async def execute(self, context: Any, queue: Any) -> None:
        with self._log.open("a") as file:
            file.write(f"{context.task_id}\n")
        given = dict(word.split("=") for word in context.get_user_input().split())
        task = tasks.TaskUpdater(queue, context.task_id, context.context_id)
        await task.start_work()
        steps = int(given["steps"])
        for step in range(1, steps + 1):
            while step == int(given.get("hold", 0)) and not self._log.with_name("go").exists():
                await asyncio.sleep(0.01)
            parts = [types.Part(root=types.TextPart(text=f"[{step}]".ljust(16, "x")))]
            await task.add_artifact(parts, "result", name="result", append=step > 1, last_chunk=step == steps)
        await task.complete()

    async def cancel(self, context: Any, queue: Any) -> None:
        await tasks.TaskUpdater(queue, context.task_id, context.context_id).cancel()


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--binding", required=True)
    parser.add_argument("--log", type=Path, required=True)
    args = parser.parse_args()
    card = types.AgentCard(
        name="old",
        description="an agent of 0.3",
        version="1",
        url=f"http://127.0.0.1:{args.port}/",
        preferred_transport=args.binding,
        capabilities=types.AgentCapabilities(streaming=True),
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        skills=[types.AgentSkill(id="long", name="long", description="long", tags=["long"])],
    )
    handler = Handler(Long(args.log), tasks.InMemoryTaskStore())
    rest = RestAdapter(card, handler).routes() if args.binding != "JSONRPC" else {}
    app = Starlette(routes=[Route(path, call, methods=[verb]) for (path, verb), call in rest.items()])
    apps.A2AStarletteApplication(card, handler).add_routes_to_app(app)
    uvicorn.run(app, host="127.0.0.1", port=args.port, log_level="warning")


if __name__ == "__main__":
    main()
