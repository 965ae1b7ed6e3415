"""Tells operators of stopped tasks: in gauges, in the log of a start, and with ``--notify`` in a chat.

All three read the store. So they include the tasks of workers and of other sidecars, and a kill loses nothing.
"""

from __future__ import annotations

import asyncio
import logging
import math
import shlex
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Protocol

from bridge.entries import ReviewBody, parse_entry
from bridge.errors import BridgeError
from bridge.journal import Entry
from bridge.jsontext import parse, write
from bridge.lifecycle.alerts import chat_message
from bridge.lifecycle.public_ids import short_id
from sidecar.base.errors import StoreError
from sidecar.base.failpoints import reach
from sidecar.base.ports import DeliveryResult, EntryReader, Gauge, KeyValue, StoppedTasks
from sidecar.base.records import StoppedTask
from sidecar.base.telemetry.context import PLAIN, LogThrottle
from sidecar.base.util.background import backoff
from sidecar.base.util.command_line import counted, visible
from sidecar.runtime.agent_state.task_ids import public_of
from sidecar.runtime.environment import Environment
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)

POLL_S, POLL_MAX_S = 1.0, 60.0
BUSY_SHARE = 0.01
"""A large store is read less often, so that a query takes about this share of the time."""
NAMED_MAX = 10
RETRY_MAX_S = 30.0
RETRY_AFTER_MAX_S = 3600.0
PEER_REQUEST = "notify"
_POSTED, _POSTING = b"posted", b"posting"


class AlertStore(StoppedTasks, EntryReader, KeyValue, Protocol):
    """The store operations that this module uses."""


class Poll:
    """The last result of a query for stopped tasks.

    Attributes:
        found: oldest first; None until the store has answered.
    """

    def __init__(self, env: Environment, query: Callable[[], Awaitable[list[StoppedTask]]]) -> None:
        self._now, self._query = env.clock.monotonic, query
        self._next_at, self._failure_log = -math.inf, LogThrottle()
        self._took_s = deque([0.0], maxlen=3)  # the least counts, because one slow query says nothing of the size
        self.found: list[StoppedTask] | None = None

    async def refresh(self) -> None:
        """Repeats the query if that is due. After an error, the last result stands."""
        if (began := self._now()) < self._next_at:
            return
        try:
            self.found = sorted(await self._query(), key=lambda each: each.since)
        except StoreError as error:
            if self._failure_log.failed(str(error), began) is not None:
                log.warning("could not look for tasks that need an operator; will retry: %s", error)
        else:
            self._took_s.append(self._now() - began)
            self._next_at = began + min(POLL_MAX_S, min(self._took_s) / BUSY_SHARE)


class ReviewMonitor:
    """Counts the open reviews, and names those that a start finds."""

    def __init__(self, env: Environment, store: AlertStore) -> None:
        self._env, self._store = env, store
        self.reviews = Poll(env, store.open_reviews)

    def gauges(self) -> list[Gauge]:
        """Returns the number of open reviews and the age of the oldest. They are NaN while unknown."""

        def count() -> float:
            return math.nan if self.reviews.found is None else len(self.reviews.found)

        def age_s() -> float:
            found = self.reviews.found
            return max(0, self._env.clock.wall_ms() - found[0].since) / 1000 if found else count()

        return [
            Gauge("reviews_open", "tasks in this sidecar's store that wait for an operator", count),
            Gauge("reviews_oldest_age_seconds", "how long the oldest open review has waited", age_s),
        ]

    async def run_forever(self) -> None:
        """Follows the store until cancelled. Refresh ``reviews`` first, so that no scrape finds them unknown."""
        is_named = False
        while True:
            if not is_named and self.reviews.found is not None:
                is_named = True
                await self._name(self.reviews.found)
            await asyncio.sleep(POLL_S)
            await self.reviews.refresh()

    async def _name(self, found: list[StoppedTask]) -> None:
        for each in found[:NAMED_MAX]:
            reason = "unknown"
            with suppress(StoreError, BridgeError):
                if (entry := await _entry(self._store, each)) is not None:
                    reason = str(parse_entry(entry, ReviewBody).get("reason"))
            template = "task %s: still needs review: %s; see dhp-sidecar review show %s"
            task = await public_of(self._store, each.task)
            extra = {"task": each.task, "fence": 0}
            log.warning(template, task, visible(reason), shlex.quote(short_id(task)), extra=extra)
        if len(found) > NAMED_MAX:
            more = counted(len(found) - NAMED_MAX, "more review is", "more reviews are")
            log.warning("%s open; see dhp-sidecar review list", more, extra=PLAIN)


class Notifier:
    """Posts each open review and dead letter to ``--notify``, and then notes that in the store.

    Of the sidecars that share a store and a URL, one posts until it dies or fails. A cluster's hosts have a store
    each, so they ask each other. Either is only a way to avoid repeats: nothing is noted before it was posted.
    A sidecar keeps its turn during the chat's ``Retry-After``, so the others wait too.

    Args:
        post: makes one attempt, given the message's id and its body.
        console: the console's URL, or "".
        ask_peers: sends a ``PEER_REQUEST`` to the cluster's other voters.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, store: AlertStore, reviews: Poll, *,
        post: Callable[[str, bytes], Awaitable[DeliveryResult]], console: str,
        ask_peers: Callable[[bytes], Awaitable[Mapping[str, bytes | None]]] | None,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._store = env, lease, peers, store
        self._reviews, self._dead_letters = reviews, Poll(env, store.open_dead_letters)
        self._post, self._console, self._ask_peers = post, console, ask_peers
        self._chat = sha256(b"dhp-notify:" + env.config.notify.encode()).hexdigest()[:16]
        self._posted: set[str] = set()
        self._failures: Counter[str] = Counter()
        self._posting, self._failure_log = "", LogThrottle()
        self._retry_after_s = 0.0

    async def run_forever(self) -> None:
        """Posts until cancelled. A chat that is down is never given up."""
        pauses = backoff(POLL_S, RETRY_MAX_S)
        while True:
            await self._dead_letters.refresh()
            try:
                problem = await self._post_due()
            except StoreError as error:
                problem = str(error)
            if not problem:
                pauses, self._failure_log = backoff(POLL_S, RETRY_MAX_S), LogThrottle()
            elif self._failure_log.failed(problem, self._env.clock.monotonic()) is not None:
                log.error("could not tell operators of a stopped task (--notify); will retry: %s", problem)
            await asyncio.sleep(max(next(pauses), self._retry_after_s))
            self._retry_after_s = 0.0

    async def answer_peer(self, request: bytes) -> bytes:
        """Tells another host whether this one has posted a message, or goes first in posting it."""
        chat, name, id_ = parse(request)
        if chat != self._chat:
            return b""
        if id_ in await self._stored_ids():
            return _POSTED
        goes_first = self._lease.name < name and not self._failures and id_ in self._open()
        return _POSTING if goes_first or self._retry_after_s or id_ == self._posting else b""

    def _open(self) -> dict[str, StoppedTask]:
        found = (*(self._reviews.found or ()), *(self._dead_letters.found or ()))
        return {f"{each.task}/{each.seq}": each for each in found}

    def _due(self) -> list[str]:
        """Returns the ids to post. One that the chat has refused goes last, so that it blocks no other."""
        return sorted((each for each in self._open() if each not in self._posted), key=self._failures.__getitem__)

    async def _post_due(self) -> str:
        """Posts until nothing is due or a post fails. Returns the reason for the failure, or ""."""
        if self._due():
            self._posted = await self._stored_ids()
        if not self._due():
            self._failures.clear()
        skipped = set[str]()
        while (id_ := next((each for each in self._due() if each not in skipped), "")) and await self._has_turn():
            stopped, request = self._open().get(id_), write([self._chat, self._lease.name, id_])
            answers = (await self._ask_peers(request)).values() if self._ask_peers else ()
            if _POSTED not in answers:
                entry = None if stopped is None or _POSTING in answers else await _entry(self._store, stopped)
                if stopped is None or entry is None:
                    skipped.add(id_)
                    continue
                if problem := await self._send(id_, await public_of(self._store, stopped.task), entry):
                    if not self._retry_after_s:
                        await self._store.put_value(f"notifier {self._chat}", "")
                    return problem
            await self._note_posted(id_)
        return ""

    async def _has_turn(self) -> bool:
        """Returns whether this sidecar posts. A free turn counts from the next round: others may want it."""
        holder = await self._store.get_value(name := f"notifier {self._chat}")
        if holder == self._lease.session:
            return True
        if all(row.session != holder for row in await self._peers.live_sessions()):
            await self._store.put_value(name, self._lease.session)
        return False

    async def _send(self, id_: str, task: str, entry: Entry) -> str:
        try:
            message = chat_message(task, entry, self._console)
        except (
            BridgeError,
            AttributeError,
            KeyError,
            TypeError,
        ):  # a damaged entry needs an operator all the more
            message = chat_message(task, entry._replace(body=None), self._console)
        reach("notify.before_post")
        self._posting = id_
        result = await self._post(id_, write(message))
        if problem := result.problem:
            self._retry_after_s = min(result.retry_after_s, RETRY_AFTER_MAX_S)
            self._env.observer.count("notify.failed")
            self._posting = ""
            self._failures[id_] += 1
        else:
            self._env.observer.count("notify.delivered")
            reach("notify.after_post")
        return problem

    async def _note_posted(self, id_: str) -> None:
        posted = self._posted | {id_}
        if self._reviews.found is not None and self._dead_letters.found is not None:
            posted &= self._open().keys()
        try:
            await self._store.put_value(f"notified {self._chat}", write(sorted(posted)).decode())
        finally:
            self._posting = ""
        self._posted = posted

    async def _stored_ids(self) -> set[str]:
        return {*parse((await self._store.get_value(f"notified {self._chat}") or "[]").encode())}


async def _entry(store: EntryReader, stopped: StoppedTask) -> Entry | None:
    """Returns the entry at which a task has stopped, or None if it has been deleted since."""
    return next(iter(await store.entries(stopped.task, stopped.seq - 1, 1)), None)
