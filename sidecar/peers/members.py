"""This host's copy of the member list, and the placement of handoffs on voters.

The list is a journal that the members' voters replicate like any handoff's (``bridge.placement``). Once all
configured voters have met, they take turns in id order to claim and start it. If one dies while forming or
changing the list, the next completes the work. No handoff is placed by a list before that list is committed here.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

from bridge.journal import Entry
from bridge.placement import MEMBERS, MemberList, member_list
from bridge.voterset import Voters, VoterSets, everyone
from sidecar.errors import StoreError, StoreUnavailable
from sidecar.peers.forming import TURN_S, Forming
from sidecar.peers.inforce import InForce
from sidecar.peers.judging import REMOVED, doubt, no_member, unformed
from sidecar.peers.link import PeerLink
from sidecar.peers.listing import Listing
from sidecar.peers.reach import CLUSTER_ID, ID_SHOWN, Reach
from sidecar.peers.sources import Own, Sources, sets_of
from sidecar.ports import Clock, Voter
from sidecar.records import Json
from sidecar.trouble import Trouble

log = logging.getLogger(__name__)

LOOK_S = 0.1
LOOK_FORMED_S = 1.0
HEAR_S = 5.0
"""Interval for asking peers for their list, to detect a missed change. Shorter during a change."""
COMPLETE_AFTER_S = 1.0

TOLD_AFTER_S = 5.0
"""Grace period before logging a missing list or unmet members, since all hosts may be starting at once."""

UNFORMED = MemberList(0, ())
IN_FORCE = "list in force"


class Members:
    """The cluster's voters, and which of them each handoff is placed on.

    Args:
        own: this sidecar's identity.
        sources: reads journals and stored values.
        reach: the peers met so far and the lists that they hold.
        clock: wall and monotonic time.
        used: tracks which list versions are in force.

    Attributes:
        list: the list as committed here.
        cluster: the cluster id; "" before the list is formed.
        problem: why this sidecar should get no work, for operators; "" if it may.
        doubt: a mismatch that does not block work, for operators; "" if there is none.
        used: as given.
        listing: writes to the list's journal.
        giving_up: the voters being declared lost, while a forced change is being written.
    """

    def __init__(self, own: Own, sources: Sources, reach: Reach, clock: Clock, used: InForce) -> None:
        self.list = UNFORMED
        self.cluster = self.doubt = ""
        self.problem = unformed(reach, None)
        self.used = used
        self.listing = Listing(own.name, own.session, clock)
        self.giving_up: Voters = ()
        self._me, self._sources, self._reach, self._clock = own.voter, sources, reach, clock
        self._sets: tuple[Voters, ...] = ()
        self._known_at: float | None = None
        self._version_told = 0
        self._heard_at = float("-inf")
        self._torn_since: float | None = None
        self._behind = False
        self._forming = Forming(own.voter, reach, clock)
        self._unformed, self._wrong = Trouble(TOLD_AFTER_S), Trouble()
        self._news = asyncio.Event()

    @property
    def formed(self) -> bool:
        """Whether a list exists and this host's voter is on it."""
        return self._me in self.list.members

    def names(self, task: str) -> Json:
        """Returns the voter fields for this task's ``dispatched`` entry.

        Raises:
            StoreUnavailable: there is no list yet.
        """
        self._formed()
        return self.used.names(task)

    def placed(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to claim at if no journal is known.

        Raises:
            StoreUnavailable: there is no list yet.
        """
        if task == MEMBERS:
            return self._sets
        self._formed()
        return self.used.placed(task)

    async def known(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to claim at, according to a copy of the task's journal.

        It falls back to ``placed`` if there is no journal or the member list has never changed.

        Raises:
            StoreError: too few voters reply to tell whether a journal exists.
        """
        given = self.placed(task)
        if task == MEMBERS or len(self.used.lists) == 1:
            return given
        return await sets_of(given, task, self._sources.entries)

    def lost(self, task: str) -> Voters:
        """Returns the voters declared lost. An uncommitted declaration applies only to the list's own journal."""
        return (self.giving_up if task == MEMBERS else ()) or self.list.lost

    def hides(self, said: Sequence[str]) -> bool:
        """Returns whether a journal could be committed although the voters in ``said`` do not know it."""
        return self.used.hides(said)

    async def refused(self) -> None:
        """Refreshes the list after a voter refused a dispatch as placed by a different list version."""
        await self.look()
        await self._hear()

    async def votes_for(self, link: PeerLink, task: str) -> bool:
        """Returns whether this host is a voter of a handoff: by placement or, after a list change, by journal."""
        if task == MEMBERS:
            return False
        given = self.placed(task)
        if len(self.used.lists) > 1:
            given = await sets_of(given, task, link.entries)
        return self._me in everyone(given)

    def news(self) -> None:
        """Triggers a refresh, because the list's journal has changed or a peer may have a newer version."""
        self._heard_at = float("-inf")
        self._news.set()

    async def run_forever(self, voter: Voter) -> None:
        """Refreshes the list, forms it if there is none, and completes stalled changes, until cancelled."""
        while True:
            self._news.clear()
            try:
                await self.look()
                if not self.list.members:
                    await self._form(voter)
                else:
                    await self._keep_up(voter)
                self._tell()
            except StoreError as error:
                self._forming.failed = str(error)
                log.debug("could not read or form the member list; will retry: %s", error)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._pause()):
                    await self._news.wait()

    def _pause(self) -> float:
        waits = not self.used.settled or not (self.list.members or self._forming.elsewhere)
        return LOOK_S if waits else LOOK_FORMED_S

    def _formed(self) -> MemberList:
        if not self.list.members or not self.used.lists:
            # Clients see this message, so it names no hosts.
            raise StoreUnavailable("This cluster takes no work yet: it is not formed", "ask again in a moment")
        return self.list

    async def recall(self) -> None:
        """Loads the list and the version in force from the local store, at start-up.

        Raises:
            StoreError: the store cannot be read.
        """
        self.used.version = int(await self._sources.kept(IN_FORCE) or 0)
        await self.look()

    async def look(self) -> None:
        """Read this host's copy of the list.

        Raises:
            StoreError: it cannot be read.
        """
        entries = await self._sources.read(MEMBERS, 0, 1000)
        if entries and entries[-1].seq >= self.list.version:
            self._take(entries)
        self._judge(self._reach.met())

    def _take(self, entries: Sequence[Entry]) -> None:
        self.list = member_list(entries, entries[-1].seq)
        self.cluster = entries[0].hash[:CLUSTER_ID]
        self._sets = VoterSets(((),)).follow(entries).needed(entries[-1].seq)
        self.used.read(entries)
        if self._me in self.list.members:
            self.used.holds(self._me, self.list.version)

    async def _hear(self) -> None:
        """Asks every reachable peer which list it holds."""
        self._heard_at = self._clock.monotonic()
        best: Sequence[Entry] = ()
        for link, said in await self._reach.lists():
            if said.list is None or said.cluster != self.cluster:
                continue
            self.used.holds(link.voter, said.list.version)
            told = link.voter in said.list.members and said.list.version > self.list.version
            if told and (not best or said.entries[-1].seq > best[-1].seq):
                best = said.entries
        if best and self._me not in member_list(best, best[-1].seq).members:
            self._take(best)  # this host was removed, so the list is no longer replicated to it
            best = ()
        self._behind = bool(best)
        await self._use()

    async def _use(self) -> None:
        if self.used.look():
            await self._sources.keep(IN_FORCE, str(self.used.version))
            log.info("version %d of the member list is in force here", self.used.version)

    async def _keep_up(self, voter: Voter) -> None:
        """Detects a missed or stalled change of the list and completes it."""
        now = self._clock.monotonic()
        if self.used.settled and now - self._heard_at < HEAR_S:
            return
        await self._hear()
        row = await self._sources.row(MEMBERS)
        torn = row is not None and row.voter.committed < row.voter.tip.seq
        if not self.formed or not (torn or self._behind):
            self._torn_since = None
            return
        self._torn_since = now if self._torn_since is None else self._torn_since
        # The sidecar that started the change goes first, then the members in list order.
        if now - self._torn_since > COMPLETE_AFTER_S + self.list.members.index(self._me) * TURN_S:
            self._torn_since = now
            await self.listing.complete(voter)

    async def _form(self, voter: Voter) -> None:
        ids = await self._forming.due()
        if ids:
            self._sets = self._sets or (ids,)
            await self.listing.form(voter, self._me, ids)
            self._forming.failed = ""

    def _judge(self, met: Sequence[str] | None) -> None:
        self.problem = self.doubt = ""
        if not self.list.members:
            self.problem = self._forming.elsewhere or unformed(self._reach, met, self._forming.failed)
        elif not self.formed:
            known = any(self._me in each.members for each in self.used.lists)
            gone = REMOVED.format(self._me[:ID_SHOWN], self.cluster[:ID_SHOWN])
            self.problem = gone if known else no_member(self._me, self.cluster)
        elif met is not None:
            self.doubt = doubt(self._reach, met, self.used.lists)

    def _tell(self) -> None:
        """Logs the members once per list version, and any problem that persists."""
        now = self._clock.monotonic()
        if not self.list.members:
            lasted = self._unformed.wrong(self.problem, now)
            if lasted is not None:
                log.warning("this cluster takes no work yet, for %.0f s: %s", lasted, self.problem)
            return
        self._unformed.over(now)
        self._known_at = now if self._known_at is None else self._known_at
        in_time = now - self._known_at < TOLD_AFTER_S
        if self.list.version != self._version_told and not (self._reach.met() is None and in_time):
            self._version_told = self.list.version
            log.info(
                "this cluster has %d members: %s", len(self.list.members),
                self._reach.all_called(self.list.members),
                extra={"cluster": self.cluster, "list": self.list.version, "members": [*self.list.members]},
            )  # fmt: skip
        wrong = self.problem or self.doubt
        if not wrong:
            if self._wrong.over(now) is not None:
                log.info("the configured peers are the members of this cluster again")
        elif self._wrong.wrong(wrong, now) is not None:
            log.log(logging.ERROR if self.problem else logging.WARNING, "%s", wrong)
