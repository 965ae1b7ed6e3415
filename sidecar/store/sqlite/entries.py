"""Storage of journal entries: large bodies in pieces, and reads of a journal's prefix."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate
from typing import Any, cast

import orjson
from sqlalchemy import Connection

from bridge.consensus.catchup import DEFAULT_BOUNDS, HEADER_BYTES, holds
from bridge.consensus.quorum import VoterView
from bridge.journal import Entry, Fence, Kind, Tip
from sidecar.base.errors import StoreCorrupt
from sidecar.store.sealing import opened
from sidecar.store.shared import STUB_BEGINS, read_whole
from sidecar.store.sqlite import shared
from sidecar.store.sqlite.schema import SEQ_BITS, first_position, last_position

# -----------------------------------------------------------------------------------------------------------------
# Reading of journals in chunks that are bounded by entry count and size.
#
# A chunk is briefly in memory three times (rows, text, entries), and SQLite limits the size of a result.
#
# Each chunk is fetched as a single row of JSON text. sqlite3 releases the GIL once per row, so next to a busy
# event loop a thousand rows would take a thousand switch intervals.


PIECE_BYTES = 1 << 20
"""The limit on body bytes per chunk. A single larger entry is read on its own."""

AS_JSON_BYTES = 1 << 20
"""A larger chunk is read row by row: as one JSON text it would be copied many times."""
ERASED_PAGE = 5000

_SEQ_MASK = (1 << SEQ_BITS) - 1
_KINDS = {kind.value: kind for kind in Kind}
_BOUNDS = f"e.position > (h.id << {SEQ_BITS}) + ? AND e.position <= (h.id << {SEQ_BITS}) + "
_SIZE = f"""
CASE WHEN length(e.body) <= {len(STUB_BEGINS) + 20}
AND substr(e.body, 1, {len(STUB_BEGINS)}) = x'{STUB_BEGINS.hex()}'
THEN max(length(e.body), CAST(substr(e.body, {len(STUB_BEGINS) + 1}) AS INTEGER))
ELSE coalesce(length(e.body), 0) END
"""
"""A stub counts as its shared body. Otherwise each chunk would read all later stubs, and then drop them."""


class _Statements:
    """The SQL statements that read entries. Each takes the start position, the task and a row limit.

    Args:
        upto: a SQL expression for the last readable position.
        purged: read only erased journals; otherwise read only journals that are not erased.
    """

    def __init__(self, upto: str, *, purged: bool = False) -> None:
        bounds = f"{_BOUNDS}{upto} WHERE h.task = ? AND h.purged = {purged:d} ORDER BY e.position LIMIT ?"
        self.sizes = f"""
SELECT json_group_array(size) FROM (SELECT {_SIZE} AS size FROM handoffs h JOIN entries e ON {bounds})
"""  # noqa: S608
        self.rows = f"""
SELECT e.position, e.fence_n, e.fence_session, e.kind, e.at, e.body_hash, e.prev, e.hash, e.body
FROM handoffs h JOIN entries e ON {bounds}
"""  # noqa: S608
        self.at_once = f"""
SELECT json_group_array(json_array(
    position, fence_n, fence_session, kind, at, lower(hex(body_hash)), lower(hex(prev)), lower(hex(hash)),
    CAST(body AS TEXT)))
FROM ({self.rows})
"""  # noqa: S608


_COMMITTED, _STORED = _Statements("h.committed"), _Statements("h.tip_seq")
_ERASED = _Statements("h.committed", purged=True)
_WHOLE = """
SELECT position, fence_n, fence_session, kind, at, body_hash, prev, hash, body FROM entries
WHERE position BETWEEN ? AND ? ORDER BY position
"""
_HASH = f"""
SELECT lower(hex(e.hash)) FROM handoffs h JOIN entries e ON e.position = (h.id << {SEQ_BITS}) + ? WHERE h.task = ?
"""  # noqa: S608


def driver(connection: Connection) -> sqlite3.Connection:
    """Returns the sqlite3 connection behind SQLAlchemy's, to avoid its overhead per result."""
    return cast("sqlite3.Connection", connection.connection.driver_connection)


def entries(connection: sqlite3.Connection, task: str, after: int, limit: int) -> list[Entry]:
    """Returns up to ``limit`` committed entries after a position."""
    found: list[Entry] = []
    more = True
    while more and len(found) < limit:
        page, more = entry_chunk(connection, task, after, limit - len(found), PIECE_BYTES)
        found += page
        after = found[-1].seq if found else after
    return found


def entry_chunk(
    connection: sqlite3.Connection, task: str, after: int, limit: int, bytes_max: int, *, committed: bool = True
) -> tuple[list[Entry], bool]:
    """Returns one chunk of entries, and whether the size limit cut it short.

    ``bytes_max`` limits the body bytes; the first entry is returned even if it is larger. With ``committed``,
    only committed entries are returned.
    """
    statements = _COMMITTED if committed else _STORED
    (found,) = connection.execute(statements.sizes, (after, task, limit)).fetchone()
    sizes = orjson.loads(found)
    fitting = sum(1 for size in accumulate(sizes) if size <= bytes_max) or min(len(sizes), 1)
    large = sum(sizes[:fitting]) > AS_JSON_BYTES
    rows = partial(_read, connection, statements, task, after, fitting, by_row=large)
    read = read_whole(task, rows, partial(shared.fetch, connection), bytes_max) if fitting else []
    return read, 0 < len(read) < len(sizes)


def erased_entries(connection: sqlite3.Connection, task: str) -> list[Entry]:
    """Returns the entries of an erased journal, most of which have no body."""
    found: list[Entry] = []
    while page := _read(connection, _ERASED, task, found[-1].seq if found else 0, ERASED_PAGE):
        found += page
    return found


def hash_at(connection: sqlite3.Connection, task: str, seq: int) -> str | None:
    """Returns the hash of the stored entry at a position, committed or not, or None."""
    found = connection.execute(_HASH, (seq, task)).fetchone()
    return None if found is None else str(found[0])


def journal(connection: sqlite3.Connection, handoff: int) -> list[Entry]:
    """Returns all stored entries of a short journal. Used inside a write transaction."""
    rows = connection.execute(_WHOLE, (first_position(handoff), last_position(handoff)))
    return [_entry((*row[:5], row[5].hex(), row[6].hex(), row[7].hex(), row[8])) for row in rows]


def _read(
    connection: sqlite3.Connection,
    statements: _Statements,
    task: str,
    after: int,
    limit: int,
    *,
    by_row: bool = False,
) -> list[Entry]:
    try:
        rows = None
        if not by_row:
            # It fails if a body is not valid text (the file was modified), or the JSON is too large.
            with suppress(sqlite3.OperationalError, sqlite3.DataError, ValueError):
                rows = orjson.loads(connection.execute(statements.at_once, (after, task, limit)).fetchone()[0])
        if rows is None:
            rows = [
                (*row[:5], row[5].hex(), row[6].hex(), row[7].hex(), row[8])
                for row in connection.execute(statements.rows, (after, task, limit))
            ]
        return [_entry(row) for row in rows]
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise StoreCorrupt(f"task {task}: an entry after position {after} is damaged: {error}") from error


def _entry(row: Sequence[Any]) -> Entry:
    position, n, session, kind, at, body_hash, prev, digest, body = row
    stored = opened(body.encode() if isinstance(body, str) else body)
    return Entry(position & _SEQ_MASK, Fence(n, session), _KINDS[kind], at, body_hash, prev, digest, stored)


# -----------------------------------------------------------------------------------------------------------------
# Catch-up reads: the journal up to the tip that this voter reported in its grant, committed or not.
#
# A candidate reads this prefix in chunks. Between two chunks another owner may truncate and extend the journal.
# Each read therefore checks that the prefix still exists (``bridge.consensus.catchup``), so that a candidate never
# mixes two owners' entries.


def prefix(
    connection: sqlite3.Connection, view: VoterView, task: str, tip: Tip, after: int
) -> tuple[Entry, ...] | None:
    """Returns the next chunk of the journal prefix that ends at ``tip``.

    Args:
        connection: a connection inside a snapshot.
        view: the voter's state in that snapshot.
        task: the task id.
        tip: the required end of the prefix.
        after: the position after which the chunk starts.

    Returns:
        At least one entry unless the prefix is exhausted; None if this voter does not have the prefix.
    """
    if not holds(view, tip, lambda seq: hash_at(connection, task, seq)):
        return None
    limit = min(DEFAULT_BOUNDS.entries_max, tip.seq - after)
    if limit <= 0:
        return ()
    bytes_max = max(1, DEFAULT_BOUNDS.bytes_max - HEADER_BYTES * limit)
    found, _ = entry_chunk(connection, task, after, limit, bytes_max, committed=False)
    return tuple(_with_replacement(connection, task, tip, found))


def _with_replacement(
    connection: sqlite3.Connection, task: str, tip: Tip, found: Sequence[Entry]
) -> Sequence[Entry]:
    # A ``rewound`` entry must be in the same chunk as the replacement that follows it.
    while found and found[-1].kind is Kind.REWOUND and found[-1].seq < tip.seq:
        more, _ = entry_chunk(connection, task, found[-1].seq, 1, 1, committed=False)
        found = [*found, *more]
    return found
