"""Measures the console with many tasks, and the journal and the pages of one task with many calls.

    python -m benchmarks.console

For the first page, a sidecar runs three tasks with model calls: one completes, one becomes a dead letter and one
waits for its client. SQL copies their rows and journals into a small and a large SQLite store, in the ratio
94 : 5 : 1. The two consoles are asked in turn. The exit status is 1 if a budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import sqlite3
import sys
import tempfile
import time
import uuid
from contextlib import closing
from pathlib import Path
from statistics import median

from sidecar.store.sqlite.schema import SEQ_BITS, entries, handoffs, tasks
from sidecar.testing import Process, free_port
from sidecar.testing.stage import Stage
from tests.integration.support.puppet import puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import INPUT_REQUIRED

FEW, PAGE_RATIO_MAX, REPEATS = 1000, 3.0, 9
TURN_BYTES, STORED_RATIO_MAX = 2 << 10, 5.0
TOKENS_MAX = 10**7


def prose(size: int) -> str:
    """Returns text that does not repeat."""
    words = (uuid.uuid4().hex[: random.randint(2, 9)] + random.choice("     .\n") for _ in range(size // 3))
    return "".join(words)[:size]


async def model(exchange) -> None:
    """Answers like OpenAI, with half of a turn."""
    usage = {"prompt_tokens": exchange.rpc.get("tokens", len(exchange.body) // 4), "completion_tokens": 256}
    choices = [{"message": {"role": "assistant", "content": prose(TURN_BYTES // 2)}}]
    await exchange.answer(json.dumps({"model": "gpt-4o", "choices": choices, "usage": usage}).encode())


async def timed(stage: Stage, url: str) -> tuple[float, str]:
    """Returns the seconds that a page takes, and the page."""
    began = time.perf_counter()
    page = (await stage.web.get(url, timeout=300)).raise_for_status().text
    return time.perf_counter() - began, page


async def measure_task(stage: Stage, sidecar, puppet, calls: int) -> bool:
    seen, messages, answered = stage.send(sidecar, "converse"), [], 0
    run = await puppet.next_run()
    for _ in range(calls):
        messages.append({"role": "user", "content": prose(TURN_BYTES // 2)})
        answer = (await run.ask("", model="gpt-4o", messages=messages, tokens=1000)).raise_for_status()
        messages.append(answer.json()["choices"][0]["message"])
        answered += len(answer.content)
    await run.finish()
    await seen.ended()
    prompt, journal = len(answer.request.content), await stage.journal(seen.task_id)
    stored = sum(len(each.body or b"") for each in journal)
    ratio = (stored - answered) / prompt
    print(f"{calls} calls whose prompt grows by {TURN_BYTES >> 10} KiB")
    print(f"  last prompt {prompt:,} bytes, answers {answered:,} bytes, journal {stored:,} bytes")
    print(f"  without the answers, {ratio:.2f} times the last prompt (at most {STORED_RATIO_MAX:g})")
    url = f"{sidecar.control}/console/tasks/{seen.task_id}"
    await timed(stage, url)  # loads the console and the prices
    last = max(json.loads(each.body)["call"] for each in journal if each.kind == "call")
    for name, path in (("task's page", ""), ("last call's page", f"/calls/call-{last}")):
        samples = [await timed(stage, url + path) for _ in range(3)]
        print(f"  {name:<17} {median(each for each, _ in samples):.3f} s, {len(samples[0][1]):,} bytes")
        assert (messages[-2]["content"] in samples[0][1]) == bool(path), "only a call's page holds its prompt"
    return ratio <= STORED_RATIO_MAX


async def run_samples(stage: Stage, sidecar, puppet) -> list[str]:
    """Returns a completed task, a dead letter and a task that waits for its client."""
    found = []
    for ending in ("completed", "dead letter", "waiting"):
        seen = stage.send(sidecar, f"Check the open orders ({ending}).")
        run = await puppet.next_run()
        for number in range(3):
            await run.ask(f"step {number}", tokens=TOKENS_MAX if ending == "dead letter" and number else 1000)
        if ending != "dead letter":
            await run.finish(*([INPUT_REQUIRED] if ending == "waiting" else []))
        await seen.ended()
        found.append((await stage.handoff(seen.task_id)).task_id)
    return found


def fill(source: Path, target: Path, samples: list[str], count: int) -> None:
    """Writes a store with ``count`` copies of the sample tasks, and no other task."""
    with closing(sqlite3.connect(source)) as old, closing(sqlite3.connect(target)) as store:
        old.backup(store)
        store.execute("PRAGMA synchronous = OFF")
        ids = [store.execute("SELECT id FROM handoffs WHERE task = ?", (each,)).fetchone()[0] for each in samples]
        (last,) = store.execute("SELECT max(id) FROM handoffs").fetchone()
        store.execute("CREATE TEMP TABLE copies (new INTEGER PRIMARY KEY, old, name)")
        rows = ((last + 1 + n, ids[2 if n % 100 == 1 else n % 20 == 0], str(uuid.uuid4())) for n in range(count))
        store.executemany("INSERT INTO copies VALUES (?, ?, ?)", rows)
        own = {"id": "new", "handoff": "new", "task": "name", "position": f"position + (new - old << {SEQ_BITS})"}
        journal = f"position BETWEEN old << {SEQ_BITS} AND (old + 1 << {SEQ_BITS}) - 1"
        for table, match in ((handoffs, "id = old"), (tasks, "handoff = old"), (entries, journal)):
            names = [each.name for each in table.columns if each.computed is None]
            values = ", ".join(own.get(each, each) for each in names)
            store.execute(
                f"INSERT INTO {table.name} ({', '.join(names)}) "
                f"SELECT {values} FROM copies CROSS JOIN {table.name} WHERE {match}"
            )
        store.execute("DELETE FROM handoffs WHERE id <= ?", (last,))
        store.commit()


async def first_pages(stage: Stage, store: Path) -> tuple[float, float]:
    """Returns the seconds of a new console's first page with nothing cached, and the median of its repeats."""
    url = f"http://127.0.0.1:{(port := free_port())}/console"
    command = [sys.executable, "-m", "sidecar.cli", "console", f"--store=sqlite:///{store}", f"--port={port}"]
    command.append(f"--control-port={free_port()}")
    stage.processes.append(process := Process("console", command, {}, stage.directory, f"{url}/hosts"))
    await stage.ready(process)
    samples = [await timed(stage, url) for _ in range(1 + REPEATS)]
    process.kill()
    assert samples[0][1].count('<tr id="task-') == 50
    return samples[0][0], median(each for each, _ in samples[1:])


async def measure_list(stage: Stage, samples: list[str], given: argparse.Namespace) -> bool:
    stores = [stage.directory / name for name in ("few.db", "many.db")]
    for store, count in zip(stores, (FEW, given.tasks), strict=True):
        await asyncio.to_thread(fill, Path(stage.store_url.removeprefix("sqlite:///")), store, samples, count)
    rounds = [[await first_pages(stage, each) for each in stores] for _ in range(given.rounds)]
    print(f"the first page with {FEW:,} and with {given.tasks:,} tasks, medians of {given.rounds} rounds")
    ratios = []
    for at, name in enumerate(("new console", "repeated")):
        few, many = (median(each[side][at] for each in rounds) for side in (0, 1))
        ratios.append(many / few)
        print(f"  {name:<12} {few:.3f} s and {many:.3f} s, ratio {many / few:.2f} (at most {PAGE_RATIO_MAX:g})")
    return max(ratios) <= PAGE_RATIO_MAX


async def measure(directory: Path, given: argparse.Namespace) -> bool:
    options = {"record__requests": True, "record__max_tokens": TOKENS_MAX, "log__level": "error"}
    async with (
        Stage(directory) as stage,
        RawAgent(model) as upstream,
        puppet_behind_sidecar(stage, upstream.url, **options) as (puppet, sidecar),
    ):
        await stage.ready()
        met = [] if given.only == "list" else [await measure_task(stage, sidecar, puppet, given.calls)]
        if given.only != "task":
            met.append(await measure_list(stage, await run_samples(stage, sidecar, puppet), given))
    return all(met)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=100_000, help="tasks of the large store (default: 100000)")
    parser.add_argument("--calls", type=int, default=400, help="calls of the long task (default: 400)")
    parser.add_argument("--rounds", type=int, default=3, help="new consoles for each store (default: 3)")
    parser.add_argument("--only", choices=("list", "task"), help="make one measurement")
    given = parser.parse_args()
    if given.tasks < FEW or min(given.calls, given.rounds) < 1:
        parser.error(f"it needs at least {FEW} tasks, one call and one round")
    with tempfile.TemporaryDirectory() as directory:
        return 0 if asyncio.run(measure(Path(directory), given)) else 1


if __name__ == "__main__":
    sys.exit(main())
