"""Workers' journals in a cluster: the blocking store through which the worker service writes to a majority.

The worker library expects one transaction per call and reads that are never stale. Here a claim is an election
followed by an append, and a read first asks a majority how far the journal goes.
"""

# ruff: noqa: D102 - ``ports.BlockingStore`` describes the methods

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from dataclasses import replace
from typing import Any, Final, TypeVar

from bridge.consensus.lease import Evidence
from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis
from bridge.jsontext import parse_stored, write
from bridge.lifecycle.states import State
from bridge.lifecycle.work import is_worker_journal
from sidecar.base.errors import StoreUnavailable
from sidecar.base.records import HandoffRow, TaskView
from sidecar.cluster.membership.pair import Pair
from sidecar.cluster.node import Cluster
from sidecar.cluster.store import PIECE_BYTES, MemberReads
from sidecar.runtime.sessions import OwnLease, PeerDirectory
from sidecar.store.sqlite.queries import OPEN_WORK

T = TypeVar("T")

TRIES: Final = 8
PAGE: Final = 1000
CALL_S: Final = 60.0
CATCH_UP_S: Final = 1.0
POLL_S: Final = 0.005


class ClusterWorkStore:
    """A ``ports.BlockingStore`` without ``purge``, under the sidecar's session. Call it outside the event loop.

    Args:
        cluster: its peers.
    """

    ttl_ms = 10_000
    imports = False  # voters accept only entries under their owner's fence, in a journal that names them

    def __init__(self, lease: OwnLease, peers: PeerDirectory, cluster: Cluster) -> None:
        self._lease, self._peers = lease, peers
        self.session, self._store, self._erase = lease.session, cluster.store, cluster.erasing.erase
        self._loop, self._closed = asyncio.get_running_loop(), False

    def read(self, task: str, after: int = 0) -> list[Entry]:
        return self._run(self._read(task, after))

    def dispatch(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        assert view is not None
        return self._run(self._dispatch(append, view))

    def claim(self, claim: Claim, append: Append, view: TaskView | None = None) -> Appended | Refused:
        return self._run(self._claim(claim, append, view, seize=False))

    def seize(self, prepare: Callable[[], tuple[Claim, Append, TaskView | None]]) -> Appended | Refused:
        return self._run(self._claim(*prepare(), seize=True))

    def append(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        return self._run(self._append(append, view))

    def erase(self, tombstone: Tombstone) -> None:
        self._run(self._erase(tombstone))

    def open_work(self) -> list[str]:
        return self._run(self._open_work())

    def gone(self, session: str) -> str:
        return "" if session in ("", self.session) else self._run(self._end_evidence(session))

    def renew(self) -> bool:
        return True  # the sidecar renews its session

    def close(self) -> None:
        self._closed = True

    def _run(self, call: Coroutine[Any, Any, T]) -> T:
        if self._closed:
            call.close()
            raise StoreUnavailable("this sidecar is stopping", "use another sidecar")
        try:
            return asyncio.run_coroutine_threadsafe(call, self._loop).result(CALL_S)
        except (TimeoutError, CancelledError):
            raise StoreUnavailable("the cluster did not answer; the outcome is unknown", "try again") from None

    async def _read(self, task: str, after: int) -> list[Entry]:
        """Returns the entries after a position, up to the last one that any owner can have acknowledged."""
        await self._store.wait_started()
        until, found = time.monotonic() + CATCH_UP_S, list[Entry]()
        rows = await self._rows(task)
        newest = max((row.voter for row in rows), key=lambda voter: (voter.tip.fence, voter.tip.seq), default=None)
        if newest is None or any(row.voter.purged for row in rows):
            return []
        while (end := after + len(found)) < newest.tip.seq:
            more = await self._store.entries(task, end)
            if not more and any(row.voter.committed > end for row in rows):
                more = await self._from_voter(task, end)
            if more:
                found += more
            elif time.monotonic() < until:
                await asyncio.sleep(POLL_S)  # the owner announces a commit a little later
            else:  # the recovery scanner settles the journal of a lost owner
                text = f"task {task}: it is not known yet whether its last entry was committed"
                raise StoreUnavailable(text, "ask again in a few seconds")
        return found

    async def _from_voter(self, task: str, after: int) -> list[Entry]:
        """Reads past this host's usual source: a voter that lags, or a replicator that was outbid unawares."""
        if found := await self._store.local.entries(task, after, PAGE):
            return found
        find = self._store.policy.remote.find
        return await find(task, f"task {task}", lambda peer: peer.entries(task, after, PAGE, PIECE_BYTES)) or []

    async def _rows(self, task: str) -> list[HandoffRow]:
        """Returns a handoff's rows at enough voters that one of them has every committed entry."""
        store = self._store
        if isinstance(store.members, Pair):  # a handoff has one voter
            rows = [await store.handoff_row(task)]
        else:
            rows = [await store.local.handoff_row(task), *await store.policy.remote.rows(task)]
        return [row for row in rows if row is not None]

    async def _dispatch(self, append: Append, view: TaskView) -> Refused:
        """Starts the journal as voters need it: with their names, and claimed, so it is also released at once.

        These are not the caller's entries, so it is always refused, as if another dispatcher had been first.
        """
        await self._store.wait_started()
        task, n, entry = append.task, 1, append.entries[0]
        claimed = Draft(Kind.CLAIMED, write({"owner": self._lease.name, "attempt": 0, "reason": "accepted"}))
        released = Draft(Kind.ORPHANED, write({"reason": "dispatched", "by": self._lease.name}))
        view = replace(view, state=State.ORPHANED.value)
        for _ in range(TRIES):
            fence, start = Fence(n, self.session), genesis(task)
            body = write({**parse_stored(entry.body or b""), **self._store.names(task)})
            entries = chain(start, fence, entry.at, [Draft(Kind.DISPATCHED, body), claimed, released])
            answer = await self._store.voter.dispatch(Append(task, fence, 0, start.hash, entries, 0), view)
            if not isinstance(answer, Refused):
                self._store.let_go(task)
                return Refused(Refusal.FENCED, fence, start, 0)
            if answer.reason is Refusal.PURGED or await self._read(task, 0):
                return answer
            n = max(n, answer.promised.n) + 1
        raise StoreUnavailable(f"task {task}: another host is dispatching it", "dispatch it again")

    async def _claim(
        self, claim: Claim, append: Append, view: TaskView | None, *, seize: bool
    ) -> Appended | Refused:
        row = await self._store.handoff_row(claim.task)
        if seize or row is None or row.state != State.RUNNING:
            # Voters protect a live host's journal even if no run needs it. A ``seen`` just above that host's fence
            # overrides its lease, but not that of any later owner. Safety rests on fences alone.
            claim = replace(claim, seen=Fence(claim.seen.n, f"{claim.seen.session}."))
        granted = await self._store.voter.claim(claim)
        if not isinstance(granted, Granted):
            return granted
        if (granted.tip.seq, granted.tip.hash) != (append.after_seq, append.after_hash):
            return Refused(Refusal.GAP, claim.fence, granted.tip, granted.committed)
        return await self._append(append, view)

    async def _append(self, append: Append, view: TaskView | None) -> Appended | Refused:
        answer = await self._store.voter.append_soon(append, view)
        if view is not None and view.state != State.RUNNING and not isinstance(answer, Refused):
            self._store.let_go(append.task)
        return answer

    async def _end_evidence(self, session: str) -> str:
        if any(row.session == session for row in await self._peers.live_sessions()):
            return ""
        row = next((each for each in await self._store.sessions.list() if each.session == session), None)
        return ((row and row.evidence) or Evidence.EXPIRED).value

    async def _open_work(self) -> list[str]:
        """Returns the unfinished handoffs in this host's store, and those of other hosts that are not waiting."""
        store = self._store
        tasks = await store.local.run(lambda db: dict.fromkeys(db.exec_driver_sql(OPEN_WORK).scalars()))
        partial = store.policy.remote.is_sharded or type(store.policy) is not MemberReads
        for row in await store.handoffs_at_work() if partial else ():
            if row.task not in tasks and is_worker_journal(await store.entries(row.task, 0, 1)):
                tasks[row.task] = None
        return [*tasks]
