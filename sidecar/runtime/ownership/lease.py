"""This sidecar's session: renewal of its lease, and draining at shutdown."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

from sidecar.base.errors import StoreError
from sidecar.base.ports import AgentLink, Leases
from sidecar.base.records import RenewalResult, Session, SessionRow
from sidecar.base.telemetry.context import LogThrottle
from sidecar.base.util.background import spawn, wait_for_event
from sidecar.runtime.environment import Environment
from sidecar.runtime.ownership.owner import Owner
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.scheduling.scheduler import RunScheduler
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Renewal of this sidecar's session, which covers all handoffs of the process.
#
# A failed renewal has an unknown outcome and is retried. The sidecar stops claiming only when the store confirms
# that a newer session has the same name. It then keeps serving reads and reports why it is not ready, so that two
# sidecars with one name do not fence each other for ever.


STILL_S = 1.0
"""A timer that fires this late is logged as a process stall."""

NOMINAL_CAPACITY = 1 << 30
"""The capacity of an idle sidecar. It limits nothing: gateways only compare what is left of it."""


def capacity_at(load: int) -> int:
    """Returns the capacity to publish for a number of runs.

    The load is rounded down to a power of two, because a cluster's non-voters are notified of every change.
    """
    return NOMINAL_CAPACITY - (1 << load.bit_length() >> 1)


def load_of(row: SessionRow) -> int:
    """Returns the load that a session published with its last renewal."""
    return NOMINAL_CAPACITY - row.capacity


class LeaseRenewer:
    """Keeps the session alive.

    Args:
        ownership: its handoffs are abandoned if the session is superseded.

    Attributes:
        problem: why the last renewal failed, or "" if it succeeded.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, link: AgentLink, scheduler: RunScheduler,
        leases: Leases, session: Session, ownership: OwnerRegistry,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers = env, lease, peers
        self._link, self._scheduler, self._leases = link, scheduler, leases
        self._session, self._ownership = session, ownership
        self.problem = ""
        self._wakeup = asyncio.Event()
        self._failure_log = LogThrottle(after_s=lease.term.ttl_ms / 2000)
        self._lapse_logged = self._lapse_counted = False
        self._tick: asyncio.TimerHandle | None = None

    def renew_now(self) -> None:
        """Triggers a renewal at once, to publish a change of state."""
        self._wakeup.set()

    async def run_forever(self) -> None:
        """Renews every quarter of the TTL until cancelled. A superseded sidecar only idles here."""
        pause = self._env.config.lease.ttl_ms / 4000
        self._expect(pause)
        try:
            while True:
                await self._renew_once(pause)
        finally:
            if self._tick is not None:
                self._tick.cancel()

    async def _renew_once(self, pause: float) -> None:
        due = self._env.clock.monotonic() + pause  # a slow renewal has used up part of the term that it gave
        try:
            if not self._lease.superseded:
                await self._renew()
        except Exception as error:
            self._on_failure(error)
            log.exception("renewing this sidecar's session lease failed; will retry")
        await wait_for_event(self._wakeup, max(pause / 10, due - self._env.clock.monotonic()))
        self._wakeup.clear()

    def _expect(self, pause: float) -> None:
        """Schedules a timer that detects a process stall by firing late."""
        due = self._env.clock.monotonic() + pause
        self._tick = asyncio.get_running_loop().call_later(pause, self._check_stall, due, pause)

    def _check_stall(self, due: float, pause: float) -> None:
        self._expect(pause)
        stalled_s = self._env.clock.monotonic() - due
        if stalled_s > STILL_S:
            log.warning(
                ("this process stood still for %.1f s: it was stopped, or its machine slept or was "
                "overloaded; other sidecars may have taken over its tasks"), stalled_s,
            )  # fmt: skip

    async def _renew(self) -> None:
        sent_ms = self._lease.now_ms()
        if self._lease.lapsed:
            if not self._lapse_counted:
                self._lapse_counted = True
                self._env.observer.count("lapses")
            # Other sidecars may have claimed this session's handoffs during the lapse, and a claim in flight can
            # still commit after the renewal that ends it.
            self._lease.claims_possible_until = (sent_ms + self._lease.term.ttl_ms) / 1000
        try:
            answer = await self._leases.renew(
                self._session,
                ready=self._link.ready and not self._env.config.observes,
                draining=self._lease.draining,
                capacity=capacity_at(self._scheduler.load),
                group=self._lease.group,
            )
            if answer is RenewalResult.RENEWED and sent_ms <= self._lease.claims_possible_until * 1000:
                await self._ownership.yield_claimed()
        except StoreError as error:
            self._on_failure(error)
            self._log_state(error)
            if self._lease.lapsed:
                await self._abandon_claimed()
            return
        self.problem = ""
        self._log_state(None)
        if answer is RenewalResult.RENEWED:
            self._lease.extend(sent_ms)
            self._lapse_counted = self._lease.lapsed  # the reply may be too late to end the lapse
            return
        self._lease.superseded = True
        log.critical(
            ("another sidecar named %r has started: this one no longer owns tasks and only serves reads; "
            "stop one of them or give it another --name"), self._lease.name,
        )  # fmt: skip
        for owner in list(self._ownership.owners.values()):
            owner.journal.abandon()

    def _log_state(self, error: StoreError | None) -> None:
        """Logs persistent renewal failures, a lapse, and recovery from either."""
        now = self._env.clock.monotonic()
        if error is None:
            lasted = self._failure_log.recovered(now)
            if lasted is not None or self._lapse_logged:
                log.info("the session is renewed again%s", "" if lasted is None else f", after {lasted:.1f} s")
            self._lapse_logged = False
            return
        failing = self._failure_log.failed(str(error), now)
        if failing is not None:
            log.warning("the session could not be renewed for %.1f s; still retrying: %s", failing, error)
        if self._lease.lapsed and not self._lapse_logged:
            self._lapse_logged = True
            log.warning(
                "the session has lapsed: until it is renewed, other sidecars may take over this sidecar's "
                "tasks, and its reads may be stale"
            )

    async def _abandon_claimed(self) -> None:
        """Abandons handoffs that another session has claimed. Reads may work even when renewals fail."""
        with suppress(StoreError):  # safe to skip: writes wait or are refused meanwhile
            await self._ownership.yield_claimed()

    def _on_failure(self, error: Exception) -> None:
        self.problem = str(error) or type(error).__name__
        self._peers.note_own_renewal_failed()
        self._env.observer.count("renewal_failures")


# -----------------------------------------------------------------------------------------------------------------
# Graceful shutdown: stop starting work, hand over running tasks, and let open responses finish.


DRAIN_POLL_S = 0.05
LAST_RESPONSES_S = 1.0
LAST_HANDOVERS_S = 1.0
LAST_CALLS_SHARE = 0.2
"""The share at the end of ``drain_s`` in which a run sends no new call. An effect that is cut needs a review."""
HURRIED_S = 4.0


class Drainer:
    """Ends this sidecar's work in good order."""

    def __init__(
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, link: AgentLink, ownership: OwnerRegistry,
        renewer: LeaseRenewer,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._link = env, lease, peers, link
        self._ownership, self._renewer = ownership, renewer
        self._handovers: dict[Owner, asyncio.Task[None]] = {}
        self._last_calls_at = math.inf

    def hurry(self) -> None:
        """Lets runs send new calls for only ``HURRIED_S`` more. An engine's usual limit for a stop is 10 s."""
        self._last_calls_at = min(self._last_calls_at, self._env.clock.monotonic() + HURRIED_S)

    async def drain(self, responses: Callable[[], int]) -> None:
        """Hands tasks over as soon as a standby is ready, and keeps serving open responses meanwhile.

        A run keeps going here, for at most ``drain_s``, if there is no standby or a handover would repeat its
        work. The next sidecar claims the rest and reattaches to the runs that are still alive.

        Args:
            responses: returns the number of open responses.
        """
        self._lease.is_stopping = True
        await self._drain(responses)
        if responses():
            log.warning("the drain has ended: cutting off %d open responses to clients", responses())

    @asynccontextmanager
    async def agent_drained(self) -> AsyncIterator[None]:
        """Drains for an agent that stops alone. The sidecar takes work again after the block."""
        self._lease.agent_is_stopping = True
        try:
            await self._drain(lambda: 0)
            yield
        finally:
            self._lease.agent_is_stopping = False
            self._renewer.renew_now()

    async def _drain(self, responses: Callable[[], int]) -> None:
        self._renewer.renew_now()
        if self._lease.is_stopping and self._lease.agent_is_stopping and self._env.agent_side.namespace:
            self.hurry()  # two containers that stop at once mean that their engine does
        limit_s = self._env.config.drain_s
        last_calls_at = self._env.clock.monotonic() + limit_s * (1 - LAST_CALLS_SHARE)
        if await _poll_while(lambda: self._drain_step(responses, last_calls_at), limit_s):
            with suppress(TimeoutError):
                async with asyncio.timeout(LAST_RESPONSES_S):  # only responses of ended tasks can still finish
                    while responses():  # noqa: ASYNC110 - they end by themselves
                        await asyncio.sleep(DRAIN_POLL_S)
        elif unfinished := sum(each.must_finish_here for each in self._ownership.owners.values()):
            log.warning("%d run(s) with unrecorded work have not finished in time; raise drain_s", unfinished)
            # A handover cancels them, so that they do not go on beside their re-runs.
            await _poll_while(lambda: self._drain_step(lambda: 0, math.inf, is_overdue=True), LAST_HANDOVERS_S)

    async def _drain_step(
        self, responses: Callable[[], int], last_calls_at: float, *, is_overdue: bool = False
    ) -> bool:
        """Hands over tasks if a standby is ready, or they would be cut. Returns whether to wait on."""
        if self._lease.superseded:
            return responses() > 0
        try:
            has_standby = await self._peers.others_ready()
        except StoreError as error:
            log.warning("handing over tasks failed; will retry: %s", error)
            return True
        self._handovers = {owner: each for owner, each in self._handovers.items() if not each.done()}
        owners = [each for each in self._ownership.owners.values() if not each.journal.lost.is_set()]
        is_late = self._env.is_supervised and self._env.clock.monotonic() > min(last_calls_at, self._last_calls_at)
        for owner in owners:
            if not has_standby or owner.must_finish_here:
                owner.note_stopping()
            is_cut_soon = is_late and owner.working and not owner.must_finish_here
            if (has_standby or is_cut_soon) and owner not in self._handovers:
                self._handovers[owner] = spawn(owner.drain(is_overdue=is_overdue))
        if self._handovers:
            return True
        # A gateway's responses go on when a sidecar is ready again. A namesake may have started during the read.
        if has_standby or self._env.config.gateway or self._lease.superseded:
            return responses() > 0
        return (
            not is_overdue and self._link.ready and any(each.working or each.must_finish_here for each in owners)
        )


async def _poll_while(step: Callable[[], Awaitable[bool]], limit_s: float) -> bool:
    """Repeats a step until it returns False. Returns whether that happened in time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            while await step():  # noqa: ASYNC110 - it polls the store
                await asyncio.sleep(DRAIN_POLL_S)
            return True
    return False
