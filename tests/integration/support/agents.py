"""Small test agents on the A2A SDK's own server.

    python -m tests.integration.support.agents --agent long --port P [--exec-log FILE] [--no-streaming]
        [--public-url URL] [--offer "JSONRPC 1.0,JSONRPC 0.3"] [--push] [--grpc HOST:PORT [--grpc-alone]]
        [--task-store FILE]

Kinds (what a message's text may set is in brackets; all paces are seconds):
    echo          answers with a Message, no task
    long          [steps=10 pace=0.1 chunk=16 status=1 art=1 hold=0] a status and an artifact chunk per step;
                  before step hold it waits for a file "go" beside its log
    input         [questions=1] asks, and completes after as many answers; "reject" as an answer rejects
    cancel        [seconds=600] works until it is canceled
    deaf          [seconds=600] the same, but cancel does nothing
    silent        [seconds=600] says that it works, then nothing until it completes
    steady        long, but it keeps checkpoints and does no step again that one covers [the same, every=1]
    nonstreaming  long, with a card that says that it cannot stream (``--no-streaming`` does that to any kind)

Each kind takes [late=0], the time before its first event.
With ``--by-tenant`` a task exists in the tenant alone that it began in; ``--tenant`` stands in the card. Web pages
of the origin ``--pages`` may use it. JSON-RPC is at /a2a/jsonrpc, the card where cards are; ``--push`` brings the
SDK's push notifications. Each execution appends JSON lines to the log: {t, pid, agent, event: exec|done|cancel,
task, context, tenant, message, text, metadata}. A message to an existing task has the event "arrived" too,
because the SDK executes it only after the task's current execution. The process says "ready" on stdout.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from a2a.server.agent_execution import AgentExecutor, RequestContext, SimpleRequestContextBuilder
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes, create_rest_routes
from a2a.server.tasks import TaskUpdater
from a2a.server.tasks.inmemory_task_store import InMemoryTaskStore
from a2a.types import Message, Part, Role, Task, TaskState, TaskStatus
from google.protobuf import json_format

from sidecar.testing import processes
from sidecar.worker import declare_durable, durable_run
from tests.integration.support import forking
from tests.integration.support.agent_card import NEW, REST_PATH, RPC_PATH, app_of, card_of
from tests.integration.support.agent_push import push_handler_options


def numbers_of(context: RequestContext) -> dict[str, float]:
    words = (word.partition("=") for word in context.get_user_input().split())
    return {name: float(value) for name, _, value in words if value.replace(".", "").isdigit()}


class TestAgent(AgentExecutor):
    """What all kinds share: parameters from the text, the log, the task that comes first."""

    __test__ = False
    kind = ""

    def __init__(self, log: Path | None) -> None:
        self._log = log

    def note(self, event: str, context: RequestContext) -> None:
        if self._log is None:
            return
        message = context.message
        line = {
            "t": time.time(),
            "pid": os.getpid(),
            "agent": self.kind,
            "event": event,
            "task": context.task_id,
            "context": context.context_id,
            "tenant": context.tenant,
            "message": message.message_id if message else None,
            "text": context.get_user_input() if message else None,
            "metadata": json_format.MessageToDict(message.metadata) if message else None,
        }
        with self._log.open("a") as file:
            file.write(json.dumps(line) + "\n")

    async def pause(self, step: int, given: dict[str, float]) -> None:
        await asyncio.sleep(given.get("pace", 0.1))
        while step == given.get("hold") and self._log and not self._log.with_name("go").exists():
            await asyncio.sleep(0.01)

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        self.note("exec", context)
        given = numbers_of(context)
        if "late" in given:
            await asyncio.sleep(given["late"])
        task_id, context_id = context.task_id or "", context.context_id or ""
        if context.current_task is not None:
            context_id = context.current_task.context_id
        elif self.kind != "echo":
            status = TaskStatus(state=TaskState.TASK_STATE_SUBMITTED)
            history = [context.message] if context.message else []
            await event_queue.enqueue_event(
                Task(id=task_id, context_id=context_id, status=status, history=history)
            )
        await self.work(context, TaskUpdater(event_queue, task_id, context_id), given, event_queue)
        self.note("done", context)

    async def work(
        self, context: RequestContext, task: TaskUpdater, given: dict[str, float], queue: EventQueue
    ) -> None:
        raise NotImplementedError

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        self.note("cancel", context)
        await TaskUpdater(event_queue, context.task_id or "", context.context_id or "").cancel()


class Arrivals(SimpleRequestContextBuilder):
    def __init__(self, agent: TestAgent) -> None:
        super().__init__()
        self._agent = agent

    async def build(self, *arguments: Any, **named: Any) -> RequestContext:
        context = await super().build(*arguments, **named)
        if named.get("task_id"):
            self._agent.note("arrived", context)
        return context


class Echo(TestAgent):
    kind = "echo"

    async def work(
        self, context: RequestContext, task: TaskUpdater, given: dict[str, float], queue: EventQueue
    ) -> None:
        parts = [Part(text="echo: " + context.get_user_input())]
        reply = Message(role=Role.ROLE_AGENT, message_id=str(uuid.uuid4()), parts=parts)
        reply.context_id = context.context_id or ""
        await queue.enqueue_event(reply)


class Long(TestAgent):
    kind = "long"

    async def work(
        self, context: RequestContext, task: TaskUpdater, given: dict[str, float], queue: EventQueue
    ) -> None:
        steps, chunk = int(given.get("steps", 10)), int(given.get("chunk", 16))
        await task.start_work()
        for step in range(1, steps + 1):
            await self.pause(step, given)
            if given.get("status", 1):
                said = task.new_agent_message([Part(text=f"step {step}/{steps}")])
                await task.update_status(TaskState.TASK_STATE_WORKING, message=said)
            if given.get("art", 1):
                await task.add_artifact(
                    [Part(text=f"[{step}]".ljust(chunk, "x"))],
                    artifact_id="result",
                    name="result",
                    append=step > 1,
                    last_chunk=step == steps,
                )
        await task.complete()


class Steady(TestAgent):
    kind = "steady"

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        self.note("exec", context)
        run = await durable_run(context, event_queue)
        given = numbers_of(context)
        steps, every = int(given.get("steps", 10)), int(given.get("every", 1))
        first = int(run.last_checkpoint or 0) + 1
        if first == 1:
            await run.start_work()
        for step in range(first, steps + 1):
            await self.pause(step, given)
            self.note(f"step {step}", context)
            said = run.new_agent_message([Part(text=f"step {step}/{steps}")])
            await run.update_status(TaskState.TASK_STATE_WORKING, message=said)
            text = f"[{step}]".ljust(int(given.get("chunk", 16)), "x")
            place: dict[str, Any] = {"append": step > 1, "last_chunk": step == steps}
            kept = step if step % every == 0 else None
            await run.add_artifact([Part(text=text)], "result", name="result", checkpoint=kept, **place)
        await run.complete()
        self.note("done", context)


class NonStreaming(Long):
    kind = "nonstreaming"


class Input(TestAgent):
    kind = "input"

    async def work(
        self, context: RequestContext, task: TaskUpdater, given: dict[str, float], queue: EventQueue
    ) -> None:
        history = list(context.current_task.history) if context.current_task else []
        said = [m for m in history if m.role == Role.ROLE_USER]
        texts = ["".join(part.text for part in m.parts) for m in said] or [context.get_user_input()]
        asked = int(dict(word.partition("=")[::2] for word in texts[0].split()).get("questions", "1"))
        current = context.message.message_id if context.message else ""
        answers = len([m for m in said if m.message_id != current]) if context.current_task else 0
        await task.start_work()
        if context.get_user_input().strip() == "reject":
            await task.reject()
        elif answers < asked:
            question = task.new_agent_message([Part(text=f"question {answers + 1} of {asked}?")])
            await task.requires_input(question)
        else:
            text = f"{asked} answers, the last was {context.get_user_input()}"
            await task.add_artifact([Part(text=text)], artifact_id="r", name="r", last_chunk=True)
            await task.complete()


class Cancel(TestAgent):
    kind = "cancel"

    async def work(
        self, context: RequestContext, task: TaskUpdater, given: dict[str, float], queue: EventQueue
    ) -> None:
        await task.start_work()
        for tick in range(int(given.get("seconds", 600) * 10)):
            await asyncio.sleep(0.1)
            if tick % 10 == 0:
                await task.add_artifact([Part(text=f"{tick} ")], artifact_id="r", name="r", append=tick > 0)
        await task.complete()


class Deaf(Cancel):
    kind = "deaf"

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        self.note("cancel", context)


class Silent(TestAgent):
    kind = "silent"

    async def work(
        self, context: RequestContext, task: TaskUpdater, given: dict[str, float], queue: EventQueue
    ) -> None:
        await task.start_work()
        await asyncio.sleep(given.get("seconds", 600))
        await task.complete()


free_port = processes.free_port
KINDS = {each.kind: each for each in (Echo, Long, Steady, Input, Cancel, Deaf, Silent, NonStreaming)}


class Forked(processes.Process):
    """A process that belongs to no stage."""

    popen, cwd = staticmethod(forking.start), forking.ROOT
    send_signal = processes.Process.signal


@contextmanager
def agent_process(kind: str, *args: str, port: int | None = None) -> Iterator[tuple[Forked, str]]:
    """Start an agent as a process; yields (process, url) once it serves. It is killed at the end."""
    port = port or free_port()
    command = [sys.executable, "-m", __name__, "--agent", kind, "--port", str(port), *args]
    with TemporaryDirectory() as directory:
        process = Forked(kind, command, {}, Path(directory), "")
        try:
            while "ready" not in process.lines():
                assert process.alive, f"agent {kind} did not start: {process.lines()}"
                time.sleep(processes.POLL_S)
            yield process, f"http://127.0.0.1:{port}"
        finally:
            process.kill()


async def _sql_task_store(file: str) -> Any:
    """The SDK's own store for tasks, on SQLite."""
    from a2a.server.tasks.database_task_store import DatabaseTaskStore
    from sqlalchemy.ext.asyncio import create_async_engine

    store = DatabaseTaskStore(create_async_engine(f"sqlite+aiosqlite:///{file}", connect_args={"timeout": 60}))
    await store.initialize()  # or the first requests race to create the table
    return store


async def main() -> None:
    import uvicorn
    from starlette.routing import Mount

    parser = argparse.ArgumentParser()
    parser.add_argument("--agent", choices=KINDS, required=True)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--exec-log", type=Path)
    parser.add_argument("--offer", default=NEW)
    for option in ("--public-url", "--grpc", "--tenant", "--pages", "--task-store"):
        parser.add_argument(option, default="")
    for option in ("--no-streaming", "--grpc-alone", "--push", "--by-tenant"):
        parser.add_argument(option, action="store_true")
    args = parser.parse_args()
    streaming, older = not args.no_streaming and args.agent != "nonstreaming", "0.3" in args.offer
    offered = {"push": args.push, "grpc": args.grpc, "alone": args.grpc_alone, "tenant": args.tenant}
    url = args.public_url or f"http://127.0.0.1:{args.port}"
    card = card_of(args.agent, url, args.offer, streaming=streaming, **offered)
    if args.agent == Steady.kind:
        card = declare_durable(card)
    agent = KINDS[args.agent](args.exec_log)
    handler: Any = DefaultRequestHandler(
        agent_executor=agent,
        request_context_builder=Arrivals(agent),
        task_store=await _sql_task_store(args.task_store)
        if args.task_store
        else InMemoryTaskStore(lambda asked: asked.tenant if args.by_tenant else ""),
        agent_card=card,
        **(push_handler_options() if args.push else {}),
    )
    routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, RPC_PATH, enable_v0_3_compat=older)]
    over_rest = create_rest_routes(handler, path_prefix=REST_PATH, enable_v0_3_compat=older)
    if args.by_tenant:  # the SDK puts the tenant before the prefix, and its client after it
        over_rest = [Mount(REST_PATH, routes=create_rest_routes(handler))]
    app = app_of([*routes, *over_rest], pages=args.pages)
    config = uvicorn.Config(app, host="127.0.0.1", port=args.port, log_level="warning", access_log=False)
    server = uvicorn.Server(config)
    if args.grpc:
        from tests.integration.support.agent_grpc import grpc_server

        over_grpc = await grpc_server(handler, args.grpc)  # noqa: F841 - this reference keeps the server alive
    serving = asyncio.create_task(server.serve())
    while not server.started and not serving.done():
        await asyncio.sleep(0.01)
    print("ready", flush=True)  # noqa: T201
    await serving


if __name__ == "__main__":
    asyncio.run(main())
