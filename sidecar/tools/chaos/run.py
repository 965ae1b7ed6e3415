"""Runs one storm (a chaos run): clients and faults, then recovery, then the checks.

While faults are injected, only safety is required. Once they stop and every process has restarted, all tasks must
finish. Finally the history is checked, the stores are verified, and no process may be left running.
"""

from __future__ import annotations

import asyncio
import logging
import re
import sys
from collections.abc import Sequence
from contextlib import closing, nullcontext, suppress
from dataclasses import asdict
from itertools import cycle
from pathlib import Path
from typing import Any

from sidecar.base.util.background import cancel_and_wait
from sidecar.testing.processes import Process
from sidecar.tools.chaos import report
from sidecar.tools.chaos.checks.checker import BOUND_S, FINAL, damaged_tasks, find_violations
from sidecar.tools.chaos.checks.databases import disagreements, held_turns, name_of, tasks_in_review
from sidecar.tools.chaos.client import GatewayClient
from sidecar.tools.chaos.history import History, Record, read
from sidecar.tools.chaos.injector import World
from sidecar.tools.chaos.network import HERE_ADDRESS, Hosts
from sidecar.tools.chaos.plan import Plan
from sidecar.tools.chaos.processes import BANK, ProcessGroup, ReplicatedDatabase
from sidecar.tools.chaos.rounds import Json, Progress, verify_store
from sidecar.tools.chaos.script import HOOKED_TURN, UNHOOKED_TURN, payments
from sidecar.tools.chaos.slots import TOO_MANY
from sidecar.tools.chaos.topology import PAIR, POSTGRES
from sidecar.tools.chaos.upstreams import Upstreams
from sidecar.tools.chaos.workload import RETRY_S, SharedClientState, StormClient

PROGRESS_EVERY_S = 30.0
PAGE_SIZE = 100
OPEN_STATES = ("TASK_STATE_SUBMITTED", "TASK_STATE_WORKING")
VOTERS = 3
"""The number of hosts that store each task, if the cluster has that many."""
POLL_S = 1.0


async def storm(plan: Plan, directory: Path, *, verbose: bool = False) -> Json:
    """Runs one storm and checks it.

    Args:
        plan: the storm's parameters.
        directory: an empty directory for the logs, stores and history.
        verbose: whether to print progress.

    Returns:
        The storm's result; ``rounds.clean`` says whether it passed.
    """
    logging.getLogger("httpx").setLevel(logging.WARNING)
    with closing(ReplicatedDatabase()) if plan.topology.kind == POSTGRES else nullcontext() as database:
        return await _storm(plan, directory, database, verbose=verbose)


async def _storm(plan: Plan, directory: Path, database: ReplicatedDatabase | None, *, verbose: bool) -> Json:
    history = History(directory / "history.jsonl")
    hosts = Hosts(plan.topology.hosts, plan.seed) if plan.networked else None
    upstreams = Upstreams(HERE_ADDRESS if hosts else "127.0.0.1", history)
    world = World(ProcessGroup(plan, directory, hosts, upstreams.url, database), history)
    board = SharedClientState(world.gates, history, plan)
    stores: Sequence[Path | str] = [database.url] if database else world.stores
    sidecars = [world.processes[name] for name in plan.topology.sidecars]
    problems: list[str] = []
    background: list[asyncio.Task[None]] = []
    running: dict[asyncio.Task[None], StormClient] = {}
    try:
        await upstreams.start()
        await world.ready()
        history.restart()
        history.note("topology", **asdict(plan.topology))
        background += map(asyncio.create_task, (world.sample(), accept_reviews(sidecars, stores)))
        background += [asyncio.create_task(world.starve(plan.topology.pairs[0]))] if plan.starved else []
        if verbose:
            background.append(asyncio.create_task(_print_progress(board, world)))
        clients = [StormClient(number, board) for number in range(plan.clients)]
        running |= {asyncio.create_task(each.run()): each for each in clients}
        await world.inject_faults(plan.faults())
        await asyncio.sleep(max(0.0, plan.seconds - history.now()))
        history.note("calm")
        done, stuck = await asyncio.wait(running, timeout=BOUND_S)
        problems += [
            f"{running[each].name} still waits: {running[each].activity} {_where(each)}" for each in stuck
        ]
        await cancel_and_wait(*stuck)
        problems += [f"{running[task].name} failed: {task.exception()!r}" for task in done if task.exception()]
        await _read_all_tasks(board)
        await cancel_and_wait(*background)
        await world.stop()
        _note_agents_files(history, directory, plan.topology.agents)
        for task_id, owner, reason in sorted(await asyncio.to_thread(held_turns, stores)):
            history.note("held", task=task_id, owner=owner, reason=reason)
    finally:
        # Cancel before the event loop closes, or a connection that is just being opened emits a warning.
        await cancel_and_wait(*running, *background)
        await world.close()
        await upstreams.close()
        history.close()
        if hosts is not None:
            hosts.close()
    for store in stores:
        url = f"sqlite:///{store.absolute()}" if isinstance(store, Path) else store
        problems += await asyncio.to_thread(verify_store, url, name_of(store))
    differ = await asyncio.to_thread(disagreements, stores, 1 if plan.topology.kind == PAIR else VOTERS)
    problems += world.problems + world.samples.problems(plan.clients)
    return await asyncio.to_thread(_build_report, plan, world, problems, differ)


def _where(task: asyncio.Task[Any]) -> list[str]:
    """Returns the stack at which an asyncio task is waiting, outermost call first."""
    found: list[str] = []
    at: Any = task.get_coro()
    while at is not None:
        frame = getattr(at, "cr_frame", None) or getattr(at, "ag_frame", None) or getattr(at, "gi_frame", None)
        if frame is not None:
            found.append(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} {frame.f_code.co_name}")
        at = getattr(at, "cr_await", None) or getattr(at, "ag_await", None) or getattr(at, "gi_yieldfrom", None)
    return found


def _build_report(plan: Plan, world: World, problems: list[str], differ: list[str]) -> Json:
    path = world.history.path
    lines = read(path)
    record = Record(lines)
    start_times = [op.started_at for op in record.ops if op.first]
    problems = [*problems, *differ, *world.samples.swollen(start_times)]
    turns = dict.fromkeys(plan.attached, 0)
    for log in sorted(path.parent.glob("agent-*.log")):
        output = log.read_text("utf-8", "replace").splitlines()
        problems += [f"{log.stem}: {line}" for line in output if line.startswith(TOO_MANY)]
        if log.stem in turns:
            turns[log.stem] = sum(line.startswith(HOOKED_TURN) for line in output)
    growth = world.samples.figures() | {"bytes_a_task": world.samples.bytes_a_task(start_times)}
    return {
        "plan": asdict(plan), "harms": damaged_tasks(record, differ), "wrong": problems,
        "broken": find_violations(lines), **report.figures(lines, path.parent), "faults": world.faults,
        "frames": world.frames, "faults_skipped": world.skipped, "growth": growth,
        "attached": {"turns": turns, "kills": world.attached_kills},
    }  # fmt: skip


async def _await_open_tasks(board: SharedClientState) -> None:
    """Waits for the tasks that no client follows: those in review, and the children of a canceled task."""
    gate, url = next(iter(board.gates.items()))
    wire = GatewayClient("waiter", gate, url, board.history, streaming=False)

    async def any_is_open() -> bool:
        pages = [(await wire.page("", PAGE_SIZE, state)).answer for state in OPEN_STATES]
        return any(task["status"]["state"] in OPEN_STATES for page in pages for task in page.get("tasks", ()))

    with suppress(TimeoutError):
        async with asyncio.timeout(BOUND_S):
            while await any_is_open():  # noqa: ASYNC110
                await asyncio.sleep(RETRY_S)
    await wire.close()


def _note_agents_files(history: History, directory: Path, agents: Sequence[str]) -> None:
    """Adds the payments in the bank's directory, and the turns that began without a hook."""
    for key, nonce, step in payments(directory / BANK):
        history.note("paid", key=key, nonce=nonce, step=step)
    for agent in agents:
        output = (directory / f"{agent}.log").read_text(errors="replace")
        for nonce, at in re.findall(rf"^{UNHOOKED_TURN} (\S+) ([\d.]+)$", output, re.MULTILINE):
            history.note("started", t=float(at) - history.started_at, nonce=nonce, agent=agent)


async def _read_all_tasks(board: SharedClientState) -> None:
    """Reads every task with GetTask, and all pages of ListTasks, at every gateway."""
    await _await_open_tasks(board)
    for gate, url in board.gates.items():
        wire = GatewayClient(FINAL, gate, url, board.history, streaming=False)
        for task in sorted(board.task_ids):
            await wire.get(task)
        token = ""
        while True:
            seen = await wire.page(token, PAGE_SIZE)
            token = seen.answer.get("nextPageToken", "")
            if not token:
                break
        await wire.close()


async def _print_progress(board: SharedClientState, world: World) -> None:
    with closing(Progress(PROGRESS_EVERY_S)) as progress:
        while True:
            await asyncio.sleep(1)
            faults = sum(world.faults.values())
            progress.show(f"{len(board.task_ids)} tasks, {len(board.alive)} at work, {faults} faults")


async def accept_reviews(sidecars: Sequence[Process], stores: Sequence[Path | str]) -> None:
    """Accepts reviews until cancelled, through a sidecar whose store shows them. A failed order is repeated.

    A kill between an agent's last event and the read of its Task sends a task to review, unless a new run would
    repeat no effect. The checker later proves from the journals that every review was of this kind.

    Args:
        sidecars: the sidecars that have an agent.
        stores: one for each of them, or one for all.
    """
    accepted: set[str] = set()
    while True:
        await asyncio.sleep(POLL_S)
        for sidecar, store in zip(sidecars, cycle(stores)):
            for task in await asyncio.to_thread(tasks_in_review, store):
                if task not in accepted and sidecar.alive and await _accept(sidecar, task):
                    accepted.add(task)


async def _accept(sidecar: Process, task: str) -> bool:
    command = (sys.executable, "-m", "sidecar.cli", "review", "accept", task)
    with sidecar.log.with_name("operator.log").open("ab") as log:
        order = await asyncio.create_subprocess_exec(*command, env=sidecar.environment, stdout=log, stderr=log)
    try:
        return await order.wait() == 0
    finally:
        with suppress(ProcessLookupError):
            order.kill()
        await order.wait()
