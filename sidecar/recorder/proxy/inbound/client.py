"""The client at the other end of one connection to the proxy, and how it would have reached its server alone.

A client with the hook reports its settings (``handshake``). Those of another program are read from the proxy's
credentials, and from the program's arguments and variables.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping

from sidecar.base.config.options import is_loopback
from sidecar.base.system.sockets import Ends
from sidecar.host.agent_side.processes import Program
from sidecar.recorder.proxy.inbound.handshake import ChangedSettings, decode
from sidecar.recorder.proxy.inbound.processes import AgentProcesses, ServerOwner
from sidecar.recorder.proxy.messages import FUNCTION_TOKEN
from sidecar.recorder.proxy.outbound.dialer import Dialer, UserProxy
from sidecar.recorder.proxy.outbound.trust import Trust
from sidecar.recorder.proxy.routes import Origin, Refusal
from sidecar.recorder.proxy.startup.credentials import SERVER_USER, ProxyCredentials
from sidecar.recorder.proxy.startup.environment import (
    ADDED_CAS,
    GIT_CA_DIRECTORY,
    GIT_CA_FILE,
    proxy_userinfo,
    users_value,
)

_CA_VARIABLES = {"curl": "CURL_CA_BUNDLE", "aws": "AWS_CA_BUNDLE"}
"""By the first word of a program's name. Any other program reads ``SSL_CERT_FILE``."""
_ADDS_CAS = ("bun", "claude", "node")
_BROWSERS = re.compile(r"chrom|headless_shell|msedge|brave|electron|firefox", re.IGNORECASE)
"""They read no variable for their CAs, even if a driver gives them the proxy's password."""
_OWN_CAS = re.compile(r"--(cacert|pinnedpubkey|ca-certificate|ca-bundle|cert|cafile)(=|\Z)")
_UNVERIFIED = {"curl": r"--insecure|-[sSfLviIgN]*k[sSfLviIgN]*", "wget": "--no-check-certificate"}


class Client:
    """One connection's client.

    Args:
        ends: its address and the proxy's.
        dialer: the sidecar's own.
        credentials: the proxy's.
        processes: None unless the agent has a keeper.
        default_cas: see ``environment.default_cas``.

    Attributes:
        dialer: connects as the client would.
        admitted: it has shown the proxy's secret.
        is_proven: it has shown no secret, but is one of the agent's processes. Its calls only pass through.
        direct: it is an MCP server over stdio, whose calls are part of a tool call that is recorded.
        function: the token of the ``@recorded`` function that has started it, or "".
        own_cas: it was given other CAs or a pin, so it would refuse the proxy's certificate.
        jvm: the way that its JVM has announced for the current request, if it has.
    """

    def __init__(
        self,
        ends: Ends,
        dialer: Dialer,
        credentials: ProxyCredentials,
        processes: AgentProcesses | None,
        default_cas: Mapping[str, str],
    ) -> None:
        self._ends = ends
        self._credentials, self._processes, self._default_cas = credentials, processes, default_cas
        self.dialer, self.function = dialer, ""
        self.admitted = self.is_proven = self.direct = self.own_cas = False
        self.jvm: Dialer | None = None
        self._program: Program | None = None
        self._listeners: dict[int, ServerOwner] = {}

    def identify(self, authorization: str) -> None:
        """Reads a ``Proxy-Authorization`` header.

        Raises:
            Refusal: the settings that follow the secret are malformed.
        """
        user, settings = self._credentials.user_of(authorization)
        self.admitted, self.direct = bool(user), user == SERVER_USER
        self.jvm, self.is_proven = None, False
        self.function = user if FUNCTION_TOKEN.fullmatch(user) else ""
        if settings:
            changed = decode(settings, ChangedSettings)
            proxy = UserProxy.parse(changed.proxy) if changed.proxy else None
            no_proxy = self.dialer.no_proxy if changed.no_proxy is None else changed.no_proxy
            self.dialer = self.dialer.through(proxy, no_proxy=no_proxy, loopback=False)
            self.own_cas = changed.own_cas

    async def prove(self, server: Origin) -> None:
        """Sets ``is_proven`` for a client that does not send the secret, and takes its settings from its process.

        Raises:
            Refusal: its settings cannot be read, so it may have a proxy that the sidecar would bypass.
        """
        settings = await self._processes.settings(self._ends, server.url) if self._processes else None
        if settings is None or settings.awaits_challenge:  # after the challenge, its calls are recorded
            return
        self._program = (await self.program())._replace(env=settings.env)
        if not settings.env:
            raise Refusal(
                403, "proxy_secret_required",
                f"{self._program.name!r} sends no password to the proxy, and its variables cannot be read; "
                "give it its proxy, or none, in its own options",
            )  # fmt: skip
        userinfo = proxy_userinfo(settings.env, server.scheme, self._credentials.secret)
        self.identify(base64.b64encode(userinfo.encode(errors="replace")).decode())
        self.admitted, self.is_proven = False, True

    async def program(self) -> Program:
        """Returns the client's process, or an empty one if it is not among the agent's."""
        if self._program is None:
            found = await self._processes.client(self._ends) if self._processes else None
            self._program = found or Program("", [], {})
        return self._program

    async def program_dialer(self, server: Origin) -> Dialer:
        """Returns the dialer with the settings of the client's process, for a program without the hook."""
        if self.jvm is not None or self._processes is None:
            return self.jvm or self.dialer
        program, scheme = await self.program(), server.scheme
        proxy, dialer = self.dialer.proxies.get(scheme), self.dialer
        # curl ignores HTTP_PROXY in upper case, so only the other spelling leads loopback through that proxy.
        loopback = scheme == "https" or bool(users_value(program.env, "http_proxy"))
        # A shell may have set one of these, and the program has preferred ours in another.
        names = ("HTTPS_PROXY",) * (scheme == "https") + ("all_proxy", "ALL_PROXY") * (proxy is None)
        if url := next((url for each in names if self._is_users(url := program.env.get(each, ""))), ""):
            proxy, loopback = UserProxy.parse(url), True
        if scheme == "https" and not self.is_proven:
            is_git = program.name.startswith("git-")
            dialer = dialer.trusting(
                await self._trust_of_git(program, server) if is_git else self._trust_of(program)
            )
        return dialer.through(proxy, no_proxy=dialer.no_proxy, loopback=loopback)

    def _is_users(self, url: str) -> bool:
        return bool(url) and self._credentials.secret not in url

    async def _trust_of_git(self, program: Program, server: Origin) -> Trust | None:
        """Like ``_trust_of``. git trusts both a file and a directory, and git-lfs only the first that it has."""
        settings = await self._processes.settings(self._ends, server.url) if self._processes else None
        if settings is None:
            return None
        file, directory = (program.env.get(each, "") for each in (GIT_CA_FILE, GIT_CA_DIRECTORY))
        if program.name == "git-lfs" and settings.ca_file is not None:
            directory = ""
        ours = str(self._credentials.agent_directory)
        self.own_cas = settings.is_pinned or not (file.startswith(ours) or directory.startswith(ours))
        paths = [self._default_cas[GIT_CA_FILE]] if settings.ca_file is None else []
        texts = [settings.ca_file]
        if settings.ca_directory is None or users_value(program.env, GIT_CA_DIRECTORY):
            paths += [directory] if directory else []
        else:
            texts.append(settings.ca_directory)
        return Trust(tuple(paths), tuple(each.encode() for each in texts if each), partial_chain=True)

    def _trust_of(self, program: Program) -> Trust:
        """Returns how a program verifies servers, and sets ``own_cas``."""
        name = re.split(r"\W", program.name)[0]
        if name in _UNVERIFIED and any(re.fullmatch(_UNVERIFIED[name], each) for each in program.arguments):
            return Trust(verify=False)
        variable = _CA_VARIABLES.get(name, "SSL_CERT_FILE")
        # These hold the user's CAs, and ours. The hook makes new ones if the agent changes a variable.
        files = (*filter(None, map(program.env.get, (variable, *[ADDED_CAS] * (name in _ADDS_CAS)))),)
        given = (*files, *filter(None, [program.env.get("SSL_CERT_FILE")]))
        self.own_cas |= any(not each.startswith(str(self._credentials.agent_directory)) for each in given)
        self.own_cas |= any(map(_OWN_CAS.match, program.arguments)) or bool(_BROWSERS.match(name))
        return Trust(files or (self._default_cas[variable],), partial_chain=True)

    def forwarding(self, server: Origin, named: Origin, authorization: str) -> Dialer:
        """Returns the way for a request that names its whole address, on a connection of the hook to ``server``.

        Such a request is meant for a proxy: the client's own, or else that server.
        """
        proxy = self.dialer.proxy_for(server) or UserProxy.parse(server.url)
        if authorization:
            others = (each for each in proxy.headers if each[0].lower() != b"proxy-authorization")
            proxy = proxy._replace(headers=(*others, (b"Proxy-Authorization", authorization.encode("latin-1"))))
        return self.dialer.through(proxy._replace(forwards_tls=named.scheme == "https"))

    async def listener(self, origin: Origin, *, is_open: bool = False) -> ServerOwner:
        """Returns whose server an address is; see ``AgentProcesses.listener``."""
        if self._processes is None or not is_loopback(origin.host):
            return ServerOwner.FOREIGN
        found = self._listeners.get(origin.port)
        if found is None or (is_open and found is ServerOwner.FOREIGN):
            found = await self._processes.listener(origin, self._ends, is_open=is_open)
            self._listeners[origin.port] = found
        return found
