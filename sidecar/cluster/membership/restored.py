"""The catch-up of a restored voter, which must be complete before it votes.

A voter that was restored from a backup lacks entries that it has acknowledged since. With one other voter that
lacks them too, it could elect an owner that overwrites them. So it first copies from every peer what that peer has
beyond its own journals. The peers may be running, or restored from backups of other moments: each task continues
from its newest copy. A restore's own promise is above every forgotten one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

from bridge.consensus.placement import MEMBERS
from bridge.consensus.quorum import Append, Refused, VoterView
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Entry, Fence
from bridge.lifecycle.handoff import Handoff
from sidecar.base.errors import StoreError, StoreUnavailable
from sidecar.base.records import NO_METADATA, AppendMetadata
from sidecar.base.telemetry.context import LogThrottle
from sidecar.cluster.connections import PeerConnections
from sidecar.cluster.membership.members import Members
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.runtime.agent_state.task_ids import rows_of_entries
from sidecar.runtime.journals.views import last_activity_ms, row_of, task_identity
from sidecar.store.sqlite.queries import committed_positions
from sidecar.store.sqlite.snapshot import RESTORED
from sidecar.store.sqlite.store import SqliteStore
from sidecar.store.sqlite.voter import LocalVoter

log = logging.getLogger(__name__)

POLL_S, LOG_AFTER_S = 0.1, 5.0
_WAITING = "this store was restored, and votes once it has caught up with every host in --peers"


class RestoredVoter:
    """Suspends the local voter while its store catches up after a restore.

    Args:
        store: the local store.
        voter: the voter that serves claims and appends.
        peers: the links to the peers.
    """

    def __init__(self, store: SqliteStore, voter: LocalVoter, peers: PeerConnections) -> None:
        self._store, self._voter, self._peers = store, voter, peers
        self._fence = Fence(0, RESTORED)

    async def suspend_if_restored(self) -> None:
        """Suspends the voter if its store was restored and has not caught up yet."""
        self._fence = Fence(int(await self._store.get_value(RESTORED) or 0), RESTORED)
        self._voter.suspended = _WAITING if self._fence.n else ""

    async def run(self, members: Members) -> None:
        """Catches up with each peer as it becomes reachable, and then lets the voter vote."""
        done, problem_log = set[PeerLink](), LogThrottle(LOG_AFTER_S)
        while self._voter.suspended:
            try:
                await self._round(members, done)
            except StoreError as error:
                self._voter.suspended = f"{_WAITING}: {error}"
                if problem_log.failed("", asyncio.get_running_loop().time()) is not None:
                    log.warning("%s", self._voter.suspended)
                await asyncio.sleep(POLL_S)

    async def _round(self, members: Members, done: set[PeerLink]) -> None:
        for link in self._peers.others:
            if link.voter == self._voter.voter:
                hint = "restore each host from its own backup, or give each another member's id with --voter"
                raise StoreUnavailable(f"{link.name} has the same voter id", hint)
            if link.connected and link not in done:
                await self._catch_up(link, members)
                done.add(link)
        if missing := [link for link in self._peers.configured if link not in done]:
            hosts = "; ".join(f"{link.name}, which {link.problem or 'has just connected'}" for link in missing)
            raise StoreUnavailable(f"waiting for {hosts}", "remove a host that is gone for good from --peers")
        await self._store.put_value(RESTORED, "")
        self._voter.suspended = ""
        log.info("this restored store has caught up with its peers, and votes again")

    async def _catch_up(self, link: PeerLink, members: Members) -> None:
        reads, at = self._store, 0
        await self._copy(link, MEMBERS)
        await members.refresh()
        unfinished = {row.task for row in await reads.open_handoffs()}
        while page := await link.tasks_after(at):
            at, known = page[-1][0], await committed_positions(reads, [task for _, task, _ in page])
            for _, task, position in page:
                if task in known:
                    if position > known[task] or task in unfinished:
                        await self._copy(link, task)
                elif await members.votes_for(link, task):
                    await self._copy(link, task)

    async def _copy(self, link: PeerLink, task: str) -> None:
        """Stores the peer's journal if it is newer, and otherwise the part that the peer knows to be committed."""
        row, own_row = await link.row(task), await self._store.handoff_row(task)
        own = own_row.voter if own_row else VoterView.empty(task)
        if row is None or own.purged or not row.voter.committed:
            return
        peer_voter = row.voter
        if peer_voter.purged:
            await self._store.erase(Tombstone(task, peer_voter.tip))
            return
        end = peer_voter.tip.seq if peer_voter.tip[:2] > own.tip[:2] else peer_voter.committed
        fence = max(self._fence, own.promised, peer_voter.promised)
        journal = await self._store.entries(task, 0, own.committed)
        while (after := len(journal)) < end:
            entries = (await link.read_prefix(task, peer_voter.tip, after) or ())[: end - after]
            if not entries:
                raise StoreUnavailable(f"task {task} has changed at {link.name} while it was being copied")
            await self._append(Append(task, fence, after, entries[0].prev, entries, 0), NO_METADATA)
            journal += entries
        # The commit comes last and with the view, so that an interrupted copy is repeated.
        del journal[max(own.committed, peer_voter.committed) :]
        tip = journal[-1]
        await self._append(Append(task, fence, tip.seq, tip.hash, (), tip.seq), _view(task, journal))

    async def _append(self, append: Append, append_metadata: AppendMetadata) -> None:
        if isinstance(answer := await self._voter.copy(append, append_metadata), Refused):
            raise StoreUnavailable(f"task {append.task} cannot be copied ({answer.reason})")


def _view(task: str, journal: Sequence[Entry]) -> AppendMetadata:
    """Returns the task view and the named row of a journal, as the task's owner would have sent them."""
    if task == MEMBERS:
        return NO_METADATA
    handoff = Handoff.fold(task, journal)
    caller, context, fold = task_identity(handoff, journal)
    view = row_of(handoff, fold, caller, context, last_activity_ms(journal))
    return AppendMetadata(view, len(journal), rows_of_entries(task, journal))
