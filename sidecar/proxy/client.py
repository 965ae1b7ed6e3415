"""The client at the other end of one connection to the proxy, and how it would have reached its server alone.

A client with the hook reports its settings (``handshake``). Those of another program are read from the proxy's
credentials, and from the program's arguments and variables.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from sidecar.config.options import is_loopback
from sidecar.proxy.credentials import SERVER_USER, ProxyCredentials
from sidecar.proxy.dialer import Dialer, UserProxy
from sidecar.proxy.environment import ADDED_CAS, HIDDEN, ca_files
from sidecar.proxy.handshake import ChangedSettings, decode
from sidecar.proxy.messages import FUNCTION_TOKEN
from sidecar.proxy.processes import AgentProcesses, Listener, Program
from sidecar.proxy.routes import Origin
from sidecar.proxy.trust import Trust

_CA_VARIABLES = {"curl": "CURL_CA_BUNDLE", "git": "GIT_SSL_CAINFO", "aws": "AWS_CA_BUNDLE"}
"""By the first word of a program's name. Any other program reads ``SSL_CERT_FILE``."""
_ADDS_CAS = ("bun", "claude", "node")
_OWN_CAS = re.compile(r"--(cacert|pinnedpubkey|ca-certificate|ca-bundle|cert|cafile)(=|\Z)")
_UNVERIFIED = {"curl": r"--insecure|-[sSfLviIgN]*k[a-zA-Z]*", "wget": "--no-check-certificate"}
_PROXY_VARIABLES = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")


class Client:
    """One connection's client.

    Args:
        port: the port from which it has connected.
        dialer: the sidecar's own.
        credentials: the proxy's.
        processes: None unless the sidecar has started the agent.
        env: the user's variables at the sidecar's start.

    Attributes:
        dialer: connects as the client would.
        admitted: it has shown the proxy's secret.
        direct: it is an MCP server over stdio, whose calls are part of a tool call that is recorded.
        function: the token of the ``@recorded`` function that has started it, or "".
        own_cas: it was given other CAs or a pin, so it would refuse the proxy's certificate.
    """

    def __init__(
        self,
        port: int,
        dialer: Dialer,
        credentials: ProxyCredentials,
        processes: AgentProcesses | None,
        env: Mapping[str, str],
    ) -> None:
        self._port, self._credentials, self._processes, self._env = port, credentials, processes, env
        self.dialer, self.function = dialer, ""
        self.admitted = self.direct = self.own_cas = False
        self._listeners: dict[int, Listener] = {}

    def identify(self, authorization: str) -> None:
        """Reads a ``Proxy-Authorization`` header.

        Raises:
            Refusal: the settings that follow the secret are malformed.
        """
        user, settings = self._credentials.user_of(authorization)
        self.admitted, self.direct = bool(user), user == SERVER_USER
        self.function = user if FUNCTION_TOKEN.fullmatch(user) else ""
        if settings:
            changed = decode(settings, ChangedSettings)
            self.own_cas = changed.own_cas
            if changed.proxy is not None:
                proxy = UserProxy.parse(changed.proxy) if changed.proxy else None
                self.dialer = self.dialer.through(proxy, exceptions=True, loopback=False)

    async def dialer_for(self, origin: Origin) -> Dialer:
        """Returns the way for a request that a program has sent to the proxy in place of the user's.

        curl ignores ``HTTP_PROXY`` in upper case, so only the other spelling leads loopback through that proxy.
        """
        proxy = self.dialer.proxies.get("http")
        if self._processes and proxy and origin.scheme == "http" and is_loopback(origin.host):
            with suppress(AttributeError, LookupError, TypeError, ValueError):
                program: Any = await self._processes.client(self._port)
                if json.loads(program.env[HIDDEN])["http_proxy"][1]:
                    return self.dialer.through(proxy, exceptions=True)
        return self.dialer

    async def inspect(self) -> None:
        """Takes the settings for HTTPS from the client's process."""
        if self._processes is None:
            return
        program = await self._processes.client(self._port) or Program("", [], {})
        name = re.split(r"\W", program.name)[0]
        variable = _CA_VARIABLES.get(name, "SSL_CERT_FILE")
        if name in _UNVERIFIED and any(re.fullmatch(_UNVERIFIED[name], each) for each in program.arguments):
            trust = Trust(verify=False)
        else:
            names = (variable, *([ADDED_CAS] if name in _ADDS_CAS else []))
            # These hold the user's CAs, and ours. The hook makes new ones if the agent changes a variable.
            files = [*filter(None, map(program.env.get, names))]
            ours, given = str(self._credentials.directory), map(program.env.get, (*names, "SSL_CERT_FILE"))
            self.own_cas |= any(not each.startswith(ours) for each in given if each)
            trust = Trust((*files,) or ca_files(variable, self._env), partial_chain=True)
            self.own_cas |= any(map(_OWN_CAS.match, program.arguments))
        # A shell may have set one of these, and the program has preferred ours in another.
        urls = (url for each in _PROXY_VARIABLES if (url := program.env.get(each)) and url != self._env.get(each))
        proxy = next((UserProxy.parse(each) for each in urls if self._credentials.secret not in each), None)
        proxy = proxy or self.dialer.proxies.get("https")
        self.dialer = self.dialer.trusting(trust).through(proxy, exceptions=True)

    def forwarding(self, server: Origin, named: Origin, authorization: str) -> Dialer:
        """Returns the way for a request that names its whole address, on a connection of the hook to ``server``.

        Such a request is meant for a proxy: the client's own, or else that server.
        """
        proxy = self.dialer.proxy_for(server) or UserProxy.parse(server.url)
        if authorization:
            others = (each for each in proxy.headers if each[0].lower() != b"proxy-authorization")
            proxy = proxy._replace(headers=(*others, (b"Proxy-Authorization", authorization.encode("latin-1"))))
        return self.dialer.through(proxy._replace(forwards_tls=named.scheme == "https"))

    async def listener(self, origin: Origin, *, is_open: bool = False) -> Listener:
        """Returns whose server an address is; see ``AgentProcesses.listener``."""
        if self._processes is None or not is_loopback(origin.host):
            return Listener.FOREIGN
        found = self._listeners.get(origin.port)
        if found is None or (is_open and found is Listener.FOREIGN):
            found = await self._processes.listener(origin.port, self._port, is_open=is_open)
            self._listeners[origin.port] = found
        return found
