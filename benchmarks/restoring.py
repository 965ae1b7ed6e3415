"""Measures how long a restarted agent takes to be given a conversation of 100 turns, and one of 1,000.

    python -m benchmarks.restoring [--rounds N] [--turns N] [--one-task]

The agent runs under ``run --`` with default options. In each turn it sends its last 20 messages to a model that
answers at once. Each round kills it, lets the new process restore a first conversation unmeasured, and then times
the next message of both, in alternating order. The exit status is 1 if the budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from uuid import uuid4

import httpx
import psutil
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import RequestContext
from a2a.server.events import EventQueue
from a2a.server.tasks import TaskUpdater
from a2a.types import Part

from benchmarks.rows.work import calls
from sidecar.testing.processes import SidecarProcess, free_port
from sidecar.testing.stage import Stage
from sidecar.tools.demo import serving
from tests.integration.support.raw_agent import Exchange, RawAgent

RATIO_MAX, WINDOW, ASK = 12, 20, "Ask me."
COMMAND = (sys.executable, "-m", "benchmarks.restoring")


class Chat(serving.Cancelable):
    """Keeps its conversations in memory. Its answer is the number of turns that it knows."""

    def __init__(self) -> None:
        self._conversations: dict[str, list[dict[str, str]]] = defaultdict(list)
        self._web = httpx.AsyncClient(base_url=os.environ["OPENAI_BASE_URL"])

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.message is not None
        if context.current_task is None:
            await event_queue.enqueue_event(new_task_from_user_message(context.message))
        messages = self._conversations[context.context_id or ""]
        messages.append({"role": "user", "content": context.get_user_input()})
        answer = await self._web.post("/chat/completions", json={"model": "m", "messages": messages[-WINDOW:]})
        messages.append(answer.raise_for_status().json()["choices"][0]["message"])
        updater = TaskUpdater(event_queue, context.task_id or "", context.context_id or "")
        end = updater.requires_input if context.get_user_input() == ASK else updater.complete
        await end(updater.new_agent_message([Part(text=str(len(messages) // 2))]))


async def answer_at_once(exchange: Exchange) -> None:
    message = {"role": "assistant", "content": calls.answer(len(exchange.rpc["messages"]))}
    await exchange.answer(json.dumps({"choices": [{"message": message}]}).encode())


async def say(stage: Stage, sidecar: SidecarProcess, text: str, ids: dict[str, str]) -> int:
    """Returns how many turns the agent knows. Adds the task to ``ids`` if it waits for an answer."""
    message = {"messageId": str(uuid4()), "role": "ROLE_USER", "parts": [{"text": text}], **ids}
    task = (await stage.rpc(sidecar, "SendMessage", {"message": message}, timeout_s=600))["task"]
    ids |= {"taskId": task["id"]} if text == ASK else {}
    return int(task["status"]["message"]["parts"][0]["text"])


async def measure(directory: Path, rounds: int, long: int, text: str) -> list[dict[int, float]]:
    async with RawAgent(answer_at_once, port=(port := free_port())), Stage(directory) as stage:
        url, samples = f"http://127.0.0.1:{port}/v1", []
        options = {"port": str(free_port()), "control_port": str(free_port()), "store": stage.store_url}
        options |= {"record_port": "0", "grpc_port": "0", "record__directory": str(directory / "record")}
        agent = [*COMMAND, "--serve", "--port", str(free_port())]
        sidecar = SidecarProcess("sidecar", options, directory, env={"OPENAI_BASE_URL": url}, command=agent)
        stage.processes.append(sidecar)
        await stage.ready()
        for number in range(rounds):
            ids = {turns: {"contextId": f"{number}-{turns}"} for turns in (1, long // 10, long)}
            for turns, named in ids.items():
                for _ in range(turns):
                    await say(stage, sidecar, text, named)
            next(each for each in psutil.Process().children(recursive=True) if each.cmdline() == agent).kill()
            sample = {}
            for turns in ids if number % 2 else (1, long, long // 10):
                began = time.perf_counter()
                known = await say(stage, sidecar, text, ids[turns])
                sample[turns] = time.perf_counter() - began
                assert known == turns + 1, known
            samples.append(sample)
        return samples


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=2, help="repetitions (default: 2)")
    parser.add_argument("--turns", type=int, default=1000, help="of the longer conversation (default: 1000)")
    parser.add_argument("--one-task", action="store_true", help="each turn answers a question of the same task")
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    given = parser.parse_args(namespace=argparse.Namespace(host="127.0.0.1"))
    if given.serve:
        serving.serve(Chat(), serving.card("chat", "Remembers its conversations.", given), given)
        return 0
    if given.rounds < 1 or given.turns < 20:
        parser.error("it needs at least one round and 20 turns")
    os.environ |= {"NO_PROXY": "*", "no_proxy": "*", "PYTHONPATH": str(Path(__file__).parents[1])}
    with tempfile.TemporaryDirectory() as directory:
        samples = asyncio.run(
            measure(Path(directory), given.rounds, given.turns, ASK if given.one_task else "Go on.")
        )
    ratios = sorted(each[given.turns] / each[given.turns // 10] for each in samples)
    for turns in (given.turns // 10, given.turns):
        print(f"{turns} turns and the next one: {median(each[turns] for each in samples):.3f} s")
    print(f"ratio {median(ratios):.1f} (at most {RATIO_MAX}), from {ratios[0]:.1f} to {ratios[-1]:.1f}")
    return 0 if median(ratios) <= RATIO_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
