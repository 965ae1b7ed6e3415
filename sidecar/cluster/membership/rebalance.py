"""Migration of handoffs to new voters after the member list has changed.

Each host scans its local store for handoffs that ``placement.rebalanced_voters`` would place differently, so that
a replaced host does not leave them under-replicated. A live owner writes the new voters itself. A handoff without
one is claimed for that purpose by the first of its remaining voters that is up. Moves start in small batches, and
the next scan retries any that failed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from bridge.consensus.placement import MEMBERS, rebalanced_voters
from bridge.consensus.voterset import VoterSets
from bridge.lifecycle.summary import WORKING
from sidecar.base.errors import PeerUnavailable, StoreError
from sidecar.base.records import Json
from sidecar.base.util.background import backoff
from sidecar.cluster.connections import GuestLinks
from sidecar.cluster.leases import ClusterSessions
from sidecar.cluster.membership.members import Members
from sidecar.cluster.membership.pair import AnyMembers, Pair
from sidecar.cluster.replication.replicator import Replicator
from sidecar.store.sqlite.queries import HandoffVoters, handoff_voters_page
from sidecar.store.sqlite.store import SqliteStore

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# The rebalancer.


MOVE = "move"
"""Name of the order that tells an owner to move a handoff to new voters. The payload is the task id."""

POLL_S = 0.5
RETRY_S, RETRY_MAX_S = 5.0, 300.0
SCANNED_AT_ONCE = 200
MOVES_PER_BATCH, PAUSE_S = 16, 0.1
TURN_S = 1.0
TAKEOVER_S = 5.0
"""Extra delay before claiming an unowned running task, so that a real takeover goes first."""

_WORKING = frozenset(map(str, WORKING))


class Rebalancer:
    """Moves the handoffs in the local store to their new voters.

    Args:
        members: the current member list.
        local: this host's store.
        sessions: the cluster's sessions.
        links: finds the link to an owner.

    Attributes:
        pending_moves: number of local handoffs that have a non-member voter or too few voters, according to the
            last complete scan, or the current one if it has found more.
    """

    def __init__(self, members: Members, local: SqliteStore, sessions: ClusterSessions, links: GuestLinks) -> None:
        self.pending_moves = 0
        self._members, self._local, self._sessions, self._links = members, local, sessions, links
        self._since: dict[str, float] = {}
        self._version, self._pauses = 0, backoff(RETRY_S, RETRY_MAX_S)

    async def run_forever(self, move: Callable[[str], Awaitable[None]]) -> None:
        """Scans after each list change until no handoff is left to move, then at growing intervals.

        Args:
            move: moves a handoff to new voters, claiming it first if necessary.
        """
        due, loop = 0.0, asyncio.get_running_loop()
        while True:
            await asyncio.sleep(POLL_S)
            version = self._members.list.version
            if version != self._version:
                self._version, self._pauses, due = version, backoff(RETRY_S, RETRY_MAX_S), 0.0
            if not self._members.is_formed or version <= 1 or loop.time() < due:
                continue
            try:
                self.pending_moves = await self._scan(move)
            except StoreError as error:
                log.warning("could not check which handoffs need new voters: %s", error)
            if not self.pending_moves:
                due = loop.time() + next(self._pauses)

    async def _scan(self, move: Callable[[str], Awaitable[None]]) -> int:
        at, tasks = 0, dict[str, None]()
        while rows := await handoff_voters_page(self._local, at, SCANNED_AT_ONCE):
            at = rows[-1].number
            members = self._members.list.members
            misplaced = [row for row in rows if row.task != MEMBERS and row.voters]
            misplaced = [row for row in misplaced if rebalanced_voters(row.task, row.voters, members) is not None]
            for begin in range(0, len(misplaced), MOVES_PER_BATCH):
                for row in misplaced[begin : begin + MOVES_PER_BATCH]:
                    tasks[row.task] = None
                    await self._start_move(row, move)
                self.pending_moves = max(self.pending_moves, len(tasks))
                await asyncio.sleep(PAUSE_S)
        self._since = {task: since for task, since in self._since.items() if task in tasks}
        return len(tasks)

    async def _start_move(self, row: HandoffVoters, move: Callable[[str], Awaitable[None]]) -> None:
        if row.owner == self._sessions.own.session and not row.released:
            await move(row.task)
        elif not row.released and any(each.session == row.owner for each in self._sessions.live_sessions()):
            link = self._links.leading_to(row.owner)
            try:
                if link is not None:
                    await link.call(MOVE, row.task.encode())
            except PeerUnavailable as error:
                log.debug("could not ask the owner of task %s to change its voters: %s", row.task, error)
        elif self._is_own_turn(row):
            await move(row.task)

    def _is_own_turn(self, row: HandoffVoters) -> bool:
        """Returns whether it is this host's turn to claim a handoff that has no live owner."""
        now = asyncio.get_running_loop().time()
        since = self._since.setdefault(row.task, now)
        staying = [voter for voter in row.voters if voter in self._members.list.members]
        turn = staying.index(self._local.voter_id) if self._local.voter_id in staying else len(staying)
        working = TAKEOVER_S if row.state in _WORKING else 0.0
        return now - since >= turn * TURN_S + working


# -----------------------------------------------------------------------------------------------------------------
# The ``voters`` entry with which an owner moves a handoff after the member list has changed.
#
# If some previous voters were declared lost, the entry records them and the operator who forced the change.
# Readers of the journal can then see the point at which entries may be missing.


def next_voters_body(replicator: Replicator | None, members: AnyMembers) -> Json | None:
    """Returns the body of the next ``voters`` entry, or None if none is needed or can be written now."""
    # A removed host moves its tasks too: while its lease lives, no member can claim them.
    if replicator is None or isinstance(members, Pair):
        return None
    if replicator.proposer.is_reconfiguring or len(replicator.proposer.sets) != 1:  # one voter change at a time
        return None
    member_list, current = members.list, VoterSets(replicator.proposer.sets).apply(replicator.log).newest
    voters = rebalanced_voters(replicator.task, current, member_list.members)
    if voters is None:
        return None
    body: Json = {"voters": [*voters], "list": member_list.version}
    lost = [voter for voter in current if voter in member_list.lost]
    if lost:
        forced = next((each.forced for each in members.active_lists.lists if lost[0] in each.lost), "")
        body |= {"lost": lost, "forced": forced}
    return body
