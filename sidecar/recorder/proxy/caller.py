"""Finds the process, the command and the run behind a connection, and journals its uses that are no steps."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

from bridge.admission import Fact
from bridge.calls.identity.attribution import is_run_token
from bridge.calls.identity.fresh import FRESH_HEADER
from bridge.calls.spend import leads_to_model
from sidecar.base.config.options import authority, is_loopback
from sidecar.base.records import Json
from sidecar.base.util.background import spawn
from sidecar.host.agent_side import workers
from sidecar.host.agent_side.commands import all_alive
from sidecar.host.agent_side.processes import CODING_AGENT, COMMAND, FRESH, RUN
from sidecar.host.agent_side.shells import DIRECTORY
from sidecar.recorder.proxy.commands.session import CommandSession
from sidecar.recorder.proxy.inbound.client import Client
from sidecar.recorder.proxy.inbound.connection import Connection
from sidecar.recorder.proxy.inbound.processes import ServerOwner
from sidecar.recorder.proxy.messages import (
    Request,
    with_header,
)
from sidecar.recorder.proxy.port import ProxyPort
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.routes import Origin, Refusal
from sidecar.runtime.agent_state.runs import Run, caller_held

ADDRESS_CHARACTERS_MAX = 300
OWN_SERVERS = (ServerOwner.AGENT, ServerOwner.SAME_COMMAND)
"""The calls to these are passed on unrecorded."""


class Caller:
    """The program at the agent's end of one connection."""

    def __init__(self, proxy: ProxyPort, recorder: Recorder, connection: Connection, client: Client) -> None:
        self._proxy, self._routes, self._recorder = proxy, proxy.routes, recorder
        self._connection, self._client = connection, client
        self._command: asyncio.Task[CommandSession | None] | None = None
        self._pid: int | None = None if proxy.private else 0
        self._agent = proxy.side.pid  # a restart may come before its call is attributed

    async def with_origin(self, request: Request, server: Origin, listener: ServerOwner | None) -> Request:
        """Adds the run and the step of the command that makes a call, or the run that has started its program."""
        command, token = await self._own_command(), dict(request.headers).get("dhp-run", "")
        names_active_run = any(each.token == token for each in self._recorder.runs_of(token))
        if not names_active_run and (command is None or command.may_serve_others):
            request = replace(request, is_orphaned=self._is_orphaned)
        if (commands := self._proxy.commands) is None:
            return request
        caller_held.set(None if command is None or command.may_serve_others else command.held)
        if command is not None or commands.has_coding_agents or not token:
            request = replace(request, on_model_call=self._note_model_call)
        if listener is ServerOwner.OTHER_COMMAND:
            await commands.note_request(server.port, command.token if command else token.removesuffix("?"))
        if command is not None and command.token and token.removesuffix("?") in ("", command.token):
            if listener is ServerOwner.OTHER_COMMAND and request.method not in ("GET", "HEAD"):
                await command.note_server(server.port)
            if self._active_tokens() == [command.token] or not (command.may_serve_others or token.endswith("?")):
                return replace(with_header(request, "dhp-run", command.token), parent=command.call)
            for run in (each for each in self._recorder.runs_of("") if each.token in command.callers):
                self._recorder.steps.commands(run).may_be_bypassed = True  # it may be an unknown coding agent
            return with_header(request, "dhp-run", f"{command.token}?") if token else request
        if command is not None and not token and command.starter in self._active_tokens():  # it is no step
            return with_header(request, "dhp-run", f"{command.starter}?")
        if (
            not token
            and commands.has_coding_agents
            and is_run_token((env := (await self._client.program()).env).get(CODING_AGENT, ""))
        ):
            if len(runs := self._recorder.runs_of(env[CODING_AGENT])) == 1:
                await commands.coding_agents.note_work(env, runs[0])
            return self._of_coding_agent(request, server, env)
        return request

    def _of_coding_agent(self, request: Request, server: Origin, env: Mapping[str, str]) -> Request:
        """Adds the run that has started it, and for that run's prompts the fresh values in its arguments."""
        token, is_prompt = env[CODING_AGENT], leads_to_model(server.host, request.path.partition("?")[0])
        if FRESH in env and is_prompt and token in self._active_tokens():  # no later task must get those ids
            request = with_header(request, FRESH_HEADER, env[FRESH])
        return with_header(request, "dhp-run", f"{token}?")

    def _active_tokens(self) -> list[str]:
        return [each.token for each in self._recorder.runs_of("")]

    async def _is_orphaned(self) -> bool:
        side, may_outlive_channel = self._proxy.side, self._proxy.config.attaches
        agent = self._agent or side.pid
        if not agent or await side.ask_or(may_outlive_channel, all_alive, [agent]):
            return False
        command = await self._own_command()
        return command is None or not await command.is_worth_finishing()

    async def _note_model_call(self, runs: Sequence[Run], body: object) -> None:
        if (commands := self._proxy.commands) is not None and (pid := await self.process_id()):
            await commands.note_model_call(self._recorder, await self._own_command(), pid, runs, body)

    async def process_id(self) -> int | None:
        """Returns the caller's process id, or None if it is no process of the agent. Without a keeper it is 0."""
        if self._pid is None:
            self._pid = await self._proxy.processes.owner(self._connection.ends)
        return self._pid

    async def _own_command(self) -> CommandSession | None:
        """Returns the command that the client is a process of."""
        if self._command is None and (commands := self._proxy.commands) is not None:
            self._command = spawn(commands.with_connection(self._connection.ends))
        return await self._command if self._command else None

    async def parent(self) -> int:
        """Returns the step of the client's command, unless that may work for several runs."""
        command = await self._own_command()
        return 0 if command is None or command.may_serve_others else command.call

    async def note_not_connected(self, token: str, server: Origin, *, timed_out: bool = False) -> None:
        """Journals a failed connection."""
        command = await self._own_command()
        if command is None or not await self.parent():
            await self._recorder.connections.note_failure(token, server.authority, timed_out=timed_out)
            return
        caller_held.set(command.held)  # the command's result covers the failure
        for run in (each for each in self._recorder.runs_of(command.token) if each.token == command.token):
            await run.blames_shutdown()

    async def note_unmetered(self, token: str, server: Origin, path: str) -> Json:
        """Reports an unrecorded connection to the recorder if it leads to a model outside the agent."""
        if not (server.host.isprintable() and leads_to_model(server.host, path)):
            return {}
        if is_loopback(server.host) and await self._proxy.processes.listener(server) is not ServerOwner.FOREIGN:
            return {}
        return await self._recorder.gate.note_unmetered(token, server.host[:ADDRESS_CHARACTERS_MAX], server.port)

    async def note_unrecorded(
        self,
        server: Origin,
        headers: Mapping[str, str],
        path: str = "",
        *,
        is_upgrade: bool = False,
        is_unreadable: bool = False,
    ) -> None:
        """Journals a connection that passes. It ``is_unreadable`` if it would be recorded but for its TLS."""
        if leads_to_model(server.host, path) and not self._client.direct:
            await self._note_model(server, headers, path, is_upgrade=is_upgrade)
        if (command := await self._own_command()) is not None:
            await command.note_unrecorded(server.host, server.port)
        is_guarded = (
            self._client.is_proven or (is_unreadable and self._proxy.private)
        ) and not self._client.direct
        if is_guarded and await self._client.listener(server) not in OWN_SERVERS:
            await self._guard(server, command)
        elif not (command or self._client.direct or self._client.function) and self._recorder.runs_of(""):
            env = {} if "dhp-run" in headers else (await self._client.program()).env
            token = _token_in(headers, env)
            is_sidecar = is_loopback(server.host) and server.port == self._proxy.config.control_port
            if is_sidecar:
                return
            listener, address, answer = (
                await self._client.listener(server),
                authority(server.host, server.port),
                {},
            )
            if not token:
                if listener not in OWN_SERVERS:
                    await self._note_passed(address)
            elif listener is ServerOwner.AGENT:
                answer = await self._note_own_server(token, server, is_plain=bool(path) and not is_upgrade)
            elif listener not in OWN_SERVERS:
                answer = await self._recorder.gate.note_connection(token, address)
            if "refused" in answer:
                raise Refusal(409, "call_refused", answer["refused"])

    async def _note_passed(self, address: str) -> None:
        """Notes a connection that names no run. Without the hook, it counts in each round that sends on it."""
        recorder, earlier = self._recorder, self._connection.before_copy
        recorder.attribution.note_passed(address)
        noted: list[tuple[str, int]] = []

        async def note() -> None:
            if earlier is not None:
                await earlier()
            rounds = [(run.token, run.uses.round) for run in recorder.runs_of("")]
            if rounds != noted and recorder.gate.system.replaces_hook:
                noted[:] = rounds
                await recorder.gate.note_connection("", address)

        await note()
        self._connection.before_copy = note

    async def _note_own_server(self, token: str, server: Origin, *, is_plain: bool) -> Json:
        """Journals a call to one of the agent's processes. It ``is_plain`` if the proxy reads it as HTTP."""
        is_followed = is_plain and self._recorder.attribution.active(token) and await self._calls_itself(server)
        if not is_followed:
            self._proxy.unprotected.note(server, "the server is one of the agent's own processes")
        facts, address = [Fact.FOLLOWED] if is_followed else [], authority(server.host, server.port)
        return await self._recorder.gate.note_own_server(token, address, *facts, may_store=False)

    async def _calls_itself(self, server: Origin) -> bool:
        """Whether the caller serves A2A at that port. Only there is its hook known to take a request's run."""
        side, port = self._proxy.side, self._recorder.link.port
        if server.port != port:
            return False
        return await self.process_id() in await side.ask_or(set[int](), workers.holders, side.tree, port)

    async def _note_model(
        self, server: Origin, headers: Mapping[str, str], path: str, *, is_upgrade: bool
    ) -> None:
        env = {} if "dhp-run" in headers else (await self._client.program()).env
        if answer := await self.note_unmetered(_token_in(headers, env), server, path):
            # With 426, clients that can do so fall back from a WebSocket to HTTP.
            raise Refusal(426 if is_upgrade else 409, "max_usd", answer["refused"])
        if CODING_AGENT in env:
            self._connection.before_copy = partial(self._note_later_use, env[CODING_AGENT], server, path)
        elif DIRECTORY in env and COMMAND not in env:  # an engine that has started outside a task
            self._connection.before_copy = partial(self._note_later_use, "", server, path)
            await self._connection.before_copy()

    async def _note_later_use(self, token: str, server: Origin, path: str) -> None:
        """An engine may keep its connection to a model from task to task."""
        for run in self._recorder.runs_of(token):
            if not run.uses.unmetered:
                await self.note_unmetered(run.token, server, path)

    def _is_functions_browser(self, token: str, env: Mapping[str, str]) -> bool:
        """Whether a running function has started Playwright's browser, and no page was opened outside one."""
        is_own = "PW_LANG_NAME" in env and token in self._recorder.attribution.functions
        return is_own and not any(run.uses.has_opened_page for run in self._recorder.runs_of(""))

    async def _guard(self, server: Origin, command: CommandSession | None) -> None:
        """Journals or refuses the connection of a program that lacks the proxy's password or its CA.

        A browser keeps its tunnels open from task to task, so that is repeated whenever the runs have changed,
        or one has begun a round.
        """
        program, address = await self._client.program(), authority(server.host, server.port)
        token = self._client.function or (command.token if command else _token_in({}, program.env))
        checked: object = None

        async def check() -> None:
            nonlocal checked
            is_shared = command.may_serve_others if command else RUN not in program.env
            is_shared = is_shared and not self._is_functions_browser(token, program.env)
            state = is_shared, [(run.token, run.is_wanted, run.uses.round) for run in self._recorder.runs_of("")]
            if state != checked:
                is_in_step = bool(command and command.call and not is_shared)
                answer = await self._recorder.gate.note_unreadable(
                    token, address, is_shared=is_shared, is_in_step=is_in_step
                )
                if answer:
                    text = f"the connection of {program.name!r} to {address} is refused: {answer['refused']}"
                    self._proxy.unprotected.log(text)
                    raise ConnectionRefusedError(text)
                checked = state

        await check()
        self._connection.before_copy = check
        if self._client.is_proven and self._routes.records(server) and not self._proxy.config.offline:
            self._proxy.unprotected.note(server, f"{program.name!r} does not take the proxy's password")


def _token_in(headers: Mapping[str, str], env: Mapping[str, str]) -> str:
    return headers.get("dhp-run") or env.get(CODING_AGENT) or env.get(RUN, "").partition(".")[0]
