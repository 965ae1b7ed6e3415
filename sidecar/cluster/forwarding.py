"""Forwarding of input from the local inbox to a remote owner, as soon as one is reachable."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

from sidecar.base.errors import PeerUnavailable, StoreError
from sidecar.base.records import KeyRow
from sidecar.base.util.background import wait_for_event
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.store import ClusterStore

log = logging.getLogger(__name__)

FORWARD_S = 0.25


class InboxForwarder:
    """Forwards the local inbox to remote owners.

    Args:
        store: the local store, joined to the cluster.
    """

    def __init__(self, store: ClusterStore) -> None:
        self._store = store

    async def run_forever(self) -> None:
        """Forwards waiting input until cancelled."""
        while True:
            await wait_for_event(self._store.has_forwardable, FORWARD_S)
            self._store.has_forwardable.clear()
            try:
                await self._forward()
            except StoreError as error:
                log.debug("could not yet forward inbox messages to their tasks' owners: %s", error)

    def taken_in(self, ids: Sequence[int]) -> None:
        """Deletes inbox rows that are now committed in a journal of which this host is not a voter."""
        self._store.local.inbox_delete(ids).add_done_callback(self._on_deleted)

    def keep_keys(self, keys: Sequence[KeyRow]) -> None:
        """Stores key rows of such a journal. Its voters have them too, so a failure matters little."""
        written = self._store.local.writer.submit(lambda rows: rows.key(keys))
        written.add_done_callback(lambda done: done.cancelled() or done.exception())

    def _on_deleted(self, deletion: asyncio.Future[None]) -> None:
        if not deletion.cancelled() and (error := deletion.exception()) is not None:
            message = (
                "could not delete processed inbox messages; they will be recognised as duplicates if "
                "redelivered: %s"
            )
            log.warning(message, error)

    async def _forward(self) -> None:
        """Forwards each task's waiting input to its remote owner, or to a sidecar that could claim it."""
        store = self._store
        for task in await store.inbox_waiting():
            owner = await store.owner_of(task)
            if (link := store.guests.leading_to(owner)) is not None:
                await self._forward_to_links(task, [link])
            elif not store.guests.request_link(owner):  # otherwise the new link triggers another round
                await self._send_to_claimant(task)

    async def _send_to_claimant(self, task: str) -> None:
        """Sends input with no reachable owner to a ready sidecar, which claims the task unless its owner lives."""
        store = self._store
        sessions = await store.sessions.list()
        ready = [each.session for each in sessions if each.evidence is None and each.ready and not each.draining]
        if not await self._forward_to_links(
            task, [each for each in store.guests.all_links if any(map(each.leads_to, ready))]
        ):
            any(map(store.guests.request_link, ready))  # dials one more sidecar per round

    async def _forward_to_links(self, task: str, links: Sequence[PeerLink]) -> bool:
        for link in links:
            with suppress(PeerUnavailable):
                for row in await self._store.inbox_take(task):
                    await link.deliver(task, row.kind, row.body)
                    await self._store.local.inbox_delete([row.id])
                return True
        return False
