"""An A2A 0.3 agent on bare sockets that flags its events as Gemini CLI's server does.

It asks twice for an approval, with ``final: true``. After the first, it reports a tool's progress as
``input-required`` with ``final: false``, and the tool runs until the file ``go`` exists in ``--directory``.
Each message is logged in the file ``messages`` there, and a subscription creates the file ``subscribed``.
"""

from __future__ import annotations

import argparse
import asyncio
import uuid
from pathlib import Path

from tests.integration.support.off_spec import card_for
from tests.integration.support.raw_agent import Exchange, Json, RawAgent


def update(task: str, state: str, text: str = "", *, final: bool = False) -> Json:
    status: Json = {"state": state}
    if text:
        parts = [{"kind": "text", "text": text}]
        status["message"] = {"kind": "message", "messageId": str(uuid.uuid4()), "role": "agent", "parts": parts}
    return {"kind": "status-update", "taskId": task, "contextId": "c", "status": status, "final": final}


class Work:
    """One task, which goes on without a connection."""

    def __init__(self) -> None:
        self.id, self.turns, self.events = str(uuid.uuid4()), 0, list[Json]()
        self.running: asyncio.Task[None] | None = None

    def task(self) -> Json:
        status = self.events[-1]["status"] if self.events else {"state": "submitted"}
        return {"kind": "task", "id": self.id, "contextId": "c", "status": status}

    def say(self, state: str, text: str = "", *, final: bool = False) -> None:
        self.events.append(update(self.id, state, text, final=final))

    async def turn(self, go: Path) -> None:
        self.turns += 1
        if self.turns == 1:
            self.say("working", "may I edit?")
        elif self.turns == 2:
            self.say("input-required", "scheduled")
            self.say("input-required", "executing")
            while not go.exists():
                await asyncio.sleep(0.01)
            self.say("input-required", "edited")
            self.say("working", "may I push?")
        self.say("input-required" if self.turns < 3 else "completed", final=True)

    async def follow(self, exchange: Exchange, at: int) -> None:
        while at < len(self.events) or not (self.running and self.running.done()):
            if at < len(self.events):
                await exchange.event(self.events[at])
                at += 1
            else:
                await asyncio.sleep(0.01)
        await exchange.end()


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--directory", type=Path, required=True)
    args, tasks = parser.parse_args(), dict[str, Work]()

    async def serve(exchange: Exchange) -> None:
        method, params = exchange.rpc["method"], exchange.rpc.get("params", {})
        message = params.get("message")
        name = message.get("taskId") if message else params.get("id")
        work = tasks.get(name) if name or not message else Work()
        if work is None:
            await exchange.answer(exchange.frame(error={"code": -32001, "message": "Task not found"}))
        elif method in ("message/stream", "tasks/resubscribe"):
            at, first = len(work.events), work.task()
            if message:
                with (args.directory / "messages").open("a") as log:
                    print(message["parts"][0]["text"], file=log)
                tasks[work.id], work.running = work, asyncio.ensure_future(work.turn(args.directory / "go"))
            else:
                (args.directory / "subscribed").touch()
            await exchange.head()
            if not (message and name):
                await exchange.event(first)
            await work.follow(exchange, at)
        else:
            await exchange.answer(exchange.frame(work.task()))

    async with RawAgent(serve, port=args.port, **card_for("0.3")):
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
