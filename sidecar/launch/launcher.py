"""Keeps the agent running: starts it, attaches the link once it serves its card, and restarts it when it dies."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import psutil

from bridge.lifecycle.restarts import Restarts
from sidecar.agent import AgentSettings
from sidecar.agent.address import without_queries
from sidecar.config import Config, listener_name
from sidecar.errors import AgentExited
from sidecar.launch.advice import start_advice
from sidecar.launch.discovery import Discovery, Located, hinted_bases
from sidecar.launch.fingerprint import fingerprint
from sidecar.launch.link import LaunchedLink
from sidecar.launch.process import AgentProcess, Exit, reap_forever
from sidecar.launch.tree import RELAY
from sidecar.ports import Probe
from sidecar.telemetry.context import PLAIN
from sidecar.util.background import cancel_and_wait, spawn

log = logging.getLogger(__name__)

STOP_GRACE_S = 4.0
"""The time between SIGTERM and SIGKILL. With the default drain, it fits into the usual 30 s for a stop."""
REPORT_AFTER_S, REPORT_EVERY_S = 10.0, 60.0
WATCH_S = 0.1
RETURN_LEAST_S = 3.0
"""A command that lives on without its server gets twice its start-up time to reload it, and at least this."""


class Launcher:
    """Runs the command in ``config`` as the sidecar's agent.

    Args:
        config: the complete configuration, with the port that the sidecar has bound.
        link: attached to the agent while it serves.
        exited: called when a serving agent has ended, with whether it failed by itself.
        serving: called with a line about the agent when it first serves.
        before_start: awaited before each start, while none of the agent's processes is left.

    Attributes:
        spared: returns the processes that outlive a dead agent, with their descendants. It blocks.
    """

    def __init__(
        self,
        config: Config,
        env: Mapping[str, str],
        link: LaunchedLink,
        exited: Callable[[bool], None],
        serving: Callable[[str], None],
        before_start: Callable[[], Awaitable[None]],
    ) -> None:
        env = {name: value for name, value in env.items() if name != RELAY}
        seat = f"{listener_name(config.host, config.port)}-{config.program}"
        state = str(config.workspace.state_path) if config.saves_files else ""
        user = config.agent_user
        self._process, self._before_start = AgentProcess(config.command, env, seat, state, user), before_start
        workspace = Path(config.workspace.directory).absolute() if config.saves_files else None
        self._fingerprint = partial(user.call, fingerprint, config.command, env, Path.cwd(), workspace)
        hints = hinted_bases(config.command, config.agent.endpoint)
        self._discovery = Discovery(AgentSettings.from_config(config), config.agent.url, hints)
        self._program, self._link, self._exited, self._serving = config.command[0], link, exited, serving
        self.spared: Callable[[], Collection[int]] = set
        self._advises = config.recording and not config.offline
        self._restarts = Restarts()
        self._stopping = False
        self._has_served = False
        self._serving_since: float | None = None
        self._return_s = RETURN_LEAST_S

    async def run_forever(self) -> None:
        """Keeps the agent running until cancelled. The agent runs on until ``stop``.

        Raises:
            AgentExited: the agent cannot start.
            ConfigError: it is not clear which agent to serve.
        """
        await self._discovery.check_free()
        reaper = spawn(reap_forever()) if os.getpid() == 1 else None
        try:
            while not self._stopping:
                await self._after(await self._run_once())
            await asyncio.Event().wait()
        finally:
            if reaper is not None:
                reaper.cancel()

    def processes(self) -> set[psutil.Process]:
        """Returns the agent's processes. It blocks."""
        return self._process.tree.members()

    def agent_pid(self) -> int:
        """Returns the id of the newest process that the command has started. It may have ended."""
        return self._process.pid

    def stop_restarting(self) -> None:
        """Leaves the agent down the next time that it ends."""
        self._stopping = True

    async def stop(self, kill_now: asyncio.Event) -> None:
        """Ends all of the agent's processes: SIGTERM, then SIGKILL after a grace period or at ``kill_now``."""
        self._stopping = True
        await self._process.stop(STOP_GRACE_S, kill_now)

    async def _run_once(self) -> Exit:
        await self._process.prepare()
        await self._before_start()
        self._link.code = await asyncio.to_thread(self._fingerprint)
        self._serving_since, began = None, time.monotonic()
        if failure := await self._process.start():
            return failure
        self._link.pid = self._process.pid
        log.info("started the agent", extra={"agent_pid": self._process.pid})
        ended, serving = asyncio.create_task(self._process.wait()), asyncio.create_task(self._serve(began))
        try:
            await asyncio.wait((ended, serving), return_when=asyncio.FIRST_COMPLETED)
            if ended.done():
                return ended.result()
            serving.result()
            log.warning("the agent's command still runs, but its server no longer answers; killing it")
            await self._process.kill(spared=self.spared)
            await ended
            return Exit(-signal.SIGKILL)
        finally:
            await cancel_and_wait(ended, serving)

    async def _after(self, end: Exit) -> None:
        """Cleans up after the agent's end, and waits until the next start is due."""
        self._link.detach()
        if self._stopping:
            return
        served_s = None if self._serving_since is None else time.monotonic() - self._serving_since
        if served_s is not None:
            self._exited(end.crashed)
        await self._process.kill(spared=self.spared)
        delay_s = self._restarts.after_exit(served_s, killed=end.killed)
        if delay_s is None:
            raise self._failure(end)
        when = f" in {delay_s:g} s" if delay_s else ""
        log.warning("the agent %s; restarting it%s", end, when, extra={"status": end.status, "delay_s": delay_s})
        await asyncio.sleep(delay_s)

    def _failure(self, end: Exit) -> AgentExited:
        if end.error:
            return AgentExited(f"the agent's command {self._program!r} {end}", end.status)
        hint = "see its output above" if end.status else "the command must stay in the foreground while it serves"
        again = ", several times in a row" if self._has_served or end.killed else ""
        return AgentExited(f"the agent {end} before it served an agent card{again}", end.status, hint)

    async def _serve(self, began: float) -> None:
        """Keeps the link attached. Returns if the server is gone for good while the command lives on."""
        located = await self._locate(began)
        advice, port = [], urlsplit(located.url).port or 0
        if self._advises and not self._has_served:
            advice = await asyncio.to_thread(lambda: start_advice(self.processes(), port))
        await self._link.attach(located.url)
        self._serving_since = time.monotonic()
        took_s = self._serving_since - began
        self._return_s = max(RETURN_LEAST_S, 2 * took_s)
        shown = without_queries(located.url)
        extra = {"agent_pid": self._process.pid, "agent_url": shown, **(PLAIN if self._has_served else {})}
        log.info("the agent answers at %s after %.1f s (pid %d)", shown, took_s, self._process.pid, extra=extra)
        if not self._has_served:
            self._has_served = True
            self._serving(f"the agent {located.name!r} (pid {self._process.pid}) runs at {shown}")
            for line in advice:
                log.info("%s", line, extra=PLAIN)
        while True:
            await asyncio.sleep(WATCH_S)
            if not self._link.ready and not await self._returns():
                return

    async def _returns(self) -> bool:
        """Waits for a lost server to return, as it does under a reloader."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._return_s):
                located = await self._discovery.locate(self._process.tree, self._return_s / 2)
                if not await self._link.attach(located.url):
                    await asyncio.sleep(1)  # its card is unusable, which the link has reported
                return True
        probe = await self._link.probe()  # silence alone proves nothing: the agent may block in a long call
        return self._link.ready or probe is Probe.ALIVE or (probe is Probe.HANGING and not self._link.is_hung)

    async def _locate(self, began: float) -> Located:
        """Waits for the card for as long as the agent lives, and says now and then what it is waiting for."""
        search = asyncio.create_task(self._discovery.locate(self._process.tree, self._return_s))
        try:
            wait_s = REPORT_AFTER_S
            while not (await asyncio.wait([search], timeout=wait_s))[0]:
                wait_s, problems = REPORT_EVERY_S, self._discovery.problems
                found = "; ".join(f"{without_queries(url)}: {problem}" for url, problem in problems.items())
                log.warning(
                    "still waiting for the agent's card after %.0f s (%s); if it is served elsewhere, give "
                    "--agent URL", time.monotonic() - began, found or "the agent listens on no port yet",
                )  # fmt: skip
            return search.result()
        finally:
            await cancel_and_wait(search)
