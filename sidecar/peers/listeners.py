"""Change notifications from a voter to non-voters, which would otherwise have to poll.

A notification names only a topic; the subscriber then fetches the data. Repeated changes are coalesced while the
link is busy. An idle subscriber's open subscription replaces its lease renewals (``Heard.listening``). The other
end is ``listening``.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from functools import partial
from typing import Final, Protocol

from bridge.placement import MEMBERS
from sidecar.peers.heard import Heard
from sidecar.records import HandoffRow

WHO: Final = "who"
"""Topic: a session has started, ended or changed."""

WORK: Final = "work"
"""Topic: an active handoff has no live owner."""

LIST: Final = "list"
"""Topic: the member list has changed."""

TOPICS: Final = (WHO, WORK, LIST)


class Sweeping(Protocol):
    """The part of ``ClusterStore`` that reports sweeps and writes."""

    swept: Callable[[Collection[str], Sequence[HandoffRow]], None]

    def on_change(self, listener: Callable[[frozenset[str] | None, bool], None]) -> None:
        """Registers a callback that receives the ids of changed tasks."""
        ...


class Listeners:
    """One voter's notification subscribers. Bound to one event loop.

    Args:
        heard: this host's session table.
        store: the local store.
    """

    def __init__(self, heard: Heard, store: Sweeping) -> None:
        self._heard = heard
        self._due: dict[asyncio.Event, set[str]] = {}
        self._living: frozenset[str] = frozenset()
        self._orphans: frozenset[object] = frozenset()
        heard.on_news(partial(self._tell, WHO))
        store.on_change(self._written)
        store.swept = self._swept

    async def news(self, session: str) -> AsyncIterator[str]:
        """Yields every topic once, then each topic again whenever it changes."""
        changed, due = asyncio.Event(), {*TOPICS}
        self._due[changed] = due
        try:
            with self._heard.listening(session):
                while True:
                    while due:
                        yield due.pop()
                    changed.clear()
                    await changed.wait()
        finally:
            del self._due[changed]

    def _tell(self, topic: str) -> None:
        for changed, due in self._due.items():
            due.add(topic)
            changed.set()

    def _written(self, tasks: frozenset[str] | None, _: bool) -> None:
        if tasks is None or MEMBERS in tasks:
            self._tell(LIST)

    def _swept(self, living: Collection[str], rows: Sequence[HandoffRow]) -> None:
        """Notifies subscribers of expired sessions and new orphans, which only a sweep detects."""
        before, orphans = self._living, self._orphans
        self._living = frozenset(living)
        self._orphans = frozenset(
            (row.task, row.voter.tip, row.voter.committed > 0)
            for row in rows
            if row.released or row.owner not in self._living
        )
        if before != self._living:
            self._tell(WHO)
        if self._orphans - orphans:
            self._tell(WORK)
