"""I/O driver for ``bridge.gossip``: feeds it time, randomness and messages, and carries out its effects.

A message uses an existing link to its recipient, or else a temporary one; an immediate response is piggybacked on
the reply. A message that cannot be sent is dropped, which the protocol tolerates. A peer of an older version
refuses gossip and never gossips itself, so gossip never declares it dead. Gossip does not decide ownership or
lease expiry.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from bridge.errors import BridgeError
from bridge.gossip.effect import Effect, NameTaken, OwnerHeard, Send, StoreLife
from bridge.gossip.member import Member, State, Told
from bridge.gossip.owners import Owned, Tenure
from bridge.gossip.roster import Moved
from bridge.gossip.swim import Gossip
from bridge.journal import Fence
from bridge.jsontext import parse, write
from sidecar.errors import PeerUnavailable, StoreError
from sidecar.peers import kinds
from sidecar.peers.keeping import Keeping
from sidecar.peers.link import PeerLink
from sidecar.peers.sessions import INCARNATION
from sidecar.peers.visits import Visits
from sidecar.ports import Observer

log = logging.getLogger(__name__)

FACTS_S = 0.5
LEAVE_S = 0.5
"""How long a departing sidecar waits for its leave announcement to spread."""


class Ways(NamedTuple):
    """The transport for gossip messages.

    Attributes:
        lines: returns the existing links to peers.
        visits: dials peers to which no link exists.
        observer: records metrics.
    """

    lines: Callable[[], Iterable[PeerLink]]
    visits: Visits
    observer: Observer

    def to(self, member: str) -> PeerLink | None:
        """Returns the connected link to a member, or None."""
        return next((line for line in self.lines() if line.member == member), None)

    def leading(self, send: Send) -> PeerLink | None:
        """Returns the link for a message, by member name or URL. It may be disconnected."""
        return self.to(send.to or "?") or next((line for line in self.lines() if line.url == send.url), None)


class Gossiping:
    """Runs one sidecar's gossip protocol. Bound to the running event loop.

    Args:
        me: returns this sidecar's current description; its name and incarnation never change.
        seeds: peer addresses from which to discover other members.
        ways: the transport.
        keeping: the local store.
        now_ms: a monotonic clock.

    Attributes:
        rules: the protocol's state; read-only for callers.
        on_moved: callbacks for a member's change of state.
        on_owner: callbacks for new information about a handoff's owner.
    """

    def __init__(
        self, me: Callable[[], Told], seeds: Sequence[str], ways: Ways, keeping: Keeping, now_ms: Callable[[], int]
    ) -> None:
        self._me, self._ways, self._keeping, self._now_ms = me, ways, keeping, now_ms
        self.rules = Gossip(me(), seeds, now_ms(), _drawn())
        self.on_moved: list[Callable[[str, State | None], None]] = []
        self.on_owner: list[Callable[[Owned], None]] = []
        self._due = asyncio.Event()
        self._facts_ms = 0
        self._life = 0
        self._taken = ""

    async def run_forever(self) -> None:
        """Drives the protocol's timers until cancelled."""
        try:
            while True:
                self._due.clear()
                if self._now_ms() >= self.rules.due_ms:
                    self._tick()
                    await self._keep_life()
                with suppress(TimeoutError):
                    async with asyncio.timeout(max(0.001, (self.rules.due_ms - self._now_ms()) / 1000)):
                        await self._due.wait()
        finally:
            self._ways.visits.close()

    def heard(self, member: str, payload: bytes) -> bytes:
        """Handles a member's gossip message and returns the immediate response, or b"" if there is none.

        Raises:
            MalformedGossip: the message is invalid.
            ForeignGossip: the message is addressed to another member.
            PeerUnavailable: the message names a sender other than ``member``.
        """
        value = parse(payload)
        if not isinstance(value, dict) or value.get("from") != member:
            raise PeerUnavailable(f"{member} sent gossip under another member's name")
        self._ways.observer.count("gossip.messages", side="heard")
        return self._carry_out(self.rules.receive(value, self._now_ms(), _drawn()), member)

    def announce(self, task: str, fence: Fence, tenure: Tenure) -> None:
        """Announces that this sidecar owns a handoff, or no longer does."""
        self.rules.announce(task, fence, tenure)
        self._due.set()

    def owner_of(self, task: str) -> str:
        """Returns the name of a handoff's owner according to gossip, or "". It is only a hint."""
        record = self.rules.owners.of(task)
        return record.owner if record is not None and record.tenure is Tenure.OWNS else ""

    async def leave(self) -> None:
        """Announces this sidecar's departure, so that peers need not detect it as a failure."""
        self.rules.leave()
        self._due.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                while not self.rules.quiet:  # noqa: ASYNC110 - ``quiet`` changes with time, not on an event
                    await asyncio.sleep(0.02)

    def members(self) -> list[tuple[Member, State]]:
        """Returns every known member with its state."""
        return self.rules.roster.all()

    def standing(self, state: State) -> int:
        """Returns the number of members in a state. This sidecar counts as alive."""
        return sum(each is state for _, each in self.members())

    def _tick(self) -> None:
        now = self._now_ms()
        if now >= self._facts_ms:
            self._facts_ms = now + int(FACTS_S * 1000)
            self.rules.say(self._me())
        self._carry_out(self.rules.tick(now, _drawn()))

    def _carry_out(self, effects: Sequence[Effect], asker: str = "") -> bytes:
        said = b""
        for effect in effects:
            match effect:
                case Send() if asker and effect.to == asker and not said:
                    said = write(effect.message)
                case Send():
                    self._send(effect)
                case StoreLife(life):
                    self._life = max(self._life, life)
                case NameTaken(session):
                    self._contested(session)
                case OwnerHeard(record):
                    for heard in self.on_owner:
                        heard(record)
                case Moved(name, before, after):
                    self._moved(name, before, after)
        if effects:
            self._due.set()
        return said

    def _send(self, send: Send) -> None:
        self._ways.observer.count("gossip.messages", side="sent")
        payload = write(send.message)
        line = self._ways.leading(send)
        if line is None:
            if send.url:
                self._ways.visits.bring(send.url, partial(self._ask, payload), partial(self._refused, send.seq))
        elif line.connected:
            self._ask(payload, line)
        elif line.deserted:
            self._refused(send.seq)

    def _ask(self, payload: bytes, line: PeerLink) -> None:
        asked = line.ask(kinds.GOSSIP, payload)
        asked.add_done_callback(partial(self._answered, line.member))

    def _answered(self, member: str, answer: asyncio.Future[bytes]) -> None:
        if answer.cancelled() or answer.exception() is not None or not answer.result():
            return
        try:
            said = self.heard(member, answer.result())
        except (BridgeError, PeerUnavailable) as error:
            log.debug("invalid gossip reply from %s: %s", member, error)
            return
        if said:  # a reply cannot be replied to, so send a new request
            line = self._ways.to(member)
            if line is not None:
                line.ask(kinds.GOSSIP, said).add_done_callback(partial(self._answered, member))

    def _refused(self, seq: int) -> None:
        if seq:  # deferred, to avoid re-entering the rules
            asyncio.get_running_loop().call_soon(self._told_refused, seq)

    def _told_refused(self, seq: int) -> None:
        self._carry_out(self.rules.refused(seq, self._now_ms(), _drawn()))

    def _moved(self, name: str, before: State | None, after: State | None) -> None:
        if before is not None:
            told = self.rules.roster.of(name)
            by = ", ".join(told.accused.by) if told is not None and told.accused is not None else ""
            words = {
                State.SUSPECT: f"does not answer {by}",
                State.DEAD: "is considered dead",
                State.LEFT: "has left",
            }
            log.info("gossip: %s %s", name, words.get(after, "is there") if after is not None else "is forgotten")
        for listener in self.on_moved:
            listener(name, after)

    def _contested(self, session: str) -> None:
        if session != self._taken:
            self._taken = session
            log.warning(
                "another sidecar gossips as %s, in session %s: two sidecars have the same name, or a store was "
                "copied",
                self.rules.me.name, session,
            )  # fmt: skip

    async def _keep_life(self) -> None:
        """Stores a higher incarnation of this sidecar that peers report, so that the next start exceeds it."""
        if not self._life:
            return
        try:
            kept = await self._keeping.kept(INCARNATION)
            if kept is None or int(kept) < self._life:
                await self._keeping.keep(INCARNATION, str(self._life))
            self._life = 0
        except StoreError as error:
            log.debug("could not store the gossip incarnation number yet: %s", error)


def _drawn() -> int:
    return random.getrandbits(64)
