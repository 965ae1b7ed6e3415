"""Measures a long conversation under ``run --``: recorded, and then replayed, each relative to direct calls.

    python -m benchmarks.conversation [--turns N] [--rounds N]

The model answers at once, and the client is plain httpx, so nothing hides the sidecar's share. The agent kills
itself after its first run. The direct calls come from this process, which has no hook. The exit status is 1 if a
budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import NamedTuple

import httpx
import psutil
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import RequestContext
from a2a.server.events import EventQueue
from a2a.server.tasks import TaskUpdater

from sidecar.testing.processes import Process, SidecarProcess, free_port
from sidecar.testing.stage import Stage
from sidecar.tools.demo import serving
from tests.integration.support.raw_agent import Exchange, RawAgent

TURN_BYTES = 2 << 10
"""What each call adds to the prompt."""
RATIOS_MAX = {"recorded": 2.5, "replayed": 1.5}
COMMAND = (sys.executable, "-m", "benchmarks.conversation")
ROUND_S = 900


class Sample(NamedTuple):
    """One conversation: its time, the CPU time of all processes that take part, and its replayed answers."""

    wall_s: float
    cpu_s: float
    replayed: int


def cpu_s(pids: list[int]) -> float:
    return time.process_time() + sum(sum(psutil.Process(each).cpu_times()[:2]) for each in pids)


async def converse(url: str, turns: int, pids: list[int]) -> Sample:
    messages: list[dict[str, str]] = []
    async with httpx.AsyncClient(timeout=60) as web:
        began, cpu_began, replayed = time.perf_counter(), cpu_s(pids), 0
        for turn in range(turns):
            question = f'Turn {turn}: order 4711 costs 12.50 euros.\nWhat does "net" mean here? ' * 20
            messages.append({"role": "user", "content": question[: TURN_BYTES // 2]})
            answer = await web.post(f"{url}/chat/completions", json={"model": "m", "messages": messages})
            messages.append(answer.raise_for_status().json()["choices"][0]["message"])
            replayed += "dhp-replayed" in answer.headers
        return Sample(time.perf_counter() - began, cpu_s(pids) - cpu_began, replayed)


async def answer_at_once(exchange: Exchange) -> None:
    turn = len(exchange.rpc["messages"]) if exchange.body else 0
    text = f"Answer {turn}: the net price is the one before tax. That makes 10.50 euros.\n" * 20
    message = {"role": "assistant", "content": text[: TURN_BYTES // 2]}
    await exchange.answer(json.dumps({"choices": [{"message": message}]}).encode())


async def serve_model(port: int) -> None:
    async with RawAgent(answer_at_once, port=port) as model:
        while True:
            await asyncio.sleep(0.1)
            model.requests.clear()


class Talker(serving.Cancelable):
    """Holds the conversation that its message describes, and appends the sample to the file that it names."""

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.message is not None
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        order = json.loads(context.get_user_input())
        sample = await converse(os.environ["OPENAI_BASE_URL"], order["turns"], order["pids"])
        with Path(order["file"]).open("a") as file:  # noqa: ASYNC230
            print(json.dumps(sample), file=file)
        if not sample.replayed:
            os.kill(os.getpid(), signal.SIGKILL)
        await TaskUpdater(event_queue, context.task_id or "", context.context_id or "").complete()


async def measure_round(directory: Path, turns: int) -> dict[str, Sample]:
    async with Stage(directory) as stage:
        port, file = free_port(), directory / "samples"
        url = f"http://127.0.0.1:{port}/v1"
        model = Process("model", [*COMMAND, "--serve", "model", "--port", str(port)], {}, directory, url)
        options = {"port": str(free_port()), "control_port": str(free_port()), "store": stage.store_url}
        options |= {"record_port": "0", "grpc_port": "0", "record__directory": str(directory / "record")}
        agent = [*COMMAND, "--serve", "agent", "--port", str(free_port())]
        sidecar = SidecarProcess("sidecar", options, directory, env={"OPENAI_BASE_URL": url}, command=agent)
        stage.processes += (model, sidecar)
        await stage.ready()
        direct = await converse(url, turns, [model.pid])
        seen = stage.send(
            sidecar, json.dumps({"turns": turns, "pids": [model.pid, sidecar.pid], "file": str(file)})
        )
        await seen.ended(ROUND_S)
        recorded, replayed = (Sample(*json.loads(each)) for each in file.read_text().splitlines())
        assert (seen.completed, recorded.replayed, replayed.replayed) == (True, 0, turns)
        return {"direct": direct, "recorded": recorded, "replayed": replayed}


def report(rounds: list[dict[str, Sample]]) -> bool:
    met = True
    for way in ("direct", *RATIOS_MAX):
        wall_s, used_s = (median(each[way][at] for each in rounds) for at in (0, 1))
        wall, used = (median(each[way][at] / each["direct"][at] for each in rounds) for at in (0, 1))
        budget = f", at most {RATIOS_MAX[way]}" if way in RATIOS_MAX else ""
        print(f"  {way:<9} {wall_s:.2f} s (ratio {wall:.2f}{budget}); CPU {used_s:.2f} s (ratio {used:.2f})")
        met &= wall <= RATIOS_MAX.get(way, 1)
    return met


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--turns", type=int, default=400, help="calls of the conversation (default: 400)")
    parser.add_argument("--rounds", type=int, default=3, help="repetitions (default: 3)")
    parser.add_argument("--serve", choices=("model", "agent"), help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    given = parser.parse_args(namespace=argparse.Namespace(host="127.0.0.1"))
    if given.serve == "model":
        asyncio.run(serve_model(given.port))
    elif given.serve == "agent":
        serving.serve(Talker(), serving.card("talker", "Holds a long conversation.", given), given)
    elif min(given.turns, given.rounds) < 1:
        parser.error("it needs at least one turn and one round")
    else:
        os.environ |= {"NO_PROXY": "*", "no_proxy": "*", "PYTHONPATH": str(Path(__file__).parents[1])}
        rounds = []
        for _ in range(given.rounds):
            with tempfile.TemporaryDirectory() as directory:
                rounds.append(asyncio.run(measure_round(Path(directory), given.turns)))
        print(
            f"{given.turns} calls whose prompt grows by {TURN_BYTES >> 10} KiB, medians of {given.rounds} rounds"
        )
        return 0 if report(rounds) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
