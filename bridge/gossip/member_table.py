"""One member's table of all members: their states, the probe order, and the eviction of departed members.

A suspect is declared dead once two members have accused it and its time to refute is over
(``GossipTiming.suspicion_ms``). If no second accuser is possible, one is enough: an isolated member must still
reach a verdict, and the verdict stays local. A direct message from a suspect restarts its timer, whatever other
members report.

Non-voters talk only to voters, and voters talk to all members, so any number of non-voters can join without a full
mesh of connections.

Dead and departed members stay in the table, and dead ones are pinged indefinitely, until the table reaches
``MEMBERS_MAX``; then the one that has been gone longest is evicted. They are not in ``buckets``, so members need
not agree on them and a newcomer never learns of them.
"""

from __future__ import annotations

from typing import NamedTuple

from bridge.gossip.buckets import Buckets
from bridge.gossip.member import (
    ACCUSERS_MAX,
    MEMBER_BUCKETS,
    MOVES,
    Accusation,
    Member,
    MemberEvent,
    MemberStatus,
    Role,
    State,
    implied_event,
    merge_members,
)
from bridge.gossip.prng import Pool, SplitMix64
from bridge.gossip.timing import GossipTiming

MEMBERS_MAX = 5_000


class StateChange(NamedTuple):
    """A change of a member's state.

    Attributes:
        name: the member's name.
        before: the previous state; None if the member was unknown.
        after: the new state; None if the member was evicted.
    """

    name: str
    before: State | None
    after: State | None


class MemberTable:
    """The table of all known members.

    Args:
        me: this member's status; it is in the table but is never probed, suspected or evicted.
        timing: the timing parameters.

    Attributes:
        buckets: digests of the alive and suspected members.
        alive: the alive members, excluding this one.
        voting: the voters among ``alive``.
        dead: the dead members, which are still pinged occasionally.
    """

    def __init__(self, me: MemberStatus, timing: GossipTiming) -> None:
        self.buckets = Buckets(MEMBER_BUCKETS)
        self.alive, self.voting, self.dead = Pool(), Pool(), Pool()
        self._me, self._timing = me.name, timing
        self._votes = me.role is Role.VOTER
        self._members: dict[str, Member] = {}
        self._states: dict[str, State] = {}
        self._suspects: dict[str, int] = {}  # when each suspect's time to refute began
        self._departed: dict[str, None] = {}  # dead or left, the longest gone first
        self._turns: list[str] = []  # probe order; the next target is last
        self.set_own_status(me)

    def set_own_status(self, me: MemberStatus) -> None:
        """Stores this member's own new status."""
        self._members[self._me] = Member(me)
        self._states[self._me] = State.LEFT if me.left else State.ALIVE
        self.buckets.put(self._me, me.incarnation, False)

    def get(self, name: str) -> Member | None:
        """Returns a member's record, or None if it is unknown."""
        return self._members.get(name)

    def state(self, name: str) -> State | None:
        """Returns a member's state, or None if it is unknown."""
        return self._states.get(name)

    def all(self) -> list[tuple[Member, State]]:
        """Returns every member, including this one, sorted by name."""
        return [(self._members[name], self._states[name]) for name in sorted(self._members)]

    @property
    def contacts(self) -> Pool:
        """The members that this one contacts: all alive members for a voter, otherwise the alive voters."""
        return self.alive if self._votes else self.voting

    @property
    def probe_spacing(self) -> int:
        """The number of periods between this member's probes: 1 for a voter.

        Non-voters probe only voters. They slow down in proportion to their number, so that a voter's load stays
        constant.
        """
        if self._votes or not len(self.voting):
            return 1
        return -(-(len(self.alive) - len(self.voting) + 1) // len(self.voting))

    def probes(self, name: str) -> bool:
        """Returns whether this member probes the named one, which requires that one of the two is a voter."""
        return self._votes or self._has_vote(name)

    def prober_count(self, name: str) -> int:
        """Returns how many alive members, possibly including this one, probe the named member."""
        return len(self.alive) + 1 if self._has_vote(name) else len(self.voting) + self._votes

    def __len__(self) -> int:
        """Returns the number of alive and suspected members, including this one."""
        return len(self.alive) + len(self._suspects) + 1

    def merge_status(self, status: MemberStatus, now_ms: int, rng: SplitMix64) -> tuple[bool, list[StateChange]]:
        """Merges a member's status, received directly or through other members.

        Returns:
            Whether it was new, and the resulting state changes.
        """
        known = self._members.get(status.name)
        if known is not None:
            return self._store_member(merge_members(known, Member(status)), now_ms)
        if status.left:
            return False, []  # ignore a member that left before it was known here
        moved = []
        if len(self._members) >= MEMBERS_MAX:
            if not self._departed:
                return False, []
            moved.append(self._forget(next(iter(self._departed))))
        # A random position keeps all members from probing a newcomer at the same time.
        self._turns.insert(rng.below(len(self._turns) + 1), status.name)
        is_new, also = self._store_member(Member(status), now_ms)
        return is_new, moved + also

    def merge_accusation(self, name: str, accused: Accusation, now_ms: int) -> tuple[bool, list[StateChange]]:
        """Merges an accusation unless its member is unknown. The return value is as for ``merge_status``."""
        known = self._members.get(name)
        if known is None:
            return False, []
        return self._store_member(merge_members(known, Member(known.status, accused)), now_ms)

    def record_contact(self, name: str, now_ms: int) -> None:
        """Restarts a suspect's time to refute, because a message came directly from it."""
        if name in self._suspects:
            self._suspects[name] = now_ms

    def slept(self, ms: int) -> None:
        """Extends every suspect's timer by the time for which this process was paused and received nothing."""
        self._suspects = {name: since + ms for name, since in self._suspects.items()}

    def overdue(self, now_ms: int) -> list[StateChange]:
        """Declares dead the suspects whose time to refute is over, and returns those changes."""
        if not self._suspects:
            return []
        waits = [self._timing.suspicion_ms(len(self), accusers) for accusers in range(ACCUSERS_MAX + 1)]
        moved = []
        for name, since in list(self._suspects.items()):
            accusers = self._members[name].accusers
            enough = min(2, self.prober_count(name))
            if accusers >= enough and now_ms - since >= waits[accusers]:
                moved += self._transition(name, MemberEvent.OVERDUE, now_ms)
        return moved

    def next_turn(self, rng: SplitMix64) -> str | None:
        """Returns the next member to probe. Each round visits every member once, in a new random order."""
        for _ in range(2):
            while self._turns:
                name = self._turns.pop()
                if (name in self.alive or name in self._suspects) and self.probes(name):
                    return name
            self._turns = rng.shuffled(filter(self.probes, [*self.alive.names(), *self._suspects]))
        return None

    def probe_next(self, name: str) -> None:
        """Makes this member the next probe target."""
        self._turns.append(name)

    def _store_member(self, member: Member, now_ms: int) -> tuple[bool, list[StateChange]]:
        name = member.status.name
        before = self._members.get(name)
        if member == before:
            return False, []
        self._members[name] = member
        moved = self._transition(name, implied_event(member), now_ms)
        return True, moved

    def _transition(self, name: str, event: MemberEvent, now_ms: int) -> list[StateChange]:
        before = self._states.get(name)
        after = State.ALIVE if before is None else MOVES[before].get(event, before)
        member = self._members[name]
        if after in (State.ALIVE, State.SUSPECT):
            self.buckets.put(name, member.status.incarnation, member.suspected)
        if after is State.ALIVE and self._has_vote(name):
            self.voting.add(name)
        else:
            self.voting.discard(name)
        if after is before:
            return []
        self._states[name] = after
        for pool, state in ((self.alive, State.ALIVE), (self.dead, State.DEAD)):
            if after is state:
                pool.add(name)
            else:
                pool.discard(name)
        self._suspects.pop(name, None)
        self._departed.pop(name, None)
        if after is State.SUSPECT:
            self._suspects[name] = now_ms
        elif after is not State.ALIVE:
            self._departed[name] = None
            self.buckets.drop(name)
        return [StateChange(name, before, after)]

    def _has_vote(self, name: str) -> bool:
        member = self._members.get(name)
        return member is not None and member.status.role is Role.VOTER

    def _forget(self, name: str) -> StateChange:
        del self._members[name], self._departed[name]
        self.dead.discard(name)
        return StateChange(name, self._states.pop(name), None)
