"""Catch-up reads: the journal up to the tip that this voter reported in its grant, committed or not.

A candidate reads this prefix in chunks. Between two chunks another owner may truncate and extend the journal. Each
read therefore checks that the prefix still exists (``bridge.catchup``), so that a candidate never mixes two
owners' entries.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from bridge.catchup import DEFAULT_BOUNDS, HEADER_BYTES, Bounds, holds
from bridge.journal import Entry, Kind, Tip
from bridge.quorum import VoterView
from sidecar.store.pieces import hash_at, piece


def prefix(
    connection: sqlite3.Connection,
    view: VoterView,
    task: str,
    tip: Tip,
    after: int,
    bounds: Bounds = DEFAULT_BOUNDS,
) -> tuple[Entry, ...] | None:
    """Returns the next chunk of the journal prefix that ends at ``tip``.

    Args:
        connection: a connection inside a snapshot.
        view: the voter's state in that snapshot.
        task: the task id.
        tip: the required end of the prefix.
        after: the position after which the chunk starts.
        bounds: the chunk's size limits.

    Returns:
        At least one entry unless the prefix is exhausted; None if this voter does not have the prefix.
    """
    if not holds(view, tip, lambda seq: hash_at(connection, task, seq)):
        return None
    limit = min(bounds.entries_max, tip.seq - after)
    if limit <= 0:
        return ()
    bytes_max = max(1, bounds.bytes_max - HEADER_BYTES * limit)
    found, _ = piece(connection, task, after, limit, bytes_max, committed=False)
    return tuple(_whole(connection, task, tip, found))


def _whole(connection: sqlite3.Connection, task: str, tip: Tip, found: Sequence[Entry]) -> Sequence[Entry]:
    # A ``rewound`` entry must be in the same chunk as the replacement that follows it.
    while found and found[-1].kind is Kind.REWOUND and found[-1].seq < tip.seq:
        more, _ = piece(connection, task, found[-1].seq, 1, 1, committed=False)
        found = [*found, *more]
    return found
