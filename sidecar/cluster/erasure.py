"""Cluster-wide erasure of finished tasks, including on hosts that were down when it was ordered.

A host that has erased a task sends the order to every peer until that peer confirms it. Erasures are stored
durably and confirmations only in memory; the order is idempotent. So no single host has to stay up until the last
one returns. Hosts that are not voters of the task get the order too, because they may have been voters earlier or
may own it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

import msgspec

from bridge.consensus.tombstone import Tombstone
from sidecar.base.errors import ErasurePending, PeerUnavailable, StoreError
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.store import ClusterStore
from sidecar.store.sqlite.retention import ERASED, READERS_S

log = logging.getLogger(__name__)

ERASE = "erase"
"""Name of the order to erase a task. The payload is the tombstone."""

POLL_S = 1.0
ERASE_S = READERS_S + 8


class ErasurePropagator:
    """Erases tasks locally and propagates the erasures to peers.

    Args:
        store: the local store, joined to the cluster.
        links: returns the links to all other sidecars.
    """

    def __init__(self, store: ClusterStore, links: Callable[[], Sequence[PeerLink]]) -> None:
        self._store, self._links = store, links
        self._tombstones: dict[str, Tombstone] = {}
        self._confirmed: dict[str, set[str]] = {}

    async def erase(self, tombstone: Tombstone) -> Sequence[str]:
        """Erases a finished task's content on this host, then orders the peers to erase it too.

        Returns:
            The URLs of the peers that have not confirmed the erasure.

        Raises:
            ErasurePending: a reader at some host keeps the content in its files. All hosts were ordered.
        """
        pending: list[StoreError] = []
        try:
            await self._erase_locally(tombstone)
        except ErasurePending as error:
            pending.append(error)
        links = [link for link in self._links() if not link.is_self]
        failures = await asyncio.gather(*(self._send_erasure(link, tombstone) for link in links))
        if pending := pending + [each for each in failures if isinstance(each, ErasurePending)]:
            raise pending[0]
        return sorted(link.url for link, failure in zip(links, failures, strict=True) if failure)

    async def on_peer_erasure(self, payload: bytes) -> None:
        """Erases locally a task that a peer has erased.

        Raises:
            PeerUnavailable: the payload cannot be decoded.
            StoreError: the local erasure may not have happened.
        """
        try:
            await self._erase_locally(msgspec.msgpack.decode(payload, type=Tombstone))
        except msgspec.DecodeError as error:
            raise PeerUnavailable(f"cannot decode the erase request: {error}") from error

    async def run_forever(self) -> None:
        """Resends erasures to the peers that have not confirmed them, until cancelled."""
        for task in await self._store.value_names(ERASED):
            row = await self._store.local.handoff_row(task)
            if row is not None:
                self._tombstones[task] = Tombstone(task, row.voter.tip)
        while True:
            for link in self._links():
                if _is_connected_peer(link):
                    for task in self._tombstones.keys() - self._confirmed.get(_peer_id(link), set()):
                        await self._send_erasure(link, self._tombstones[task])
            await asyncio.sleep(POLL_S)

    async def _erase_locally(self, tombstone: Tombstone) -> None:
        replicator = self._store.voter.owned_replicator(tombstone.task)
        if replicator is not None:  # it holds the whole journal in memory and must append nothing more
            replicator.drop(replicator.progress.refusal("purged", replicator.fence))
        try:
            await self._store.erase(tombstone)
        except ErasurePending:
            self._tombstones[tombstone.task] = tombstone
            raise
        self._tombstones[tombstone.task] = tombstone

    async def _send_erasure(self, link: PeerLink, tombstone: Tombstone) -> StoreError | None:
        """Orders a peer to erase a task. Returns why the peer did not confirm it, or None."""
        if not _is_connected_peer(link):
            return PeerUnavailable(f"{link.name} is not connected")
        try:
            await link.call(ERASE, msgspec.msgpack.encode(tombstone), ERASE_S)
        except StoreError as error:
            message = "task %s: %s has not erased it yet; will retry: %s"
            log.info(message, tombstone.task, link.name, error, extra={"task": tombstone.task, "fence": 0})
            return error
        self._confirmed.setdefault(_peer_id(link), set()).add(tombstone.task)
        return None


def _is_connected_peer(link: PeerLink) -> bool:
    return link.connected and not link.is_self


def _peer_id(link: PeerLink) -> str:
    """Identifies a peer by its voter id, which changes if its store is replaced, or a non-voter by its URL."""
    return link.voter or link.url
