"""Lets a run keep its client's trace id, if that id then names no other run at the agent.

A client may send one trace with many tasks. The first run reserves the id, and the others get their tokens as
trace ids. Reservations are in the store, because a run outlives a restart of its sidecar. They share a fixed
number of slots, so they need no cleanup; a run whose slot is taken gets its token too.

With tracing on, the token is also sent in ``tracestate``. Once the group's agents are known to pass that on, no
run needs a trace id of its own, and all of them stay in their tasks' traces.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple, Protocol

from bridge.calls.identity.attribution import AFTER_HEADER, client_trace, tagged
from bridge.jsontext import parse_stored, write
from sidecar.base.errors import StoreError
from sidecar.base.ports import EntryReader, KeyValue
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.runs import Run, Runs
from sidecar.runtime.environment import Environment
from sidecar.runtime.sessions import OwnLease

SLOT_DIGITS = 4
RESERVE_S = 2.0

# How long a reservation outlasts its task, because the run may still make calls.
FINISHED_MS = 60_000
GIVEN_UP_MS = 600_000
UNKNOWN_TASK_MS = 86_400_000


class _Reservation(NamedTuple):
    """A trace id that names a run. ``digest`` covers the agent's address and the id; ``at`` is Unix time in ms."""

    digest: str
    token: str
    task: str
    at: int


class TraceStore(EntryReader, KeyValue, Protocol):
    """The store operations that ``TraceReservations`` uses."""


class TraceReservations:
    """Ties trace ids to the runs at the local agent."""

    def __init__(
        self, env: Environment, lease: OwnLease, agent: LocalAgent, store: TraceStore, runs: Runs
    ) -> None:
        self._env, self._lease, self._agent = env, lease, agent
        self._store, self._runs = store, runs

    async def tagged_for(self, run: Run, headers: Mapping[str, str]) -> dict[str, str]:
        """Returns the headers of a message to the agent, with the evidence that ties its calls to the run."""
        traced = self._env.tracing is not None
        keep = await self.reserve_trace(run, headers) or (traced and await self._passes_state())
        found = tagged(headers, run.token, keep_trace=keep, in_state=traced, rerun=run.follows_others)
        after = self._agent.process.tokens.get(run.conversation.previous)
        return found | {AFTER_HEADER: after} if after else found

    async def note_state(self, *, passed: bool) -> None:
        """Notes whether a call passed ``tracestate`` on. One that did not outweighs the others until a restart."""
        if self._env.tracing is not None and self._runs.passes_state not in (False, passed):
            self._runs.passes_state = passed
            with suppress(StoreError, TimeoutError):
                async with asyncio.timeout(RESERVE_S):
                    await self._store.put_value(
                        f"tracestate/{self._lease.group}", "passed" if passed else "dropped"
                    )

    async def reserve_trace(self, run: Run, headers: Mapping[str, str]) -> bool:
        """Reserves the trace id in a client's headers for a run. Returns whether the run may use it."""
        if not (trace := client_trace(headers)):
            return False
        digest, reserving = self._digest(trace), self._runs.reserving
        if (slot := _slot(digest)) in reserving:
            return False
        reserving.add(slot)
        try:
            async with asyncio.timeout(RESERVE_S):
                existing = await self._read(slot)
                if existing is not None and not await self._has_expired(existing):
                    return (existing.digest, existing.token) == (digest, run.token)
                reservation = _Reservation(digest, run.token, run.task, self._env.clock.wall_ms())
                await self._store.put_value(slot, write(reservation._asdict()).decode())
        except (StoreError, TimeoutError):
            return False
        finally:
            reserving.discard(slot)
        return True

    async def token_of_trace(self, trace: str) -> str:
        """Returns the token of the run that has reserved a trace id, or "".

        Raises:
            StoreError: the reservation cannot be read.
        """
        digest = self._digest(trace)
        reservation = await self._read(_slot(digest))
        return reservation.token if reservation is not None and reservation.digest == digest else ""

    async def _passes_state(self) -> bool:
        if self._runs.passes_state is None:
            with suppress(StoreError, TimeoutError):
                async with asyncio.timeout(RESERVE_S):
                    return await self._store.get_value(f"tracestate/{self._lease.group}") == "passed"
        return bool(self._runs.passes_state)

    def _digest(self, trace: str) -> str:
        return sha256(f"{trace} {self._agent.endpoint}".encode()).hexdigest()[:32]

    async def _read(self, slot: str) -> _Reservation | None:
        text = await self._store.get_value(slot)
        return _Reservation(**parse_stored(text.encode())) if text else None

    async def _has_expired(self, reservation: _Reservation) -> bool:
        if reservation.token in self._runs.active:
            return False
        row, now = await self._store.handoff_row(reservation.task), self._env.clock.wall_ms()
        if row is None:  # purged, or stored on other hosts
            return now - reservation.at > UNKNOWN_TASK_MS
        margin = FINISHED_MS if self._runs.ended.get(reservation.token) else GIVEN_UP_MS
        return row.terminal and now - max(row.status_at, reservation.at) > margin


def _slot(digest: str) -> str:
    return f"trace/{digest[:SLOT_DIGITS]}"
