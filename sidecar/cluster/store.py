"""The store of a sidecar with peers: a local store, replicated writes, and reads routed to other hosts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, TypeVar

from bridge.consensus.placement import MEMBERS, VOTERS_PER_HANDOFF
from bridge.consensus.tombstone import Tombstone
from bridge.consensus.voterset import VoterSets
from bridge.journal import Entry, Fence
from bridge.lifecycle.queue import QueuePage, QueueQuery, QueueSize, merge_pages, merge_sizes
from bridge.lifecycle.states import FINAL
from sidecar.base.errors import PeerUnavailable, StoreUnavailable
from sidecar.base.ports import Leases
from sidecar.base.records import Caller, HandoffRow, Json, KeyRow, ListQuery, TaskView, ViewPage
from sidecar.base.util.caches import BoundedDict
from sidecar.cluster.connections import GuestLinks
from sidecar.cluster.membership.pair import AnyMembers
from sidecar.cluster.membership.rebalance import next_voters_body
from sidecar.cluster.reads.routing import (
    FIRST_LIST,
    SLOW_S,
    ActiveHandoffPoller,
    RemoteReads,
    all_at_work,
    is_client_visible,
    merge_keys,
    newer_view,
)
from sidecar.cluster.reads.subscriptions import PeerTails, VoterTails
from sidecar.cluster.replication.quorum import QuorumVoter
from sidecar.cluster.replication.replicator import Replicator
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.startup import Startup
from sidecar.store.changes import cut
from sidecar.store.sqlite.queries import committed_positions, uncommitted_tasks
from sidecar.store.sqlite.reads import Reads
from sidecar.store.sqlite.store import SqliteStore

# -----------------------------------------------------------------------------------------------------------------
# The ``Store`` of a cluster node, and the read policy of a voting member.
#
# Writes go to a majority (``quorum``). Reads use the local store, and peers are queried only for what it lacks, so
# a task that a majority holds is never reported as *not found*. Input for a handoff that another host owns is
# forwarded there; if that host does not reply, the input waits durably in the local inbox until the handoff has a
# reachable owner.
#
# After a change of the member list, a dispatch is also stored by the voters that the old list would have chosen
# (``bridge.consensus.placement``). Those get no further entry and never learn of the commit, so a local row with
# nothing committed then yields to a peer's.


T = TypeVar("T")

Swept = Callable[[Collection[str], Sequence[HandoffRow]], None]

PIECE_BYTES = 1 << 20
LOCAL_TASKS_MAX = 20_000
COMMIT_POLL_S, COMMIT_POLLS_MAX = 0.02, 25


class MemberReads:
    """The read policy of a voting member, and the base of the other policies.

    Args:
        local: this host's store.
        quorum: holds the journals that this session owns.
        members: the member list.
        others: reads from the peers.
        swept: see ``ClusterStore.swept``.

    Attributes:
        tails: subscriptions at voters, for tasks that the local store lacks.
    """

    def __init__(
        self, local: SqliteStore, quorum: QuorumVoter, members: AnyMembers, others: RemoteReads, swept: Swept
    ) -> None:
        self._local = local
        self._quorum, self._members, self._swept = quorum, members, swept
        self.remote, self.tails = others, VoterTails(others.replicas, self._notify_followers)
        self._work = ActiveHandoffPoller(others.replicas, self._notify_urgent)
        self._local_tasks = BoundedDict[str, None](LOCAL_TASKS_MAX)

    def close(self) -> None:
        """Ends the subscriptions and queries at peers."""
        self.tails.close()
        self._work.close()

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        """Returns committed entries, from the local store if it knows the task."""
        replicator = self._quorum.owned_replicator(task)
        if replicator is not None and replicator.proposer.trimmed > after:
            return await self._owned_entries(replicator, after, limit, bytes_max)
        found = await self._local.entries(task, after, limit, bytes_max)
        replicator = self._quorum.owned_replicator(task)
        if replicator is not None and replicator.committed > after + len(found):  # the local store lags slightly
            return max(found, await self._owned_entries(replicator, after, limit, bytes_max), key=len)
        if found or (not self.remote.has_shown(task, after) and await self._has_local_row(task)):
            return found
        return await self._remote_entries(task, after, limit, bytes_max or PIECE_BYTES)

    async def _owned_entries(
        self, replicator: Replicator, after: int, limit: int, bytes_max: int | None
    ) -> list[Entry]:
        """Returns committed entries of an owned journal: the trimmed part from a voter, the rest from memory."""
        start = max(after, replicator.proposer.trimmed)
        cached = replicator.log[start : min(replicator.committed, after + limit)]  # before more can be trimmed
        if start == after:
            return cut(cached, bytes_max)
        wanted = min(limit, start - after)
        stored = await self._local.entries(replicator.task, after, wanted, bytes_max)
        while len(stored) < wanted and not (stored and bytes_max):  # this host is no voter, or is catching up
            if not (more := await replicator.read_back(after + len(stored))):
                break
            stored = cut([*stored, *more][:wanted], bytes_max)
        return cut([*stored, *cached], bytes_max) if after + len(stored) == start else stored

    async def cached_entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        """Returns committed entries for a task's subscribers, from memory where possible."""
        is_local = task in self._local_tasks
        known = self._local.recent.since(task, after, limit) if is_local else self.tails.since(task, after, limit)
        if known is None or (not known and self._has_more(task, after)):
            return await self.entries(task, after, limit, bytes_max)
        if not is_local:
            self.remote.record_position(task, known)
        return cut(known, bytes_max)

    def _has_more(self, task: str, after: int) -> bool:
        replicator = self._quorum.owned_replicator(task)
        return replicator is not None and replicator.committed > after

    def watch(self, task: str = "", after: int = 0) -> AbstractContextManager[None]:
        """Subscribes at a voter, unless the local store has the task: its own writer reports every commit."""
        return nullcontext() if task in self._local_tasks else self.tails.register_reader(task, after)

    async def view(self, task: str) -> TaskView | None:
        """Returns the task's view, or None if the task is unknown or purged.

        Raises:
            StoreUnavailable: the task has entries, but no reachable voter knows them to be committed.
        """
        found: TaskView | None = None
        for _ in range(COMMIT_POLLS_MAX):  # a voter learns of a commit slightly after the owner's client does
            found = await self._own_view(task)
            if found is None or not is_client_visible(found):
                found = newer_view(found, await self._best_view(task))
            if found is not None and is_client_visible(found):
                return found
            if found is None and ((row := await self.handoff_row(task)) is None or row.voter.purged):
                return None
            await asyncio.sleep(COMMIT_POLL_S)
        if found is not None:
            return found
        text = f"task {task}: its last owner does not answer, so whether the task was accepted is not known yet"
        raise StoreUnavailable(text, "ask again in a few seconds")

    async def handoff_row(self, task: str) -> HandoffRow | None:
        """Returns a handoff's row from the local voter, or else from a peer."""
        own = await self._local.handoff_row(task)
        return own if own is not None and self._is_current(own) else await self._remote_row(task, own)

    def _is_current(self, row: HandoffRow) -> bool:
        """Returns whether a row is known to come from a voter of its handoff, which gets further entries."""
        return bool(row.voter.committed) or self._members.list.version <= FIRST_LIST or row.task == MEMBERS

    async def _remote_row(self, task: str, own: HandoffRow | None = None) -> HandoffRow | None:
        """Returns a peer's current row; if there is none, ``own`` or any other."""
        others = [own] if own is not None else []

        async def query_peer(peer: PeerLink) -> HandoffRow | None:
            row = await peer.row(task)
            if row is None or self._is_current(row):
                return row
            others.append(row)
            return None

        return await self.remote.find(task, f"task {task}", query_peer) or next(iter(others), None)

    async def _without_left_behind(self, rows: Sequence[HandoffRow]) -> list[HandoffRow]:
        """Leaves out the dispatches that other voters have committed, and marks them for later sweeps to skip."""
        doubtful = [row for row in rows if not self._is_current(row)]
        replies = await asyncio.gather(*map(self._is_left_behind, doubtful))
        left = {row.task for row, is_left in zip(doubtful, replies, strict=True) if is_left}
        if left:
            await self._local.mark_elsewhere([*left])
        return [row for row in rows if row.task not in left and row.task != MEMBERS]

    async def _is_left_behind(self, row: HandoffRow) -> bool:
        entries = await self._local.prefix(row.task, row.voter.tip, 0)
        if not entries or self._local.voter_id in VoterSets(((),)).apply(entries).newest:
            return False
        with suppress(StoreUnavailable, TimeoutError):
            async with asyncio.timeout(SLOW_S):
                found = await self._remote_row(row.task)
                return found is not None and found.voter.committed > 0
        return False

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the dispatches recorded under a message key."""
        known = await self._local.keys(key_hash)
        if known and not self.remote.is_sharded:
            return known
        return await self.remote.keys(key_hash, known)

    async def all_keys(self, key_hash: str) -> list[KeyRow]:
        """Like ``keys``, from enough members to miss no committed row."""
        return await self.remote.keys(key_hash, await self._local.keys(key_hash), certain=True)

    async def own_keys(self, key_hash: str) -> list[KeyRow]:
        """Like ``keys``, from the local store alone."""
        return await self._local.keys(key_hash)

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> ViewPage:
        """Returns one page of a caller's tasks, from the local store if it holds all tasks."""
        if not self.remote.is_sharded:
            return await self._local.list_tasks(query, caller, body_max)
        return await self.remote.list_tasks(query, caller, body_max, self._local)

    async def open_handoffs(self) -> list[HandoffRow]:
        """Returns all unfinished handoffs, excluding the member list's journal."""
        return await self._without_left_behind(await self._local.open_handoffs())

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Returns the handoffs to sweep, including other members': their voters may be unable to run them."""
        rows = await self._local.handoffs_at_work(but_of, promised)
        if self._members.list.members and not self._members.is_formed:
            rows = []  # a removed member receives no updates, so its rows are stale
        rows = await self._without_left_behind(rows)
        self._swept({*but_of, promised}, rows)
        if not self.remote.is_sharded:
            return rows
        remote = self._work.rows(but_of, promised)
        known = await committed_positions(self._local, [row.task for row in remote])
        local = {row.task for row in rows}
        return [*rows, *(row for row in remote if not known.get(row.task) and row.task not in local)]

    async def queue_page(self, query: QueueQuery) -> QueuePage:
        """Returns the first tasks of some lanes of the queue, from the stores that reply."""
        return merge_pages(await self._query_queues(lambda store: store.queue_page(query)), query)

    async def queue_size(self, group: str) -> QueueSize:
        """Returns the size of a group's queue. It is an estimate if no store holds every task."""
        sizes = await self._query_queues(lambda store: store.queue_size(group))
        return merge_sizes(sizes, VOTERS_PER_HANDOFF if self.remote.is_sharded else 1)

    def _queue_stores(self) -> list[Reads | PeerLink]:
        """Returns stores that hold the whole queue between them."""
        if self._members.list.members and not self._members.is_formed:
            return []  # a removed member's rows are stale
        return [self._local, *(self.remote.replicas.connected_links() if self.remote.is_sharded else ())]

    async def _query_queues(self, query: Callable[[Reads | PeerLink], Awaitable[T]]) -> list[T]:
        async def reply_of(store: Reads | PeerLink) -> list[T]:
            with suppress(PeerUnavailable, TimeoutError):
                async with asyncio.timeout(None if store is self._local else SLOW_S):
                    return [await query(store)]
            return []

        return [each for replies in await asyncio.gather(*map(reply_of, self._queue_stores())) for each in replies]

    def replica_names(self, task: str, *, all_too: bool = False) -> Collection[str]:
        """Returns the names of the sidecars that replicate a handoff; empty if all do, unless ``all_too``."""
        return self.remote.replica_names(task) if all_too or self.remote.is_sharded else ()

    async def check_reachable(self, task: str) -> None:
        """Raises StoreUnavailable if the policy needs a host that does not reply. A member needs none."""

    async def _remote_entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        return await self.remote.entries(
            task, f"task {task}", after, lambda peer: peer.entries(task, after, limit, bytes_max)
        )

    async def _own_view(self, task: str) -> TaskView | None:
        return await self._local.view(task)

    async def _best_view(self, task: str) -> TaskView | None:
        """Returns the first settled view from a peer, else the local owner's view, else any unsettled one."""
        subject, replicator = f"task {task}", self._quorum.owned_replicator(task)
        best: list[TaskView] = []

        async def query_peer(peer: PeerLink) -> TaskView | None:
            found = await peer.view(task)
            if found is None or is_client_visible(found):
                return found
            best.append(found)
            return None

        found = await self.remote.find(task, subject, query_peer)
        # The voters learn of this owner's commits with a short delay.
        owner_view = replicator.pending_metadata.view if replicator is not None else None
        return found or owner_view or next(iter(best), None)

    async def _has_local_row(self, task: str) -> bool:
        """Returns whether the local voter has a row for the task."""
        if task in self._local_tasks:
            return True
        row = await self._local.handoff_row(task)
        if row is None or not self._is_current(row):
            return False
        if row.voter.tip.seq:  # the owner replicates here, so its commits arrive too
            self._local_tasks[task] = None
        return True

    def _notify_followers(self, task: str) -> None:
        self._local.wake.notify_listeners(frozenset((task,)))

    def _notify_urgent(self, tasks: frozenset[str]) -> None:
        self._local.wake.notify_listeners(tasks, urgent=True)

    def request_sweep(self) -> None:
        """Triggers an immediate sweep for handoffs that need an owner."""
        self._notify_urgent(frozenset())

    def refresh_released(self, task: str) -> None:
        """Queries a handoff's voters at once, because gossip says that its owner has released it."""
        if self.remote.is_sharded:
            self._work.let_go(task)


class ClusterStore:
    """The ``ports.Store`` of a cluster node: a local store, a majority to write to, and a read policy.

    Most of its methods are those of its parts. Until ``join``, it has only the local store's.

    Attributes:
        local: this host's store, opened as one voter among several.
        policy: decides where reads go: ``MemberReads``, ``PairReads`` or ``NonVoterReads``.
        guests: finds the link to any possible owner, including non-voters.
        gossiped_owner: returns the name of a handoff's owner according to gossip, or "". It is tried first.
        swept: called after each sweep with the live sessions and the active handoffs found in the local store.
        has_forwardable: set whenever the local inbox holds input for a remote owner.
        startup: holds clients' requests until the cluster is reached for the first time.
    """

    voter: QuorumVoter
    sessions: Leases
    members: AnyMembers
    policy: MemberReads
    guests: GuestLinks
    swept: Swept
    startup: Startup

    def __init__(self, local: SqliteStore) -> None:
        self.local, self.voter_id = local, local.voter_id
        self.gossiped_owner: Callable[[str], str] = lambda _task: ""
        self.has_forwardable = asyncio.Event()
        # These concern only this host. ``ErasurePropagator`` carries an erasure to the others.
        self.on_change = local.on_change
        self.inbox_take = local.inbox_take
        self.inbox_waiting = local.inbox_waiting
        self.put_value = local.put_value
        self.get_value = local.get_value
        self.value_names = local.value_names
        self.check_writable = local.check_writable
        self.erase = local.erase
        self.open_reviews = local.open_reviews
        self.open_dead_letters = local.open_dead_letters
        self.idle_tasks = local.idle_tasks
        self.report_idle = local.report_idle
        self.rewinds = local.rewinds

    def join(
        self, voter: QuorumVoter, sessions: Leases, members: AnyMembers, policy: MemberReads,
        *, guests: GuestLinks, startup: Startup,
    ) -> None:  # fmt: skip
        """Attaches the store to the cluster.

        Args:
            voter: writes to a majority.
            sessions: the cluster's sessions.
            members: the member list.
            policy: decides where reads go.
            guests: finds the link to any possible owner.
            startup: holds requests until the cluster is first reached.
        """
        self.voter, self.sessions, self.members, self.policy = voter, sessions, members, policy
        self.guests, self.startup = guests, startup
        self.names = members.names
        self.may_act = voter.may_act
        self.let_go = voter.let_go
        self.wait_started = startup.wait
        self.once_started = startup.run_with_retry
        self.cached_entries = policy.cached_entries
        self.view = policy.view
        self.handoff_row = policy.handoff_row
        self.keys, self.all_keys, self.own_keys = policy.keys, policy.all_keys, policy.own_keys
        self.list_tasks = policy.list_tasks
        self.open_handoffs = policy.open_handoffs
        self.handoffs_at_work = policy.handoffs_at_work
        self.queue_page = policy.queue_page
        self.queue_size = policy.queue_size
        self.watch = policy.watch
        self.replica_names = policy.replica_names
        self.request_sweep = policy.request_sweep
        self.refresh_released = policy.refresh_released

    async def close(self) -> None:
        """Closes the read policy, the local store and the sessions."""
        self.policy.close()
        await self.local.close()
        await self.sessions.close()

    # --- retention --------------------------------------------------------------------------------------------

    async def purgeable_tasks(self, before_ms: int, limit: int) -> list[str]:
        """Returns the local store's expired tasks, and then its dispatches of tasks that their voters have purged.

        A dispatch holds the message, and a host that is no voter of the task never learns of its end.
        """
        tasks, size = await self.local.purgeable_tasks(before_ms, limit), limit
        while self.policy.remote.is_sharded:  # the open task of a context may be stored only elsewhere
            found, tasks = tasks, await self._outside_open_contexts(tasks)
            if tasks or len(found) < size:
                break
            tasks = await self.local.purgeable_tasks(before_ms, size := 2 * size)
        with suppress(StoreUnavailable):  # the next pass asks again
            for task in [] if tasks else await uncommitted_tasks(self.local, before_ms):
                if len(tasks) < limit and await self._tombstone(task):
                    tasks.append(task)
        return tasks

    async def _outside_open_contexts(self, tasks: Sequence[str]) -> list[str]:
        is_open, found = dict[tuple[Caller, str], bool](), []
        for task in tasks:
            view = await self.local.view(task)
            key = (Caller(view.tenant, view.principal), view.context_id) if view else (Caller(), "")
            if key not in is_open:
                is_open[key] = bool(key[1]) and await self._has_open_task(*key)
            found += [] if is_open[key] else [task]
        return found

    async def _has_open_task(self, caller: Caller, context: str) -> bool:
        after = None
        while True:
            views, _, after = await self.list_tasks(ListQuery(context, page_size=100, page_after=after), caller, 0)
            if (is_open := any(each.state not in FINAL for each in views)) or after is None:
                return is_open

    async def purge(self, task: str) -> bool:
        """Replaces a task that has finished, here or at its voters, with a tombstone. Returns whether it did."""
        return await self.local.purge(task) or await self.local.purge(task, await self._tombstone(task))

    async def _tombstone(self, task: str) -> Tombstone | None:
        row = await self.handoff_row(task)
        return Tombstone(task, row.voter.tip) if row is not None and row.voter.purged else None

    # --- placement --------------------------------------------------------------------------------------------

    def holds(self, task: str) -> bool:
        """Returns whether this session still owns the task."""
        return self.voter.owned_replicator(task) is not None

    def is_outbid(self, row: HandoffRow, fence: Fence) -> bool:
        """Returns whether the ownership under ``fence`` has ended. A higher local promise does not end it."""
        replicator = self.voter.owned_replicator(row.task)
        return replicator is None or replicator.fence != fence

    def drop_stale_claims(self, may_wait: Callable[[str], bool]) -> Sequence[str]:
        """Drops the handoffs that must be claimed again and returns their task ids."""
        return [task for task in self.voter.drop_stale_claims(may_wait) if task != MEMBERS]

    def voter_change(self, task: str) -> Json | None:
        """Returns the entry body that would move an owned handoff to other voters; None if no move is needed."""
        return next_voters_body(self.voter.owned_replicator(task), self.members)

    def unload(self, task: str) -> None:
        """Drops an owned task's events from memory as soon as they can be read back."""
        if (replicator := self.voter.owned_replicator(task)) is not None:
            replicator.unload()

    def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> Coroutine[Any, Any, list[Entry]]:
        """Returns a task's committed entries after a position, from the store that the read policy chooses.

        It is a method because the member list takes it before ``join``.
        """
        return self.policy.entries(task, after, limit, bytes_max)

    @property
    def commits(self) -> int:
        """The number of transactions that this process has committed to the local store."""
        return self.local.commits

    # --- handoffs owned elsewhere -----------------------------------------------------------------------------

    async def inbox_put(self, task: str, kind: str, body: bytes) -> int:
        """Forwards input to a handoff's owner, or keeps it in the local inbox until an owner is reachable."""
        owner_hint = self.gossiped_owner(task)
        first = next((each for each in self.guests.all_links if owner_hint and each.member == owner_hint), None)
        if first is not None:
            with suppress(PeerUnavailable):  # the hint may be wrong; the voters know the owner
                return int(await first.deliver(task, kind, body))
        peer = self.guests.leading_to(await self.owner_of(task))
        if peer is not None and peer is not first:
            with suppress(PeerUnavailable):  # it may have arrived; the next owner detects the duplicate
                return int(await peer.deliver(task, kind, body))
        position = await self.local.inbox_put(task, kind, body)
        self.has_forwardable.set()
        return position

    async def in_reach(self, task: str) -> None:
        """Raises StoreUnavailable unless a majority of the task's voters, or its owner, is reachable."""
        try:
            await self.voter.in_reach(task)
        except StoreUnavailable:
            if self.guests.leading_to(await self.owner_of(task)) is None:
                raise
        await self.policy.check_reachable(task)

    async def owner_of(self, task: str) -> str:
        """Returns the session that last owned a handoff, or "" if there is none or it released the handoff."""
        row = await self.handoff_row(task)
        return "" if row is None or row.released else row.owner


# -----------------------------------------------------------------------------------------------------------------
# The read policy of a non-voter, whose local store holds no journals.
#
# The local store holds only the incarnation number, the inbox and the group's cards. Tasks are read from a voter
# and written to a majority. One voter's ignorance of a task is not enough to report it as *not found*.


class NonVoterReads(MemberReads):
    """The read policy of a node without a vote, which reads from the voters."""

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        """Returns committed entries: from memory for a handoff owned here, otherwise from a voter."""
        replicator = self._quorum.owned_replicator(task)
        if replicator is not None and replicator.committed > after:
            return await self._owned_entries(replicator, after, limit, bytes_max)
        found = await self._remote_entries(task, after, limit, bytes_max or PIECE_BYTES)
        while bytes_max is None and found and len(found) < limit:
            more = await self._remote_entries(task, found[-1].seq, limit - len(found), PIECE_BYTES)
            if not more:
                break
            found += more
        return found

    def watch(self, task: str = "", after: int = 0) -> AbstractContextManager[None]:
        """Subscribes at a voter to a task's entries after a position."""
        return self.tails.register_reader(task, after)

    async def handoff_row(self, task: str) -> HandoffRow | None:
        """Returns a handoff's row from a voter."""
        return await self._remote_row(task)

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the dispatches recorded under a message key."""
        return await self.remote.keys(key_hash, ())

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> ViewPage:
        """Returns one page of a caller's tasks: from one voter, or merged from all if none has every task."""
        if self.remote.is_sharded:
            return await self.remote.list_tasks(query, caller, body_max, None)
        return await self.remote.replicas.request(
            "the list", lambda peer: peer.list_tasks(query, caller, body_max)
        )

    async def open_handoffs(self) -> list[HandoffRow]:
        """Returns an empty list, because only voters store handoffs."""
        return []

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Returns the handoffs to sweep, as the voters report them. Suspended tasks are not fetched.

        Raises:
            StoreUnavailable: no voter replies.
        """
        if self.remote.is_sharded:
            return self._work.rows(but_of, promised)
        return await self._work.poll_voter(but_of, promised)

    def _queue_stores(self) -> list[Reads | PeerLink]:
        return [*self.remote.replicas.connected_links()[: None if self.remote.is_sharded else 1]]

    def sweep_voters(self) -> None:
        """Triggers a sweep that queries the voters, after one of them has reported unowned work."""
        self._work.poll_soon()
        self.request_sweep()

    def set_work_callbacks(self, is_subscribed: Callable[[], bool], idle: Callable[[], bool]) -> None:
        """Sets the poller's checks: voters push (``is_subscribed``); this session owns nothing (``idle``)."""
        self._work.is_subscribed, self._work.idle = is_subscribed, idle

    async def _own_view(self, task: str) -> TaskView | None:  # noqa: ARG002 - the local store holds no views
        return None


# -----------------------------------------------------------------------------------------------------------------
# The read policy of one host of a pair.
#
# Each host stores the complete journals of the tasks that the other host dispatched, and serves those locally. Of
# the tasks that it dispatched itself it stores only the first entries, which prevent a duplicate dispatch and are
# never served. Those tasks are read from the owning session's memory or from the other host.


PEER_SWEEP_TIMEOUT_S = 0.3
"""How long a sweep for orphans waits for the other host; far shorter than a lease."""


class PairReads(MemberReads):
    """The read policy of one host of a pair.

    It takes the arguments of ``MemberReads`` and ``links``: the link to the other host, by voter id, once met.
    """

    def __init__(
        self, local: SqliteStore, quorum: QuorumVoter, members: AnyMembers, others: RemoteReads, swept: Swept,
        *, links: Mapping[str, PeerLink],
    ) -> None:  # fmt: skip
        super().__init__(local, quorum, members, others, swept)
        self._links, self._tails = links, PeerTails(links, self._notify_followers)

    def close(self) -> None:
        """Ends the subscriptions and queries at the other host."""
        self._tails.close()
        super().close()

    def watch(self, task: str = "", after: int = 0) -> AbstractContextManager[None]:
        """Watches a task locally if this host stores it, otherwise through a subscription at the other host."""
        return super().watch(task, after) if task in self._local_tasks else self._tails.watch(task, after)

    def replica_names(self, task: str, *, all_too: bool = False) -> Collection[str]:  # noqa: ARG002
        """Returns no names: in a pair, only one host stores a task's complete journal."""
        return ()

    # --- one handoff ------------------------------------------------------------------------------------------

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        """Returns committed entries from the local owner's memory, the local store or the other host."""
        replicator = self._active_replicator(task)
        if replicator is not None:
            return await self._owned_entries(replicator, after, limit, bytes_max)
        if await self._is_local_voter(task):
            return await self._local.entries(task, after, limit, bytes_max)
        size = bytes_max or PIECE_BYTES
        return await self._call_peer(f"task {task}", lambda peer: peer.entries(task, after, limit, size)) or []

    async def view(self, task: str) -> TaskView | None:
        """Returns the task's view from the local owner's memory, the local store or the other host."""
        replicator = self._active_replicator(task)
        if replicator is not None and replicator.pending_metadata.view is not None:
            return replicator.pending_metadata.view
        if await self._is_local_voter(task):
            return await self._local.view(task)
        found = await self._call_peer(f"task {task}", lambda peer: peer.view(task))
        if found is None and (row := await self.handoff_row(task)) is not None and not row.voter.purged:
            text = (
                f"task {task}: the host that stores it does not have it yet, or restarted with a different store "
                "file"
            )
            raise StoreUnavailable(text, "ask again in a few seconds")
        return found

    async def handoff_row(self, task: str) -> HandoffRow | None:
        """Returns the row from the task's only voter or, if that has none, the local row of its dispatch."""
        own = await self._local.handoff_row(task)
        if own is not None and own.voter.committed:
            return own
        return await self._call_peer(f"task {task}", lambda peer: peer.row(task)) or own

    async def check_reachable(self, task: str) -> None:
        """Raises StoreUnavailable if the other host is the task's only voter and does not reply."""
        await self.handoff_row(task)

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the dispatches under a message key. Both hosts record each; only its voter marks it answered."""
        own = await self._local.keys(key_hash)
        try:
            remote = await self._call_peer("this task or message", lambda peer: peer.keys(key_hash)) or []
        except StoreUnavailable:
            if not own:
                raise
            remote = []
        return merge_keys([own, remote])

    all_keys = keys

    def _active_replicator(self, task: str) -> Replicator | None:
        """Returns the local owner's replicator, or None once it has given the task up and may be out of date."""
        replicator = self._quorum.owned_replicator(task)
        return None if replicator is None or replicator.progress.relinquished else replicator

    async def _is_local_voter(self, task: str) -> bool:
        """Returns whether this host is the task's voter. Only the voter's store has committed entries."""
        if task in self._local_tasks:
            return True
        row = await self._local.handoff_row(task)
        if row is None or not row.voter.committed:
            return False
        self._local_tasks[task] = None
        return True

    # --- many handoffs ----------------------------------------------------------------------------------------

    async def open_handoffs(self) -> list[HandoffRow]:
        """Returns the unfinished handoffs of which this host is the voter."""
        return [row for row in await super().open_handoffs() if row.voter.committed]

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Returns the handoffs to sweep, from the local store and, if it replies in time, the other host's.

        A task that was dispatched here and is stored there is marked, so that later sweeps skip its local row. A
        stalled host is not waited for: the tasks that it owned are in the local store, and the sweep exists to
        find them.
        """
        found: list[HandoffRow] = []
        candidates: list[HandoffRow] = []
        for row in await super().handoffs_at_work(but_of, promised):
            (found if row.voter.committed else candidates).append(row)
        peer = next(iter(self._links.values()), None)
        if peer is None or not peer.connected:
            return found
        try:
            async with asyncio.timeout(PEER_SWEEP_TIMEOUT_S):
                remote = await asyncio.gather(*(self._is_held_by_peer(peer, row) for row in candidates))
                found += await all_at_work(sorted(but_of), promised, peer)
        except (PeerUnavailable, TimeoutError):
            return found
        remote_tasks = [row.task for row, taken in zip(candidates, remote, strict=True) if taken]
        if remote_tasks:
            await self._local.mark_elsewhere(remote_tasks)
        return [*found, *(row for row, taken in zip(candidates, remote, strict=True) if not taken)]

    def _queue_stores(self) -> list[Reads | PeerLink]:
        return [self._local, *(link for link in self._links.values() if link.connected)]

    async def _is_held_by_peer(self, peer: PeerLink, row: HandoffRow) -> bool:
        replicator = self._quorum.owned_replicator(row.task)
        return (replicator is not None and replicator.committed > 0) or await peer.row(row.task) is not None

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> ViewPage:
        """Returns one page of tasks, merged from both stores.

        Raises:
            StoreUnavailable: the other host, which stores the tasks dispatched here, does not reply.
        """
        views, total, more = await self._local.list_tasks(query, caller, body_max)
        remote = await self._call_peer(
            "the list of tasks started on this host", lambda peer: peer.list_tasks(query, caller, body_max)
        )
        if remote is None:
            return views, total, more
        both = sorted((*views, *remote[0]), key=lambda view: (view.status_at, view.task_id), reverse=True)
        page = both[: query.page_size]
        rest = len(both) > len(page) or more is not None or remote[2] is not None
        return page, total + remote[1], (page[-1].status_at, page[-1].task_id) if rest and page else None

    async def _call_peer(self, description: str, call: Callable[[PeerLink], Awaitable[T]]) -> T | None:
        """Returns the other host's reply to a request.

        Raises:
            StoreUnavailable: the other host does not reply.
        """
        try:
            for peer in list(self._links.values()):
                return await call(peer)
        except PeerUnavailable as error:
            raise StoreUnavailable(
                f"{description} is stored on the other host, which does not answer", _RETRY_HINT
            ) from error
        raise StoreUnavailable(
            f"{description} is stored on the other host, which has not been contacted yet", _RETRY_HINT
        )


_RETRY_HINT = "ask again later"
