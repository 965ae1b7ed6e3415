"""This host's table of sessions: their leases, their cards and which of them have ended.

``bridge.session`` has the lease rules that the local voter enforces. Each session's card is kept alongside, for
routing and takeover. Ages use this host's monotonic clock and count from receipt. A session that a peer merely
reports never counts as renewed at the local voter.

Silence does not age a session in two cases: while an idle sidecar holds a subscription here, and while this host
is a non-voter that a voter notifies of every departure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from bridge.lease import LEASE_MARGIN_MS, LEASE_TTL_MS, Evidence
from bridge.session import Renewal, SessionsHeard
from sidecar.records import SessionCard, SessionRow

KEPT_MS = 3_600_000
"""How long ended sessions stay listed, as takeover evidence and for operators."""

KEPT_MAX = 1_000


@dataclass(slots=True)
class _Known:
    card: SessionCard
    heard_ms: int
    fenced: bool = False
    released: bool = False
    refused: bool = False


class Heard:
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
        self._rules = SessionsHeard(now_ms(), ttl_ms, margin_ms, refused_is_dead=refused_is_dead)
        self._refused_is_dead = refused_is_dead
        self._known: dict[str, _Known] = {}
        self._newest: dict[str, SessionCard] = {}
        self._listeners: list[Callable[[], None]] = []
        self._news: list[Callable[[], None]] = []
        self._listening: Counter[str] = Counter()
        self._as_told_ms: int | None = None

    def renewed(self, renewal: Renewal, card: SessionCard) -> bool:
        """Records a renewal and returns whether the local voter accepts it."""
        now = self.now_ms()
        stands = self._rules.renewed(renewal, now)
        if stands:
            self._note(card, now)
        return stands

    def released(self, renewal: Renewal) -> None:
        """Records that a session has released its lease."""
        self._rules.released(renewal, self.now_ms())
        known = self._known.get(renewal.session)
        if known is not None and not known.released:
            known.released = True
            self._tell()

    def blocks(self, holder: str, candidate: str) -> bool:
        """Returns whether the lease of session ``holder`` blocks a claim by ``candidate``."""
        known = self._known.get(holder)
        evidence = Evidence.REFUSED if known is not None and known.refused else None
        return self._rules.blocks(holder, candidate, self.now_ms(), evidence)

    def refused(self, session: str) -> None:
        """Records a refused connection to a session's address, which ends it if ``refused_is_dead`` is set."""
        known = self._known.get(session)
        if known is not None and self._refused_is_dead and not known.refused:
            known.refused = True
            self._tell()

    def told(self, card: SessionCard, age_ms: int, *, released: bool = False) -> None:
        """Records a session that a peer reports. This does not renew its lease at the local voter."""
        known = self._known.get(card.session)
        at = self.now_ms() - age_ms
        if known is None or known.heard_ms < at:
            self._note(card, at)
        elif age_ms >= self.ttl_ms + self.margin_ms:
            # A delayed earlier reply made the session look younger, and its expiry is reported only once.
            known.heard_ms = at
        known = self._known.get(card.session)
        if released and known is not None and not known.released:
            known.released = True
            self._tell()

    @contextmanager
    def listening(self, session: str) -> Iterator[None]:
        """Marks a session as subscribed here. While it is subscribed and idle, it need not renew."""
        self._listening[session] += 1
        try:
            yield
        finally:
            known = self._known.get(session)
            if known is not None and self._lasts(known):
                known.heard_ms = self.now_ms()
            self._listening[session] -= 1
            self._listening += Counter()  # drops zero counts

    def stands(self, *, told: bool) -> None:
        """Freezes session ages while a voter pushes changes (``told``); otherwise lets them grow again."""
        self._as_told_ms = self.now_ms() if told else None

    def on_news(self, listener: Callable[[], None]) -> None:
        """Registers a callback for when a session appears, changes its card or is known to have ended."""
        self._news.append(listener)

    def on_end(self, listener: Callable[[], None]) -> None:
        """Registers a callback for when a session is known to have ended before its lease expires."""
        self._listeners.append(listener)

    def card(self, session: str) -> SessionCard | None:
        """Returns a session's card, or None if the session is not alive."""
        known = self._known.get(session)
        if known is None or known.fenced or known.released:
            return None
        return known.card if self._silent_ms(known) < self.ttl_ms + self.margin_ms else None

    def rows(self) -> list[SessionRow]:
        """Returns all known sessions, sorted by name and incarnation."""
        known = sorted(self._known.values(), key=lambda each: (each.card.name, each.card.incarnation))
        return [_row(each, self._silent_ms(each)) for each in known]

    def _lasts(self, known: _Known) -> bool:
        return known.card.idle and self._listening[known.card.session] > 0

    def _silent_ms(self, known: _Known) -> int:
        if self._lasts(known):
            return 0
        now = self.now_ms() if self._as_told_ms is None else self._as_told_ms
        return max(0, now - known.heard_ms)

    def _note(self, card: SessionCard, at_ms: int) -> None:
        known = self._known.get(card.session)
        if known is None:
            self._known[card.session] = _Known(card, at_ms)
            self._begun(card)
            self._forget()
            self._tell_news()
        else:
            before = replace(known.card, idle=card.idle)  # ``idle`` concerns only the session and its voters
            known.refused = known.refused and at_ms <= known.heard_ms
            known.card, known.heard_ms = card, max(known.heard_ms, at_ms)
            if card != before:
                self._tell_news()

    def _begun(self, card: SessionCard) -> None:
        newest = self._newest.get(card.name)
        if newest is None or newest.incarnation < card.incarnation:
            self._newest[card.name] = card
            over = newest
        else:
            over = card if newest.incarnation > card.incarnation else None
        if over is not None and (known := self._known.get(over.session)) is not None:
            known.fenced = True
            self._tell()

    def _forget(self) -> None:
        """Evicts old sessions, so that memory does not grow with every restart of a member."""
        kept = [each for each in self._known.values() if self._silent_ms(each) <= KEPT_MS]
        kept = sorted(kept, key=self._silent_ms)[:KEPT_MAX]
        if len(kept) < len(self._known):
            self._known = {each.card.session: each for each in kept}
            self._newest = {name: card for name, card in self._newest.items() if card.session in self._known}

    def _tell(self) -> None:
        for listener in self._listeners:
            listener()
        self._tell_news()

    def _tell_news(self) -> None:
        for listener in self._news:
            listener()


def _row(known: _Known, silent_ms: int) -> SessionRow:
    card = known.card
    return SessionRow(
        card.session, card.name, card.incarnation, card.group, card.role, card.url, card.peer_url, card.ready,
        card.draining, card.capacity, silent_ms, True, False, known.fenced, known.released,
        known.refused,
    )  # fmt: skip
