"""Measure what a kill costs a task of twenty minutes that mostly waits, beside DBOS.

    python -m venv ../agents && ../agents/bin/pip install -r benchmarks/kills/requirements.txt
    python -m benchmarks.waits [--dbos ../agents/bin/python] [--minutes N] [--only task|costs]

The task has ten rounds: a model call of 10 s, a job of 50 s that it polls every 2 s in OpenAI's background mode,
a 429 whose Retry-After of 30 s it waits for, and a sleep of 30 s. The client gets output after each of those.
All ways run side by side, each with its own processes and provider. They begin in turns, so that no two restart
at once.

The agent gets SIGKILL at minute fourteen, 5 s before a sleep ends. The outage lasts until the new agent's process
exists, so that agent's start-up counts. No output is due before the cut sleep's rest is over: the table gives it.
"Ends later" compares with the same way without a kill, and leaves out the outage. A sleep that goes on during the
outage can make it negative. DBOS's process is started again at once, and its client sends again.

The costs are those of a loop in a task's own code. A journal's bytes include the task and one model call.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

from benchmarks.compare import TREE
from benchmarks.rows.rig import ROOT
from benchmarks.waits import costs
from benchmarks.waits.provider import Stage
from benchmarks.waits.rig import AgentRig, agent_commands
from sidecar.testing.processes import wait_for
from sidecar.testing.recording import Recording
from tests.container.shapes import until_ready

ALONE = "alone"
MINUTES, ROUNDS = 20, 10
ROUND_S = {"model": 10, "job": 50, "limit": 30, "sleep": 30}
POLL_S, REST_S, STAGGER_S = 2, 5, 12
BEFORE_THE_KILL = "limit7"
SHARE_MAX, RATIO_MAX = 0.02, 1.01


class Way(NamedTuple):
    agent: str
    side: str
    is_killed: bool


class Kill(NamedTuple):
    """Monotonic times: of the signal, of the new agent's process, and of the cut sleep's end."""

    at: float
    started_at: float
    due_at: float


class Result(NamedTuple):
    """One task. ``outputs`` has the time at which the client first got each label."""

    began: float
    ended: float
    outputs: dict[str, float]
    repeats: int
    kill: Kill | None


def plan_of(scale: float) -> list[Stage]:
    numbers = range(1, ROUNDS + 1)
    return [Stage(kind, f"{kind}{n}", seconds * scale) for n in numbers for kind, seconds in ROUND_S.items()]


def outputs_of(*streams: Recording) -> dict[str, float]:
    outputs: dict[str, float] = {}
    for frame in (frame for stream in streams for frame in stream.frames):
        if update := frame.event.get("artifactUpdate"):
            outputs.setdefault(update["artifact"]["artifactId"], frame.at)
    return outputs


async def kill_agent(rig: AgentRig, seen: Recording, scale: float) -> Kill:
    """Kills the agent near the end of the seventh sleep, and waits for the next one's process."""
    while BEFORE_THE_KILL not in seen.texts:
        assert not seen.done, (seen, rig.parts[0].lines()[-20:])
        await asyncio.sleep(scale)
    due_at = outputs_of(seen)[BEFORE_THE_KILL] + ROUND_S["sleep"] * scale
    agent = rig.find_agent()
    assert agent
    await asyncio.sleep(due_at - REST_S * scale - time.monotonic())
    print(f"a kill, at a load average of {os.getloadavg()[0]:.1f}", file=sys.stderr, flush=True)
    at = time.monotonic()
    agent.kill()
    if not rig.checkout:
        rig.parts[0].kill()
        rig.parts[0].start()
    await wait_for(lambda: rig.find_agent() not in (None, agent))
    return Kill(at, time.monotonic(), due_at)


async def run_task(way: Way, rig: AgentRig, scale: float, delay_s: float) -> Result:
    await asyncio.sleep(delay_s)
    plan, began = plan_of(scale), time.monotonic()
    streams = [rig.send("task", plan=plan, poll_s=POLL_S * scale)]
    kill = await kill_agent(rig, streams[0], scale) if way.is_killed else None
    if kill and not rig.checkout:
        await until_ready(*rig.parts)
        streams.append(rig.send("task", plan=plan, poll_s=POLL_S * scale))
    await streams[-1].ended(120 + 2 * 60 * MINUTES * scale)
    assert streams[-1].completed, (way, streams[-1], rig.parts[0].lines()[-20:])
    result = Result(began, streams[-1].frames[-1].at, outputs_of(*streams), rig.provider.repeats, kill)
    assert [*result.outputs] == [each.label for each in plan], (way, result)
    print(f"{way} took {result.ended - began:.2f} s", file=sys.stderr, flush=True)
    return result


def print_table(results: Mapping[Way, Result]) -> None:
    took_s = {way: each.ended - each.began for way, each in results.items()}
    print("| agent | sidecar | without a kill | to alone | worked | outage | the cut sleep's rest ", end="")
    print(f"| new output after | ends later | repeated calls |\n{'|---' * 10}|")
    for way, clean_s in ((way, seconds) for way, seconds in took_s.items() if not way.is_killed):
        alone_s = took_s[Way("Python" if way.agent == "DBOS" else way.agent, ALONE, is_killed=False)]
        cells = [way.agent, way.side, f"{clean_s:.1f} s", f"{clean_s / alone_s:.4f}"]
        killed = results.get(way._replace(is_killed=True))
        print(f"| {' | '.join([*cells, *(_cells_of_kill(killed, clean_s) if killed else [''] * 6)])} |")
    print(f"\nTargets: {RATIO_MAX} to alone; new output and the end within {SHARE_MAX:.0%} of the time worked.\n")


def _cells_of_kill(result: Result, clean_s: float) -> list[str]:
    assert result.kill
    at, started_at, due_at = result.kill
    worked_s, outage_s = at - result.began, started_at - at
    silent_s = min(each for each in result.outputs.values() if each > started_at) - started_at
    later_s = result.ended - result.began - outage_s - clean_s
    shares = [f"{each:.1f} s, {each / worked_s:.2%}" for each in (max(due_at - started_at, 0), silent_s, later_s)]
    return [f"{worked_s:.0f} s", f"{outage_s:.2f} s", *shares, str(result.repeats)]


async def measure_task(
    commands: Mapping[str, Sequence[str]], checkouts: Mapping[str, Path | None], scale: float
) -> None:
    sides = [(agent, side) for agent in commands for side in ([ALONE] if agent == "DBOS" else checkouts)]
    killed = [Way(agent, side, is_killed=True) for agent, side in sides if side != ALONE or agent == "DBOS"]
    ways = [*(Way(*each, is_killed=False) for each in sides), *killed]
    order = sorted(ways, key=lambda way: not way.is_killed)  # the longest first
    async with AsyncExitStack() as stack:
        rigs = {}
        for way in order:
            rig = AgentRig(commands[way.agent], checkouts[way.side], plan_of(scale))
            rigs[way] = await stack.enter_async_context(rig.running())
        async with asyncio.TaskGroup() as group:
            tasks = {
                way: group.create_task(run_task(way, rigs[way], scale, number * STAGGER_S * scale))
                for number, way in enumerate(order)
            }
    print_table({way: tasks[way].result() for way in ways})


async def main(given: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--dbos", metavar="PYTHON", type=os.path.abspath, help="without it, DBOS is left out")
    add("--minutes", type=float, default=MINUTES, help=f"scales every wait of the task (default: {MINUTES})")
    add("--only", choices=("task", "costs"))
    add("--count", type=int, default=100_000, help="operations in a long loop (default: 100000)")
    add("--rounds", type=int, default=5, help="of each loop (default: 5)")
    options = parser.parse_args(given)
    if min(options.minutes, options.count, options.rounds) <= 0:
        parser.error("--minutes, --count and --rounds must be positive")
    print(f"load average {os.getloadavg()[0]:.1f}\n")
    with tempfile.TemporaryDirectory(prefix="dhp-waits-") as name:
        commands, checkouts = agent_commands(Path(name), options.dbos), {ALONE: None, TREE: ROOT}
        if options.only != "costs":
            await measure_task(commands, checkouts, options.minutes / MINUTES)
        if options.only != "task":
            await costs.measure(commands, checkouts, options.count, options.rounds)


if __name__ == "__main__":
    os.environ |= {"NO_PROXY": "*", "no_proxy": "*"}
    asyncio.run(main(sys.argv[1:]))
