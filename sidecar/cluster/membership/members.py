"""The cluster's member list: how it is formed, stored and learnt from peers, and which version is in force."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise

from bridge.consensus.placement import (
    MEMBERS,
    MemberList,
    choose_voters,
    hidden,
    in_force,
    in_question,
    initial_voter_sets,
    lists_of,
    member_list,
)
from bridge.consensus.quorum import Append, Appended, Claim, Granted
from bridge.consensus.voterset import Voters, VoterSets, all_voters
from bridge.journal import Draft, Entry, Fence, Kind, Tip, chain, tip_of
from bridge.jsontext import write
from sidecar.base.config import JournalOptions
from sidecar.base.errors import MembersUnchanged, StoreError, StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.ports import Clock, Voter
from sidecar.base.records import Json
from sidecar.base.telemetry.context import LogThrottle
from sidecar.base.util.background import wait_for_event
from sidecar.cluster.connections import CLUSTER_ID, ID_SHOWN, PeerConnections, read_member_journal
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.store.sqlite.database import restore_hint
from sidecar.store.sqlite.store import SqliteStore

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Operator messages about a member list that is missing or does not match the configured peers.


PEERS_UNCONTACTED = "not all of the configured peers have been contacted"
REMOVED = "the voter of this store ({}) was removed from cluster {} and can no longer vote; stop this sidecar"


def unformed_reason(peers: PeerConnections, contacted: Sequence[str] | None, failed: str = "") -> str:
    """Returns why no member list exists yet."""
    if peers.is_alone:
        return "--peers names only this sidecar itself: give every sidecar the addresses of all members"
    if contacted is None:
        return f"{PEERS_UNCONTACTED}: {peers.describe_uncontacted()}"
    return "the members are connected and are writing the first member list" + (f": {failed}" if failed else "")


def not_member_message(voter: str, cluster: str) -> str:
    """Returns the message for a store whose voter is not on the member list."""
    return (
        f"the voter of this store ({voter[:ID_SHOWN]}) is not a member of cluster {cluster[:ID_SHOWN]}: its "
        "store file is new or a copy; start the sidecar on its original file; if that file is lost, the other "
        "members continue without this sidecar until an operator adds it (dhp-sidecar cluster add, on a "
        "member's host)"
    )


def peer_mismatch(peers: PeerConnections, contacted: Sequence[str], lists: Sequence[MemberList]) -> str:
    """Returns how the configured peers differ from the newest list, or "" if they match."""
    members = lists[-1].members
    left = {voter for each in lists for voter in each.members}
    others = [each for each in contacted if each not in members and each not in left]
    if others:
        return (
            f"--peers names a sidecar that is not a member of this cluster: {peers.labels_of(others)}; its "
            "store file is new or a copy, so it does not vote, and only the other members have the data of its "
            "old file"
        )
    known = {*contacted, *(link.voter for link in peers.others)}
    # A member added later advertises its own address; only a founding member must be configured here.
    first = lists[0].members
    left_out = [each[:ID_SHOWN] for each in members if each not in (contacted if each in first else known)]
    if left_out:
        return (
            f"--peers names {len(members) - len(left_out)} of the {len(members)} members: the voter "
            f"{', '.join(left_out)} is not among them; give every sidecar the addresses of all members"
        )
    return ""


# -----------------------------------------------------------------------------------------------------------------
# Initial formation of the member list.
#
# The list is formed once, after all configured voters have met; they take turns in the order of their ids. A host
# does not form a list if a peer already holds one without it, or if its peers belong to different clusters.


TURN_S = 0.3
"""Delay per member ahead in the order, before a member forms the list or completes a change itself."""

ELSEWHERE_S = 1.0


class Bootstrapper:
    """Decides when this sidecar should form the member list.

    Args:
        me: id of this host's voter.
        peers: the peers met so far and the lists that they hold.
        clock: measures the turns.

    Attributes:
        obstacle: why this host must not form a list, for operators; "" if it may.
        failed: why the last attempt failed.
    """

    def __init__(self, me: str, peers: PeerConnections, clock: Clock) -> None:
        self.obstacle = self.failed = ""
        self._me, self._peers, self._clock = me, peers, clock
        self._contacted_at: float | None = None
        self._polled_at = float("-inf")

    async def members_to_write(self) -> Voters:
        """Returns the initial members if it is this host's turn to write the list, otherwise ()."""
        voter_ids, now = self._peers.contacted_voters(), self._clock.monotonic()
        if voter_ids is None or self._peers.is_alone:
            self._contacted_at = None
            # A newcomer to a cluster with a dead host never meets all peers, so check for an existing list.
            if now - self._polled_at > ELSEWHERE_S:
                self._polled_at = now
                self.obstacle = await self._settled_elsewhere()
            return ()
        self._contacted_at = now if self._contacted_at is None else self._contacted_at
        ids = tuple(sorted(voter_ids))
        if now - self._contacted_at < ids.index(self._me) * TURN_S:
            return ()
        # Do not write to a list that excludes this voter: it would keep claiming the journal for ever.
        self.obstacle = await self._settled_elsewhere()
        return () if self.obstacle else ids

    async def _settled_elsewhere(self) -> str:
        """Returns why the lists that peers hold prevent this host from forming one, or "" if they do not."""
        peer_lists = [(link, peer_list) for link, peer_list in await self._peers.lists() if peer_list.cluster]
        clusters = {peer_list.cluster: link for link, peer_list in peer_lists}
        if len(clusters) > 1:
            description = ", ".join(f"{link.name} to {each[:ID_SHOWN]}" for each, link in clusters.items())
            return (
                f"the configured peers belong to different clusters ({description}): list the members of only one "
                "cluster in --peers"
            )
        if any(peer_list.list is not None and self._me in peer_list.list.members for _, peer_list in peer_lists):
            return ""  # the host that formed the list died before this host received it
        return not_member_message(self._me, next(iter(clusters))) if clusters else ""


# -----------------------------------------------------------------------------------------------------------------
# Reading of a handoff's voter sets from its journal.

Read = Callable[[str, int, int], Awaitable[list[Entry]]]


async def sets_of(initial_sets: Sequence[Voters], task: str, read: Read) -> tuple[Voters, ...]:
    """Returns a handoff's voter sets according to its committed entries, starting from ``initial_sets``.

    Raises:
        StoreError: the journal cannot be read.
    """
    sets, known = VoterSets(initial_sets), 0
    while entries := await read(task, known, 1000):
        sets.apply(entries)
        known = entries[-1].seq
    return sets.required_sets(known)


# -----------------------------------------------------------------------------------------------------------------
# Writes to the member list's journal: forming the list, changing it and completing interrupted changes.
#
# The journal is claimed like any handoff's, but no lease protects its owner (``placement.lease_blocks_claims``).
# The next claimant adopts the existing entries and commits them with its own ``claimed`` entry. So if a sidecar
# dies during a change, the next claimant either completes the change or it never happened. A change applies only
# to the list version that it was decided for, and a change reported as refused never takes effect.


RETRY_S = 0.1
WITHIN_S = 10.0
"""Timeout for each phase of a change; short because an operator is waiting."""

_NO_INTENT = "0" * 64
"""Placeholder intent hash, since no client message dispatches the member list."""

_Opened = tuple[Fence, Tip]


class MemberListWriter:
    """Writes the journal that holds the cluster's member list, on behalf of one sidecar.

    Args:
        name: this sidecar's name.
        session: this sidecar's session.
        clock: supplies the entries' timestamps.
    """

    def __init__(self, name: str, session: str, clock: Clock) -> None:
        self._name, self._session, self._clock = name, session, clock
        self._n = 0

    async def form(self, voter: Voter, me: str, ids: Voters) -> None:
        """Starts the member list's journal with these members, or completes one that another member started.

        Raises:
            StoreError: the outcome is unknown.
        """
        log = await self._claim(voter)
        if log is None or (log and me not in lists_of(log, log[-1].seq)[-1].members):
            return
        drafts = [self._claimed_draft("members")]
        if not log:
            body = {"task": MEMBERS, "handoff": _NO_INTENT, "voters": [*ids]}
            drafts = [Draft(Kind.DISPATCHED, write(body)), *drafts]
        await self._append(voter, tip_of(MEMBERS, log), drafts)

    async def complete(self, voter: Voter) -> None:
        """Commits all existing entries and replicates them to every reachable member.

        Raises:
            StoreError: no majority answers.
        """
        log = await self._claim(voter)
        if log:
            await self._append(voter, tip_of(MEMBERS, log), [self._claimed_draft("behind")])

    async def change(self, voter: Voter, version: int, body: Json, read: Read) -> None:
        """Appends a change to the list and waits until it is committed.

        Args:
            voter: writes to a majority.
            version: the list version that the change was decided for.
            body: body of the ``voters`` entry.
            read: reads committed entries from the local store.

        Raises:
            MembersUnchanged: another change came first, or no majority replies. This change never takes effect.
            StoreError: the outcome is unknown.
        """
        opened = await self._open(voter, version)
        reach("members.before_change")
        entries = chain(opened[1], opened[0], self._clock.wall_ms(), [Draft(Kind.VOTERS, write(body))])
        answering = voter.append_soon(Append(MEMBERS, opened[0], opened[1].seq, opened[1].hash, entries, 0))
        reach("members.proposed")
        try:
            answer = await answering
        except StoreError as error:
            raise StoreUnavailable(
                f"the outcome of the member list change is unknown: {error}", CHECK_HINT
            ) from error
        if not isinstance(answer, Appended):
            await self._is_outbid(entries[0], read)
        reach("members.after_change")

    async def _open(self, voter: Voter, version: int) -> _Opened:
        """Takes ownership of the journal, provided that the list is still at ``version``."""
        loop = asyncio.get_running_loop()
        end, reason = loop.time() + WITHIN_S, "another sidecar is competing to write it"
        while loop.time() < end:
            try:
                log = await self._claim(voter)
                if log:
                    entries = await self._append(voter, tip_of(MEMBERS, log), [self._claimed_draft("change")])
                    if lists_of(log, log[-1].seq)[-1].version != version:
                        raise MembersUnchanged("list_changed", _CONFLICT, CHECK_HINT)
                    if entries:
                        return entries[-1].fence, tip_of(MEMBERS, entries)
            except StoreError as error:
                reason = str(error)
            await asyncio.sleep(RETRY_S)
        raise MembersUnchanged("no_majority", f"the member list cannot be written, nothing was changed: {reason}")

    async def _is_outbid(self, change: Entry, read: Read) -> None:
        """Waits to learn whether the sidecar that took over the journal adopted this change; raises if not."""
        loop = asyncio.get_running_loop()
        end = loop.time() + WITHIN_S
        while not (anchor := await read(MEMBERS, change.seq - 1, 1)):
            if loop.time() > end:
                raise StoreUnavailable(
                    "another sidecar is writing the member list; the outcome of this change is unknown"
                )
            await asyncio.sleep(RETRY_S)
        if anchor[0].hash != change.hash:
            raise MembersUnchanged("list_changed", _CONFLICT, CHECK_HINT)

    async def _claim(self, voter: Voter) -> list[Entry] | None:
        self._n += 1
        answer = await voter.claim(Claim(MEMBERS, Fence(self._n, self._session), self._session))
        if not isinstance(answer, Granted):
            self._n = max(self._n, answer.promised.n)
            return None
        return await voter.read(MEMBERS, 0, answer.tip.seq)

    async def _append(self, voter: Voter, tip: Tip, drafts: Sequence[Draft]) -> list[Entry]:
        """Appends the drafts and returns the entries, or [] if another sidecar has claimed the journal."""
        fence = Fence(self._n, self._session)
        entries = chain(tip, fence, self._clock.wall_ms(), drafts)
        answer = await voter.append_soon(Append(MEMBERS, fence, tip.seq, tip.hash, entries, 0))
        return [*entries] if isinstance(answer, Appended) else []

    def _claimed_draft(self, reason: str) -> Draft:
        return Draft(Kind.CLAIMED, write({"owner": self._name, "attempt": 0, "reason": reason}))


_CONFLICT = "another change of the member list came first; this change was not applied"
CHECK_HINT = "check the current state with dhp-sidecar cluster show"


# -----------------------------------------------------------------------------------------------------------------
# Tracking of the member list versions that apply to a dispatch.
#
# A committed list does not come into force at once, and its predecessor's voters are still consulted for a while,
# because a retried message may have been placed by it. This keeps two sidecars with different lists from
# dispatching one message twice. ``bridge.consensus.placement`` has the rules; the state is kept here: the
# committed lists, the version that each voter holds, and the version in force.


SLACK_MS = 60_000
"""Allowance for wall-clock skew, added to the retry window. It at most doubles the window."""


def retry_window_s(journal: JournalOptions) -> float:
    """Returns how long a client may retry a message that an older list placed."""
    return max(journal.idempotency_window_s, journal.unacknowledged_s)


class ActiveMemberLists:
    """The committed member lists, and which of them are in force.

    Args:
        clock: wall time, to tell how long ago a list was replaced.
        window_ms: how long clients may retry a message.

    Attributes:
        lists: all committed lists, oldest first.
        version: the newest version known to be in force; 0 for none.
    """

    def __init__(self, clock: Clock, window_ms: int) -> None:
        self.lists: list[MemberList] = []
        self.version = 0
        self._clock, self._window_ms = clock, window_ms + min(window_ms, SLACK_MS)
        self._named_ms: dict[int, int] = {}
        self._versions_held: dict[str, int] = {}

    @property
    def is_in_force(self) -> bool:
        """Whether the newest list is in force."""
        return not self.lists or self.version >= self.lists[-1].version

    @property
    def members_behind(self) -> Voters:
        """Members of the previous list not known to hold the newest list; empty once the newest is in force."""
        if self.is_in_force:
            return ()
        before, newest = self.lists[-2:]
        versions = self._versions_held
        return tuple(
            each for each in before.members if versions.get(each, 0) < newest.version and each not in newest.lost
        )

    @property
    def retry_window_versions(self) -> tuple[int, ...]:
        """Versions of older lists whose voters must still be consulted before a dispatch, to detect retries."""
        return tuple(each.version for each in self._lists_in_retry_window())

    def read(self, entries: Sequence[Entry]) -> None:
        """Loads the lists from the committed entries of the member list's journal."""
        self.lists = lists_of(entries, entries[-1].seq)
        self._named_ms = {entry.seq: entry.at for entry in entries}
        if len(self.lists) == 1:
            self.version = max(self.version, self.lists[0].version)

    def holds(self, voter: str, version: int) -> None:
        """Records the list version that a voter reports holding."""
        self._versions_held[voter] = max(version, self._versions_held.get(voter, 0))

    def update(self) -> bool:
        """Updates ``version`` and returns whether the newest list has just come into force."""
        if self.is_in_force or in_force(in_question(self.lists), self._versions_held)[-1] != self.lists[-1]:
            return False
        self.version = self.lists[-1].version
        return True

    def names(self, task: str) -> Json:
        """Returns the voter fields for this task's ``dispatched`` entry."""
        used = self._order()[-1]
        return {"voters": [*choose_voters(task, used.members)], "list": used.version}

    def initial_voter_sets(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets for claiming a task with no known journal. ``dispatched`` names the last set."""
        order, lost = self._order(), self.lists[-1].lost
        voters = choose_voters(task, order[-1].members)
        return (*(each for each in initial_voter_sets(task, order[:-1], lost) if each != voters), voters)

    def hides(self, reported: Sequence[str]) -> bool:
        """Returns whether a journal could be committed although the voters in ``reported`` do not know it."""
        return hidden([*self._lists_in_retry_window(), *in_question(self.lists)], reported, self.lists[-1].lost)

    def _order(self) -> list[MemberList]:
        newest = self.lists[-1]
        now = [newest] if self.is_in_force else in_force(in_question(self.lists), self._versions_held)
        return [*(each for each in self._lists_in_retry_window() if each not in now), *now]

    def _lists_in_retry_window(self) -> list[MemberList]:
        """Returns the replaced lists that are still within the retry window."""
        now = self._clock.wall_ms()
        after = pairwise(self.lists)
        return [each for each, then in after if now < self._named_ms.get(then.version, 0) + self._window_ms]


# -----------------------------------------------------------------------------------------------------------------
# This host's copy of the member list, and the placement of handoffs on voters.
#
# The list is a journal that the members' voters replicate like any handoff's (``bridge.consensus.placement``).
# Once all configured voters have met, they take turns in id order to claim and start it. If one dies while forming
# or changing the list, the next completes the work. No handoff is placed by a list before that list is committed
# here.


POLL_S = 0.1
POLL_FORMED_S = 1.0
PEER_POLL_S = 5.0
"""Interval for asking peers for their list, to detect a missed change. Shorter during a change."""
COMPLETE_AFTER_S = 1.0

LOG_AFTER_S = 5.0
"""Grace period before logging a missing list or unmet members, since all hosts may be starting at once."""

UNFORMED = MemberList(0, ())
IN_FORCE = "list in force"


class Members:
    """The cluster's voters, and which of them each handoff is placed on.

    Args:
        session: this sidecar's session.
        local: this host's store.
        entries: reads committed entries, from a peer if necessary.
        peers: the peers met so far and the lists that they hold.
        clock: wall and monotonic time.
        used: tracks which list versions are in force.

    Attributes:
        list: the list as committed here.
        cluster: the cluster id; "" before the list is formed.
        problem: why this sidecar should get no work, for operators; "" if it may.
        warning: a mismatch that does not block work, for operators; "" if there is none.
        used: as given.
        listing: writes to the list's journal.
        giving_up: the voters being declared lost, while a forced change is being written.
    """

    def __init__(
        self,
        session: str,
        local: SqliteStore,
        entries: Read,
        peers: PeerConnections,
        clock: Clock,
        used: ActiveMemberLists,
    ) -> None:
        self.list = UNFORMED
        self.cluster = self.warning = ""
        self.problem = unformed_reason(peers, None)
        self.active_lists = used
        self.listing = MemberListWriter(peers.name, session, clock)
        self.giving_up: Voters = ()
        self._me, self._local, self._entries, self._peers, self._clock = peers.voter, local, entries, peers, clock
        self._sets: tuple[Voters, ...] = ()
        self._known_at: float | None = None
        self._logged_version = 0
        self._peers_polled_at = float("-inf")
        self._torn_since: float | None = None
        self._is_behind = False
        self._forming = Bootstrapper(peers.voter, peers, clock)
        self._unformed, self._problem_log = LogThrottle(LOG_AFTER_S), LogThrottle()
        self._wakeup = asyncio.Event()

    @property
    def is_formed(self) -> bool:
        """Whether a member list exists and this host's voter is on it."""
        return self._me in self.list.members

    def names(self, task: str) -> Json:
        """Returns the voter fields for this task's ``dispatched`` entry.

        Raises:
            StoreUnavailable: there is no list yet.
        """
        self._require_list()
        return self.active_lists.names(task)

    def initial_voter_sets(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to ask when claiming a task whose journal is not known here.

        Raises:
            StoreUnavailable: there is no list yet.
        """
        if task == MEMBERS:
            return self._sets
        self._require_list()
        return self.active_lists.initial_voter_sets(task)

    async def journal_voter_sets(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to ask when claiming a task, according to a copy of its journal.

        It falls back to ``initial_voter_sets`` if there is no journal or the member list has never changed.

        Raises:
            StoreError: too few voters reply to tell whether a journal exists.
        """
        initial_sets = self.initial_voter_sets(task)
        if task == MEMBERS or len(self.active_lists.lists) == 1:
            return initial_sets
        return await sets_of(initial_sets, task, self._entries)

    def lost_voters(self, task: str) -> Voters:
        """Returns the voters declared lost. An uncommitted declaration applies only to the list's own journal."""
        return (self.giving_up if task == MEMBERS else ()) or self.list.lost

    def hides(self, reported: Sequence[str]) -> bool:
        """Returns whether a journal could be committed although the voters in ``reported`` do not know it."""
        return self.active_lists.hides(reported)

    async def on_misplaced(self) -> None:
        """Refreshes the list after a voter refused a dispatch as placed by a different list version."""
        await self.refresh()
        await self._poll_peers()

    async def votes_for(self, link: PeerLink, task: str) -> bool:
        """Returns whether this host is a voter of a handoff: by placement or, after a list change, by journal."""
        if task == MEMBERS:
            return False
        initial_sets = self.initial_voter_sets(task)
        if len(self.active_lists.lists) > 1:
            initial_sets = await sets_of(initial_sets, task, link.entries)
        return self._me in all_voters(initial_sets)

    def request_refresh(self) -> None:
        """Triggers a refresh, because the list's journal has changed or a peer may have a newer version."""
        self._peers_polled_at = float("-inf")
        self._wakeup.set()

    async def run_forever(self, voter: Voter) -> None:
        """Refreshes the list, forms it if there is none, and completes stalled changes, until cancelled."""
        while True:
            self._wakeup.clear()
            try:
                await self.refresh()
                if not self.list.members:
                    await self._form(voter)
                else:
                    await self._keep_up(voter)
                self._log_state()
            except StoreError as error:
                self._forming.failed = str(error)
                log.debug("could not read or form the member list; will retry: %s", error)
            await wait_for_event(self._wakeup, self._pause())

    def _pause(self) -> float:
        waits = not self.active_lists.is_in_force or not (self.list.members or self._forming.obstacle)
        return POLL_S if waits else POLL_FORMED_S

    def _require_list(self) -> None:
        if not self.list.members or not self.active_lists.lists:
            # Clients see this message, so it names no hosts.
            raise StoreUnavailable("This cluster takes no work yet: it is not formed", "ask again in a moment")

    async def load(self) -> None:
        """Loads the list and the version in force from the local store, at start-up.

        Raises:
            StoreError: the store cannot be read.
        """
        self.active_lists.version = int(await self._local.get_value(IN_FORCE) or 0)
        await self.refresh()

    async def refresh(self) -> None:
        """Reloads the member list from this host's copy of its journal.

        Raises:
            StoreError: it cannot be read.
        """
        entries = await read_member_journal(self._local.entries)
        if entries and entries[-1].seq >= self.list.version:
            self._apply_entries(entries)
        self._update_problem(self._peers.contacted_voters())

    def _apply_entries(self, entries: Sequence[Entry]) -> None:
        self.list = member_list(entries, entries[-1].seq)
        self.cluster = entries[0].hash[:CLUSTER_ID]
        self._sets = VoterSets(((),)).apply(entries).required_sets(entries[-1].seq)
        self.active_lists.read(entries)
        if self._me in self.list.members:
            self.active_lists.holds(self._me, self.list.version)

    async def _poll_peers(self) -> None:
        """Asks every reachable peer which list it holds."""
        self._peers_polled_at = self._clock.monotonic()
        best: Sequence[Entry] = ()
        for link, peer_list in await self._peers.lists():
            if peer_list.list is None or peer_list.cluster != self.cluster:
                continue
            self.active_lists.holds(link.voter, peer_list.list.version)
            has_newer_list = link.voter in peer_list.list.members and peer_list.list.version > self.list.version
            if has_newer_list and (not best or peer_list.entries[-1].seq > best[-1].seq):
                best = peer_list.entries
        if best and self._me not in member_list(best, best[-1].seq).members:
            self._apply_entries(best)  # this host was removed, so the list is no longer replicated to it
            best = ()
        self._is_behind = bool(best)
        await self._use()

    async def _use(self) -> None:
        if self.active_lists.update():
            await self._local.put_value(IN_FORCE, str(self.active_lists.version))
            log.info("version %d of the member list is in force here", self.active_lists.version)

    async def _keep_up(self, voter: Voter) -> None:
        """Detects a missed or stalled change of the list and completes it."""
        now = self._clock.monotonic()
        if self.active_lists.is_in_force and now - self._peers_polled_at < PEER_POLL_S:
            return
        await self._poll_peers()
        row = await self._local.handoff_row(MEMBERS)
        torn = row is not None and row.voter.committed < row.voter.tip.seq
        if not self.is_formed or not (torn or self._is_behind):
            self._torn_since = None
            return
        self._torn_since = now if self._torn_since is None else self._torn_since
        # The sidecar that started the change goes first, then the members in list order.
        if now - self._torn_since > COMPLETE_AFTER_S + self.list.members.index(self._me) * TURN_S:
            self._torn_since = now
            await self.listing.complete(voter)

    async def _form(self, voter: Voter) -> None:
        ids = await self._forming.members_to_write()
        if ids:
            self._sets = self._sets or (ids,)
            await self.listing.form(voter, self._me, ids)
            self._forming.failed = ""

    def _update_problem(self, contacted: Sequence[str] | None) -> None:
        self.problem = self.warning = ""
        if not self.list.members:
            self.problem = self._forming.obstacle or unformed_reason(self._peers, contacted, self._forming.failed)
        elif not self.is_formed:
            known = any(self._me in each.members for each in self.active_lists.lists)
            gone = REMOVED.format(self._me[:ID_SHOWN], self.cluster[:ID_SHOWN])
            copied = f"{not_member_message(self._me, self.cluster)}; {restore_hint(self._local.path)}"
            self.problem = gone if known else copied
        elif contacted is not None:
            self.warning = peer_mismatch(self._peers, contacted, self.active_lists.lists)

    def _log_state(self) -> None:
        """Logs the members once per list version, and any problem that persists."""
        now = self._clock.monotonic()
        if not self.list.members:
            lasted = self._unformed.failed(self.problem, now)
            if lasted is not None:
                log.warning("this cluster takes no work yet, for %.0f s: %s", lasted, self.problem)
            return
        self._unformed.recovered(now)
        self._known_at = now if self._known_at is None else self._known_at
        in_time = now - self._known_at < LOG_AFTER_S
        if self.list.version != self._logged_version and not (self._peers.contacted_voters() is None and in_time):
            self._logged_version = self.list.version
            log.info(
                "this cluster has %d members: %s", len(self.list.members),
                self._peers.labels_of(self.list.members),
                extra={"cluster": self.cluster, "list": self.list.version, "members": [*self.list.members]},
            )  # fmt: skip
        problem = self.problem or self.warning
        if not problem:
            if self._problem_log.recovered(now) is not None:
                log.info("the configured peers are the members of this cluster again")
        elif self._problem_log.failed(problem, now) is not None:
            log.log(logging.ERROR if self.problem else logging.WARNING, "%s", problem)
