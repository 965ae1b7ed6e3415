"""The SDK's MCP client for ``dhp-mcp``, and an agent on it that tests can kill.

python -m tests.integration.support.mcp_clients TARGET HANDOFF    works, prints each step, and never completes
"""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import asynccontextmanager

from mcp import Client, StdioServerParameters

COMMAND = [sys.executable, "-m", "sidecar.worker.mcp.command"]
STEPS = 12


class Tools:
    """``await tools.claim(handoff_id=…)`` returns the answer of ``dhp_claim``."""

    def __init__(self, client):
        self.client = client

    def __getattr__(self, name):
        async def call(**arguments):
            answer = await self.client.call_tool(f"dhp_{name}", arguments)
            return json.loads(answer.content[0].text)

        return call

    async def new(self, task_kind, output_schema=None, **options):
        """Dispatches a handoff and returns its id."""
        answer = await self.dispatch(task_kind=task_kind, inputs={}, output_schema=output_schema or {}, **options)
        assert answer["ok"], answer
        return answer["handoff_id"]

    async def own(self, task_kind, **options):
        """Dispatches and claims a handoff, and returns the arguments that name the claim."""
        mine = {"handoff_id": await self.new(task_kind, **options), "worker_id": "w"}
        answer = await self.claim(**mine)
        assert answer["ok"], answer
        return mine

    async def is_in(self, status, handoff):
        return (await self.status(handoff_id=handoff))["status"] == status


def stdio(store, **env):
    return StdioServerParameters(command=COMMAND[0], args=[*COMMAND[1:], "--store", str(store)], env=env)


@asynccontextmanager
async def connect(target, mode="auto"):
    """Connects to a URL or a transport, or starts a server of its own on a store."""
    if isinstance(target, str) and not target.endswith("/mcp"):
        target = stdio(target)
    async with Client(target, mode=mode) as client:
        yield Tools(client)


async def count(tools, handoff, report):
    """Takes a handoff and collects the squares that its checkpoint lacks. Returns the claim's names and state."""
    mine = {"handoff_id": handoff, "worker_id": "agent"}  # every agent has the same name
    claim = await tools.recover(**mine)
    assert claim["ok"], claim
    squares = (claim["resume_from"] or {"squares": []})["squares"]
    for step in range(len(squares), STEPS):
        squares.append(step * step)
        assert await tools.checkpoint(**mine, state={"squares": squares}) == {"ok": True, "seq": step}
        report(step)
        await asyncio.sleep(0.01)
    return mine, {"squares": squares}


async def main(target, handoff):
    async with connect(target) as tools:
        await count(tools, handoff, lambda step: print(step, flush=True))  # noqa: T201
        await asyncio.to_thread(sys.stdin.read)  # until it is killed, or its test has ended


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
