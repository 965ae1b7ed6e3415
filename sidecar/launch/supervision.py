"""Keeps the agent running: starts it, attaches the link once it serves its card, and restarts it when it dies."""

from __future__ import annotations

import asyncio
import logging
import math
import signal
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from bridge.a2a.cards.source import is_real
from bridge.lifecycle.restarts import Restarts
from sidecar.base.config import Config
from sidecar.base.errors import AgentExited
from sidecar.base.ports import Probe
from sidecar.base.telemetry.context import PLAIN
from sidecar.base.util.background import backoff, cancel_and_wait, fair_timeout
from sidecar.host.agent_side.client import KeeperLost
from sidecar.launch.advice import GENERAL, SETCAP, start_advice
from sidecar.launch.discovery import NO_ANSWER, Discovery, Located, hinted_bases
from sidecar.launch.link import LaunchedLink
from sidecar.launch.process import AgentProcess, Exit, Program
from sidecar.relay.agent.address import without_queries
from sidecar.runtime.agent_state.workers import WorkerWatch

log = logging.getLogger(__name__)

STOP_GRACE_S = 4.0
"""The time between SIGTERM and SIGKILL. With the default drain, it fits into the usual 30 s for a stop."""
REPORT_AFTER_S, REPORT_EVERY_S = 10.0, 60.0
ELSEWHERE_AFTER_S = 120.0
LOOK_S, LOOK_MAX_S = 1.0, 60.0
WATCH_S = 0.1
RETURN_LEAST_S = 3.0
"""A command that lives on without its server gets twice its start-up time to reload it, and at least this."""


class Services(NamedTuple):
    """What a supervised agent needs of its sidecar.

    Attributes:
        link: attached to the agent while it serves.
        exited: called when a serving agent has ended, with its exit.
        serving: called with a line about the agent when it first serves.
        before_start: awaited before each start, while none of the agent's processes is left.
        spared: returns the processes that outlive a dead agent, with their descendants.
        workers: notices the end of a worker, which the command outlives.
    """

    link: LaunchedLink
    exited: Callable[[Exit], None]
    serving: Callable[[str], None]
    before_start: Callable[[], Awaitable[None]]
    spared: Callable[[], Awaitable[Collection[int]]]
    workers: WorkerWatch


class Supervision:
    """Runs one program as the sidecar's agent.

    Attributes:
        is_stopping: the agent is left down the next time that it ends.
        on_serving: called whenever a new process serves.
        on_ended: called whenever a process has ended, and what it has started has been killed.
        on_started: called whenever a process has been started.
        ends_keeper: is given an exit and how long its process has served. If it returns True, no start follows.
        may_outlive_server: returns whether to leave the command alone when its server is gone.
    """

    def __init__(self, config: Config, program: Program, services: Services) -> None:
        self._program, self._services = program, services
        self._link, self._side = services.link, services.link.side
        hints = hinted_bases(program.command, config.agent.endpoint)
        self.discovery = Discovery(self._link.settings, config.agent.url, hints, self._link.card)
        self._link.discovery = self.discovery
        self.discovery.may_lack_card = lambda: self._link.may_lack_card and not is_real(self._link.card)
        self._advises = config.recording and not config.offline
        self._has_url = bool(config.agent.url)
        self._restarts = Restarts()
        self.is_stopping = self._has_served = False
        self.on_serving: Callable[[], None] = lambda: None
        self.on_ended: Callable[[], None] = lambda: None
        self.on_started: Callable[[], None] = lambda: None
        self.ends_keeper: Callable[[Exit, float | None], bool] = lambda *_: False
        self.may_outlive_server: Callable[[], bool] = lambda: False
        self._serving_since: float | None = None
        self._return_s = RETURN_LEAST_S
        self._must_restart, self._worker_due = False, math.inf
        services.workers.supervisor = self

    async def worker_ended(self) -> None:
        """See ``workers.Supervisor``."""
        self._link.renew()
        self._worker_due = time.monotonic() + self._return_s

    def stop_restarting(self) -> None:
        """Notes that a planned stop has begun."""
        if not self.is_stopping:
            self._side.stop_began_at = time.monotonic()
        self.is_stopping = True

    def restart(self) -> None:
        """See ``workers.Supervisor``."""
        self._must_restart = True
        self._link.detach()

    async def run(self, process: AgentProcess, *, is_running: bool = False) -> Exit:
        """Keeps the agent running until its keeper is gone or it has stopped, and returns its last end.

        Raises:
            AgentExited: the agent cannot start.
            ConfigError: it is not clear which agent to serve.
        """
        while True:
            self._serving_since, self._must_restart, self._worker_due = None, False, math.inf
            try:
                failure = None if is_running else await self._start(process)
                end = failure or await self._follow(process)
            except KeeperLost:
                end = Exit(-signal.SIGKILL)
            await self._after(process, end)
            if self.is_stopping or not process.has_keeper:
                return end
            is_running = False

    async def _start(self, process: AgentProcess) -> Exit | None:
        await self._services.before_start()
        if not (failure := await process.start(self._program)):
            log.info("started the agent", extra={"agent_pid": self._side.pid})
            self.on_started()
        return failure

    async def _follow(self, process: AgentProcess) -> Exit:
        ended, serving = asyncio.create_task(process.wait()), asyncio.create_task(self._serve_while_needed())
        looking = asyncio.create_task(self._look_for_card())
        try:
            await asyncio.wait((ended, serving), return_when=asyncio.FIRST_COMPLETED)
            if ended.done():
                return ended.result()
            serving.result()
            problem = "a task needs a new process" if self._must_restart else "its server no longer answers"
            log.warning("the agent's command still runs, but %s; killing it", problem)
            await process.kill(spared=self._services.spared)
            await ended
            return Exit(-signal.SIGKILL)
        finally:
            await cancel_and_wait(ended, serving, looking)

    async def _look_for_card(self) -> None:
        """Keeps looking while the agent is served without a card: it may open another port, or mount it later."""
        for pause_s in backoff(LOOK_S, LOOK_MAX_S):
            await asyncio.sleep(pause_s)
            if is_real(self._link.card):
                return
            if self._link.ready:
                await self._link.replace_stand_in(self.discovery)

    async def _after(self, process: AgentProcess, end: Exit) -> None:
        """Cleans up after the agent's end, and waits until the next start is due."""
        self._link.detach()
        self._services.workers.command_ended()
        if self.is_stopping:
            return
        served_s = None if self._serving_since is None else time.monotonic() - self._serving_since
        is_last = process.has_keeper and self.ends_keeper(end, served_s)
        if served_s is not None:
            self._services.exited(end)
        with suppress(KeeperLost):
            await process.kill(spared=self._services.spared)
        self.on_ended()
        delay_s = self._restarts.after_exit(served_s, killed=end.killed)
        if is_last and served_s is not None:
            hint = "see its output; its restart policy decides about the next start"
            raise AgentExited(f"the agent {end} while no task was at work", end.status, hint)
        if is_last or delay_s is None:
            raise self._failure(end)
        if not process.has_keeper:
            log.warning("the agent has ended with its keeper or its container", extra={"status": end.status})
            return
        when = f" in {delay_s:g} s" if delay_s else ""
        log.warning("the agent %s; restarting it%s", end, when, extra={"status": end.status, "delay_s": delay_s})
        await asyncio.sleep(delay_s)

    def _failure(self, end: Exit) -> AgentExited:
        if end.error:
            return AgentExited(f"the agent's command {self._program.command[0]!r} {end}", end.status)
        hint = "see its output above" if end.status else "the command must stay in the foreground while it serves"
        again = ", several times in a row" if self._has_served or end.killed else ""
        return AgentExited(f"the agent {end} before it served an agent card{again}", end.status, hint)

    async def _serve_while_needed(self) -> None:
        await self._serve(time.monotonic())
        while self.may_outlive_server() and not self._must_restart:
            self._link.detach()
            await self._serve(time.monotonic())

    async def _serve(self, began: float) -> None:
        """Keeps the link attached. Returns if the server is gone for good while the command lives on."""
        located = await self._locate(began)
        advice, port = [], urlsplit(located.url).port or 0
        if self._advises and not self._has_served:
            advice = await self._side.ask(start_advice, self._side.tree, port)
        await self._link.look_for_workers(port)
        await self._link.attach(located.url)
        self._serving_since = time.monotonic()
        self.on_serving()
        took_s = self._serving_since - began
        self._return_s = max(RETURN_LEAST_S, 2 * took_s)
        shown = without_queries(located.url)
        extra = {"agent_pid": self._side.pid, "agent_url": shown, **(PLAIN if self._has_served else {})}
        log.info("the agent answers at %s after %.1f s (pid %d)", shown, took_s, self._side.pid, extra=extra)
        if not self._has_served:
            self._has_served = True
            name = repr(located.name) if located.has_card else "without a card"
            self._services.serving(f"the agent {name} (pid {self._side.pid}) runs at {shown}")
            for line in advice:
                log.log(logging.INFO if line in GENERAL else logging.WARNING, "%s", line, extra=PLAIN)
        while True:
            await asyncio.sleep(WATCH_S)
            if self.is_stopping:
                continue
            await self._services.workers.check()
            if time.monotonic() > self._worker_due:
                self._worker_due = math.inf
                if await self._link.lacks_workers():  # a reloader starts none until a file changes
                    self.restart()
            if self._must_restart or not (self._link.ready or await self._returns()):
                return

    async def _returns(self) -> bool:
        """Waits for a lost server to return, as it does under a reloader."""
        with suppress(TimeoutError):
            async with fair_timeout(self._return_s):
                located = await self.discovery.locate(self._side, self._return_s / 2)
                if not (self._must_restart or await self._link.attach(located.url)):
                    await asyncio.sleep(1)  # its card is unusable, which the link has reported
                return True
        probe = await self._link.probe()  # silence alone proves nothing: the agent may block in a long call
        return self._link.ready or probe is Probe.ALIVE or (probe is Probe.HANGING and not self._link.is_hung)

    def _advice_on_waiting(self, waited_s: float) -> str:
        """An agent that answers at no port is most likely still starting, also after a restart of its sidecar."""
        has_answered = any(each != NO_ANSWER for each in self.discovery.problems.values())
        may_be_elsewhere = has_answered or waited_s > ELSEWHERE_AFTER_S
        if may_be_elsewhere and not (self._link.card or self._has_url):
            return "if it is served elsewhere, give --agent URL"
        return "its tasks wait until it has started"

    async def _locate(self, began: float) -> Located:
        """Waits for the card for as long as the agent lives, and says now and then what it is waiting for."""
        search = asyncio.create_task(self.discovery.locate(self._side, self._return_s))
        try:
            wait_s = REPORT_AFTER_S
            while not (await asyncio.wait([search], timeout=wait_s))[0]:
                wait_s, problems = REPORT_EVERY_S, self.discovery.problems
                found = "; ".join(f"{without_queries(url)}: {problem}" for url, problem in problems.items())
                hidden = "" if found else await self._side.ask(self._side.tree.hidden)
                log.warning(
                    "still waiting for the agent's card after %.0f s (%s); %s", time.monotonic() - began,
                    found or hidden or "the agent listens on no port yet",
                    SETCAP if hidden else self._advice_on_waiting(time.monotonic() - began),
                )  # fmt: skip
            return search.result()
        finally:
            await cancel_and_wait(search)
