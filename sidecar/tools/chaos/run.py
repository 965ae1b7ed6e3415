"""Runs one storm (a chaos run): clients and faults, then recovery, then the checks.

While faults are injected, only safety is required. Once they stop and every process has restarted, all tasks must
finish. Finally the history is checked, the stores are verified, and no process may be left running.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from sidecar.tools.chaos import clocks, report
from sidecar.tools.chaos.checks.checker import BOUND_S, FINAL, damaged_tasks, find_violations
from sidecar.tools.chaos.checks.databases import disagreements, name_of
from sidecar.tools.chaos.client import GatewayClient
from sidecar.tools.chaos.database import ReplicatedDatabase
from sidecar.tools.chaos.history import History, Record, read
from sidecar.tools.chaos.injector import World
from sidecar.tools.chaos.network import HERE_ADDRESS, Hosts
from sidecar.tools.chaos.plan import Plan
from sidecar.tools.chaos.processes import BANK, ProcessEnvironment
from sidecar.tools.chaos.reviews import accept_reviews
from sidecar.tools.chaos.rounds import Json, verify_store
from sidecar.tools.chaos.schedule import DRAIN_S
from sidecar.tools.chaos.script import payments
from sidecar.tools.chaos.slots import TOO_MANY
from sidecar.tools.chaos.topology import PAIR, POSTGRES
from sidecar.tools.chaos.upstreams import Upstreams
from sidecar.tools.chaos.workload import RETRY_S, SharedClientState, StormClient

PROGRESS_EVERY_S = 30.0
TERMINAL_PROGRESS_EVERY_S = 1.0
PAGE_SIZE = 100
OPEN_STATES = ("TASK_STATE_SUBMITTED", "TASK_STATE_WORKING")
VOTERS = 3
"""The number of hosts that store each task, if the cluster has that many."""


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
    if plan.topology.kind != POSTGRES:
        return await _storm(plan, directory, None, verbose=verbose)
    with closing(ReplicatedDatabase()) as database:
        return await _storm(plan, directory, database, verbose=verbose)


async def _storm(plan: Plan, directory: Path, database: ReplicatedDatabase | None, *, verbose: bool) -> Json:
    history = History(directory / "history.jsonl")
    hosts = Hosts(plan.topology.hosts, plan.seed) if plan.networked else None
    moved = clocks.variables(plan.clocks, directory, plan.topology.sidecars) if plan.clocks else {}
    upstreams = Upstreams(HERE_ADDRESS if hosts else "127.0.0.1", history)
    stage = ProcessEnvironment(directory, plan.topology, plan.declared, DRAIN_S, hosts, moved, database=database)
    url = upstreams.url if plan.recorded else ""
    world = World(stage._replace(upstreams=url, max_running=plan.max_running), history)
    board = SharedClientState(
        world.gates, history, plan.seed, until=plan.seconds, steps=plan.steps, receipts=plan.declared,
        recorded=plan.recorded,
    )  # fmt: skip
    stores: Sequence[Path | str] = [database.url] if database else world.stores
    problems: list[str] = []
    background: list[asyncio.Task[None]] = []
    running: dict[asyncio.Task[None], StormClient] = {}
    try:
        await upstreams.start()
        await world.ready()
        history.restart()
        history.note("topology", **asdict(plan.topology))
        background += map(asyncio.create_task, (world.sample(), accept_reviews(world, plan.topology, stores)))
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
        await _cancel_and_wait(stuck)
        problems += [f"{running[task].name} failed: {task.exception()!r}" for task in done if task.exception()]
        await _read_all_tasks(board)
        await _cancel_and_wait(background)
        await world.stop()
        for key, nonce, step in payments(directory / BANK):
            history.note("paid", key=key, nonce=nonce, step=step)
    finally:
        # Cancel before the event loop closes, or a connection that is just being opened emits a warning.
        await _cancel_and_wait([*running, *background])
        await world.close()
        await upstreams.close()
        history.close()
        if hosts is not None:
            hosts.close()
    for store in stores:
        url = f"sqlite:///{store}" if isinstance(store, Path) else store
        problems += await asyncio.to_thread(verify_store, url, name_of(store))
    differ = await asyncio.to_thread(disagreements, stores, 1 if plan.topology.kind == PAIR else VOTERS)
    problems += world.problems + world.samples.problems()
    return await asyncio.to_thread(_build_report, plan, world, (problems, differ))


async def _cancel_and_wait(tasks: Iterable[asyncio.Task[None]]) -> None:
    """Cancels asyncio tasks and waits for them to end."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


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


def _build_report(plan: Plan, world: World, found: tuple[list[str], list[str]]) -> Json:
    problems, differ = found
    path = world.history.path
    lines = read(path)
    record = Record(lines)
    start_times = [op.started_at for op in record.ops if op.first]
    problems = [*problems, *differ, *world.samples.swollen(start_times)]
    for log in sorted(path.parent.glob("agent-*.log")):
        output = log.read_text("utf-8", "replace").splitlines()
        problems += [f"{log.stem}: {line}" for line in output if line.startswith(TOO_MANY)]
    growth = world.samples.figures() | {"bytes_a_task": world.samples.bytes_a_task(start_times)}
    return {
        "plan": asdict(plan), "harms": damaged_tasks(record, differ), "wrong": problems,
        "broken": find_violations(lines), **report.figures(lines, path.parent), "faults": world.faults,
        "frames": world.frames, "faults_skipped": world.skipped, "growth": growth,
    }  # fmt: skip


async def _await_children(board: SharedClientState) -> None:
    """Waits for the tasks that no client follows: a cancel reaches a task's children after its own end."""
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


async def _read_all_tasks(board: SharedClientState) -> None:
    """Reads every task with GetTask, and all pages of ListTasks, at every gateway."""
    if board.recorded:
        await _await_children(board)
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
    """Prints progress: one updated line on a terminal, otherwise a new line every 30 s."""
    terminal = sys.stdout.isatty()
    with suppress(asyncio.CancelledError):
        while True:
            await asyncio.sleep(TERMINAL_PROGRESS_EVERY_S if terminal else PROGRESS_EVERY_S)
            line = (
                f"{board.history.now():6.0f} s  {len(board.task_ids)} tasks, {len(board.alive)} at work, "
                f"{sum(world.faults.values())} faults"
            )
            sys.stdout.write(f"\r\x1b[K{line}" if terminal else f"{line}\n")
            sys.stdout.flush()
    if terminal:
        sys.stdout.write("\r\x1b[K")
