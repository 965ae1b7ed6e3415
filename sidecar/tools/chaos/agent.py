"""The chaos test's agent, built on the A2A SDK's server. It executes the task scripts defined in ``script``.

    python -m sidecar.tools.chaos.agent --name NAME --port P --bank DIRECTORY [--undeclared] [--proxy URL]

Chunk boundaries and artifact ids vary between runs; the text does not.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import sys
import time
import uuid
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import httpx
import uvicorn
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes, create_rest_routes
from a2a.server.tasks import TaskUpdater
from a2a.server.tasks.inmemory_task_store import InMemoryTaskStore
from a2a.types import (
    AgentCapabilities,
    AgentCard,
    AgentInterface,
    AgentSkill,
    Message,
    Part,
    Role,
    TaskState,
)
from starlette.applications import Starlette

from sidecar.tools.chaos.script import (
    HOOKED_TURN,
    REST_PATH,
    RPC_PATH,
    UNHOOKED_TURN,
    Script,
    parse,
    part_of,
    pay,
    question,
    receipt_of,
    status_text,
    was_paid,
)
from sidecar.tools.chaos.slots import TurnCounter
from sidecar.tools.chaos.upstreams import call_child, call_model_and_pay
from sidecar.worker import NOT_DONE, declare_durable, durable_run


class ScriptedExecutor(AgentExecutor):
    """An agent executor that runs the task script given in the message's text.

    Args:
        name: tells the model which agent calls.
        bank: the directory in which payments are recorded.
        proxy: the URL of the sidecar's recording proxy, or "".
        counter: counts the turns that need a slot.
    """

    def __init__(self, name: str, bank: Path, proxy: str, counter: TurnCounter) -> None:
        self._bank, self._counter = bank, counter
        headers = {"user-agent": name}
        # No timeout: a stopped sidecar answers when it continues.
        self._proxy = httpx.AsyncClient(base_url=proxy, headers=headers, timeout=None, trust_env=False)  # noqa: S113

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        """Cancels the task at once."""
        await TaskUpdater(event_queue, context.task_id or "", context.context_id or "").cancel()

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        """Runs the script in the task's first message, continuing from the last checkpoint or client answer."""
        messages = _user_texts(context)
        script = parse(messages[0])
        if script.kind == "echo":
            parts = [Part(text=f"echo {script.nonce}")]
            reply = Message(role=Role.ROLE_AGENT, message_id=str(uuid.uuid4()), parts=parts)
            reply.context_id = context.context_id or ""
            await event_queue.enqueue_event(reply)
            return
        run, headers = await durable_run(context, event_queue), context.call_context.state["headers"]
        if "_dhp_hook" not in sys.modules:
            sys.stderr.write(f"{UNHOOKED_TURN} {script.nonce} {time.monotonic()}\n")
        # A tree holds no slot while it waits for its children.
        with nullcontext() if script.kind == "tree" else self._counter.turn(headers, script.nonce):
            if script.kind == "tree":
                await self._tree(run, script, headers["traceparent"])
            elif script.kind in ("steady", "paid"):
                await self._checkpointed(run, script)
            elif script.kind == "recorded":
                await self._run_recorded(run, script, headers["traceparent"])
            elif script.kind in ("prose", "twins"):
                await self._pieces(run, script)
            else:
                await self._long(run, script, messages[1:])
        if "_dhp_hook" in sys.modules:
            sys.stderr.write(f"{HOOKED_TURN} {script.kind} {script.nonce}\n")

    async def _checkpointed(self, run: Any, script: Script) -> None:
        first = int(run.last_checkpoint or 0) + 1
        if first == 1:
            await run.start_work()
        for step in range(first, script.steps + 1):
            await asyncio.sleep(script.pace)
            if script.kind == "paid":
                text = f"[paid {step} {await self._pay(run, script, step)}]"
            else:
                await _send_status(run, status_text(step))
                text = script.chunk(step)
            checkpoint = step if step % script.every == 0 else None
            place: dict[str, Any] = {"append": step > 1, "last_chunk": step == script.steps}
            await run.add_artifact([Part(text=text)], "result", name="result", checkpoint=checkpoint, **place)
        await run.complete()

    async def _pay(self, run: Any, script: Script, step: int) -> object:
        async def call(key: str) -> str:
            return pay(self._bank, key, script, step)

        async def known(key: str) -> object:
            return receipt_of(script, step) if was_paid(self._bank, key) else NOT_DONE

        return await run.effect(f"pay {step}", call, reconcile=known)

    async def _run_recorded(self, run: TaskUpdater, script: Script, traceparent: str) -> None:
        await run.start_work()
        for step in range(1, script.steps + 1):
            await asyncio.sleep(script.pace)
            text = f"[paid {step} {await call_model_and_pay(self._proxy, traceparent, script.nonce, step)}]"
            await run.add_artifact([Part(text=text)], "result", name="result", append=step > 1)
        await run.complete()

    async def _tree(self, run: TaskUpdater, script: Script, traceparent: str) -> None:
        await run.start_work()
        async with asyncio.TaskGroup() as group:
            results = [
                group.create_task(call_child(self._proxy, traceparent, script.child(step), streams=step % 2 == 1))
                for step in range(1, script.steps + 1)
            ]
            for step, result in enumerate(results, 1):
                text = f"[child {step} {await result}]"
                await run.add_artifact([Part(text=text)], "result", name="result", append=step > 1)
        await run.complete()

    async def _long(self, run: TaskUpdater, script: Script, answers: list[str]) -> None:
        part = len(answers)
        await run.start_work()
        started = part > 0
        if part:
            await run.add_artifact([Part(text=f"<{answers[-1]}>")], "result", name="result", append=started)
        for step in range(script.steps * part + 1, script.steps * (part + 1) + 1):
            await asyncio.sleep(script.pace)
            if script.kind != "endless":
                await _send_status(run, status_text(step))
            await run.add_artifact([Part(text=script.chunk(step))], "result", name="result", append=started)
            started = True
        if part < script.questions:
            await run.requires_input(run.new_agent_message([Part(text=question(part + 1))]))
        else:
            await run.complete()

    async def _pieces(self, run: TaskUpdater, script: Script) -> None:
        await run.start_work()
        ids: dict[str, str] = {}
        step = 1
        while step <= script.steps:
            size = random.randint(1, 5) if script.kind == "prose" else 1
            await asyncio.sleep(script.pace * size)
            name = part_of(script, step)
            steps = range(step, min(step + size, script.steps + 1))
            text = "".join(script.chunk(each, name) for each in steps)
            append = name in ids
            await run.add_artifact(
                [Part(text=text)], ids.setdefault(name, str(uuid.uuid4())), name=name, append=append
            )
            step += size
        await run.complete()


async def _send_status(run: TaskUpdater, text: str) -> None:
    await run.update_status(TaskState.TASK_STATE_WORKING, message=run.new_agent_message([Part(text=text)]))


def _user_texts(context: RequestContext) -> list[str]:
    """Returns the texts of the client's messages on this task, ending with the current one."""
    past = list(context.current_task.history) if context.current_task else []
    now = context.message
    messages = [each for each in past if each.role == Role.ROLE_USER and now and each.message_id != now.message_id]
    return ["".join(part.text for part in each.parts) for each in [*messages, *([now] if now else [])]]


def card_of(url: str) -> AgentCard:
    """Returns the agent card that all agents of a chaos run use."""
    interfaces = [
        AgentInterface(url=url + path, protocol_binding=binding, protocol_version="1.0")
        for path, binding in ((RPC_PATH, "JSONRPC"), (REST_PATH, "HTTP+JSON"))
    ]
    return AgentCard(
        name="storm", description="plays the script that it is sent", version="1.0.0",
        supported_interfaces=interfaces, capabilities=AgentCapabilities(streaming=True),
        default_input_modes=["text/plain"], default_output_modes=["text/plain"],
        skills=[AgentSkill(id="storm", name="storm", description="plays scripts", tags=["storm"])],
    )  # fmt: skip


async def main() -> None:
    """Serves the agent until the process is killed."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--name", default="agent")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--bank", type=Path, required=True)
    parser.add_argument("--undeclared", action="store_true", help="the card does not declare durability")
    parser.add_argument("--proxy", default="", help="the URL of the sidecar's recording proxy")
    parser.add_argument("--slots", type=int, default=0, help="report more turns than this at once")
    args = parser.parse_args()
    counter = TurnCounter(args.slots)
    # An attached agent's routes have a secret in their address.
    proxy = os.environ.get("DHP_RECORD_BANK_URL", args.proxy).removesuffix("/bank")
    executor = ScriptedExecutor(args.name, args.bank, proxy, counter)
    card = card_of(f"http://127.0.0.1:{args.port}")
    if not args.undeclared:
        card = declare_durable(card)
    handler: Any = DefaultRequestHandler(agent_executor=executor, task_store=InMemoryTaskStore(), agent_card=card)
    routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, RPC_PATH)]
    app = counter.watching(Starlette(routes=[*routes, *create_rest_routes(handler, path_prefix=REST_PATH)]))
    config = uvicorn.Config(app, host=args.host, port=args.port, log_level="warning", access_log=False)
    await uvicorn.Server(config).serve()


if __name__ == "__main__":
    asyncio.run(main())
