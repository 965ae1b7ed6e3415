"""The proxy's loopback port, its routes, and the variables that lead an agent to it."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Mapping
from dataclasses import replace

from bridge.admission import DEVICES
from bridge.calls.identity.keys import COMMANDS
from sidecar.base.config import Config
from sidecar.base.config.options import is_loopback
from sidecar.base.errors import ConfigError
from sidecar.base.net.server import bind
from sidecar.base.util.unix_sockets import listen_at
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.shells import interpreter
from sidecar.recorder.proxy import channel
from sidecar.recorder.proxy.commands.service import Commands
from sidecar.recorder.proxy.inbound import handshake
from sidecar.recorder.proxy.inbound.addresses import Addresses
from sidecar.recorder.proxy.inbound.processes import AgentProcesses, ServerOwner
from sidecar.recorder.proxy.inbound.tunnels import Tunnels, UnprotectedWarnings
from sidecar.recorder.proxy.outbound.dialer import Dialer
from sidecar.recorder.proxy.routes import Origin, Routes
from sidecar.recorder.proxy.startup import environment, jvm
from sidecar.recorder.proxy.startup.credentials import ProxyCredentials
from sidecar.recorder.proxy.startup.setup import COMMANDS_SOCKET, Place, Setup, Terms, prepare


class ProxyPort:
    """The proxy's port, and the environment that leads an agent to it.

    If the agent has a keeper, the proxy is private: it records every host, and serves only clients
    that have its secret.

    Attributes:
        processes: those of such an agent.
        may_serve: until it is set, clients wait. An agent that has outlived the last sidecar may have a lost run.
        commands: the agent's, if they are recorded.
        readings_path: where such an agent finds the ``Channel``, or "".
        has_named_functions: a Python hook has looked for the functions of ``record.functions``.

    Raises:
        ConfigError: the port, the CA's files or the user's own proxy cannot be used.
    """

    def __init__(self, config: Config, env: Mapping[str, str], side: AgentSideClient | None = None) -> None:
        self.config, self.private, user = config, config.has_keeper, config.agent_user
        self.side = side or AgentSideClient(user)
        attach = str(config.attach_path) if config.attaches else ""
        self.credentials = ProxyCredentials(config.record, env, private=self.private, user=user, attach=attach)
        self.processes, self.cas = AgentProcesses(self.side), handshake.UploadedCas()
        self.unprotected, self.may_serve = UnprotectedWarnings(), asyncio.Event()
        self.tunnels = Tunnels(self.credentials, self.unprotected, discovers=self.private)
        self._listener, self._stand_ins = _listen(config), None
        self.record = replace(config.record, port=self._listener.getsockname()[1])
        shared = config.attach_path if attach else self.credentials.directory
        if config.records(COMMANDS) and not config.observes:
            self._stand_ins = listen_at(shared / COMMANDS_SOCKET)
        self._readings = listen_at(shared / channel.SOCKET) if self.private else None
        self.readings_path = str(shared / channel.SOCKET) if self.private else ""
        if not attach:
            self.may_serve.set()
        self._set_routes(self._routes_for(env), Dialer(self.record.port))
        self.default_cas = environment.default_cas({})
        self.commands: Commands | None = None
        self.has_named_functions = False

    @property
    def summary(self) -> str:
        """One line that lists the recorded routes and hosts."""
        listed = [*self.routes.upstreams, *map(str, self.routes.hosts)]
        calls = "the calls that reach the proxy" if self.private else f"calls to {', '.join(listed)}"
        excepted = ", ".join(map(str, self.record.excepted_hosts()))
        return f"{calls}, except to {excepted}" if excepted else calls

    def agent_environment(self, env: Mapping[str, str]) -> dict[str, str]:
        """Returns the whole environment of an agent that the sidecar starts, given the user's.

        Raises:
            ConfigError: a file of CAs cannot be read or written, or the user's own proxy cannot be used.
        """
        directory, terms = self.credentials.directory, self._terms(env)
        place = Place(directory, directory, interpreter(self.side.user), self.config.command[0])
        return self._use(terms, prepare(terms, place, env))

    async def attach(self, place: Place, env: Mapping[str, str]) -> dict[str, str]:
        """Like ``agent_environment``, for the agent of a keeper that has just attached."""
        self.credentials.agent_directory, self.readings_path = place.files, str(place.shared / channel.SOCKET)
        terms = self._terms(env)
        # Its processes outlive the sidecar, and must use nothing unreported meanwhile.
        return self._use(terms, await self.side.ask(prepare, terms, place, env)) | {"DHP_PROXY_STRICT": "1"}

    def _terms(self, env: Mapping[str, str]) -> Terms:
        has_commands = self._stand_ins is not None
        return Terms(self.record, self._routes_for(env), self.credentials.grant, has_commands, self.config.offline)

    def _routes_for(self, env: Mapping[str, str]) -> Routes:
        config, record = self.config, self.record
        return Routes(
            record.upstreams(), [environment.EVERY_HOST] if self.private else record.recorded_hosts(), record.port,
            () if config.offline else environment.unrecorded_hosts(record, env, config.control_port),
            f"/{self.credentials.secret}" if self.private else "",
        )  # fmt: skip

    def _use(self, terms: Terms, setup: Setup) -> dict[str, str]:
        config, side, port = self.config, self.side, self.record.port
        dialer = Dialer(port, setup.ca_files, side.user, setup.proxies, side if config.attaches else None)
        self._set_routes(terms.routes, dialer)
        if any(each.url.scheme not in ("http", "https") for each in dialer.proxies.values()):
            hint = "set HTTP_PROXY and HTTPS_PROXY to an HTTP proxy, or without --attach give --no-record"
            raise ConfigError("the agent's calls cannot be recorded through a SOCKS proxy", hint)
        self.default_cas = setup.default_cas
        if setup.shells is not None:
            self.commands = Commands(config, setup.shells, port, side, setup.privileged)
        return setup.env

    def _set_routes(self, routes: Routes, dialer: Dialer) -> None:
        """Decides where the calls on new connections go."""
        if self.config.offline:
            dialer.proxies, dialer.permits = {}, self._is_agents_server
        self.routes, self.dialer, self.addresses = routes, dialer, Addresses(routes)
        self.jvms = jvm.Jvms(dialer)

    async def _is_agents_server(self, origin: Origin) -> bool:
        return is_loopback(origin.host) and await self.processes.listener(origin) is not ServerOwner.FOREIGN

    async def check_route(self, host: str, port: int) -> None:
        """Raises ``OSError`` if an attached agent's own network does not lead to a server."""
        await self.may_serve.wait()
        if self.dialer.router is not None:
            await self.dialer.router.check_route(host, port)

    def is_harmless(self, address: str) -> bool:
        """Returns whether ``HOST:PORT`` or a socket's path is the sidecar's, or for name lookups."""
        host, _, port = address.rpartition(":")
        if address.startswith(("/", "@")) or not port.isdecimal():
            return bool(re.fullmatch(DEVICES, address))
        return is_loopback(host.strip("[]")) and int(port) == self.config.control_port

    async def is_own(self, address: str) -> bool:
        """Returns whether ``HOST:PORT`` or a socket's path is that of one of the agent's processes."""
        host, _, port = address.rpartition(":")
        if address.startswith(("/", "@")) or not port.isdecimal():
            return await self.processes.serves_path(address)
        origin = Origin("http", host.strip("[]"), int(port))
        return is_loopback(origin.host) and await self.processes.listener(origin) is ServerOwner.AGENT


def _listen(config: Config) -> socket.socket:
    purpose = "the recording proxy (--record-port)"
    try:
        return bind("127.0.0.1", config.record.port, purpose)
    except ConfigError:
        if config.attaches or not config.has_keeper or "record.port" in config.explicit:
            raise
        return bind("127.0.0.1", 0, purpose)  # the agent learns the port from its environment
