"""Wake-ups between sidecars: NOTIFY where it works, and polling always.

NOTIFY takes a server-wide lock until its transaction has committed, so it is never part of an append. Hints are
gathered and sent afterwards, in a transaction that does not wait for the disk. A sidecar registers the tasks that
it follows, and only its own channel is notified of their commits. Releases and inbox items go to all sidecars.

Listening takes a connection of its own. A sidecar does without it behind a pooler, and when the server is short of
connections. It then polls more often, in one statement for all tasks that it follows.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress

import orjson
import psycopg

from sidecar.base.errors import StoreError
from sidecar.base.ports import OnChange, OnDeath
from sidecar.base.util.background import cancel_all, spawn, wait_for_event
from sidecar.store.postgres.connection import HAS_ROOM, Database, Row, conninfo
from sidecar.store.postgres.statements import SCHEMA, Statement, escape, json_list, texts, unescape
from sidecar.store.threads import Threads

log = logging.getLogger(__name__)

SEND_EVERY_S = 0.002
POLL_S, POLL_LISTENING_S = 0.02, 0.25
LINGER_S = 1.0
"""A task stays registered this long without a waiting follower, because followers read between their waits."""

REREGISTER_S = 20.0
RETRY_S, CROWDED_RETRY_S = 0.5, 60.0
_URGENT, _DEATH = "!", "x"

_NOTIFY = Statement(f"""
SELECT set_config('synchronous_commit', 'off', true), count(pg_notify(channel, payload)) FROM (
    SELECT channel, task FROM {SCHEMA}.followers WHERE task = ANY({texts("tasks")}) AND channel <> :own
    UNION ALL SELECT :common, unnest({texts("news")})
) AS hints (channel, payload)
""")
_REGISTER = Statement(f"""
WITH dropped AS (DELETE FROM {SCHEMA}.followers WHERE channel = :own AND task = ANY({texts("dropped")}))
INSERT INTO {SCHEMA}.followers (task, channel, until) SELECT unnest({texts("added")}), :own, now() + '1 min'
ON CONFLICT (task, channel) DO UPDATE SET until = excluded.until
""")
_EXPIRE = Statement(f"DELETE FROM {SCHEMA}.followers WHERE until < now()")
_ADVANCED = Statement(f"""
SELECT key FROM jsonb_each(CAST(:positions AS jsonb))
WHERE (SELECT tip_seq <> value::bigint OR lost FROM {SCHEMA}.handoffs WHERE task = key COLLATE "C")
""")
_HAS_ROOM = Statement(HAS_ROOM)


class Wakeups:
    """Sends and receives one sidecar's hints. Use it only from the event loop."""

    def __init__(self, database: Database) -> None:
        self._database, self._threads = database, Threads(2, "store-wakeups")
        self._loop = asyncio.get_running_loop()
        self._own_channel, self._common = f"dhp_{secrets.token_hex(8)}", database.url.schema
        self._on_change: list[OnChange] = []
        self._on_death: list[OnDeath] = []
        self._unsent_tasks: set[str] = set()
        self._unsent_changes: set[str] = set()
        self._waiting: dict[str, list[int]] = {}  # the positions after which followers wait
        self._followed: dict[str, float] = {}  # when a follower last waited
        self._registered: set[str] = set()
        self._listening = False
        self._to_send, self._to_follow = asyncio.Event(), asyncio.Event()
        self._work = [spawn(_forever(step)) for step in (self._send, self._follow, self._listen)]

    def on_change(self, listener: OnChange) -> None:
        """Adds a listener for other sidecars' commits."""
        self._on_change.append(listener)

    def on_death(self, listener: OnDeath) -> None:
        """Adds a listener for the end of another sidecar's session."""
        self._on_death.append(listener)

    def on_commit(self, followed: Iterable[str] = (), urgent: Iterable[str] = ()) -> None:
        """Queues hints for the followers of some tasks, and about other tasks for all sidecars."""
        self._unsent_tasks.update(followed)
        self._unsent_changes.update(f"{self._own_channel} {_URGENT}{task}" for task in urgent)
        if self._unsent_tasks or self._unsent_changes:
            self._to_send.set()

    def session_ended(self) -> None:
        """Queues the hint that a session was released or replaced."""
        self._unsent_changes.add(f"{self._own_channel} {_DEATH}")
        self._to_send.set()

    @contextmanager
    def watch(self, task: str = "", after: int = 0) -> Iterator[None]:
        """Notifies the listeners during the block if a task has entries after a position."""
        self._waiting.setdefault(task, []).append(after)
        if task not in self._followed:
            self._to_follow.set()
        self._followed[task] = self._loop.time()
        try:
            yield
        finally:
            self._followed[task] = self._loop.time()
            self._waiting[task].remove(after)
            if not self._waiting[task]:
                del self._waiting[task]

    async def close(self) -> None:
        """Sends the last hints and stops."""
        await cancel_all(self._work)
        if self._to_send.is_set():
            with suppress(StoreError):
                await self._send()
        await self._threads.close()

    async def _send(self) -> None:
        await self._to_send.wait()
        self._to_send.clear()
        tasks, changes = json_list(self._unsent_tasks), json_list(self._unsent_changes)
        self._unsent_tasks, self._unsent_changes = set(), set()
        await self._run(_NOTIFY, tasks=tasks, news=changes, own=self._own_channel, common=self._common)
        await asyncio.sleep(SEND_EVERY_S)

    async def _follow(self) -> None:
        """Registers and polls the followed tasks for a while."""
        if not self._followed and not self._registered:
            await self._to_follow.wait()
        renew_at = self._loop.time() + REREGISTER_S
        added = set(self._followed)
        while (self._followed or self._registered) and (now := self._loop.time()) < renew_at:
            self._to_follow.clear()
            self._followed = {
                t: at for t, at in self._followed.items() if t in self._waiting or now < at + LINGER_S
            }
            wanted = set(self._followed) if self._listening else set()
            added, dropped = (added & wanted) | (wanted - self._registered), self._registered - wanted
            if added or dropped:
                self._registered = wanted
                await self._run(
                    _REGISTER, own=self._own_channel, added=json_list(added), dropped=json_list(dropped)
                )
            await self._poll()
            # A commit that was under way during a registration sends no hint, so the next poll comes soon.
            pause_s, added = POLL_LISTENING_S if self._listening and not added else POLL_S, set()
            await wait_for_event(self._to_follow, pause_s)
        if self._listening:
            await self._run(_EXPIRE)

    async def _poll(self) -> None:
        if positions := {escape(task): min(waited_after) for task, waited_after in self._waiting.items()}:
            moved = await self._run(_ADVANCED, positions=orjson.dumps(positions).decode())
            if moved:
                self._notify_listeners(frozenset(task for (task,) in moved), urgent=False)

    async def _listen(self) -> None:
        if self._database.pooled or await self._run(_HAS_ROOM) != [(True,)]:
            await asyncio.sleep(CROWDED_RETRY_S)
            return
        connection = await psycopg.AsyncConnection.connect(conninfo(self._database.url), autocommit=True)
        try:
            await connection.execute(f'LISTEN "{self._own_channel}"; LISTEN "{self._common}"'.encode())
            self._listening, self._registered = True, set()  # a crash of the server drops all registrations
            async for hint in connection.notifies():
                self._on_notification(hint.channel, unescape(hint.payload))
        finally:
            self._listening = False
            await connection.close()

    def _on_notification(self, channel: str, payload: str) -> None:
        sender, _, changes = payload.partition(" ")
        if channel == self._own_channel:
            self._notify_listeners(frozenset([payload]), urgent=False)
        elif sender != self._own_channel and changes == _DEATH:
            for listener in self._on_death:
                listener()
        elif sender != self._own_channel:
            self._notify_listeners(frozenset([changes.removeprefix(_URGENT)]), urgent=True)

    def _notify_listeners(self, tasks: frozenset[str], *, urgent: bool) -> None:
        for listener in self._on_change:
            listener(tasks, urgent)

    async def _run(self, statement: Statement, **values: str) -> list[Row]:
        return await self._threads.run(self._database.run, statement, **values)


async def _forever(step: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            await step()
        except (StoreError, psycopg.OperationalError):  # hints may be lost; renewals report the outage
            await asyncio.sleep(RETRY_S)
        except Exception:
            log.exception("exchanging wake-ups failed; will retry")
            await asyncio.sleep(RETRY_S)
