"""This process's session and its view of the other sidecars' sessions."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence

from bridge.consensus.lease import Lease, may_write, renewed
from sidecar.base.ports import Leases
from sidecar.base.records import SessionRow
from sidecar.base.util.background import wait_for_event
from sidecar.runtime.environment import Environment

RECENT_S = 0.5

POLL_CACHE_S = 0.05
"""How long the tasks that wait for an agent share one list of the sessions."""


class OwnLease:
    """This process's session, and whether it may still own tasks.

    Attributes:
        name: the sidecar's name; only the newest session of a name is valid.
        session: this process's boot nonce, 32 hex digits; part of every fence.
        group: the name shared by agents that can continue each other's tasks.
        presumed_group: the group from the agent's last card, if its only tasks are those that this process has
            accepted during the agent's start. The agent gets them even if it has another name by then.
        term: the period that the last renewal covers.
        is_stopping: the sidecar is shutting down.
        agent_is_stopping: its attached agent is, and another may follow.
        superseded: a newer sidecar of this name has started; this one owns nothing and only serves reads.
        claims_possible_until: the monotonic time until which a claim from the last lapse may still commit.
    """

    def __init__(self, env: Environment, session: str) -> None:
        config, self._clock = env.config, env.clock
        self.name, self.session, self.group = config.name, session, config.group
        self.presumed_group = ""
        self.term = Lease(session, self.now_ms(), config.lease.ttl_ms, config.lease.margin_ms)
        self.is_stopping = self.agent_is_stopping = self.superseded = False
        self.claims_possible_until = 0.0
        self._renewed = asyncio.Event()

    @property
    def draining(self) -> bool:
        """Whether the sidecar starts no new work, because it or its agent is shutting down."""
        return self.is_stopping or self.agent_is_stopping

    @property
    def lapsed(self) -> bool:
        """Whether the lease has run out, so that another sidecar may have taken over."""
        return not may_write(self.term, self.now_ms())

    def extend(self, sent_ms: int) -> None:
        """Applies a successful renewal that was sent at this time."""
        self.term = renewed(self.term, sent_ms)
        self._renewed.set()
        self._renewed.clear()

    async def next_renewal(self, timeout_s: float) -> None:
        """Waits until the next successful renewal, or for so long."""
        await wait_for_event(self._renewed, timeout_s)

    def now_ms(self) -> int:
        """Returns the monotonic time in the unit of leases."""
        return int(self._clock.monotonic() * 1000)


class PeerDirectory:
    """The sessions of the sidecars that use the store. A method that reads them raises ``StoreError``.

    Attributes:
        known: the sessions at the last read; possibly stale, so use them only as a hint.
    """

    def __init__(self, env: Environment, lease: OwnLease, leases: Leases) -> None:
        self._env, self._lease, self._leases = env, lease, leases
        self.known: Sequence[SessionRow] = ()
        self._known_at = float("-inf")
        self._polling = asyncio.Lock()
        self._judges_from, self._lost_at = 0.0, float("-inf")
        self._live: set[str] | None = None

    async def refresh(self) -> Sequence[SessionRow]:
        """Reads all sessions from the store, including ended ones."""
        rows = self.known = await self._leases.list()
        self._known_at, live = self._env.clock.monotonic(), {row.session for row in self.alive(rows)}
        if self._live is None:
            has_lost = any(row.boot > 1 or row.session not in live for row in rows)
        else:
            has_lost = not self._live <= live
        self._live, self._lost_at = live, self._known_at if has_lost else self._lost_at
        return rows

    def is_alive(self, session: str) -> bool:
        """Returns whether a session is this one, or was alive at the last read."""
        return session == self._lease.session or session in (self._live or ())

    async def has_lost_session(self, within_s: float) -> bool:
        """Returns whether this sidecar has lately learned that another, or its own predecessor, has ended."""
        if self._live is None:
            await self.refresh()
        return self._env.clock.monotonic() - self._lost_at < within_s

    async def recent(self) -> Sequence[SessionRow]:
        """Like ``refresh``, but reuses a read from the last ``RECENT_S``."""
        return self.known if self._env.clock.monotonic() - self._known_at < RECENT_S else await self.refresh()

    async def live_sessions(self) -> list[SessionRow]:
        """Reads the sessions and returns the live ones."""
        return self.alive(await self.refresh())

    def alive(self, rows: Iterable[SessionRow]) -> list[SessionRow]:
        """Returns the sessions in ``rows`` that were renewed in time and have no evidence of death."""
        limit_ms = self._env.config.dead_after_s * 1000
        judging = self._env.clock.monotonic() >= self._judges_from
        return [row for row in rows if row.evidence is None and (row.age_ms < limit_ms or not judging)]

    def available(self, rows: Iterable[SessionRow]) -> list[SessionRow]:
        """Returns the live sessions in ``rows`` that are in this group, have a ready agent and accept work."""
        group = self._lease.group
        return [row for row in self.alive(rows) if row.ready and not row.draining and row.group == group]

    @property
    def was_cut_off(self) -> bool:
        """Whether this sidecar's own lease has just lapsed. The others' silence then says nothing about them."""
        return self._lease.lapsed or self._env.clock.monotonic() < self._lease.claims_possible_until

    def note_own_renewal_failed(self) -> None:
        """Gives silent sessions one more lease period: this sidecar cannot tell their death from an outage."""
        self._judges_from = self._env.clock.monotonic() + self._env.config.dead_after_s

    async def others_ready(self) -> bool:
        """Returns whether another sidecar of this group is available."""
        return not self._env.config.observes and self._has_other(await self.refresh())

    async def poll_others_ready(self) -> bool:
        """Like ``others_ready``, for callers that ask in a loop. Only the answer "no" may come from the cache."""
        if self._env.config.observes:
            return False
        async with self._polling:
            if self._env.clock.monotonic() - self._known_at >= POLL_CACHE_S:
                await self.refresh()
        return self._has_other(self.known) and await self.others_ready()

    def _has_other(self, rows: Iterable[SessionRow]) -> bool:
        return any(row.session != self._lease.session for row in self.available(rows))
