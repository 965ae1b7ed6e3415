"""Opens a sidecar's store. The agent waits for all imports, so only a sidecar with peers loads the node."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from bridge.consensus.placement import MEMBERS
from sidecar.base.config import Config
from sidecar.base.errors import ConfigError
from sidecar.base.ports import Clock, Observer, Store
from sidecar.base.records import Session
from sidecar.runtime.concurrency import read_with_retry
from sidecar.store.backends import backend_for
from sidecar.store.sqlite.database import restore_hint
from sidecar.store.sqlite.store import SqliteStore

if TYPE_CHECKING:
    from sidecar.cluster.node import Cluster


async def open_store_and_session(
    config: Config, observer: Observer, clock: Clock, peers: socket.socket | None
) -> tuple[Store, Session, Cluster | None]:
    """Opens the store, and returns it with a new session and, given a listener for peers, the cluster node.

    Raises:
        StoreError: the store cannot be opened or, in a cluster, another process is using it.
        ConfigError: the store belongs to a cluster, but no peers are configured.
    """
    if peers is not None:
        from sidecar.cluster.node import open_member  # noqa: PLC0415

        return await open_member(config, observer, clock, peers)
    url, lease = config.store.url, config.lease
    store = await backend_for(url).open(url, ttl_ms=lease.ttl_ms, margin_ms=lease.margin_ms)
    if isinstance(store, SqliteStore) and await read_with_retry(lambda: store.handoff_row(MEMBERS)) is not None:
        await store.close()
        raise ConfigError(
            f"{store.path} is one replica of a cluster, and cannot be used without its peers",
            f"start the sidecar with that cluster's --peers; {restore_hint(store.path)}",
        )
    session = await store.sessions.register(
        config.name, group=config.group, role=config.role, url=config.public_url
    )
    return store, session, None
