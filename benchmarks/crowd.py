"""Measures many tasks at once under ``run --``, each streaming from a model.

    python -m benchmarks.crowd [--tasks 50 500] [--ways alone sidecar killed] [--tokens N] [--chunk N] [--postgres]
                               [--rate N] [--stamps]

An a2a-sdk agent makes two model calls for each task, and streams their tokens on to the task's client. It runs
alone, with a sidecar that has default options, and with a sidecar and one SIGKILL when half of all tokens have
reached the clients. Each token carries the time at which the model sent it.

The exit status is 1 if an output differs from what the model sent, if a call is paid twice, if the lease lapses,
or if the sidecar's CPU time, its memory or the recovery grows more than 1.2 times as fast as the number of tasks.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, cast

import httptools
import httpx
import orjson
import psutil
import uvloop
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import RequestContext
from a2a.server.events import EventQueue
from a2a.server.tasks import TaskUpdater

from benchmarks.load import MARK, Stream, connect, send_body
from benchmarks.rows.work.tokens import CALLS, write
from benchmarks.stand import MB, Agent, Sidecar, Stand, cpu_s, resident, server_cpu_s, standing
from sidecar.testing.processes import Process, free_port, wait_for
from sidecar.tools.demo import serving

GROWTH_MAX = 1.2
WAYS = ("alone", "sidecar", "killed")
COMMAND = (sys.executable, "-m", "benchmarks.crowd")
RUN_S = 900
PROBE_S = 0.25


class Task(NamedTuple):
    """The tokens in each of a task's model calls, in each event and in a second; and if events have timestamps."""

    tokens: int
    chunk: int
    rate: int = 50
    stamps: bool = False


class Model(asyncio.Protocol):
    """One connection to a model with OpenAI's streams. A ``GET`` returns the text of each task's calls."""

    def __init__(self, said: dict[str, list[list[str]]]) -> None:
        self._said, self._body = said, b""
        self._parser = httptools.HttpRequestParser(self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_body(self, body: bytes) -> None:
        self._body += body

    def on_message_complete(self) -> None:
        body, self._body = self._body, b""
        if not body:
            said = orjson.dumps({task: ["".join(call) for call in calls] for task, calls in self._said.items()})
            self._transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(said), said))
            return
        request, tokens = orjson.loads(body), list[str]()
        self._said[request["messages"][0]["content"]].append(tokens)
        self._transport.write(
            b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        self._say(tokens, request, time.monotonic())

    def _say(self, tokens: list[str], request: dict[str, int], began: float) -> None:
        if self._transport.is_closing():
            return
        if len(tokens) == request["max_tokens"]:
            end = _event({}, "stop") + _chunk(b"data: [DONE]\n\n") + _chunk(b"")
            self._transport.write(end)
            return
        tokens.append(f"{time.monotonic():.4f} ")
        self._transport.write(_event({"content": tokens[-1]}))
        wait_s = began + len(tokens) / request["rate"] - time.monotonic()
        asyncio.get_running_loop().call_later(wait_s, self._say, tokens, request, began)


def _event(delta: dict[str, str], finish_reason: str | None = None) -> bytes:
    choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
    event = {"id": "chatcmpl-1", "object": "chat.completion.chunk", "model": "m", "choices": [choice]}
    return _chunk(b"data: %b\n\n" % orjson.dumps(event))


def _chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


async def serve_model(port: int) -> None:
    said: dict[str, list[list[str]]] = defaultdict(list)
    server = await asyncio.get_running_loop().create_server(lambda: Model(said), "127.0.0.1", port, backlog=4096)
    await server.serve_forever()


class Writer(serving.Cancelable):
    """Streams the model's answers as one artifact."""

    def __init__(self, task: Task) -> None:
        self._task = task

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.message is not None
        # A re-run's ``time.monotonic()`` is replayed. On Linux this is the same clock, and is left alone.
        now = time.clock_gettime(time.CLOCK_MONOTONIC) if sys.platform == "linux" else time.monotonic()
        print(json.dumps({"began": now, "name": context.get_user_input()}), flush=True)
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        updater = TaskUpdater(event_queue, context.task_id or "", context.context_id or "")
        await write(updater, context.get_user_input(), **self._task._asdict())
        await updater.complete()


class Client(Stream):
    """One task's stream. It keeps what arrives, and parses it after the run."""

    def __init__(self, url: str, name: str, text: str = "") -> None:
        super().__init__(url, send_body("SendStreamingMessage", text or name, name))
        self.name, self.text = name, ""
        self.shown: list[tuple[float, str]] = []
        self.ended_at = 0.0
        self._pieces: list[tuple[float, bytes]] = []

    def on_body(self, body: bytes) -> None:
        super().on_body(body)
        self.ended_at = time.monotonic()
        self._pieces.append((self.ended_at, body))

    def parse(self) -> None:
        """Sets ``text`` and ``shown``: each event's text with the time of its arrival."""
        rest = b""
        for at, piece in self._pieces:
            *lines, rest = (rest + piece).split(b"\n")
            for line in lines:
                result = orjson.loads(line[len(MARK) :]).get("result", {}) if line.startswith(MARK) else {}
                if update := result.get("artifactUpdate"):
                    text = "".join(part["text"] for part in update["artifact"]["parts"])
                    self.text = (self.text if update.get("append") else "") + text
                    self.shown.append((at, text))


@dataclass(slots=True)
class Result:
    """One run. A delay is from the model to the client, for the last token of an event."""

    whole: int = 0
    paid_again: int = 0
    wall_s: float = 0
    median_ms: float = 0
    p99_ms: float = 0
    agent_cpu_s: float = 0
    others_cpu_s: float = 0
    sidecar_cpu_s: float = 0
    postgres_cpu_s: float = 0
    idle_mb: float = 0
    peak_mb: float = 0
    sent_again_s: float = 0
    recovered_s: float = 0
    lapses: int = 0
    slowest_health_s: float = 0


def start(stand: Stand, way: str, task: Task, store: str) -> tuple[Process, Process, str]:
    """Starts the model and the agent. Returns the model, the process that clients call, and its URL."""
    port, agent_port, directory = free_port(), free_port(), stand.directory
    env = {"OPENAI_BASE_URL": f"http://127.0.0.1:{port}/v1", "XDG_STATE_HOME": str(directory)}
    model = Process("model", [*COMMAND, "--serve=model", f"--port={port}"], {}, directory, env["OPENAI_BASE_URL"])
    agent = [
        *COMMAND,
        "--serve=agent",
        f"--tokens={task.tokens}",
        f"--chunk={task.chunk}",
        f"--rate={task.rate}",
        *["--stamps"] * task.stamps,
        "--port",
        str(agent_port),
    ]
    options = {"port": str(free_port()), "control_port": str(free_port()), "record_port": "0", "grpc_port": "0"}
    front = (
        Agent("agent", agent_port, agent, directory, env=env)
        if way == "alone"
        else Sidecar("sidecar", options | {"store": store}, directory, env=env, command=agent)
    )
    stand.processes += (model, front)
    return model, front, front.url + serving.RPC_PATH


def agent_of(front: Process) -> psutil.Process:
    family = [psutil.Process(front.pid), *psutil.Process(front.pid).children(recursive=True)]
    return [each for each in family if "--serve=agent" in each.cmdline()][-1]


def machine_cpu_s() -> float:
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system)


def recovery_s(front: Process, clients: list[Client], killed_at: float) -> tuple[float, float]:
    """Returns the time from the kill until the agent has every task again, and until each has shown more."""
    lines = (json.loads(line) for line in front.lines() if line.startswith('{"began"'))
    again = {line["name"]: line["began"] for line in lines if line["began"] > killed_at}
    # Events that were on their way at the kill do not count.
    resumed = (
        next((at for at, _ in each.shown if at > again[each.name]), each.ended_at)
        for each in clients
        if each.name in again
    )
    return max(again.values()) - killed_at, max(resumed) - killed_at


async def probe_health(front: Process, result: Result) -> None:
    """Asks as a kubelet does, on a new connection each time, until cancelled."""
    async with httpx.AsyncClient(timeout=RUN_S, headers={"connection": "close"}) as web:
        while True:
            answer = await web.get(front.probe)
            result.slowest_health_s = max(result.slowest_health_s, answer.elapsed.total_seconds())
            await asyncio.sleep(PROBE_S)


async def measure(way: str, tasks: int, task: Task, *, postgres: bool = False) -> Result:
    """Runs so many tasks at once, with new processes and a new store."""
    async with standing() as stand:
        server = stand.postgres() if postgres and way != "alone" else None
        assert server or not postgres or way == "alone", "Postgres is not installed"
        store = server.url() if server else f"sqlite:///{stand.directory}/journal.db"
        model, front, url = start(stand, way, task, store)
        await stand.ready()
        agent, result, killed_at = agent_of(front), Result(idle_mb=resident(front) / MB), 0.0

        def spent() -> tuple[float, ...]:
            load_s = cpu_s(model) + time.process_time()
            postgres_s = server_cpu_s(server) if server else 0
            return machine_cpu_s(), load_s, cpu_s(front) if way != "alone" else 0, postgres_s

        result.agent_cpu_s -= sum(agent.cpu_times()[:2])
        before, began = spent(), time.monotonic()
        clients = [Client(url, f"task-{number}") for number in range(tasks)]
        await asyncio.gather(*(connect(url, each) for each in clients))
        probing = asyncio.create_task(probe_health(front, result))

        def is_over() -> bool:
            result.peak_mb = max(result.peak_mb, resident(front) / MB)
            return all(each.over.done() for each in clients)

        if way == "killed":
            half = tasks * (1 + CALLS * task.tokens / task.chunk / 2)
            await wait_for(lambda: is_over() or sum(each.events for each in clients) >= half, RUN_S)
            result.agent_cpu_s += sum(agent.cpu_times()[:2])
            killed_at = time.monotonic()
            agent.kill()
        await wait_for(is_over, RUN_S, "all streams end")
        assert probing.cancel(), probing.exception()
        result.lapses = int(await stand.counted(front, "lapses")) if isinstance(front, Sidecar) else 0
        result.wall_s = max(each.ended_at for each in clients) - began
        result.agent_cpu_s += sum(agent_of(front).cpu_times()[:2])
        all_s, load_s, result.sidecar_cpu_s, result.postgres_cpu_s = (
            now - then for now, then in zip(spent(), before, strict=True)
        )
        result.others_cpu_s = all_s - load_s - result.sidecar_cpu_s - result.postgres_cpu_s - result.agent_cpu_s
        judge(result, task, clients, (await stand.web.get(model.probe)).json())
        if killed_at:
            result.sent_again_s, result.recovered_s = recovery_s(front, clients, killed_at)
        return result


def judge(result: Result, task: Task, clients: list[Client], said: dict[str, list[str]]) -> None:
    """Compares what the clients received with what the model sent."""
    for each in clients:
        each.parse()
        is_same = each.text == "".join(said.get(each.name, ())) and len(each.text.split()) == CALLS * task.tokens
        result.whole += each.complete and is_same
    result.paid_again = sum(max(0, len(calls) - CALLS) for calls in said.values())
    delays = sorted(at - float(text.split()[-1]) for each in clients for at, text in each.shown)
    result.median_ms, result.p99_ms = (delays[int(len(delays) * share)] * 1e3 for share in (0.5, 0.99))


def describe(way: str, tasks: int, got: Result) -> str:
    lines = [
        f"{tasks} tasks, {way}: {got.whole} whole, {got.paid_again} calls paid again, {got.wall_s:.1f} s",
        f"CPU: agent {got.agent_cpu_s:.1f} s, other programs on this machine {got.others_cpu_s:.1f} s",
    ]
    if way != "alone":
        postgres = f" (Postgres {got.postgres_cpu_s:.1f} s)" if got.postgres_cpu_s else ""
        lines.append(
            f"sidecar: CPU {got.sidecar_cpu_s:.2f} s{postgres}, {got.idle_mb:.0f} to {got.peak_mb:.0f} MiB"
        )
        lines.append(f"lease lapsed {got.lapses} times; slowest health answer {got.slowest_health_s:.2f} s")
    if way == "killed":
        lines.append(f"all sent again after {got.sent_again_s:.1f} s, all recovered after {got.recovered_s:.1f} s")
    else:
        lines.append(f"delay: median {got.median_ms:.1f} ms, p99 {got.p99_ms:.1f} ms")
    return "\n  ".join(lines)


def grows_in_step(results: dict[tuple[str, int], Result], few: int, many: int) -> bool:
    """Prints how the costs grow from few tasks to many, and returns whether all are within the target."""
    costs = {
        "CPU time": ("sidecar", lambda got: got.sidecar_cpu_s),
        "added memory": ("sidecar", lambda got: got.peak_mb - got.idle_mb),
        "CPU time with a kill": ("killed", lambda got: got.sidecar_cpu_s),
        "recovery": ("killed", lambda got: got.recovered_s),
    }
    met, most = True, GROWTH_MAX * many / few
    for name, (way, cost) in costs.items():
        if (way, few) in results:
            ratio = cost(results[way, many]) / cost(results[way, few])
            print(f"{name}: {ratio:.1f} times (at most {most:.1f})")
            met &= ratio <= most
    return met


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, nargs="+", default=[50, 500], help="tasks at once (default: 50 500)")
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=WAYS, help="the runs (default: all)")
    parser.add_argument("--tokens", type=int, default=50, help="tokens in a model call (default: 50)")
    parser.add_argument("--chunk", type=int, default=1, help="tokens in an event (default: 1)")
    parser.add_argument("--rate", type=int, default=50, help="a model's tokens in a second (default: 50)")
    parser.add_argument("--stamps", action="store_true", help="put the time into each event")
    parser.add_argument("--postgres", action="store_true", help="store the journal in Postgres, not in SQLite")
    parser.add_argument("--serve", choices=("model", "agent"), help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    given = parser.parse_args(namespace=argparse.Namespace(host="127.0.0.1"))
    task = Task(given.tokens, given.chunk, given.rate, given.stamps)
    if given.serve == "model":
        uvloop.run(serve_model(given.port))
        return 0
    if given.serve == "agent":
        serving.serve(Writer(task), serving.card("writer", "Streams a model's answers.", given), given)
        return 0
    if min(*given.tasks, task.tokens, task.chunk, task.rate) < 1 or task.tokens % task.chunk:
        parser.error("all numbers must be positive, and --tokens a multiple of --chunk")
    os.environ |= {"NO_PROXY": "*", "no_proxy": "*", "PYTHONPATH": str(Path(__file__).parents[1])}
    results, met = {}, True
    for tasks in given.tasks:
        for way in given.ways:
            got = results[way, tasks] = uvloop.run(measure(way, tasks, task, postgres=given.postgres))
            print(describe(way, tasks, got), flush=True)
            met &= (got.whole, got.paid_again, got.lapses) == (tasks, 0, 0)
    if min(given.tasks) < max(given.tasks):
        met &= grows_in_step(results, min(given.tasks), max(given.tasks))
    return 0 if met else 1


if __name__ == "__main__":
    sys.exit(main())
