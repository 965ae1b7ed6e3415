"""``run -- COMMAND``: starts the keeper as the sidecar's child, so that the agent ends with the sidecar.

The keeper has a session of its own, so a terminal's Ctrl-C reaches only the sidecar. The agent writes to the
sidecar's standard output and error.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from sidecar.base.config import Config, listener_name
from sidecar.base.errors import AgentExited
from sidecar.base.system.lineage import KEEPER
from sidecar.base.util.background import spawn
from sidecar.host.agent_side.client import MESSAGE_BYTES_MAX, Channel, KeeperLost
from sidecar.host.agent_side.tree import ProcessTree
from sidecar.launch.process import AgentProcess, Hello, Program
from sidecar.launch.supervision import STOP_GRACE_S, Services, Supervision

REAP_EVERY_S = 0.5


class Launcher:
    """Runs the command in ``config`` as the sidecar's agent.

    Args:
        config: the complete configuration, with the port that the sidecar has bound.
        env: the agent's complete environment.
    """

    def __init__(self, config: Config, env: Mapping[str, str], services: Services) -> None:
        self._services = services
        self._supervision = Supervision(config, Program(config.command, env, Path.cwd()), services)
        # A launch shares this name only with earlier ones whose sidecar has ended.
        self._seat = f"{listener_name(config.host, config.port)}-{config.program}/"
        self._state = str(config.workspace.state_path) if config.saves_files else ""
        self._keeper: subprocess.Popen[bytes] | None = None
        self._process: AgentProcess | None = None

    async def run_forever(self) -> None:
        """Keeps the agent running until cancelled. The agent runs on until ``stop``.

        Raises:
            AgentExited: the agent cannot start.
            ConfigError: it is not clear which agent to serve.
        """
        await self._supervision.discovery.check_free()
        reaper = spawn(_reap_forever()) if os.getpid() == 1 else None
        try:
            while not self._supervision.is_stopping:
                await self._end_keeper()  # it was killed
                self._process = await self._start_keeper()
                await self._supervision.run(self._process)
            await asyncio.Event().wait()
        finally:
            if reaper is not None:
                reaper.cancel()

    def stop_restarting(self) -> None:
        """Leaves the agent down the next time that it ends."""
        self._supervision.stop_restarting()

    async def stop(self, kill_now: asyncio.Event) -> None:
        """Ends all of the agent's processes: SIGTERM, then SIGKILL after a grace period or at ``kill_now``."""
        self.stop_restarting()
        if self._process is not None:
            try:
                await self._process.stop(STOP_GRACE_S, kill_now)
            except KeeperLost:
                await asyncio.to_thread(ProcessTree(self._seat).kill)
        await self._end_keeper()

    async def _start_keeper(self) -> AgentProcess:
        ours, theirs = socket.socketpair()
        side = self._services.link.side
        channel = side.channel = Channel(*await asyncio.open_connection(sock=ours, limit=MESSAGE_BYTES_MAX))
        with theirs:
            self._keeper = subprocess.Popen(  # noqa: ASYNC220, S603 - returns at once
                [sys.executable, "-P", "-m", KEEPER], stdin=theirs.fileno(),
                start_new_session=True, env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            )  # fmt: skip
        # If an earlier keeper was killed, its agent may still hold the port.
        await asyncio.to_thread(ProcessTree(self._seat).kill)
        try:
            hello = await channel.receive(Hello)
        except KeeperLost:
            raise AgentExited("the agent's keeper has ended at its start", hint="see its output above") from None
        return AgentProcess(side, channel, hello, self._seat + secrets.token_hex(8), self._state)

    async def _end_keeper(self) -> None:
        keeper, self._keeper, self._process = self._keeper, None, None
        if keeper is not None and (channel := self._services.link.side.channel) is not None:
            channel.close()
            await asyncio.to_thread(keeper.wait)


async def _reap_forever() -> None:
    """Reaps the orphans that the kernel gives to process 1, such as those of a container's health checks."""
    while True:
        await asyncio.sleep(REAP_EVERY_S)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:  # noqa: ASYNC222 - does not block
                pass
