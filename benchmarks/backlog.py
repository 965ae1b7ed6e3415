"""Measure the durable queue: two sidecars with ``--max-running`` work off a backlog of tasks of equal length.

    python -m benchmarks.backlog [--tasks N] [--seconds S] [--max-running N] [--stores sqlite postgres]

The agents run in this process, and hold their first tasks until all are submitted. Each row covers a tenth of the
backlog. The targets: all tasks complete, once; no agent exceeds the limit; the slots are busy 0.9 of the time
while the CPU is not; and neither memory nor the cost of taking a task grows with the backlog.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import time
import uuid
from collections import Counter
from contextlib import AsyncExitStack
from typing import NamedTuple

import aiohttp
import orjson
import psutil
from aiohttp import web

from benchmarks.canned_agent import card_of
from benchmarks.load import rpc_body
from benchmarks.stand import Stand, cpu_s, resident, standing
from bridge.lifecycle.queue import QueueQuery, label
from sidecar.base.ports import Store
from sidecar.store.backends import backend_for
from sidecar.testing import SidecarProcess, free_port, wait_for

SLOT_USE, GROWTH_MAX, CPU_BOUND = 0.9, 1.25, 0.9
ROWS, SENDERS, LOOKUPS = 10, 8, 5
V1 = {"A2A-Version": "1.0", "Content-Type": "application/json"}
COMPLETED = "TASK_STATE_COMPLETED"


class Agent:
    """Works on each task for a fixed time, once ``go`` is set.

    Attributes:
        peak: the most tasks that it had at once.
        busy_s: the time that it has spent on tasks that ended, from their arrival or from ``go``.
    """

    def __init__(self, seconds: float, go: asyncio.Event, done: Counter[str]) -> None:
        self.port, self.peak, self.busy_s = free_port(), 0, 0.0
        self._seconds, self._go, self._done, self._running = seconds, go, done, 0
        self._tasks: dict[str, dict[str, object]] = {}

    async def serve(self, stack: AsyncExitStack) -> None:
        """Listens until the stack closes."""
        app = web.Application()
        app.add_routes([web.get("/{path:.*}", self._card), web.post("/rpc", self._rpc)])
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", self.port).start()

    async def _card(self, _: web.Request) -> web.Response:
        return web.Response(body=card_of(self.port).partition(b"\r\n\r\n")[2], content_type="application/json")

    async def _rpc(self, request: web.Request) -> web.StreamResponse:
        call = orjson.loads(await request.read())
        reply = {"jsonrpc": "2.0", "id": call["id"]}
        if call["method"] == "ListTasks":  # otherwise the sidecar would list none either
            return web.json_response(reply | {"result": {"tasks": []}})
        if "message" not in call["params"]:
            found = self._tasks.pop(call["params"].get("id"), None)
            missing = {"error": {"code": -32001, "message": "Task not found"}}
            return web.json_response(reply | ({"result": found} if found else missing))
        sent = call["params"]["message"]
        task_id, context = str(uuid.uuid4()), sent.get("contextId") or str(uuid.uuid4())
        task = {"id": task_id, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}}
        self._running += 1
        self.peak = max(self.peak, self._running)
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(b"data: %b\n\n" % orjson.dumps(reply | {"result": {"task": task}}))
        await self._go.wait()
        began = time.monotonic()
        await asyncio.sleep(self._seconds)
        self.busy_s += time.monotonic() - began
        self._running -= 1
        self._done[sent["messageId"]] += 1
        said = {"messageId": task_id, "role": "ROLE_AGENT", "parts": [{"text": "done"}]}
        status = {"state": COMPLETED, "message": said}
        self._tasks[task_id] = task | {"status": status}
        update = {"statusUpdate": {"taskId": task_id, "contextId": context, "status": status}}
        await response.write_eof(b"data: %b\n\n" % orjson.dumps(reply | {"result": update}))
        return response


class Row(NamedTuple):
    """One tenth of the backlog. Memory is the larger sidecar's, and CPU time that of both."""

    backlog: int
    slot_use: float
    machine_cpu: float
    cpu_ms: float
    lookup_ms: float
    memory_mb: float


async def submit(sidecars: list[SidecarProcess], count: int) -> None:
    """Sends the tasks to the sidecars in turn."""
    numbers = iter(range(count))

    async def send(session: aiohttp.ClientSession) -> None:
        for number in numbers:
            message = {"role": "ROLE_USER", "messageId": str(uuid.uuid4()), "parts": [{"text": "work"}]}
            body = rpc_body("SendMessage", {"message": message, "configuration": {"returnImmediately": True}})
            async with session.post(f"{sidecars[number % 2].url}/rpc", data=body, headers=V1) as response:
                assert "result" in (answer := await response.json()), answer

    async with aiohttp.ClientSession() as session:
        await asyncio.gather(*(send(session) for _ in range(SENDERS)))


async def lookup_ms(store: Store) -> float:
    """Returns the median time of the read with which a sidecar finds its next tasks."""
    times = []
    for _ in range(LOOKUPS):
        began = time.perf_counter()
        await store.queue_page(QueueQuery(label("canned"), "", 1, (), 9, time.time_ns() // 1_000_000))
        times.append((time.perf_counter() - began) * 1000)
    return statistics.median(times)


async def completed(stand: Stand, sidecar: SidecarProcess) -> int:
    """Returns the number of completed tasks."""
    body = rpc_body("ListTasks", {"status": COMPLETED, "pageSize": 1})
    return int(
        (await stand.web.post(f"{sidecar.url}/rpc", content=body, headers=V1)).json()["result"]["totalSize"]
    )


async def measure(stand: Stand, url: str, options: argparse.Namespace) -> bool:
    """Prints the figures of one store, and returns whether the targets are met."""
    go, done, count, slots = asyncio.Event(), Counter[str](), options.tasks, 2 * options.max_running
    agents, rows = [Agent(options.seconds, go, done) for _ in range(2)], list[Row]()
    async with AsyncExitStack() as stack:
        for agent in agents:
            await agent.serve(stack)
        given = {"queue__running_max": options.max_running, "gateway": "false", "log__level": "warning"}
        sidecars = [
            stand.sidecar(None, url, "/rpc", agent__url=f"http://127.0.0.1:{each.port}", **given)
            for each in agents
        ]
        await stand.ready(*sidecars)
        store = await backend_for(url).open(url)
        stack.push_async_callback(store.close)
        idle_mb, began = max(map(resident, sidecars)) / 1e6, time.monotonic()
        await submit(sidecars, count)
        say(f"submitted {count / (time.monotonic() - began):.0f} tasks a second; idle memory {idle_mb:.0f} MB")
        go.set()

        def totals() -> tuple[float, float, float, int]:
            return time.monotonic(), sum(each.busy_s for each in agents), sum(map(cpu_s, sidecars)), len(done)

        for row in range(1, ROWS + 1):
            before, goal = totals(), (count - slots) * row // ROWS
            psutil.cpu_percent()
            lookup, memory_mb = await lookup_ms(store), max(map(resident, sidecars)) / 1e6
            await wait_for(lambda goal=goal: len(done) >= goal, 600)  # type: ignore[misc]
            took_s, busy_s, spent_s, ended = (now - then for now, then in zip(totals(), before, strict=True))
            use, machine = busy_s / (took_s * slots), psutil.cpu_percent() / 100
            rows.append(Row(count - before[3], use, machine, 1000 * spent_s / max(ended, 1), lookup, memory_mb))

        async def all_completed() -> bool:
            return bool(await completed(stand, sidecars[0]) == count)

        await wait_for(all_completed, 60)
        for sidecar in sidecars:
            sidecar.kill()
    return report(rows, max(each.peak for each in agents), sum(done.values()), options)


def report(rows: list[Row], peak: int, runs: int, options: argparse.Namespace) -> bool:
    """Prints the rows and the ratios, and returns whether the targets are met."""
    say("backlog  slot use  machine CPU  CPU ms/task  lookup ms  memory MB")
    for row in rows:
        say("{:7d}  {:8.2f}  {:11.2f}  {:11.2f}  {:9.2f}  {:9.1f}".format(*row))
    use, machine = (statistics.mean(getattr(row, name) for row in rows) for name in ("slot_use", "machine_cpu"))
    growth = {
        name: statistics.median(getattr(row, name) for row in rows[:3])
        / statistics.median(getattr(row, name) for row in rows[-3:])
        for name in ("cpu_ms", "lookup_ms", "memory_mb")
    }
    say(f"{options.tasks} completed in {runs} runs; at most {peak} at once; slot use {use:.2f}, CPU {machine:.2f}")
    say("longest backlog / shortest: " + ", ".join(f"{name} {ratio:.2f}" for name, ratio in growth.items()))
    is_flat = max(growth["cpu_ms"], growth["memory_mb"]) <= GROWTH_MAX
    return (
        runs == options.tasks
        and peak <= options.max_running
        and is_flat
        and (use >= SLOT_USE or machine >= CPU_BOUND)
    )


def say(line: str) -> None:
    """Prints a line at once."""
    print(line, flush=True)


async def main() -> int:
    """Returns 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=0.2)
    parser.add_argument("--max-running", type=int, default=16)
    parser.add_argument("--stores", nargs="+", choices=("sqlite", "postgres"), default=["sqlite", "postgres"])
    options, met = parser.parse_args(), []
    for name in options.stores:
        say(f"== {name}")
        async with standing() as stand:
            if name == "sqlite":
                met.append(await measure(stand, f"sqlite:///{stand.directory}/journal.db", options))
            elif server := stand.postgres():
                met.append(await measure(stand, server.url(), options))
    return int(not all(met))


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
