"""Run the benchmarks and write the results as a Markdown page and as JSON.

    python -m benchmarks [--hosts | --workers [--beside PYTHON]] [--quick] [--only NAME …] [--json FILE [--go-on]]
        [--page FILE] [--seed N]

The default run measures one host in about ten minutes (``--quick``: one). ``--hosts`` measures clusters in about
half an hour (``--quick``: three minutes). ``--workers`` measures the worker library in ten minutes, and
dhp-protocol too if ``--beside`` names a Python that has it. A run writes its tables, charts and samples to
build/, or beside ``--page``. docs/performance.md quotes the main figures.
The default run includes Postgres if it is installed, and DBOS if DHP_BENCHMARKS_DBOS names a Python that has it.
To resume an interrupted run, pass ``--go-on`` with the same ``--json``.
"""

from __future__ import annotations

import argparse
import inspect
import os
import random
import secrets
import sys
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any

import orjson
import uvloop

from benchmarks import (
    checkpoints,
    distance,
    fairness,
    hosts,
    idle,
    machine,
    many,
    page,
    ratios,
    requests,
    strain,
    streams,
    takeovers,
    wire,
    workers,
)
from benchmarks.budgets import BUDGETS
from benchmarks.figures import Figures
from benchmarks.plots import number
from benchmarks.scale import SCALES, Scale
from benchmarks.stand import standing
from sidecar.base.util.command_line import file
from sidecar.tools.chaos import network as namespaces
from tests.integration.support.processes import ROOT

Part = Callable[..., Coroutine[Any, Any, None]]
Said = dict[str, Any]
ENTERED = "DHP_BENCHMARKS_ENTERED"
ONE_HOST: dict[str, Part] = {
    "ceiling": requests.ceiling,
    "stream": streams.one_stream,
    "streams": streams.many_streams,
    "send": requests.send_message,
    "get": requests.get_task,
    "ratios": ratios.deployments,
    "checkpoints": checkpoints.on_postgres,
    "takeover": takeovers.agent_killed,
    "gateway": takeovers.both_killed,
    "idle": idle.alone,
    "open": idle.open_streams,
    "waiting": idle.waiting_tasks,
    "fairness": fairness.writers,
    "wire": wire.peer,
}
OVER_HOSTS: dict[str, Part] = {
    "hosts": hosts.agents_killed,
    "dead": hosts.hosts_killed,
    "proven": hosts.hosts_proven_dead,
    "crowd": hosts.crowd,
    "majority": hosts.majority,
    "recoverers": many.recoverers,
    "many": many.idle,
    "loaded": strain.loaded,
}
NETWORKED: dict[str, Part] = {"link": distance.link_down, "regions": distance.regions}
"""Parts that need network namespaces."""
OF_WORKERS: dict[str, Part] = {
    "calls": workers.calls,
    "grown": workers.grown,
    "several": workers.several,
    "supervised": workers.supervised,
}
PARTS = {**ONE_HOST, **OVER_HOSTS, **NETWORKED, **OF_WORKERS}


async def measure(name: str, scale: Scale, figures: Figures, chance: random.Random) -> None:
    """Measure one part, with fresh processes."""
    part = PARTS[name]
    extra = (chance,) if "chance" in inspect.signature(part).parameters else ()
    async with standing() as stand:
        await part(stand, scale, figures, *extra)


async def run(names: list[str], scale: Scale, mode: str, seed: int, file: Path | None, kept: Said) -> Said:
    """Measure the parts and return the results. They are saved after each part, so that a run can be resumed.

    Args:
        names: the parts to measure.
        scale: the size and number of samples.
        mode: the name of the scale.
        seed: the seed for the timing of kills.
        file: the JSON file for the results.
        kept: the results of an interrupted run; {} to measure everything.
    """
    figures, chance = Figures.of(kept.get("figures", {})), random.Random(seed)
    left = [name for name in names if name not in kept.get("parts", ())]
    if not left:
        return kept  # keep the description of the machine that measured it
    described = machine.described()
    described["versions"] |= workers.compared()
    said = {"parts": [], "commits": {}, "seconds": 0.0, "load_averages": {}, **kept}
    said |= {"machine": described, "seed": seed, "command": f"make bench{_which(names)}", "mode": mode}
    for name in left:
        said["load_averages"][name], began = os.getloadavg()[0], time.monotonic()
        await measure(name, scale, figures, chance)
        seconds = time.monotonic() - began
        _say(f"{name:<10}{seconds:6.1f} s")
        said["seconds"] += seconds
        said["parts"].append(name)
        said["commits"][name] = machine.tree(described)
        said |= {
            "load_average_after": os.getloadavg()[0],
            "figures": figures.as_json(),
            "budgets": judged(figures),
        }
        if file is not None:
            _keep(said, file)
    return said


def _which(names: list[str]) -> str:
    if set(names) & set(ONE_HOST):
        return ""
    return ' ARGS="--workers --beside PYTHON"' if set(names) & set(OF_WORKERS) else " ARGS=--hosts"


def _keep(said: Said, file: Path) -> None:
    file.write_bytes(orjson.dumps(said, option=orjson.OPT_INDENT_2))


def judged(figures: Figures) -> list[Said]:
    """Return the verdict of each measured budget."""
    return [
        {"text": each.text, "budget": each.bound, "value": value, "holds": each.holds(value)}
        for each in BUDGETS
        if (value := each.value(figures)) is not None
    ]


def arguments(given: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--hosts", action="store_true", help="measure clusters instead of one host")
    what.add_argument("--workers", action="store_true", help="measure the worker library")
    parser.add_argument("--beside", type=Path, metavar="PYTHON", help="a Python with dhp-protocol, to compare")
    scale = parser.add_mutually_exclusive_group()
    scale.add_argument("--quick", action="store_true", help="fewer and shorter samples")
    scale.add_argument("--smoke", action="store_true", help="only check that every part runs")
    parser.add_argument("--rounds", type=int, metavar="N", help="number of samples per figure")
    parser.add_argument("--only", nargs="+", choices=PARTS, metavar="NAME", help=", ".join(PARTS))
    parser.add_argument("--json", type=file, metavar="FILE", help="save the results here after each part")
    parser.add_argument("--go-on", action="store_true", help="resume: skip the parts already in the --json file")
    parser.add_argument("--page", type=Path, metavar="FILE", help="the page to write; charts go beside it")
    parser.add_argument(
        "--seed", type=int, default=secrets.randbelow(1_000_000), help="seed for the timing of kills"
    )
    return parser.parse_args(given)


def main(given: list[str]) -> int:
    args = arguments(given)
    if args.beside:
        os.environ[workers.BESIDE] = str(args.beside.absolute())
    measured = [*OVER_HOSTS, *NETWORKED] if args.hosts else [*OF_WORKERS] if args.workers else [*ONE_HOST]
    names = _in_namespaces(args.only or measured, given)
    whole = not (args.quick or args.smoke or args.only)
    name = f"benchmarks{'-hosts' if args.hosts else '-workers' if args.workers else ''}.md"
    target = args.page or ROOT / "build" / name
    mode = "smoke" if args.smoke else "quick" if args.quick else "full"
    kept = orjson.loads(args.json.read_bytes()) if args.go_on and args.json and args.json.exists() else {}
    scale = replace(SCALES[mode], rounds=args.rounds) if args.rounds else SCALES[mode]
    told = f"{args.rounds} rounds in {mode}" if args.rounds else mode
    said = uvloop.run(run(names, scale, told, args.seed, args.json, kept))
    figures = Figures.of(said["figures"])
    if whole:  # a resumed run may hold parts that belong on another page
        figures = page.only(figures, page.HOSTS if args.hosts else page.WORKERS if args.workers else page.ONE_HOST)
    target = target.resolve()
    target.parent.mkdir(parents=True, exist_ok=True)
    page.write(figures, said, target, target.parent / target.stem)
    for each in BUDGETS:
        value = each.value(figures)
        if value is not None:
            verdict = "holds " if each.holds(value) else "MISSED"
            _say(f"{verdict}  {each.text}: {number(value)}{each.unit} (budget {each.bound})")
    _say(f"{said['seconds']:.0f} s, seed {said['seed']}; the page is {target}")
    return 0


def _in_namespaces(names: list[str], given: list[str]) -> list[str]:
    """Return the parts that can run here. Re-executes this process in a network namespace if a part needs one."""
    if not NETWORKED.keys() & set(names):
        return names
    if ENTERED in os.environ:
        namespaces.prepare_namespaces()
    elif why := namespaces.namespace_obstacle():
        _say(f"skipped, because network namespaces are unavailable ({why}): {', '.join(NETWORKED)}")
        return [name for name in names if name not in NETWORKED]
    else:
        os.environ[ENTERED] = "1"
        namespaces.enter("benchmarks", given)
    return names


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
