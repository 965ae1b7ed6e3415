"""Calls to the agent with the client's credentials, even when the client is not connected.

An agent may authenticate every request, including status reads and requests after a takeover. The headers of the
client's newest request are therefore stored in the journal, encrypted, for any owner to use. An operator can turn
this off (``agent.keep_credentials``) or give the sidecar its own credentials (``agent.authorization_file``).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from pathlib import Path

from bridge.a2a.dialect import EXTENSIONS_HEADER
from bridge.a2a.resume import unary_message
from bridge.handoff import Handoff
from sidecar.errors import AgentBusy, SecretUnreadable
from sidecar.ports import AgentRun
from sidecar.records import Json
from sidecar.responses import QUERY
from sidecar.runtime.node import Node
from sidecar.runtime.owned import OwnedJournal
from sidecar.runtime.requests import Ask, Request
from sidecar.runtime.responses import TaskResponses

log = logging.getLogger(__name__)

BUSY_LOOK_S = 0.2

HEADERS = "headers"
"""The entry field that holds a request's encrypted headers."""

_OF_EVERY_CLIENT = frozenset({"user-agent", "a2a-extensions", "x-a2a-extensions"})
"""Headers that do not identify the caller. If a request has no others, nothing is stored."""


def kept(node: Node, headers: Mapping[str, str]) -> Json:
    """Returns the entry field with a request's encrypted headers, or {} if none need storing.

    Args:
        node: the sidecar's shared state.
        headers: the request's end-to-end headers.
    """
    if not node.config.agent.keep_credentials or headers.keys() <= _OF_EVERY_CLIENT:
        return {}
    return {HEADERS: node.courier.seal({**headers})}


class KeptHeaders:
    """Reads the client's headers back from a handoff's journal.

    Args:
        node: the sidecar's shared state.
        handoff: the fold of the journal.
    """

    def __init__(self, node: Node, handoff: Handoff) -> None:
        self._node, self._handoff = node, handoff
        self._read: dict[str, Mapping[str, str]] = {"": {}}

    def headers(self, only: Json | None = None) -> Mapping[str, str]:
        """Returns the client's newest stored headers, or those of the entry body ``only`` if it is given."""
        handoff = self._handoff
        bodies = (only,) if only else (handoff.cancel or {}, *reversed(handoff.inputs), handoff.dispatched)
        sealed = next((each[HEADERS] for each in bodies if each.get(HEADERS)), "")
        extensions = ", ".join(handoff.dispatched.get("extensions") or ())
        said = {**({EXTENSIONS_HEADER.lower(): extensions} if extensions else {}), **self._unsealed(sealed)}
        if not only and (query := self._unsealed(handoff.dispatched.get(HEADERS, "")).get(QUERY)):
            said.setdefault(QUERY, query)  # the query may select the agent, and a cancel need not repeat it
        agent = self._node.config.agent
        own = "" if only and agent.keep_credentials else agent.authorization_file
        if own and "authorization" not in said and (text := _authorization(Path(own))):
            said["authorization"] = text
        return said

    def _unsealed(self, sealed: str) -> Mapping[str, str]:
        if sealed not in self._read:
            try:
                self._read[sealed] = self._node.courier.unseal(sealed)
            except SecretUnreadable as error:
                told = "task %s: calling the agent without the client's credentials: %s"
                log.warning(told, self._handoff.task_id, error, extra={"task": self._handoff.task_id})
                self._read[sealed] = {}
        return self._read[sealed]


class OnBehalf(KeptHeaders):
    """Calls the agent for one handoff, with its client's credentials.

    Args:
        node: the sidecar's shared state.
        journal: the handoff's journal, owned by this session.
        tenant: the task's tenant.
    """

    def __init__(self, node: Node, journal: OwnedJournal, tenant: str) -> None:
        super().__init__(node, journal.handoff)
        self._tenant = tenant
        self._responses = TaskResponses(node, journal)
        self._busy_until = 0.0

    async def start(self, params: Json, request: Request, *, begun: bool = True) -> AgentRun:
        """Sends a message to the agent.

        Args:
            params: the message's parameters.
            request: the request that they were built from.
            begun: an agent has accepted the task's first message.
        """
        # A message that no agent has accepted yet goes out with its own headers only. Otherwise any caller could
        # get in with another caller's credentials.
        later = request.ask is Ask.FOLLOW and (request.position or request.unasked)
        new = request.input if later else None if begun else self._handoff.dispatched
        position = request.position or (None if begun else 0)
        headers = self._responses.for_message(
            request.headers or self.headers(new), position, new_run=request.ask is not Ask.FOLLOW
        )
        dispatched = self._handoff.dispatched
        source = request.input if request.ask is Ask.FOLLOW else dispatched["intent"]["inputs"]
        unary = unary_message(params, source) if dispatched.get("unary") else None
        return await self._node.link.start(params, headers, unary)

    async def subscribe(self, agent_task: str) -> AgentRun:
        """Subscribes to an existing run."""
        return await self._node.link.subscribe(agent_task, self._about_task(), tenant=self._tenant)

    async def get(self, agent_task: str) -> Json | None:
        """Returns the agent's Task, or None if it has none with that id. Raises the link's errors.

        After ``AgentBusy`` the next call first waits for as long as the agent asked, unless the agent goes away.
        """
        link, now = self._node.link, self._node.clock.monotonic
        while link.ready and (left := self._busy_until - now()) > 0:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(min(left, BUSY_LOOK_S))
        try:
            return await link.get(agent_task, self._about_task(), tenant=self._tenant)
        except AgentBusy as busy:
            self._busy_until = now() + busy.retry_after_s
            raise

    async def cancel(self, agent_task: str) -> Json | None:
        """Cancels a run. Returns None if it is unknown or not cancelable. Raises the link's errors."""
        metadata = (self._handoff.cancel or {}).get("metadata")
        return await self._node.link.cancel(agent_task, self._about_task(), tenant=self._tenant, metadata=metadata)

    def _about_task(self) -> Mapping[str, str]:
        return self._responses.for_task(self.headers())


def _authorization(path: Path) -> str:
    """Reads the token file. It is read on every use, because tokens rotate while the process runs."""
    try:
        return path.read_text(encoding="utf-8").strip()
    except (OSError, UnicodeDecodeError) as error:
        log.warning("agent.authorization_file cannot be read: %s", error)
        return ""
