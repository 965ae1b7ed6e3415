"""A scan of each handoff's voters, used after the member list has changed.

It reads only the last committed ``dispatched`` or ``voters`` entry of each journal.
"""

from __future__ import annotations

from typing import NamedTuple

import orjson

from sidecar.store.reads import Reads
from sidecar.store.schema import SEQ_BITS

_SCAN = f"""
SELECT h.id, h.task, h.tip_session, h.released, h.state, (
    SELECT json_extract(CAST(e.body AS TEXT), '$.voters') FROM entries e
    WHERE e.position > (h.id << {SEQ_BITS}) AND e.position <= (h.id << {SEQ_BITS}) + h.committed
    AND e.kind IN ('dispatched', 'voters') ORDER BY e.position DESC LIMIT 1)
FROM handoffs h WHERE h.id > ? AND h.committed > 0 AND h.purged = 0 ORDER BY h.id LIMIT ?
"""  # noqa: S608


class Named(NamedTuple):
    """A handoff and its voters.

    Attributes:
        number: its row id in this store.
        task: the public task id.
        owner: the session that wrote the last entry.
        released: that session has released the handoff.
        state: the handoff's state (``bridge.gist``).
        voters: the voters that the journal named last; empty if it names none.
    """

    number: int
    task: str
    owner: str
    released: bool
    state: str
    voters: tuple[str, ...]


async def named_after(reads: Reads, number: int, limit: int) -> list[Named]:
    """Returns one page of the handoffs with committed entries, in the order in which this store first saw them.

    Args:
        reads: the store's readers.
        number: the row id after which to start; 0 for the first page.
        limit: the maximum number of handoffs.

    Raises:
        StoreError: the read failed.
    """
    rows = await reads.run(lambda connection: connection.exec_driver_sql(_SCAN, (number, limit)).all())
    return [
        Named(row[0], row[1], row[2], bool(row[3]), row[4], tuple(orjson.loads(row[5])) if row[5] else ())
        for row in rows
    ]
