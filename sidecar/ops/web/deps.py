"""The console's dependencies, which a sidecar or the ``console`` command supplies."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from bridge.journal import Entry
from sidecar.base.config import Config
from sidecar.base.records import TaskOrder
from sidecar.ops.operators import Operators
from sidecar.ops.orders import CONSOLE, CarryOut

PREFIX = CONSOLE
PEER_REQUEST = "console.tasks"


class ClusterAccess(NamedTuple):
    """What the console uses of a cluster.

    Attributes:
        report: returns this sidecar's view of the members, sessions and gossip.
        dead_sessions: returns the known sessions that have lost their lease.
        entries: returns a task's next entries after a position, from any host.
        journal_of: returns the journal of a public id, from any host.
        query_voters: sends a ``PEER_REQUEST`` to the voters, unless the local store holds every task. Returns each
            reply by the voter's name, or None for a voter that gave none.
    """

    report: Callable[[], Awaitable[Mapping[str, Any]]]
    dead_sessions: Callable[[], Collection[str]]
    entries: Callable[[str, int], Awaitable[Sequence[Entry]]]
    journal_of: Callable[[str], Awaitable[str]]
    query_voters: Callable[[str, bytes], Awaitable[Mapping[str, bytes | None]]]


class ConsoleDeps(NamedTuple):
    """The console's dependencies.

    Attributes:
        config: names the store, and the limits that decide when a task is stuck.
        order_task: executes an order about a client's task.
        order_work: executes an order about a worker's handoff; it blocks.
        name: the sidecar's name; "" if the console runs on its own.
        cluster: None without peers.
    """

    config: Config
    operators: Operators
    order_task: CarryOut
    order_work: Callable[[TaskOrder], Mapping[str, Any]]
    name: str = ""
    cluster: ClusterAccess | None = None
