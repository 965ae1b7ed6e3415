"""Uses of gossip: a member overview for operators, an owner to try first, and well-timed sweeps.

Any hint may be wrong or missing. The only cost is a detour for a message, a takeover that starts at the next
sweep, or a stale status page. A hint never shortens a lease or skips a wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from bridge.gossip.member import Incarnation, Role, State, Told
from bridge.gossip.owners import Owned, Tenure
from sidecar.config import Config
from sidecar.peers.circle import Circle
from sidecar.peers.gossiping import Gossiping, Ways
from sidecar.peers.handshake import Side
from sidecar.peers.keeping import Keeping
from sidecar.peers.link import PeerLink
from sidecar.peers.quorum import QuorumVoter
from sidecar.peers.sessions import ClusterSessions
from sidecar.peers.tenures import Tenures
from sidecar.peers.visits import Visits
from sidecar.ports import Gauge, Observer
from sidecar.records import Json

ROOM, ROOM_STEP = 1_000, 100
"""Nominal capacity, and the step in which it is advertised. It is only for comparison and limits nothing."""

AFTER_MS = 5
KEPT_MAX = 500


class Store(Keeping, Protocol):
    """The part of ``ClusterStore`` that gossip uses."""

    said_owner: Callable[[str], str]

    def let_go_elsewhere(self, task: str) -> None:
        """Reacts to gossip that a handoff's owner has released it."""
        ...

    def look(self) -> None:
        """Triggers a sweep now."""
        ...


class Here(NamedTuple):
    """The parts of a sidecar that gossip reads from or notifies."""

    config: Config
    circle: Circle
    quorum: QuorumVoter
    sessions: ClusterSessions
    store: Store
    observer: Observer


class Hints:
    """Connects the gossip protocol to the rest of the sidecar.

    Args:
        here: the sidecar's parts.
        lines: returns the existing links to peers.
        side: returns this sidecar's handshake inputs, for new links.
    """

    def __init__(self, here: Here, lines: Callable[[], Iterable[PeerLink]], side: Callable[[], Side]) -> None:
        self._here, observer = here, here.observer
        visits = Visits(lambda url, changed: PeerLink(url, side, observer, on_change=changed))
        ways = Ways(lines, visits, observer)
        self._gossip = Gossiping(self._told, here.config.peer_urls, ways, here.store, here.circle.now_ms)
        self._gossip.on_moved.append(self._moved)
        self._gossip.on_owner.append(self._owner)
        self.heard, self.leave, self.run_forever = (
            self._gossip.heard, self._gossip.leave, self._gossip.run_forever
        )  # fmt: skip
        here.circle.committed = Tenures(self._gossip.announce).committed
        here.store.said_owner = self._gossip.owner_of

    def _told(self) -> Told:
        """Returns this sidecar's current description for gossip."""
        config, card = self._here.config, self._here.sessions.card
        role = Role.VOTER if not config.join else Role.GATEWAY if config.gateway else Role.STANDBY
        room = max(0, ROOM - len(self._here.quorum.hands)) // ROOM_STEP * ROOM_STEP
        return Told(
            card.name, Incarnation(card.incarnation, 0), card.session, role, card.group, card.url, card.peer_url,
            card.ready, card.draining, room if card.ready and not card.draining else 0,
        )  # fmt: skip

    def votes(self, name: str) -> bool:
        """Returns whether gossip lists a sidecar as a voter."""
        member = self._gossip.rules.roster.of(name)
        return member is not None and member.told.role is Role.VOTER

    def _moved(self, name: str, after: State | None) -> None:
        """Schedules a sweep for the moment when a suspected member's lease expires, and no earlier."""
        if after is not State.SUSPECT:
            return
        lease = self._here.config.lease
        for row in self._here.sessions.known():
            wait_ms = lease.ttl_ms + lease.margin_ms - row.age_ms
            if row.name == name and row.evidence is None and wait_ms > 0:
                asyncio.get_running_loop().call_later((wait_ms + AFTER_MS) / 1000, self._here.store.look)

    def _owner(self, record: Owned) -> None:
        if record.tenure is Tenure.LET_GO:
            self._here.store.let_go_elsewhere(record.task)

    def shown(self) -> Json:
        """Returns the gossip state for the status report."""
        rules = self._gossip.rules
        return {
            "members": [
                {
                    "name": told.name, "state": str(state), "life": told.incarnation.life,
                    "word": told.incarnation.word, "session": told.session, "role": str(told.role),
                    "group": told.group, "ready": told.ready, "draining": told.draining,
                    "capacity": told.capacity, "peer_url": told.peer_url,
                    "accused_by": [*member.accused.by] if member.accused and member.suspected else [],
                }
                for member, state in self._gossip.members()[:KEPT_MAX]
                for told in (member.told,)
            ],
            "owners": len(rules.owners.living()),
            "slowness": rules.slowness,
        }  # fmt: skip

    def gauges(self) -> Sequence[Gauge]:
        """Returns the gossip gauges."""
        standing, rules = self._gossip.standing, self._gossip.rules
        rows = (
            ("alive", "members that gossip considers alive, this one included", lambda: standing(State.ALIVE)),
            ("suspect", "members that gossip suspects of having failed", lambda: standing(State.SUSPECT)),
            ("dead", "members that gossip considers dead", lambda: standing(State.DEAD)),
            ("owned", "handoffs whose owner is known by gossip", lambda: len(rules.owners.living())),
            ("slowness", "this sidecar's estimate of its own slowness, 0 to 8", lambda: rules.slowness),
        )
        return [Gauge(f"gossip_{name}", text, value) for name, text, value in rows]
