"""The agent's process as the sidecar sees it: started through the keeper, and stopped with all its descendants."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from sidecar.launch.tree import ProcessTree
from sidecar.util.lineage import KEEPER
from sidecar.util.users import SIDECAR, User

log = logging.getLogger(__name__)

STOP_POLL_S = 0.02
REAP_EVERY_S = 0.5
_SIGNALLED = 128  # a shell exits with this plus the number of the signal that ended its child
_FROM_OUTSIDE = (signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class Exit(NamedTuple):
    """How the agent's command ended.

    Attributes:
        code: its exit status, or the negated number of the signal that ended it.
        error: why it could not be executed, or "".
    """

    code: int
    error: str = ""

    @property
    def status(self) -> int:
        """The status as a shell reports it."""
        return self.code if self.code >= 0 else _SIGNALLED - self.code

    @property
    def killed(self) -> bool:
        """Whether a signal ended it that usually comes from another process."""
        return self.status - _SIGNALLED in _FROM_OUTSIDE

    @property
    def crashed(self) -> bool:
        """Whether it failed by itself."""
        return self.code != 0 and not self.killed

    def __str__(self) -> str:
        if self.error:
            return f"cannot be run ({self.error})"
        with suppress(ValueError):
            return f"was ended by {signal.Signals(-self.code).name}"
        return f"exited with status {self.status}"


class AgentProcess:
    """Runs the agent's command, once at a time. The agent writes to the sidecar's standard output and error.

    Args:
        env: its complete environment.
        seat: a name that this launch shares only with earlier ones whose sidecar has ended.
        state: the workspaces' state directory, or "" if no files are saved.
        user: it runs as this one. The keeper stays the sidecar's.

    Attributes:
        pid: the id of the process that was started last.
    """

    def __init__(
        self, command: Sequence[str], env: Mapping[str, str], seat: str, state: str = "", user: User = SIDECAR
    ) -> None:
        self._seat, self._mark = f"{seat}/", f"{seat}/{secrets.token_hex(8)}"
        request = {"command": [*command], "env": {**env}, "mark": self._mark, "state": state}
        self._request = json.dumps(request | {"user": user.process_options}).encode() + b"\n"
        self._keeper: subprocess.Popen[bytes] | None = None
        self._reader: asyncio.StreamReader
        self._writer: asyncio.StreamWriter
        self.pid = 0
        self.tree = ProcessTree(self._mark)

    async def prepare(self) -> None:
        """Ends the processes that an earlier sidecar has left, if that has not been done yet."""
        if self._keeper is None:
            await self._start_keeper()

    async def start(self) -> Exit | None:
        """Starts the command. Returns None, or the reason why it cannot be executed."""
        keeper = self._keeper or await self._start_keeper()
        self._writer.write(self._request)
        answer = await self._receive()
        if "pid" not in answer:
            return Exit(answer["status"], answer.get("error", ""))
        self.pid, self.tree = answer["pid"], ProcessTree(self._mark, keeper.pid, adopts=answer["adopts"])
        return None

    async def wait(self) -> Exit:
        """Waits until the started command has ended. Its descendants may live on."""
        return Exit((await self._receive())["status"])

    async def kill(self, *, relays: bool = False, spared: Callable[[], Collection[int]] = set) -> None:
        """Kills the agent's processes, and waits until they have released their ports."""
        if left := await asyncio.to_thread(self.tree.kill, relays=relays, spared=spared):
            log.warning("cannot end these processes of the agent: %s", ", ".join(map(str, left)))

    async def stop(self, grace_s: float, kill_now: asyncio.Event) -> None:
        """Asks the agent's processes to end, kills all that are left after ``grace_s``, and ends the keeper."""
        if self._keeper is None:
            return
        await asyncio.to_thread(self.tree.terminate)
        deadline = time.monotonic() + grace_s
        while await asyncio.to_thread(self.tree.members):
            if time.monotonic() > deadline or kill_now.is_set():
                break
            await asyncio.sleep(STOP_POLL_S)
        await self.kill(relays=True)
        await self._end_keeper()

    async def _start_keeper(self) -> subprocess.Popen[bytes]:
        # If an earlier sidecar was killed together with its keeper, its agent may still hold the port.
        await asyncio.to_thread(ProcessTree(self._seat).kill, relays=True)
        ours, theirs = socket.socketpair()
        self._reader, self._writer = await asyncio.open_connection(sock=ours)
        with theirs:
            self._keeper = subprocess.Popen(  # noqa: ASYNC220, S603 - returns at once
                [sys.executable, "-P", "-m", KEEPER], stdin=theirs.fileno(),
                start_new_session=True, env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            )  # fmt: skip
        self.tree = ProcessTree(self._mark, self._keeper.pid)
        return self._keeper

    async def _end_keeper(self) -> None:
        keeper, self._keeper, self.tree = self._keeper, None, ProcessTree(self._mark)
        if keeper is not None:
            self._writer.close()
            await asyncio.to_thread(keeper.wait)

    async def _receive(self) -> dict[str, Any]:
        with suppress(OSError):
            if line := await self._reader.readline():
                message: dict[str, Any] = json.loads(line)
                return message
        await self._end_keeper()  # it was killed; the next start makes a new one
        return {"status": -signal.SIGKILL}


async def reap_forever() -> None:
    """Reaps the orphans that the kernel gives to process 1, such as those of a container's health checks."""
    while True:
        await asyncio.sleep(REAP_EVERY_S)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:  # noqa: ASYNC222 - does not block
                pass
