"""Session leases in a cluster: their renewal with the voters, and each voter's lease table."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from bridge.consensus import session as rules
from bridge.consensus.lease import LEASE_MARGIN_MS, LEASE_TTL_MS, Evidence
from bridge.consensus.session import Renewal, SessionTable
from bridge.consensus.voterset import Voters, all_voters, has_majority
from sidecar.base.errors import PeerUnavailable, StoreError
from sidecar.base.ports import RemoteVoter, VoterKeyValue
from sidecar.base.records import RenewalResult, Session, SessionCard, SessionRow, new_session
from sidecar.base.util.background import cancel_all, spawn

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# This host's table of sessions: their leases, their cards and which of them have ended.
#
# ``bridge.consensus.session`` has the lease rules that the local voter enforces. Each session's card is kept
# alongside, for routing and takeover. Ages use this host's monotonic clock and count from receipt. A session that
# a peer merely reports never counts as renewed at the local voter.
#
# Silence does not age a session in two cases: while an idle sidecar holds a subscription here, and while this host
# is a non-voter that a voter notifies of every departure.


RETENTION_MS = 3_600_000
"""How long ended sessions stay listed, as takeover evidence and for operators."""

SESSIONS_MAX = 1_000


@dataclass(slots=True)
class _KnownSession:
    card: SessionCard
    last_seen_ms: int
    fenced: bool = False
    released: bool = False
    refused: bool = False


class LeaseTable:
    """The sessions that this host knows, including its own. Single event loop; only ``blocks`` is thread-safe.

    Args:
        now_ms: this host's monotonic clock, in milliseconds.
        ttl_ms: how long a renewal lasts.
        margin_ms: safety margin that the voter adds to the TTL and the owner subtracts.
        refused_is_dead: treat a refused connection as proof that the session has ended (``lease.may_claim``).
    """

    def __init__(
        self,
        now_ms: Callable[[], int],
        ttl_ms: int = LEASE_TTL_MS,
        margin_ms: int = LEASE_MARGIN_MS,
        *,
        refused_is_dead: bool = False,
    ) -> None:
        self.now_ms, self.ttl_ms, self.margin_ms = now_ms, ttl_ms, margin_ms
        self._rules = SessionTable(now_ms(), ttl_ms, margin_ms, refused_is_dead=refused_is_dead)
        self._refused_is_dead = refused_is_dead
        self._sessions: dict[str, _KnownSession] = {}
        self._newest: dict[str, SessionCard] = {}
        self._listeners: list[Callable[[], None]] = []
        self._change_listeners: list[Callable[[], None]] = []
        self._listening: Counter[str] = Counter()
        self._frozen_at_ms: int | None = None

    def record_renewal(self, renewal: Renewal, card: SessionCard) -> bool:
        """Records a lease renewal and returns whether the local voter accepts it."""
        now = self.now_ms()
        accepted = self._rules.record_renewal(renewal, now)
        if accepted:
            self._store_card(card, now)
        return accepted

    def record_release(self, renewal: Renewal) -> None:
        """Records that a session has released its lease."""
        self._rules.record_release(renewal, self.now_ms())
        self._mark_released(renewal.session)

    def blocks(self, holder: str, candidate: str) -> bool:
        """Returns whether the lease of session ``holder`` blocks a claim by ``candidate``."""
        known = self._sessions.get(holder)
        evidence = Evidence.REFUSED if known is not None and known.refused else None
        return self._rules.blocks(holder, candidate, self.now_ms(), evidence)

    def record_refused_connection(self, session: str) -> None:
        """Records a refused connection to a session's address, which ends the session if ``refused_is_dead``."""
        known = self._sessions.get(session)
        if known is not None and self._refused_is_dead and not known.refused:
            known.refused = True
            self._notify_end()

    def record_peer_report(self, card: SessionCard, age_ms: int, *, released: bool = False) -> None:
        """Records a session that a peer reports. This does not renew its lease at the local voter."""
        known = self._sessions.get(card.session)
        at = self.now_ms() - age_ms
        if known is None or known.last_seen_ms < at:
            self._store_card(card, at)
        elif age_ms >= self.ttl_ms + self.margin_ms:
            # A delayed earlier reply made the session look younger, and its expiry is reported only once.
            known.last_seen_ms = at
        if released:
            self._mark_released(card.session)

    def _mark_released(self, session: str) -> None:
        known = self._sessions.get(session)
        if known is not None and not known.released:
            known.released = True
            self._notify_end()

    @contextmanager
    def listening(self, session: str) -> Iterator[None]:
        """Marks a session as subscribed to this host's notifications, so that it need not renew while idle."""
        self._listening[session] += 1
        try:
            yield
        finally:
            known = self._sessions.get(session)
            if known is not None and self._is_exempt_from_renewal(known):
                known.last_seen_ms = self.now_ms()
            self._listening[session] -= 1
            self._listening += Counter()  # drops zero counts

    def freeze_ages(self, *, frozen: bool) -> None:
        """Freezes session ages while a voter pushes changes (``frozen``); otherwise lets them grow again."""
        self._frozen_at_ms = self.now_ms() if frozen else None

    def on_session_change(self, listener: Callable[[], None]) -> None:
        """Registers a callback for when a session appears, changes its card or is known to have ended."""
        self._change_listeners.append(listener)

    def on_end(self, listener: Callable[[], None]) -> None:
        """Registers a callback for when a session is known to have ended before its lease expires."""
        self._listeners.append(listener)

    def rows(self) -> list[SessionRow]:
        """Returns all known sessions, sorted by name and incarnation."""
        known = sorted(self._sessions.values(), key=lambda each: (each.card.name, each.card.incarnation))
        return [_row(each, self._silent_ms(each)) for each in known]

    def _is_exempt_from_renewal(self, known: _KnownSession) -> bool:
        return known.card.idle and self._listening[known.card.session] > 0

    def _silent_ms(self, known: _KnownSession) -> int:
        if self._is_exempt_from_renewal(known):
            return 0
        now = self.now_ms() if self._frozen_at_ms is None else self._frozen_at_ms
        return max(0, now - known.last_seen_ms)

    def _store_card(self, card: SessionCard, at_ms: int) -> None:
        known = self._sessions.get(card.session)
        if known is None:
            self._sessions[card.session] = _KnownSession(card, at_ms)
            self._supersede_older(card)
            self._forget()
            self._notify_change()
        else:
            before = replace(known.card, idle=card.idle)  # ``idle`` concerns only the session and its voters
            known.refused = known.refused and at_ms <= known.last_seen_ms
            known.card, known.last_seen_ms = card, max(known.last_seen_ms, at_ms)
            if card != before:
                self._notify_change()

    def _supersede_older(self, card: SessionCard) -> None:
        newest = self._newest.get(card.name)
        if newest is None or newest.incarnation < card.incarnation:
            self._newest[card.name] = card
            superseded = newest
        else:
            superseded = card if newest.incarnation > card.incarnation else None
        if superseded is not None and (known := self._sessions.get(superseded.session)) is not None:
            known.fenced = True
            self._notify_end()

    def _forget(self) -> None:
        """Evicts old sessions, so that memory does not grow with every restart of a member."""
        retained = [each for each in self._sessions.values() if self._silent_ms(each) <= RETENTION_MS]
        retained = sorted(retained, key=self._silent_ms)[:SESSIONS_MAX]
        if len(retained) < len(self._sessions):
            self._sessions = {each.card.session: each for each in retained}
            self._newest = {name: card for name, card in self._newest.items() if card.session in self._sessions}

    def _notify_end(self) -> None:
        for listener in self._listeners:
            listener()
        self._notify_change()

    def _notify_change(self) -> None:
        for listener in self._change_listeners:
            listener()


def _row(known: _KnownSession, silent_ms: int) -> SessionRow:
    card = known.card
    return SessionRow(
        card.session, card.name, card.incarnation, card.group, card.role, card.url, card.peer_url, card.ready,
        card.draining, card.capacity, silent_ms, True, False, known.fenced, known.released,
        known.refused,
    )  # fmt: skip


# -----------------------------------------------------------------------------------------------------------------
# Session leases in a cluster, with the interface of ``store.sqlite.sessions``.
#
# One session covers all handoffs of the process. It is renewed at every known voter, including the local one, and
# ``bridge.consensus.session.OwnSession`` decides how long each accepted renewal counts. An idle sidecar need not
# renew at voters where it holds a subscription (``LeaseTable.listening``). The incarnation number is stored
# locally before it is announced, so it is never reused.


Rows = list[SessionRow]

INCARNATION, INCARNATION_OF = "incarnation", "incarnation_of"
RELEASE_S = 1.0
REVALIDATE_TIMEOUT_S, REVALIDATE_LEASES = 0.5, 1 / 6
"""How long a caller that finds the lease lapsed waits for slow voters: the longer of the two.

It must stay well below the time for which a restarted host has priority for its tasks.
"""

IDLE_AFTER_MS = 5_000
"""Delay before a session may become idle, since a recent owner is likely to own a handoff again soon."""


class ClusterSessions:
    """Implements ``ports.Leases`` and ``replication.context.SessionLease`` over a set of voters.

    Args:
        table: this host's session table.
        voters: known voters by id, updated as peers are met.
        sets: returns the voter sets whose majorities keep the session alive; empty before a member list exists.
        key_value: the local store.
        peer_url: returns the URL at which other sidecars reach this one; "" while it is unknown.
        missing: describes the unreachable peers, for error messages.

    Attributes:
        card: this sidecar's current session card.
        owns: returns whether this sidecar owns or is claiming a handoff. Always true on a voter, so it always
            renews.
        dead_after_ms: a session that has been silent for this long counts as dead.
        listens: ids of the voters at which this sidecar holds a subscription.
    """

    def __init__(
        self,
        table: LeaseTable,
        voters: Mapping[str, RemoteVoter],
        sets: Callable[[], Sequence[Voters]],
        key_value: VoterKeyValue,
        *,
        peer_url: Callable[[], str] = str,
        missing: Callable[[], str] = str,
    ) -> None:
        self._missing, self._peer_url = missing, peer_url
        self._table, self._voters, self._sets, self._key_value = table, voters, sets, key_value
        self._own = rules.OwnSession("", table.ttl_ms, table.margin_ms)
        self._renewal = rules.Renewal("", 0, "")
        self.card = SessionCard("", "", 0)
        self._released = self._superseded = False
        self._renew_tasks: dict[str, asyncio.Task[None]] = {}
        self._accepted_by: set[str] = set()
        self._refused_by: set[str] = set()
        self._changed = asyncio.Event()
        self._contact: list[Callable[[str], None]] = []
        self.owns: Callable[[], bool] = lambda: True
        self.dead_after_ms = table.ttl_ms + table.margin_ms
        self.listens: Collection[str] = ()
        self._woken_ms = table.now_ms()
        self._voters_with_card: set[str] = set()

    @property
    def own(self) -> Session:
        """This process's session, once it is registered."""
        return Session(self._renewal.session, self._renewal.member, self._renewal.incarnation)

    # --- store.sessions.Sessions ------------------------------------------------------------------------------

    async def register(self, name: str, *, group: str = "", role: str = "", url: str = "") -> Session:
        """Starts a session with an incarnation number above all earlier ones.

        Raises:
            StoreError: the number could not be stored.
        """
        stored = await self._key_value.get_value(INCARNATION)
        stored_voter = await self._key_value.get_value(INCARNATION_OF)
        if stored_voter is not None and stored_voter != self._key_value.voter_id:
            stored = None  # it came from the store that this one was copied from, and may be old
        # A new store has no number, but peers may remember earlier incarnations. Wall-clock milliseconds exceed
        # those, even one that has only just started.
        incarnation = int(stored) + 1 if stored else int(time.time() * 1000)
        await self._key_value.put_value(INCARNATION, str(incarnation))
        if stored_voter != self._key_value.voter_id:
            await self._key_value.put_value(INCARNATION_OF, self._key_value.voter_id)
        session = new_session()
        self._renewal = rules.Renewal(name, incarnation, session)
        self._own = rules.OwnSession(session, self._table.ttl_ms, self._table.margin_ms)
        self.card = SessionCard(
            name, session, incarnation, group=group, role=role, url=url, peer_url=self._peer_url()
        )
        self._released = self._superseded = False
        self._renew_everywhere()
        return Session(session, name, incarnation)

    async def renew(
        self, session: Session, *, ready: bool = True, draining: bool = False, capacity: int = 0,
        group: str | None = None,
    ) -> RenewalResult:  # fmt: skip
        """Renews the lease at every voter and returns once a majority has accepted or refused.

        Raises:
            PeerUnavailable: there was no majority either way. The lease's state is unknown, not lost.
        """
        if self._superseded or self._released or session.session != self._renewal.session:
            return RenewalResult.FENCED
        group = self.card.group if group is None else group
        idle = not self.owns() and self._table.now_ms() - self._woken_ms >= IDLE_AFTER_MS
        self._publish_card(
            replace(
                self.card, ready=ready, draining=draining, capacity=capacity, group=group,
                peer_url=self._peer_url(), idle=idle,
            )
        )  # fmt: skip
        self._accepted_by = self._voters_with_card.intersection(self.listens) if idle else set()
        self._refused_by = set()
        self._renew_everywhere()
        await self._answers(self._is_decided, self._table.ttl_ms / 4000)
        sets = self._sets()
        if has_majority(sets, [*self._accepted_by]):
            return RenewalResult.RENEWED
        if has_majority(sets, [*self._refused_by]):
            self._superseded = True
            return RenewalResult.FENCED
        raise PeerUnavailable(self._too_few(sets))

    async def list(self) -> list[SessionRow]:
        """Returns all sessions, including ended ones."""
        return self.all_sessions()

    def all_sessions(self) -> Rows:
        """Returns all sessions, including ended ones; the synchronous form of ``list``."""
        own_session = self._renewal.session
        rows = [row for row in self._table.rows() if row.session != own_session]
        if own_session:
            rows.append(_row(_KnownSession(self.card, 0, self._superseded, self._released), 0))
        return rows

    def is_alive(self, row: SessionRow) -> bool:
        """Returns whether a session has neither ended nor been silent for longer than a lease."""
        return row.evidence is None and row.age_ms < self.dead_after_ms

    def live_sessions(self) -> Rows:
        """Returns the sessions that are alive."""
        return [row for row in self.all_sessions() if self.is_alive(row)]

    def on_death(self, listener: Callable[[], None]) -> None:
        """Registers a callback for when another session is known to have ended."""
        self._table.on_end(listener)

    async def release(self, session: Session) -> None:
        """Releases the lease at all voters, so that other sidecars can take over at once."""
        if session.session != self._renewal.session:
            return
        self._released = True
        pending = [each.release(self._renewal) for each in list(self._voters.values())]
        with suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_S):
                await asyncio.gather(*pending, return_exceptions=True)

    async def close(self) -> None:
        """Stops renewing. A session that was not released looks as if its process had died."""
        self._released = True
        await cancel_all(self._renew_tasks.values())

    # --- SessionLease -----------------------------------------------------------------------------------------

    def may_write(self, sets: Sequence[Voters]) -> bool:
        """Returns whether the lease is valid for handoffs with these voter sets."""
        return not self._has_ended and self._own.may_write(sets, self._table.now_ms())

    async def ensure_valid(self, sets: Sequence[Voters]) -> bool:
        """Returns whether the lease is valid for these voter sets, first trying to renew a lapsed lease.

        It returns as soon as too few voters are left to answer, so only slow voters cause a wait.
        """
        deadline_ms = self._table.now_ms() + max(
            REVALIDATE_TIMEOUT_S * 1000, REVALIDATE_LEASES * self._table.ttl_ms
        )
        for _ in range(2):  # a renewal that was already in flight may be too old to count
            if self._has_ended or self.may_write(sets):
                break
            self.wake()
            for voter, remote in list(self._voters.items()):
                self._renew_at(voter, remote)
            left_s = (deadline_ms - self._table.now_ms()) / 1000
            await self._answers(lambda: self.may_write(sets) or not self._may_be_confirmed(sets), left_s)
        return self.may_write(sets)

    def may_act(self, sets: Sequence[Voters], proven_ms: Mapping[str, int]) -> bool:
        """Returns whether a handoff's owner may start effects and trust reads, given these voters and proofs."""
        return not self._has_ended and self._own.may_act(sets, proven_ms, self._table.now_ms())

    def on_contact(self, listener: Callable[[str], None]) -> None:
        """Registers a callback for when a voter confirms the lease for the first time or after a lapse."""
        self._contact.append(listener)

    def wake(self) -> None:
        """Ends the session's idle state and renews at all voters, because it is about to own a handoff."""
        self._woken_ms = self._table.now_ms()
        if self.card.idle:
            self._publish_card(replace(self.card, idle=False))
            self._renew_everywhere()

    def on_voter_connected(self, voter: str) -> None:
        """Renews the lease immediately at a voter that has just connected."""
        self._voters_with_card.discard(voter)
        if not self._has_ended and self._renewal.session and voter in self._voters:
            self._renew_at(voter, self._voters[voter])

    # --- renewals ---------------------------------------------------------------------------------------------

    @property
    def _has_ended(self) -> bool:
        return self._released or self._superseded

    def _too_few(self, sets: Sequence[Voters]) -> str:
        voters = all_voters(sets)
        confirmed = sum(voter in self._accepted_by for voter in voters)
        reason = self._missing() or "the other members are connected but did not answer in time"
        return f"{confirmed} of {len(voters)} members confirmed the lease, a majority is needed: {reason}"

    async def _answers(self, enough: Callable[[], bool], within_s: float) -> None:
        """Waits for pending renewals until ``enough`` is true, none is left, or the timeout expires."""
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self._renew_tasks and not enough():
                    self._changed.clear()
                    await self._changed.wait()

    def _may_be_confirmed(self, sets: Sequence[Voters]) -> bool:
        confirmed = [voter for voter in all_voters(sets) if self.may_write(((voter,),))]
        return has_majority(sets, [*confirmed, *self._renew_tasks])

    def _is_decided(self) -> bool:
        sets = self._sets()
        return has_majority(sets, [*self._accepted_by]) or has_majority(sets, [*self._refused_by])

    def _publish_card(self, card: SessionCard) -> None:
        if card != self.card:
            self.card, self._accepted_by, self._voters_with_card = card, set(), set()

    def _renew_everywhere(self) -> None:
        for voter, remote in list(self._voters.items()):
            if voter not in self._accepted_by:
                self._renew_at(voter, remote)

    def _renew_at(self, voter: str, remote: RemoteVoter) -> None:
        if voter not in self._renew_tasks:  # at most one renewal in flight per voter
            pending = spawn(self._renew_at_voter(voter, remote))
            self._renew_tasks[voter] = pending
            pending.add_done_callback(lambda _: self._on_renewal_done(voter))

    def _on_renewal_done(self, voter: str) -> None:
        self._renew_tasks.pop(voter, None)
        self._changed.set()

    async def _renew_at_voter(self, voter: str, remote: RemoteVoter) -> None:
        sent_ms, card = self._table.now_ms(), self.card
        try:
            accepted = await remote.renew(self._renewal, card)
        except StoreError as error:
            log.debug("voter %s has not answered a renewal: %s", voter, error)
            return
        if not accepted:
            self._refused_by.add(voter)
            return
        self._accepted_by.add(voter)
        if card == self.card:
            self._voters_with_card.add(voter)
        if self._own.record_answer(voter, sent_ms, self._table.now_ms()):
            for listener in self._contact:
                listener(voter)
