"""Lookup of a task's creator and run (``bridge.a2a.auth.access.TaskAccess``), with a cache."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from bridge.a2a.auth.access import FOLDED, TaskAccess, advance
from bridge.journal import Entry, Kind
from bridge.jsontext import parse_stored
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import TRANSITIONS
from sidecar.errors import StoreError, StoreUnavailable
from sidecar.records import Json
from sidecar.runtime.concurrency import ExpiringCache, KeyedLock
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import read_pages
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.requests.reads import AHEAD_POLLS_MAX, AHEAD_S, READ_BYTES, RequestStore

CACHE_SIZE = 20_000
CACHE_TTL_S = 600.0


class _Folded(NamedTuple):
    """A fold up to a journal position, and the monotonic time at which that was the journal's end."""

    access: TaskAccess
    seq: int
    at: float = float("-inf")


class TaskOwners:
    """Folds journals for decisions about access.

    Args:
        ownership: has the journals that are in memory.
    """

    def __init__(
        self, env: Environment, store: RequestStore, credentials: ClientCredentials, ownership: OwnerRegistry
    ) -> None:
        self._env, self._store = env, store
        self._ownership = ownership
        self._advance = partial(advance, credentials_in=credentials.stored_credentials)
        self._cache = ExpiringCache[str, _Folded](CACHE_SIZE, CACHE_TTL_S, env.clock.monotonic)
        self._read_lock = KeyedLock()

    async def creator(self, task: str, *, exists: bool = False) -> TaskAccess | None:
        """Returns at least the facts of the task's first entry, which never change; None if it has no journal.

        Args:
            task: the public task id.
            exists: the caller has seen the task's row.
        """
        if (cached := self._cache.get(task)) is not None:
            return cached.access
        if (owner := self._ownership.owners.live(task)) is not None:
            return self._keep(task, self._from_handoff(owner.journal.handoff))
        async with self._read_lock(task):  # entries may be large, so concurrent requests share one read
            return (
                cached.access
                if (cached := self._cache.get(task))
                else await self._read_creator(task, exists=exists)
            )

    async def _read_creator(self, task: str, *, exists: bool) -> TaskAccess | None:
        store = self._store
        if not exists and await store.once_started(lambda: store.view(task)) is None:
            return None
        for _ in range(AHEAD_POLLS_MAX):  # a replica's journal may lag behind another's row
            if first := await store.entries(task, 0, 1, READ_BYTES):
                return self._keep(task, _Folded(self._apply(TaskAccess(), first[0]), 1))
            if await store.view(task) is None:
                return None
            await asyncio.sleep(AHEAD_S)
        raise StoreUnavailable(f"task {task}: the reachable replicas are behind", "ask again in a moment")

    async def current(self, task: str, creator: TaskAccess, age_s: float = 0.0) -> TaskAccess:
        """Returns the fold of the whole journal, at most ``age_s`` old; during a store outage, the last known."""
        now = self._env.clock.monotonic()
        access, seq, at = self._cache.get(task) or _Folded(creator, 0)
        if now - at < age_s:
            return access
        if (owner := self._ownership.owners.live(task)) is not None:
            handoff = owner.journal.handoff
            return access if handoff.tip.seq == seq else self._keep(task, self._from_handoff(handoff))
        try:
            async for entries in read_pages(self._store, task, seq):
                for entry in entries:
                    access = self._apply(access, entry)
                seq = entries[-1].seq
        except StoreError:
            return access
        return self._keep(task, _Folded(access, seq, now))

    def apply_grant(self, task: str, grant: Json) -> None:
        """Applies a grant that may still be on its way to the journal."""
        if (cached := self._cache.get(task)) is not None:
            self._keep(task, cached._replace(access=self._advance(cached.access, Kind.ANSWERED, grant)))

    def _from_handoff(self, handoff: Handoff) -> _Folded:
        access = self._advance(TaskAccess(), Kind.DISPATCHED, handoff.dispatched)
        access = self._advance(replace(access, holder=handoff.owner), Kind.BOUND, handoff.bound or {})
        for grant in handoff.grants:
            access = self._advance(access, Kind.ANSWERED, grant)
        return _Folded(replace(access, state=handoff.state), handoff.tip.seq)

    def _apply(self, access: TaskAccess, entry: Entry) -> TaskAccess:
        if entry.kind in FOLDED and entry.body is not None:
            access = self._advance(access, entry.kind, parse_stored(entry.body))
        state = TRANSITIONS[access.state].get(entry.kind, access.state)
        return access if state is access.state else replace(access, state=state)

    def _keep(self, task: str, folded: _Folded) -> TaskAccess:
        self._cache.put(task, folded)
        return folded.access
