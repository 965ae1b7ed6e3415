"""Measures what a conversation takes in the store, and how long a restarted agent takes to be given it.

    python -m benchmarks.restoring [--rounds N] [--turns N] [--window N] [--one-task]

The agent runs under ``run --`` with default options. Each turn adds a question and an answer of 1 KiB each, and
the agent sends all its messages to a model that answers at once. Each round kills it, lets the new process restore
a first conversation unmeasured, and then times the next message of a long conversation and of one with a tenth of
its turns, in alternating order. The exit status is 1 if a budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import sqlite3
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import closing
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

from sidecar.testing.processes import SidecarProcess, free_port
from sidecar.testing.stage import Stage
from sidecar.tools.demo import serving
from tests.integration.support.raw_agent import Exchange, RawAgent

ASK = "Ask me."
WORDS = "the order of a customer costs net price before tax and we ship it by air when payment arrives"
TURNS, BYTES_MAX, RESTORE_MAX_S = 300, 5_000_000, 5.0
"""The budgets of a conversation of that many turns."""
COMMAND = (sys.executable, "-m", "benchmarks.restoring")


class Chat(serving.Cancelable):
    """Keeps its conversations in memory. Its answer is the number of turns that it knows."""

    def __init__(self, window: int) -> None:
        self._window = window
        self._conversations: dict[str, list[dict[str, str]]] = defaultdict(list)
        self._web = httpx.AsyncClient(base_url=os.environ["OPENAI_BASE_URL"])

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.message is not None
        if context.current_task is None:
            await event_queue.enqueue_event(new_task_from_user_message(context.message))
        messages = self._conversations[context.context_id or ""]
        messages.append({"role": "user", "content": context.get_user_input()})
        request = {"model": "m", "messages": messages[-self._window :]}
        answer = await self._web.post("/chat/completions", json=request)
        messages.append(answer.raise_for_status().json()["choices"][0]["message"])
        updater = TaskUpdater(event_queue, context.task_id or "", context.context_id or "")
        end = updater.requires_input if context.get_user_input().startswith(ASK) else updater.complete
        await end(updater.new_agent_message([Part(text=str(len(messages) // 2))]))


def prose() -> str:
    """Returns 1 KiB of sentences that no other turn has."""
    sentences = (" ".join(random.choices(WORDS.split(), k=12)) + f" {random.randrange(10**6)}." for _ in range(30))
    return " ".join(sentences)[:1024]


def stored_bytes(url: str) -> int:
    """Returns the size of a SQLite store's pages in use."""
    with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as store:
        size = "SELECT (page_count - freelist_count) * page_size"
        return int(
            store.execute(f"{size} FROM pragma_page_count, pragma_freelist_count, pragma_page_size").fetchone()[0]
        )


async def answer_at_once(exchange: Exchange) -> None:
    message = {"role": "assistant", "content": prose()}
    await exchange.answer(json.dumps({"choices": [{"message": message}]}).encode())


async def say(stage: Stage, sidecar: SidecarProcess, text: str, ids: dict[str, str]) -> int:
    """Returns how many turns the agent knows. Adds the task to ``ids`` if it waits for an answer."""
    message = {"messageId": str(uuid4()), "role": "ROLE_USER", "parts": [{"text": f"{text} {prose()}"}], **ids}
    task = (await stage.rpc(sidecar, "SendMessage", {"message": message}, timeout_s=600))["task"]
    ids |= {"taskId": task["id"]} if text == ASK else {}
    return int(task["status"]["message"]["parts"][0]["text"])


async def measure(directory: Path, given: argparse.Namespace) -> list[dict[int, tuple[int, float, float]]]:
    """Returns, by round and number of turns, the stored bytes, and the seconds to hold and to restore them."""
    long, text = given.turns, ASK if given.one_task else "Go on."
    async with RawAgent(answer_at_once, port=(port := free_port())), Stage(directory) as stage:
        url, samples = f"http://127.0.0.1:{port}/v1", []
        options = {"port": str(free_port()), "control_port": str(free_port()), "store": stage.store_url}
        options |= {"record_port": "0", "grpc_port": "0", "record__directory": str(directory / "record")}
        agent = [*COMMAND, "--serve", f"--window={given.window}", "--port", str(free_port())]
        sidecar = SidecarProcess("sidecar", options, directory, env={"OPENAI_BASE_URL": url}, command=agent)
        stage.processes.append(sidecar)
        await stage.ready()
        for number in range(given.rounds):
            ids = {turns: {"contextId": f"{number}-{turns}"} for turns in (1, long // 10, long)}
            held = {}
            for turns, named in ids.items():
                before, began = stored_bytes(stage.store_url), time.perf_counter()
                for _ in range(turns):
                    await say(stage, sidecar, text, named)
                held[turns] = stored_bytes(stage.store_url) - before, time.perf_counter() - began
            next(each for each in psutil.Process().children(recursive=True) if each.cmdline() == agent).kill()
            sample = {}
            for turns in ids if number % 2 else (1, long, long // 10):
                began = time.perf_counter()
                known = await say(stage, sidecar, text, ids[turns])
                sample[turns] = *held[turns], time.perf_counter() - began
                assert known == turns + 1, known
            samples.append(sample)
        return samples


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=2, help="repetitions (default: 2)")
    parser.add_argument("--turns", type=int, default=TURNS, help=f"of the longer conversation (default: {TURNS})")
    parser.add_argument("--window", type=int, default=0, help="the agent sends only so many last messages")
    parser.add_argument("--one-task", action="store_true", help="each turn answers a question of the same task")
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    given = parser.parse_args(namespace=argparse.Namespace(host="127.0.0.1"))
    if given.serve:
        serving.serve(Chat(given.window), serving.card("chat", "Remembers its conversations.", given), given)
        return 0
    if given.rounds < 1 or given.turns < 20:
        parser.error("it needs at least one round and 20 turns")
    os.environ |= {"NO_PROXY": "*", "no_proxy": "*", "PYTHONPATH": str(Path(__file__).parents[1])}
    with tempfile.TemporaryDirectory() as directory:
        samples = asyncio.run(measure(Path(directory), given))
    for turns in (given.turns // 10, given.turns):
        size, held_s, restored_s = map(median, zip(*(sample[turns] for sample in samples), strict=True))
        print(f"{turns} turns: {size / 1e6:.2f} MB stored, held in {held_s:.2f} s, restored in {restored_s:.2f} s")
    print(f"budgets for {TURNS} turns: {BYTES_MAX / 1e6:g} MB, restored in {RESTORE_MAX_S:g} s")
    return int(given.turns <= TURNS and (size > BYTES_MAX or restored_s > RESTORE_MAX_S))


if __name__ == "__main__":
    sys.exit(main())
