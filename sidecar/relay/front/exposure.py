"""The guard that keeps an agent without authentication from being exposed beyond loopback by accident.

With ``auth.mode=agent`` the sidecar is only as safe as its agent. So it serves the network only while the agent is
known to refuse a request without credentials. The card is no evidence: it may declare what nothing enforces.

A container must listen beyond loopback even to serve its own host. So the sidecar of an agent in another container
is *confined* instead: it serves its host, and the containers that could call the agent directly.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from hashlib import sha256
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from sidecar.base.config import AUTHENTICATE, Config
from sidecar.base.errors import ConfigError, StoreError
from sidecar.base.net.hosts import host_check
from sidecar.base.ports import KeyValue
from sidecar.base.system.links import host_addresses
from sidecar.base.system.sockets import Address
from sidecar.base.util.background import wait_for_event
from sidecar.relay.front.asgi import Scope, client_address
from sidecar.relay.front.errors import forbidden, unavailable

log = logging.getLogger(__name__)

RETRY_S, RECHECK_S = 0.25, 10.0
_OPEN = "the agent serves callers without credentials"
_UNKNOWN = "the agent has not yet shown that it refuses callers without credentials"
_PROTECTED, _EXPOSED, _CONFINED = "yes", "no", "confined"  # as stored


class Attached(NamedTuple):
    """What the guard needs to know to confine a sidecar.

    Attributes:
        is_apart: returns whether the agent has a network namespace of its own.
        subnets: returns those from which it can be called directly, or None while it is down.
        needs_certificates: returns whether its group requires client certificates, and the sidecar does not.
    """

    is_apart: Callable[[], bool]
    subnets: Callable[[], Awaitable[list[str] | None]]
    needs_certificates: Callable[[], bool]


class ExposureGuard:
    """Checks at the start, and from then on, that the agent authenticates callers.

    Args:
        config: the listen address and the agent.
        refuses_anonymous: asks the agent; returns None if there is no clear answer.
        store: remembers the result, so that callers can read after a restart while the agent is down.
        attached: None if the agent does not attach.
    """

    def __init__(
        self,
        config: Config,
        refuses_anonymous: Callable[[], Awaitable[bool | None]],
        store: KeyValue,
        attached: Attached | None = None,
    ) -> None:
        self._config, self._refuses_anonymous, self._store = config, refuses_anonymous, store
        agent = config.agent.url or config.program
        self._name = "authenticates " + sha256(f"{config.group} {agent}".encode()).hexdigest()[:16]
        self._changed = asyncio.Event()
        self._attached, self._state = attached, ""
        self._accepts_host = host_check([config.public_url, *config.allowed_hosts.replace(",", " ").split()])
        self._host_addresses: set[str] = set()
        self._subnets: list[str] | None = None

    @property
    def problem(self) -> str:
        """Why no caller is served now, or ""."""
        if self._state == _CONFINED and self._attached and self._attached.needs_certificates():
            return _UNKNOWN
        return {"": _UNKNOWN, _EXPOSED: _OPEN}.get(self._state, "")

    def check(self, scope: Scope) -> None:
        """Raises ``RpcError`` unless a request may be served."""
        if self.problem:
            raise unavailable("The sidecar serves no callers now; its /readyz says why")
        if self._state != _CONFINED:
            return
        hosts = (value for name, value in scope["headers"] if name == b"host")
        if self._accepts_host is not None and not all(map(self._accepts_host, hosts)):
            raise forbidden(
                "the sidecar does not answer to the name in the Host header: add it to --allowed-hosts"
            )
        if (caller := Address(client_address(scope)).plain().host) in self._host_addresses:
            return
        if self._subnets is None:
            raise unavailable("The sidecar serves only its own host until its agent has started")
        if not (caller and any(ip_address(caller) in ip_network(subnet) for subnet in self._subnets)):
            raise forbidden(
                f"the sidecar serves only its host and the containers that can call its agent, and not {caller}; "
                "to serve others, give it an --auth-mode"
            )

    def agent_changed(self) -> None:
        """Causes a check at once."""
        self._changed.set()

    async def run_forever(self) -> None:
        """Keeps ``problem`` current until cancelled.

        Raises:
            ConfigError: the agent's first answer shows that it does not authenticate, or it never gave one.
        """
        # A gateway's agents run elsewhere, and may be started much later. A launched one may take its time.
        waits_forever = self._config.gateway or self._config.has_keeper
        deadline = float("inf") if waits_forever else time.monotonic() + self._config.agent.start_timeout_s
        while True:
            self._changed.clear()
            state = await self._find_state()
            if not self._state and (state == _EXPOSED or (not state and time.monotonic() > deadline)):
                reason = _OPEN if state else f"{_UNKNOWN} (is it running?)"
                raise ConfigError(
                    f"host {self._config.host} is reachable from other machines and {reason}", AUTHENTICATE
                )
            if state == _CONFINED and self._attached is not None:
                self._host_addresses = host_addresses()
                if (subnets := await self._attached.subnets()) is not None:
                    self._subnets = subnets
            if state:
                await self._record(state)
            await wait_for_event(self._changed, RECHECK_S if state else RETRY_S)

    async def _find_state(self) -> str:
        """Returns the state that the agent's answer proves, or else the last known one, or ""."""
        refuses = await self._refuses_anonymous()
        is_apart = self._attached is not None and self._attached.is_apart()
        if is_apart and (self._config.has_local_clients or refuses is False):
            return _CONFINED
        if refuses is not None:
            return _PROTECTED if refuses else _EXPOSED
        known = self._state or await self._stored()
        if is_apart:
            return known if known == _PROTECTED else _CONFINED
        return known if self._state or known == _PROTECTED or (known == _CONFINED and self._attached) else ""

    async def _record(self, state: str) -> None:
        if state == _EXPOSED and not self.problem:
            log.error("%s now, so all callers are refused; %s", _OPEN, AUTHENTICATE)
        self._state = state
        if await self._stored() != state:
            with suppress(StoreError):  # the next check tries again
                await self._store.put_value(self._name, state)

    async def _stored(self) -> str:
        with suppress(StoreError):
            return await self._store.get_value(self._name) or ""
        return ""
