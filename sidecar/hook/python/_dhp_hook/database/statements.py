"""The statements that a run has made in an open transaction, and their results."""

from __future__ import annotations

import json
import re
from hashlib import sha256

from .. import runs
from ..drawn import fresh
from . import sql
from .databases import Channel, Database, report
from .drivers import ROWS_BYTES_MAX, Driver, Operation

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

SHOWN_MAX = 2000
_TIME = re.compile(r"(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d\.\d{6})")
_VALUES = json.JSONDecoder(parse_int="#{}".format, parse_float="#{}".format, parse_constant="#{}".format)
"""The sidecar's JSON has no room for every number."""


class Entry:
    """One statement of a transaction."""

    __slots__ = ("ids", "key", "operation", "result", "statement", "text")

    def __init__(self, statement: sql.Statement, operation: Operation | None, text: str, ids: list[str]) -> None:
        self.statement, self.operation, self.text, self.ids = statement, operation, text, ids
        self.key, self.result = sha256(text.encode()).hexdigest()[:32], ""


class Part:
    """What one run has done in a connection's open transaction. Tasks may share a connection.

    Attributes:
        held: the sidecar's number of the recorded transaction that has answered every statement so far, or 0.
        is_whole: the results of all statements are kept.
        writes: one of them writes for certain.
        may_write: the server knows whether one has written.
    """

    __slots__ = ("after", "database", "entries", "held", "is_whole", "may_write", "run", "size", "token", "writes")

    def __init__(self, run: runs.Run, database: Database) -> None:
        self.run, self.database, self.after, self.token = run, database, run.databases.writes, ""
        self.entries: list[Entry] = []
        self.held = self.size = 0
        self.is_whole, self.writes, self.may_write = True, False, False

    def request(self, operation: str, **members: Any) -> dict[str, Any]:
        """Returns a request about it."""
        self.token = self.token or runs.token_of(self.run)
        place = {"token": self.token, "target": self.database.target, "database": self.database.identity}
        return {"op": operation, **place, "held": self.held, "at": len(self.entries), **members}

    async def ask(self, driver: Driver, operation: str, **members: Any) -> dict[str, Any]:
        """Returns the sidecar's answer to such a request."""
        with Channel.take(is_async=driver.is_async) as channel:
            channel.tell(self.request(operation, **members))
            return await channel.answer()

    def add(self, entry: Entry) -> None:
        """Adds a statement. One that is too large for a replay still counts in the key of a write."""
        kind = entry.statement.kind
        self.writes |= kind in (sql.WRITE, sql.SCRIPT, sql.STREAM_IN)
        self.may_write |= kind == sql.MAY_WRITE
        self.size += len(entry.result) + 100
        self.is_whole &= bool(entry.result) and self.size <= ROWS_BYTES_MAX
        if self.is_whole or (self.writes and self.size <= 16 * ROWS_BYTES_MAX) or not self.entries:
            entry.result = entry.result if self.is_whole else ""
            self.entries.append(entry)

    def rows(self) -> list[list[str]] | None:
        """Returns the key and the result of each statement, if all are kept. Its ids follow on further lines."""
        aliases = self.run.databases.aliases
        rows = (
            [each.key, "\n".join((each.result, *(aliases.get(id_) or id_ for id_ in each.ids)))]
            for each in self.entries
        )
        return [*rows] if self.is_whole else None

    def commit_request(self, mode: str, xid: str) -> dict[str, Any]:
        """Returns the request to commit it."""
        entries = self.entries
        shown = [each.statement.shown[:SHOWN_MAX] for each in entries]
        first = next((each for each in entries if each.statement.kind != sql.READ), entries[0])
        text = "\n".join(each.text for each in entries)
        # SQLAlchemy writes a time field by field, without its zone. The hook knows a reading by its ISO form.
        times = (f"{day}T{time}".removesuffix(".000000") for day, time in {*_TIME.findall(text)})
        text += "".join(f"\n{each} {each}+00:00" for each in times)
        text += "".join(f"\n{id_}" for each in entries for id_ in each.ids)
        return self.request(
            "commit", mode=mode, xid=xid, rows=self.rows() if mode == "live" else None, statements=shown,
            values=[_VALUES.decode(each.text) if len(each.text) <= SHOWN_MAX else each.key for each in entries],
            tables=sorted({name for each in entries for name in each.statement.tables}),
            summary=first.statement.shown, fresh=fresh.header(self.run, "", text.encode()),
        )  # fmt: skip

    def note_read(self, *, commits: bool) -> None:
        """Notes that it has ended without changing anything."""
        if not self.is_whole:
            report(self.run, self.database.target)
        elif not (runs.work.get().starts and runs.is_in_doubt() and len(runs.known()) > 1):
            read = {"target": self.database.target, "database": self.database.identity, "rows": self.rows()}
            shown = [each.statement.shown[:SHOWN_MAX] for each in self.entries]
            self.run.databases.note_read(read | {"commits": commits, "after": self.after}, shown, self.size)
