"""``run --attach DIRECTORY``: waits for keepers to connect, and supervises one keeper's agent at a time.

An agent outlives its sidecar. The next one keeps the same process if the last one has left a memo at the
keeper. Otherwise it restarts that process, because half a turn in its memory would make a re-run differ.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import msgspec

from bridge.lifecycle.restarts import IdleExits, Role
from bridge.protection import HOW_TO_ATTACH, NOT_ATTACHED
from sidecar import __version__, hook
from sidecar.base.config import Config, listener_name
from sidecar.base.config.agent_variables import for_agent
from sidecar.base.errors import AgentExited, ConfigError
from sidecar.base.util import host
from sidecar.base.util.background import cancel_and_wait, spawn
from sidecar.base.util.unix_sockets import listen_at
from sidecar.host.agent_side import orders
from sidecar.host.agent_side.client import MESSAGE_BYTES_MAX, Channel, KeeperLost
from sidecar.host.agent_side.tree import ProcessTree
from sidecar.host.workspace.pulse import recent_pulses
from sidecar.launch import bundle
from sidecar.launch.attach import EXIT_USAGE
from sidecar.launch.boundary import check_shared_workspace
from sidecar.launch.directory import SOCKET, AttachDirectory
from sidecar.launch.discovery import Discovery, hinted_bases
from sidecar.launch.pod import EXIT_TRY_AGAIN
from sidecar.launch.process import AgentProcess, Attachment, Exit, Hello, Memo, Program
from sidecar.launch.supervision import STOP_GRACE_S, Services, Supervision
from sidecar.recorder.proxy.server import ProxyServer
from sidecar.recorder.proxy.startup.setup import Place
from sidecar.relay.agent import AgentSettings
from sidecar.runtime.agent_state.memo import MemoWriter, ProcessMemo
from sidecar.runtime.ownership.lease import Drainer
from sidecar.runtime.shutdown import Shutdown

log = logging.getLogger(__name__)

LOOK_S, REPORT_AFTER_S = 0.5, 30.0
HELLO_WITHIN_S = 30.0


class AttachServices(NamedTuple):
    """What an attached agent needs of its sidecar, besides ``Services``.

    Attributes:
        seed_key: see ``hook.hash_seed``.
        is_busy: returns whether a task is at work at the agent.
    """

    proxy: ProxyServer
    memos: MemoWriter
    drainer: Drainer
    shutdown: Shutdown
    seed_key: bytes
    is_busy: Callable[[], bool]


def prepare_directory(config: Config) -> None:
    """Creates the directory of ``--attach``, with the files that an agent's container needs.

    Raises:
        ConfigError: it cannot be written.
    """
    directory, shared = config.attach_path, AttachDirectory(config.attach_path)
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        bundle.publish(directory, is_in_use=shared.has_keeper() or shared.has_unprotected())
    except OSError as error:
        hint = "mount a volume there that the sidecar's user can write"
        raise ConfigError(f"--attach {directory} cannot be written: {error.strerror or error}", hint) from None


class _Command:
    """What is known of one keeper's command."""

    def __init__(self, attachment: Attachment, directory: AttachDirectory) -> None:
        self.role, self._words, self._directory = attachment.role, attachment.command, directory
        self._exits, self._has_task, self._has_had_task = IdleExits(), False, False
        self._is_proven = self.role is Role.AGENT

    def note_serving(self, *, has_task: bool) -> None:
        """Notes that it serves a card, and whether its process is in the middle of a task."""
        if self.role is Role.UNKNOWN:
            self._directory.note_agent(self._words, is_agent=True)
        if self.role is Role.UNKNOWN or has_task:
            self.role = Role.AGENT
        self._has_task, self._has_had_task = has_task, self._has_had_task or has_task
        self._is_proven |= has_task

    def may_be_test(self) -> bool:
        """Returns whether it may serve a card only for a part of its work."""
        return not self._is_proven

    def is_over(self, end: Exit, served_s: float | None, is_busy: bool) -> bool:
        """Notes an exit, and returns whether its keeper is to exit too."""
        # The task that has crashed a process may be given up before the keeper reports that.
        had_task = is_busy or self._has_task or (end.crashed and self._has_had_task)
        self._has_task = self._has_had_task = False
        is_over = self._exits.ends_keeper(self.role, end.status, served_s, killed=end.killed, had_task=had_task)
        if is_over and self.may_be_test():
            self._directory.note_agent(self._words, is_agent=False)
        return is_over


class AttachListener:
    """Serves the agents that attach.

    Raises:
        ConfigError: the socket cannot be made, or another sidecar listens there.
    """

    def __init__(self, config: Config, services: Services, own: AttachServices) -> None:
        self._config, self._services, self._own = config, services, own
        self._link, self._side = services.link, services.link.side
        self._listener = listen_at(config.attach_path / SOCKET)
        self._listener.setblocking(False)
        self._directory = AttachDirectory(config.attach_path)
        self._directory.note_sidecar()
        self._discovery = Discovery(AgentSettings.from_config(config), config.agent.url, ())
        self._link.detach(self._directory.last_failure() or NOT_ATTACHED)
        self._has_served = False

    async def run_forever(self) -> None:
        """Supervises agents until cancelled. The last one runs on."""
        looking = spawn(self._look_for_unattached())
        try:
            while True:
                connection, _ = await asyncio.get_running_loop().sock_accept(self._listener)
                streams = await asyncio.open_connection(sock=connection, limit=MESSAGE_BYTES_MAX)
                with closing(Channel(*streams)) as channel, suppress(KeeperLost, TimeoutError):
                    hello = await asyncio.wait_for(channel.receive(Hello), HELLO_WITHIN_S)
                    await self._serve(channel, hello)
        finally:
            self._listener.close()
            await cancel_and_wait(looking)

    async def _look_for_unattached(self) -> None:
        """Serves an agent that answers without a keeper, unless it may be a killed keeper's orphan."""
        directory, report_at = self._directory, time.monotonic() + REPORT_AFTER_S
        while not self._has_served:
            if await self._discovery.is_taken() and not (directory.has_keeper() or directory.has_unprotected()):
                log.warning("%s, so nothing that it does is recorded; %s", NOT_ATTACHED, HOW_TO_ATTACH)
                self._side.forget_keeper()
                self._link.refused_at = 0
                self._own.proxy.may_serve.set()
                await self._link.attach(self._config.agent.url)
                self._services.serving(f"the agent runs at {self._link.endpoint}, and is not protected")
                return
            if time.monotonic() > report_at and not (directory.has_keeper() or directory.last_failure()):
                report_at = float("inf")
                log.warning("%s; %s", NOT_ATTACHED, HOW_TO_ATTACH)
            await asyncio.sleep(LOOK_S)

    async def _serve(self, channel: Channel, hello: Hello) -> None:
        """Supervises a keeper's agent, and then tells the keeper how to exit."""
        try:
            attachment = self._admit(channel, hello)
            if attachment.listeners:
                channel.send(orders.Verdict(await self._is_agent(channel, attachment)))
                return
            if self._side.is_unattached:
                await self._discovery.check_free()
            self._link.detach()
            self._directory.note_failure("")
            async with self._own.proxy.listening_in(channel.namespace) as serve_calls:
                channel.send(orders.Exit(await self._supervise(channel, hello, attachment, serve_calls)))
        except AgentExited as error:
            # An entrypoint that is not dynamically linked may run other programs before the agent.
            log.log(logging.WARNING if error.status else logging.INFO, "%s", error.message)
            self._dismiss(channel, hello, error.status, error)
        except (ConfigError, RuntimeError) as error:
            log.error("an agent cannot attach: %s", error)  # noqa: TRY400 - the text has the cause
            self._dismiss(channel, hello, EXIT_USAGE, error)
        finally:
            if not self._side.is_unattached:
                self._link.detach(self._directory.last_failure() or NOT_ATTACHED)

    def _dismiss(self, channel: Channel, hello: Hello, status: int, error: Exception) -> None:
        attachment = hello.attached()
        if attachment and attachment.listeners and status != EXIT_TRY_AGAIN:
            return  # its command runs on
        if status not in (0, EXIT_TRY_AGAIN) and not (attachment and attachment.role is Role.ONE_OFF):
            self._directory.note_failure(getattr(error, "message", str(error)))
        channel.send(orders.Exit(status, str(error) if status else ""))

    def _admit(self, channel: Channel, hello: Hello) -> Attachment:
        if hello.version != __version__ or (attachment := hello.attached()) is None:
            text = f"the agent's keeper has version {hello.version[:20]!r}, and the sidecar {__version__}"
            raise AgentExited(text, EXIT_TRY_AGAIN, "start the agent again, with the sidecar's version")
        if attachment.network == host.network_id():
            return attachment
        if attachment.has_lost_network:
            text = "the container that holds the agent's network has restarted"
            raise AgentExited(text, EXIT_TRY_AGAIN, "the agent's container must restart too, to join it")
        if self._own.shutdown.is_cut_off():
            raise KeeperLost  # it waits for this sidecar's restart
        channel.open_namespace()
        return attachment

    async def _is_agent(self, channel: Channel, attachment: Attachment) -> bool:
        """Returns whether a command that runs unprotected serves a card, and remembers that."""
        agent = self._config.agent
        hints = hinted_bases(attachment.command, agent.endpoint)
        settings = replace(self._link.settings, namespace=lambda: channel.namespace)
        discovery = Discovery(settings, agent.url, hints, self._link.card)
        if not await discovery.has_card(attachment.listeners):
            return False
        self._directory.note_agent(attachment.command, is_agent=True)
        return True

    async def _supervise(
        self, channel: Channel, hello: Hello, attachment: Attachment, serve_calls: Callable[[], None]
    ) -> int:
        side, seat = self._side, f"{listener_name(self._config.host, self._config.port)}-attached/"
        process = AgentProcess(side, channel, hello, seat + attachment.id)
        self._describe(channel, attachment)
        await check_shared_workspace(self._config, side)
        if attachment.killed_ns:
            self._note_end(attachment.restorer, min(attachment.killed_ns, time.time_ns()))
        program = Program(attachment.command, await self._environment(attachment), Path(attachment.directory))
        env_digest = sha256(ascii(sorted(program.env.items())).encode()).hexdigest()
        supervision = Supervision(self._config, program, self._services)
        if not (is_resumed := self._resume(attachment, env_digest)):
            await process.kill(relays=True)
            if attachment.pid:
                await process.wait()
            await side.ask(ProcessTree(seat).kill)  # if an earlier keeper was killed
            await supervision.discovery.check_free()
        serve_calls()
        command = _Command(attachment, self._directory)

        def send_memo(memo: ProcessMemo | None, *, has_served: bool) -> None:
            coding_agents = commands.coding_agents.marks() if (commands := self._own.proxy.commands) else {}
            whole = Memo(env_digest, side.pid, memo, coding_agents)
            kept = msgspec.to_builtins(whole) if memo or not has_served else None
            channel.send(orders.Memo(kept, self._restorer, command.role, has_served))

        def leave(memo: ProcessMemo | None) -> None:
            self._has_served = True
            if self._link.ready:
                command.note_serving(has_task=memo is None)
            send_memo(memo, has_served=True)

        supervision.on_started = lambda: send_memo(None, has_served=False)
        supervision.on_serving, self._own.memos.leave = self._own.memos.update, leave
        supervision.on_ended = lambda: self._note_end(os.getpid(), time.time_ns())
        supervision.ends_keeper = lambda end, served_s: command.is_over(end, served_s, self._own.is_busy())
        supervision.may_outlive_server = command.may_be_test
        supervision.discovery.url_may_be_foreign = self._directory.has_unprotected
        stopping = spawn(self._stop_when_told(channel, supervision, process))
        try:
            end = await supervision.run(process, is_running=is_resumed)
        finally:
            self._own.memos.leave = lambda _: None
            await cancel_and_wait(stopping)
        if not (process.has_keeper or side.container):  # only the command's first process dies with its keeper
            await asyncio.to_thread(ProcessTree(seat).kill)
        await process.stop(STOP_GRACE_S, asyncio.Event())
        return end.code

    def _describe(self, channel: Channel, attachment: Attachment) -> None:
        side, shutdown = self._side, self._own.shutdown
        side.pid, side.uid, side.started_ns = attachment.pid, attachment.uid, time.time_ns()
        side.home, side.directory, side.outputs = attachment.home, attachment.directory, attachment.outputs
        side.container = "" if attachment.mounts == host.mounts_id() else f"/{attachment.id}"
        shutdown.is_in_container, channel.on_signal = bool(side.container), shutdown.note_signal

    def _note_end(self, sidecar: int, at_ns: int) -> None:
        """Notes until when a sidecar's runs may have changed files. The keeper cannot reach those notes."""
        if self._config.saves_files:
            for pulse in recent_pulses(str(self._config.workspace.state_path), sidecar, at_ns):
                pulse.beat(at_ns)

    @property
    def _restorer(self) -> int:
        """This process's id if it has a workspace, or else 0."""
        return os.getpid() if self._config.saves_files else 0

    async def _environment(self, attachment: Attachment) -> Mapping[str, str]:
        env = attachment.env | for_agent(self._config, {})
        place = Place(Path(attachment.files), Path(attachment.shared), attachment.python, attachment.command[0])
        return (
            await self._own.proxy.attach(place, env)
            | bundle.injection(place.python, env)
            | hook.hash_seed(env, self._own.seed_key)
        )

    def _resume(self, attachment: Attachment, env_digest: str) -> bool:
        """Keeps a process that has outlived the last sidecar, if that is safe."""
        if not attachment.pid:
            return False
        if attachment.role is not Role.AGENT and attachment.memo is None:
            return True
        if (memo := attachment.memo) is None or memo.pid != attachment.pid:
            reason = "the last sidecar has ended during a turn, or with state that it could not pass on"
        elif memo.env_digest != env_digest and attachment.role is Role.AGENT:
            reason = "the recording's options or record.directory have changed"
        else:
            log.info("the agent has attached again", extra={"agent_pid": attachment.pid})
            if memo.process is not None:
                self._own.memos.resume(memo.process)
            if memo.coding_agents and (commands := self._own.proxy.commands):
                commands.has_coding_agents = True
                commands.coding_agents.resume(memo.coding_agents)
            return True
        log.warning("the agent has attached again; restarting its process, because %s", reason)
        return False

    async def _stop_when_told(self, channel: Channel, supervision: Supervision, process: AgentProcess) -> None:
        """Drains. An agent that is still busy then is killed, because it may fail its tasks as it stops."""
        await channel.stopping.wait()
        supervision.stop_restarting()
        log.info("the agent has been told to stop; its tasks get up to %g s", self._config.drain_s)
        async with self._own.drainer.agent_drained():
            self._link.detach("the agent is stopping")
            if self._own.is_busy():
                with suppress(KeeperLost):
                    await process.kill()
            else:
                channel.send(orders.Terminate())
            await asyncio.Event().wait()  # cancelled when the agent has ended
