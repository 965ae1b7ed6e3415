"""Measures how long a restarted agent takes to be given a conversation of 5 turns, and one of 50.

    python -m benchmarks.restoring [--rounds N]

The agent runs under ``run --`` with default options. In each turn it sends its whole conversation to a model that
answers at once. Each round kills it, lets the new process restore a first conversation unmeasured, and then times
the next message of both, in alternating order. The exit status is 1 if the budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from uuid import uuid4

import httpx
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import RequestContext
from a2a.server.events import EventQueue
from a2a.server.tasks import TaskUpdater
from a2a.types import Part

from benchmarks.conversation import COMMAND as MODEL_COMMAND
from bridge.a2a.protocol.extension import RESTORED
from sidecar.testing.processes import Process, SidecarProcess, free_port
from sidecar.testing.stage import Stage
from sidecar.tools.demo import serving

SHORT, LONG, RATIO_MAX = 5, 50, 12
COMMAND = (sys.executable, "-m", "benchmarks.restoring")


class Chat(serving.Cancelable):
    """Keeps its conversations in memory. Its answer is its process id and the number of turns that it knows."""

    def __init__(self) -> None:
        self._conversations: dict[str, list[dict[str, str]]] = defaultdict(list)
        self._web = httpx.AsyncClient(base_url=os.environ["OPENAI_BASE_URL"])

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.message is not None
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        messages = self._conversations[context.context_id or ""]
        messages.append({"role": "user", "content": context.get_user_input()})
        answer = await self._web.post("/chat/completions", json={"model": "m", "messages": messages})
        messages.append(answer.raise_for_status().json()["choices"][0]["message"])
        updater = TaskUpdater(event_queue, context.task_id or "", context.context_id or "")
        await updater.add_artifact([Part(text=f"{os.getpid()} {len(messages) // 2}")])
        await updater.complete()


async def say(stage: Stage, sidecar: SidecarProcess, context: str) -> tuple[int, int, int]:
    """Returns the agent's process id, the turns that it knows, and the turns that were restored."""
    message = {"messageId": str(uuid4()), "role": "ROLE_USER", "contextId": context, "parts": [{"text": "Go on."}]}
    task = (await stage.rpc(sidecar, "SendMessage", {"message": message}))["task"]
    pid, known = map(int, task["artifacts"][0]["parts"][0]["text"].split())
    return pid, known, int(task.get("metadata", {}).get(RESTORED, {}).get("turns", 0))


async def measure(directory: Path, rounds: int) -> list[dict[int, float]]:
    async with Stage(directory) as stage:
        port, samples = free_port(), []
        url = f"http://127.0.0.1:{port}/v1"
        model = Process("model", [*MODEL_COMMAND, "--serve", "model", "--port", str(port)], {}, directory, url)
        options = {"port": str(free_port()), "control_port": str(free_port()), "store": stage.store_url}
        options |= {"record_port": "0", "grpc_port": "0", "record__directory": str(directory / "record")}
        agent = [*COMMAND, "--serve", "--port", str(free_port())]
        sidecar = SidecarProcess("sidecar", options, directory, env={"OPENAI_BASE_URL": url}, command=agent)
        stage.processes += (model, sidecar)
        await stage.ready()
        for number in range(rounds):
            for turns in (1, SHORT, LONG):
                for _ in range(turns):
                    pid, _, _ = await say(stage, sidecar, f"{number}-{turns}")
            os.kill(pid, signal.SIGKILL)
            sample = {}
            for turns in (1, SHORT, LONG) if number % 2 else (1, LONG, SHORT):
                began = time.perf_counter()
                _, known, restored = await say(stage, sidecar, f"{number}-{turns}")
                sample[turns] = time.perf_counter() - began
                assert (known, restored) == (turns + 1, turns), (known, restored)
            samples.append(sample)
        return samples


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=6, help="repetitions (default: 6)")
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    given = parser.parse_args(namespace=argparse.Namespace(host="127.0.0.1"))
    if given.serve:
        serving.serve(Chat(), serving.card("chat", "Remembers its conversations.", given), given)
        return 0
    if given.rounds < 1:
        parser.error("it needs at least one round")
    os.environ |= {"NO_PROXY": "*", "no_proxy": "*", "PYTHONPATH": str(Path(__file__).parents[1])}
    with tempfile.TemporaryDirectory() as directory:
        samples = asyncio.run(measure(Path(directory), given.rounds))
    ratios = sorted(each[LONG] / each[SHORT] for each in samples)
    for turns in (SHORT, LONG):
        print(f"{turns} turns and the next one: {median(each[turns] for each in samples):.3f} s")
    print(f"ratio {median(ratios):.1f} (at most {RATIO_MAX}), from {ratios[0]:.1f} to {ratios[-1]:.1f}")
    return 0 if median(ratios) <= RATIO_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
