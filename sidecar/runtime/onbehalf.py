"""Asking the agent on behalf of a task's client, also when that client is not there.

An agent may want to know with every request who asks: with the first one, when it is asked how the task stands,
and after a takeover. What the client's newest request said of that is kept in the task's journal, encrypted, so
that whoever drives the task can say it too. An operator may have nothing kept, or give the sidecar credentials.

This file must not know what is asked, nor when. The failures it prevents: a task that fails after a takeover, or
behind a gateway, because its agent is asked by nobody in particular; and a token that can be read in a journal.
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
"""Names what a journal's entry keeps of its request."""

_OF_EVERY_CLIENT = frozenset({"user-agent", "a2a-extensions", "x-a2a-extensions"})
"""Say nothing of who asks: where there is no more, nothing is kept."""


def kept(node: Node, headers: Mapping[str, str]) -> Json:
    """What the entry of a request keeps of its headers, encrypted; nothing where they tell nothing.

    Args:
        node: what this sidecar holds in common.
        headers: end-to-end headers of the request.
    """
    if not node.config.agent.keep_credentials or headers.keys() <= _OF_EVERY_CLIENT:
        return {}
    return {HEADERS: node.courier.seal({**headers})}


class KeptHeaders:
    """Reads the client's headers back from a handoff's journal.

    Args:
        node: what this sidecar holds in common.
        handoff: the fold of its journal.
    """

    def __init__(self, node: Node, handoff: Handoff) -> None:
        self._node, self._handoff = node, handoff
        self._read: dict[str, Mapping[str, str]] = {"": {}}

    def headers(self, only: Json | None = None) -> Mapping[str, str]:
        """What is said of the client while it is not there; by the entry with the body ``only``, if given."""
        handoff = self._handoff
        bodies = (only,) if only else (handoff.cancel or {}, *reversed(handoff.inputs), handoff.dispatched)
        sealed = next((each[HEADERS] for each in bodies if each.get(HEADERS)), "")
        extensions = ", ".join(handoff.dispatched.get("extensions") or ())
        said = {**({EXTENSIONS_HEADER.lower(): extensions} if extensions else {}), **self._unsealed(sealed)}
        if not only and (query := self._unsealed(handoff.dispatched.get(HEADERS, "")).get(QUERY)):
            said.setdefault(QUERY, query)  # it may select the agent, and a cancel need not repeat it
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
                told = "task %s: its agent is asked without its client's credentials: %s"
                log.warning(told, self._handoff.task_id, error, extra={"task": self._handoff.task_id})
                self._read[sealed] = {}
        return self._read[sealed]


class OnBehalf(KeptHeaders):
    """The agent, as one handoff's owner asks it.

    Args:
        node: what this sidecar holds in common.
        journal: the handoff's journal, owned by this session.
        tenant: that the task belongs to.
    """

    def __init__(self, node: Node, journal: OwnedJournal, tenant: str) -> None:
        super().__init__(node, journal.handoff)
        self._tenant = tenant
        self._responses = TaskResponses(node, journal)
        self._busy_until = 0.0

    async def start(self, params: Json, request: Request, *, begun: bool = True) -> AgentRun:
        """Send a message.

        Args:
            params: of the message.
            request: that it is made of.
            begun: an agent has taken the task's first message.
        """
        # What no agent is known to have taken speaks for itself: else anybody could get in by others' credentials.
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
        """Follow a run that is there."""
        return await self._node.link.subscribe(agent_task, self._about_task(), tenant=self._tenant)

    async def get(self, agent_task: str) -> Json | None:
        """The agent's Task, None where it has none of that id. Errors as the link's.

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
        """Have a run stopped; None where there is none, or it cannot be. Errors as the link's."""
        metadata = (self._handoff.cancel or {}).get("metadata")
        return await self._node.link.cancel(agent_task, self._about_task(), tenant=self._tenant, metadata=metadata)

    def _about_task(self) -> Mapping[str, str]:
        return self._responses.for_task(self.headers())


def _authorization(path: Path) -> str:
    """Read at each use: such tokens are replaced while a process runs."""
    try:
        return path.read_text(encoding="utf-8").strip()
    except (OSError, UnicodeDecodeError) as error:
        log.warning("agent.authorization_file cannot be read: %s", error)
        return ""
