"""Multi-row inserts.

``executemany`` releases the GIL once per row, and next to a busy event loop each reacquisition can cost a whole
switch interval (thirty times fewer entries per second under load). A statement with many VALUES releases it once.
Row counts are powers of two, so that all prepared statements fit in the driver's cache.
"""

from __future__ import annotations

import sqlite3
from typing import Any

ROWS_MAX = 256


class Bulk:
    """A prepared multi-row insert or upsert for one table.

    Args:
        table: the table name.
        columns: comma-separated column names, in the order of the values.
        key: the columns that identify a row. On a conflict the other columns are updated; without a key a conflict
            is an error.
        fixed: columns to leave out of the update, so that indexes on them alone are not rewritten.
    """

    def __init__(self, table: str, columns: str, key: str = "", fixed: str = "") -> None:
        names = [name.strip() for name in columns.split(",")]
        row = f"({', '.join('?' * len(names))})"
        keys = {name.strip() for name in f"{key},{fixed}".split(",")}
        others = ", ".join(f"{name} = excluded.{name}" for name in names if name not in keys)
        tail = f" ON CONFLICT ({key}) DO UPDATE SET {others}" if key else ""
        self._width = len(names)
        sizes = [1 << power for power in reversed(range(ROWS_MAX.bit_length()))]
        self._statements = [
            (size, f"INSERT INTO {table} ({columns}) VALUES {', '.join([row] * size)}{tail}")  # noqa: S608
            for size in sizes
        ]

    def run(self, connection: sqlite3.Connection, values: list[Any]) -> None:
        """Inserts rows.

        Args:
            connection: a connection with an open transaction.
            values: the values of all rows, in one flat list.
        """
        start, end, width = 0, len(values), self._width
        if end <= width:  # fast path for at most one row, the usual case for a single caller
            if end:
                connection.execute(self._statements[-1][1], values)
            return
        for size, statement in self._statements:
            step = size * width
            while end - start >= step:
                connection.execute(statement, values[start : start + step])
                start += step
