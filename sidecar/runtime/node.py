"""The shared state of one sidecar process: its session, store, agent link and event hub.

``main`` creates one ``Node`` and passes it to the parts of the runtime, so that none of them needs a global.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from bridge.a2a.stored import ReadPolicy
from bridge.envelope import beginning_known
from bridge.handoff import Handoff
from sidecar.config import Config
from sidecar.ports import AgentLink, Clock, Observer, Store
from sidecar.posting import Courier
from sidecar.records import SessionRow
from sidecar.runtime.bindings import Bindings
from sidecar.runtime.hub import Hub
from sidecar.runtime.reach import reached_as


@dataclass(slots=True)
class Node:
    """The shared state of one sidecar process.

    Attributes:
        config: the settings.
        name: the sidecar's name; only the newest session of a name is valid.
        session: this process's boot nonce, 32 hex digits; part of every fence.
        store: holds journals, view rows and sessions.
        link: the connection to the local agent.
        hub: distributes committed events to followers.
        clock: wall time and monotonic time.
        observer: records metrics.
        courier: posts events to webhooks and encrypts secrets.
        group: the name shared by agents that can continue each other's tasks.
        draining: the sidecar is shutting down and starts no new work.
        superseded: a newer sidecar of this name has started; this one owns nothing and only serves reads.
        judges_from: the monotonic time from which silent sessions count as dead again; see ``living``.
        kick: set it to trigger a supervisor sweep.
        bindings: the agents' ids for tasks.
        sessions: the sessions at the last sweep; possibly stale, so use them only as a hint.
        task_reads: decides whether the agent's stored Task is read at the end of a turn.
    """

    config: Config
    name: str
    session: str
    store: Store
    link: AgentLink
    hub: Hub
    clock: Clock
    observer: Observer
    courier: Courier
    group: str = ""
    draining: bool = False
    superseded: bool = False
    judges_from: float = 0.0
    kick: asyncio.Event = field(default_factory=asyncio.Event)
    bindings: Bindings = field(default_factory=Bindings)
    sessions: Sequence[SessionRow] = ()
    task_reads: ReadPolicy = field(default_factory=ReadPolicy)

    @property
    def endpoint(self) -> str:
        """The agent's address as recorded in journals. Sidecars with the same endpoint can reach the same run.

        Without peers, all sidecars of the store are on one host, so the address needs no host qualifier.
        """
        endpoint = self.link.endpoint
        return reached_as(endpoint, self.clock.boot) if self.config.peer_urls else endpoint

    @property
    def observes(self) -> bool:
        """Whether the sidecar is in observe mode: it journals, but never takes over, hands over or reruns."""
        return self.config.mode == "observe"

    def may_repeat(self, handoff: Handoff) -> bool:
        """Returns whether a task may be rerun: its first message is known and this is not observe mode."""
        return beginning_known(handoff.dispatched) and not self.observes

    @property
    def patience_s(self) -> float:
        """How long a session may be silent before it counts as dead."""
        return (self.config.lease.ttl_ms + self.config.lease.margin_ms) / 1000

    async def living(self) -> list[SessionRow]:
        """Returns the live sessions: those renewed in time and with no evidence of death.

        A sidecar whose own renewal failed cannot tell a dead session from a store outage. After such a failure,
        the other sessions get one lease period to renew before they count as dead.
        """
        return self.alive(await self.store.sessions.list())

    def alive(self, rows: Iterable[SessionRow]) -> list[SessionRow]:
        """Returns the sessions in ``rows`` that count as alive; see ``living``."""
        limit = self.patience_s * 1000
        judging = self.clock.monotonic() >= self.judges_from
        return [row for row in rows if row.evidence is None and (row.age_ms < limit or not judging)]

    async def others_ready(self) -> bool:
        """Returns whether another sidecar of this group has a ready agent and accepts work."""
        return not self.observes and any(
            row.ready and not row.draining and row.group == self.group and row.session != self.session
            for row in await self.living()
        )
