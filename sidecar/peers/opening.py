"""Opening of a sidecar's store and session: standalone, as a cluster member, in a pair, or as a non-voter."""

from __future__ import annotations

import socket

from sidecar.config import Config
from sidecar.peers.cluster import Cluster
from sidecar.peers.clusterstore import ClusterStore
from sidecar.peers.joined import Joined
from sidecar.peers.whoami import role_of
from sidecar.ports import Clock, Observer, Store
from sidecar.records import Session
from sidecar.store.backends import backend_for
from sidecar.store.store import SqliteStore


async def opened(
    config: Config, observer: Observer, clock: Clock, listener: socket.socket | None
) -> tuple[Store, Session, Cluster | None]:
    """Opens the configured store and returns it with a new session and the cluster node (None if standalone).

    Raises:
        StoreError: the store cannot be opened or, in a cluster, another process is using it.
    """
    ttl_ms, margin_ms, role = config.lease.ttl_ms, config.lease.margin_ms, role_of(config)
    if listener is None:
        store = await backend_for(config.store.url).open(config.store.url, ttl_ms=ttl_ms, margin_ms=margin_ms)
        session = await store.sessions.register(config.name, group=config.group, role=role, url=config.public_url)
        return store, session, None
    # A voter among several is always a SQLite file: the cluster replicates it.
    own = ClusterStore(await SqliteStore.open(config.store.url, ttl_ms=ttl_ms, margin_ms=margin_ms, alone=False))
    cluster = (Joined if config.join else Cluster)(config, own, observer, clock, listener)
    return own, await cluster.begin(role), cluster
