"""The guard that keeps an agent without authentication from being exposed beyond loopback by accident.

With ``auth.mode=agent`` the sidecar is only as safe as its agent. So it serves the network only while the agent is
known to refuse a request without credentials. The card is no evidence: it may declare what nothing enforces.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from hashlib import sha256

from sidecar.base.config import AUTHENTICATE, Config
from sidecar.base.errors import ConfigError, StoreError
from sidecar.base.ports import KeyValue
from sidecar.base.util.background import wait_for_event

log = logging.getLogger(__name__)

RETRY_S, RECHECK_S = 0.25, 10.0
_OPEN = "the agent serves callers without credentials"
_UNKNOWN = "the agent has not yet shown that it refuses callers without credentials"


class ExposureGuard:
    """Checks at the start, and from then on, that the agent authenticates callers.

    Args:
        config: the listen address and the agent.
        refuses_anonymous: asks the agent; returns None if there is no clear answer.
        store: remembers the result, so that callers can read after a restart while the agent is down.

    Attributes:
        problem: why no caller is served now, or "".
    """

    def __init__(
        self, config: Config, refuses_anonymous: Callable[[], Awaitable[bool | None]], store: KeyValue
    ) -> None:
        self._config, self._refuses_anonymous, self._store = config, refuses_anonymous, store
        agent = config.agent.url or config.program
        self._name = "authenticates " + sha256(f"{config.group} {agent}".encode()).hexdigest()[:16]
        self._changed = asyncio.Event()
        self.problem = _UNKNOWN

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
            refuses = await self._refuses_anonymous()
            if refuses is None and self.problem == _UNKNOWN and await self._was_protected():
                self.problem = ""
            if self.problem == _UNKNOWN and (
                refuses is False or (refuses is None and time.monotonic() > deadline)
            ):
                reason = _OPEN if refuses is False else f"{_UNKNOWN} (is it running?)"
                raise ConfigError(
                    f"host {self._config.host} is reachable from other machines and {reason}", AUTHENTICATE
                )
            if refuses is not None:
                await self._record_protection(refuses=refuses)
            await wait_for_event(self._changed, RETRY_S if self.problem == _UNKNOWN else RECHECK_S)

    async def _record_protection(self, *, refuses: bool) -> None:
        if not refuses and not self.problem:
            log.error("%s now, so all callers are refused; %s", _OPEN, AUTHENTICATE)
        self.problem = "" if refuses else _OPEN
        if await self._was_protected() != refuses:
            with suppress(StoreError):  # the next check tries again
                await self._store.put_value(self._name, "yes" if refuses else "no")

    async def _was_protected(self) -> bool:
        try:
            return await self._store.get_value(self._name) == "yes"
        except StoreError:
            return False
