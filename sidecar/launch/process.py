"""The agent's process as the sidecar sees it: started through the keeper, and stopped with all its descendants."""

from __future__ import annotations

import asyncio
import logging
import signal
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import msgspec

from bridge.lifecycle.restarts import Role
from sidecar.host.agent_side.client import AgentSideClient, Channel
from sidecar.host.agent_side.orders import Start
from sidecar.host.agent_side.tree import KILL_POLL_S, KILL_WITHIN_S, RELAY, ProcessTree
from sidecar.runtime.agent_state.memo import ProcessMemo

log = logging.getLogger(__name__)

STOP_POLL_S = 0.02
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
        """Whether the agent ended by a signal that usually comes from another process."""
        return self.status - _SIGNALLED in _FROM_OUTSIDE

    @property
    def crashed(self) -> bool:
        """Whether the agent failed by itself."""
        return self.code != 0 and not self.killed

    def __str__(self) -> str:
        if self.error:
            return f"cannot be run ({self.error})"
        with suppress(ValueError):
            return f"was ended by {signal.Signals(-self.code).name}"
        return f"exited with status {self.status}"


class Program(NamedTuple):
    """The agent's command, its complete environment, and its working directory."""

    command: Sequence[str]
    env: Mapping[str, str]
    directory: Path


class Memo(NamedTuple):
    """The state that an attached keeper holds for the next sidecar.

    Attributes:
        env_digest: a digest of the variables with which the agent was started.
        pid: its process.
        process: None until it serves a card.
        coding_agents: the ``CodingAgents.marks`` of the coding agents that it has started.
    """

    env_digest: str
    pid: int
    process: ProcessMemo | None
    coding_agents: dict[int, tuple[str, str]]


class Attachment(msgspec.Struct):
    """An attached keeper's description of itself. The sidecar opens none of these paths.

    Attributes:
        id: is new for each keeper.
        command, env, directory, home: the agent's command, variables, working directory and home.
        files, shared, python: see ``sidecar.recorder.proxy.startup.setup.Place``.
        network, mounts: the ids of its namespaces.
        pid: the agent's process, if that has outlived an earlier sidecar; otherwise 0.
        outputs: the files of its standard output and error.
        restorer: the process id of the earlier sidecar if it had a workspace, or 0.
        killed_ns: when the keeper killed the agent's processes after losing that sidecar, or 0.
        role: what is known of the command.
        listeners: if it has any, the command runs unprotected, and the keeper only asks whether it is an agent.
        has_lost_network: the engine has taken the keeper's network away.
    """

    id: Annotated[str, msgspec.Meta(pattern=r"\A\w{1,32}\Z")]
    command: Annotated[list[str], msgspec.Meta(min_length=1)]
    env: dict[str, str]
    directory: str
    home: str
    files: str
    shared: str
    python: str
    network: int
    mounts: int
    uid: int
    pid: int
    memo: Memo | None
    outputs: list[str]
    restorer: int
    killed_ns: int
    role: Role
    listeners: list[tuple[str, int]]
    has_lost_network: bool


class Hello(msgspec.Struct):
    """A keeper's first message. Its format and that of ``exit`` are fixed, so that any version can be refused."""

    version: str
    keeper: int
    adopts: bool
    attachment: Any = None

    def attached(self) -> Attachment | None:
        """Returns ``attachment``, unless it has another version's form."""
        with suppress(msgspec.ValidationError):
            return msgspec.convert(self.attachment, Attachment, str_keys=True)
        return None


class _Event(msgspec.Struct):
    pid: int = 0
    status: int = 0
    error: str = ""


async def _none_spared() -> Collection[int]:
    return ()


class AgentProcess:
    """Runs the agent below one keeper, one start at a time. Every method raises ``KeeperLost`` if that is gone.

    Args:
        side: leads to this keeper from now on.
        mark: see ``ProcessTree``.
        state: the workspaces' state directory, if the keeper is to note the agent's end there.
    """

    def __init__(self, side: AgentSideClient, channel: Channel, hello: Hello, mark: str, state: str = "") -> None:
        self._side, self._channel, self._state = side, channel, state
        side.use_keeper(channel, ProcessTree(mark, hello.keeper, hello.adopts))

    @property
    def has_keeper(self) -> bool:
        """Whether the keeper is still there."""
        return self._channel.is_open

    async def start(self, program: Program) -> Exit | None:
        """Starts the command. Returns None, or the reason why it cannot be executed."""
        side, env = self._side, {name: value for name, value in program.env.items() if name != RELAY}
        side.started_ns = time.time_ns()
        side.pid = 0  # the new process may call before its id is known
        self._channel.send(Start([*program.command], env, side.user.process_options, side.tree.mark, self._state))
        event = await self._channel.receive(_Event)
        side.pid = event.pid
        return None if event.pid else Exit(event.status, event.error)

    async def wait(self) -> Exit:
        """Waits until the started command has ended. Its descendants may live on."""
        return Exit((await self._channel.receive(_Event)).status)

    async def kill(
        self, *, relays: bool = False, spared: Callable[[], Awaitable[Collection[int]]] = _none_spared
    ) -> None:
        """Kills the agent's processes, and waits until they have released their ports."""
        side, deadline = self._side, time.monotonic() + KILL_WITHIN_S
        while True:
            killed, denied = await side.ask(side.tree.kill_once, await spared(), relays=relays)
            if not killed or time.monotonic() > deadline:
                break
            await asyncio.sleep(KILL_POLL_S)
        if left := sorted(killed + denied):
            log.warning("cannot end these processes of the agent: %s", ", ".join(map(str, left)))

    async def stop(self, grace_s: float, kill_now: asyncio.Event) -> None:
        """Asks the agent's processes to end, and kills all that are left after ``grace_s``."""
        side, deadline = self._side, time.monotonic() + grace_s
        await side.ask(side.tree.terminate)
        while not await side.ask(side.tree.is_empty):
            if time.monotonic() > deadline or kill_now.is_set():
                break
            await asyncio.sleep(STOP_POLL_S)
        await self.kill(relays=True)
