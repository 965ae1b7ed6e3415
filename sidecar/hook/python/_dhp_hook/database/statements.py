"""The statements that a run has made in an open transaction, and their results."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from hashlib import sha256

from .. import runs
from ..drawn import fresh
from ..lazy import TYPE_CHECKING, Any, Lazy
from ..patching import Refused
from . import sql
from .databases import ROW_BYTES, SHOWN_MAX, Channel, Database, numbers, report, send_reads
from .drivers import ROWS_BYTES_MAX, Driver, Operation

if TYPE_CHECKING:
    from ..work import background
else:
    background = Lazy("work.background")

_TIME = re.compile(r"\.(?<=(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d)\.)(\d{6})")
"""It begins at the point, because a search for one character is fast."""
_VALUES = json.JSONDecoder(parse_int="#{}".format, parse_float="#{}".format, parse_constant="#{}".format)
"""The sidecar's JSON has no room for every number."""
_SAMPLE_CHARS = 8000
_VERBS = frozenset(("alter", "create", "drop", "truncate"))


def key_of(text: str) -> str:
    """Returns the key for an entry's text."""
    return sha256(text.encode()).hexdigest()[:32]


def _value_of(text: str) -> Any:
    return _VALUES.raw_decode(text)[0] if len(text) <= SHOWN_MAX else key_of(text)


def _sample_of(text: str) -> str:
    """Returns both ends of a text of which ``_value_of`` has only the key. They may show it to be bookkeeping."""
    return "" if len(text) <= SHOWN_MAX else f"{text[:_SAMPLE_CHARS]} {text[_SAMPLE_CHARS:][-_SAMPLE_CHARS:]}"


class Entry:
    """One statement of a transaction.

    Attributes:
        operation: is kept only while the database has not been sent it.
        text: all that tells it from others.
    """

    __slots__ = ("ids", "key", "operation", "result", "statement", "text")

    def __init__(self, statement: sql.Statement, operation: Operation | None, text: str, ids: list[str]) -> None:
        self.statement, self.operation, self.text, self.ids = statement, operation, text, ids
        self.key, self.result = key_of(text), ""

    @property
    def is_query(self) -> bool:
        """Whether it is a plain query that has succeeded."""
        return self.statement.is_query and self.result.startswith('{"result"')


class Share:
    """One run's share of a connection's open transaction, in which several tasks may make statements.

    Attributes:
        is_open: the agent has begun the transaction, and has yet to end it.
        held: the sidecar's number of the recorded transaction that is being replayed, or 0.
        continues: the id of that transaction if a kill has ended it, until its rows are found to be current.
        replayed_keys: the keys of the recorded write that it has turned out to be.
        is_live: it can no longer turn out to be a recorded transaction.
        is_whole: the results of all statements are kept.
        writes: one of them writes for certain.
        may_write: the server knows whether one has written.
        only_ensures: its writes only insert rows that are missing.
        has_changed: it has changed rows of a file, so it has that file's lock.
        runs_again: its rows depend on writes or locks that a kill would undo.
    """

    def __init__(self, run: runs.Run, database: Database, *, is_open: bool = False) -> None:
        self.run, self.database, self.after, self.is_open = run, database, run.databases.writes, is_open
        self.number, self._id, self.continues = next(numbers), runs.ORIGINALS[0](8).hex(), ""
        self.entries: list[Entry] = []
        self.replayed_keys: list[str] | None = None
        self.held = self.size = self._journalled = 0
        self.is_whole = self.only_ensures = True
        self.is_live = self.writes = self.may_write = self.has_changed = self.runs_again = False
        self._is_doubtful = background.is_in_doubt()

    @property
    def token(self) -> str:
        """It belongs to the run that has made its statements, whichever thread or task ends it."""
        is_doubtful = (
            self._is_doubtful and not self.held and (runs.current() is not self.run or background.is_in_doubt())
        )
        return self.run.token + "?" * is_doubtful

    def request(self, operation: str, **members: Any) -> dict[str, Any]:
        """Returns a request about it."""
        place = {"token": self.token, "target": self.database.target, "database": self.database.identity}
        return {"op": operation, **place, "held": self.held, "open": self.continues, **members}

    async def ask(self, driver: Driver, operation: str, **members: Any) -> dict[str, Any]:
        """Returns the sidecar's answer to such a request."""
        with Channel(is_async=driver.is_async) as channel:
            channel.tell(self.request(operation, **members))
            return await channel.answer()

    def add(self, entry: Entry) -> None:
        """Adds a statement. One that is too large for a replay still counts in the key of a write."""
        kind = entry.statement.kind
        self.writes |= kind in (sql.WRITE, sql.SCRIPT, sql.STREAM_IN)
        self.may_write |= kind == sql.MAY_WRITE
        self.size += len(entry.result) + ROW_BYTES
        self.is_whole &= bool(entry.result) and self.size <= ROWS_BYTES_MAX
        if self.is_whole or (self.writes and self.size <= 16 * ROWS_BYTES_MAX) or not self.entries:
            entry.result = entry.result if self.is_whole else ""
            self.entries.append(entry)
        if self.is_open and not self.held:
            self._is_doubtful = self._is_doubtful or background.is_in_doubt()
            self.is_live |= not entry.is_query
            self.run.databases.open[self] = None
            runs.note_news(self.run.token)

    def go_live(self) -> None:
        """Ends its replay. If the recorded transaction was open, this one takes its place in the journal."""
        self.held, self.is_live = 0, True
        if self.continues:
            self._id, self._journalled = self.continues, 0

    def _rows(self, entries: list[Entry]) -> list[list[str]]:
        """Returns the key and the result of each statement. Its ids follow the result on further lines."""
        aliases, rows = self.run.databases.aliases, []
        for each in entries:
            result = each.result
            for own in each.ids:
                result += f"\n{aliases.get(own) or own}"
            rows.append([each.key, result, "query"] if each.is_query else [each.key, result])
        return rows

    def commit_request(self, mode: str, identifier: dict[str, str]) -> dict[str, Any]:
        """Returns the request to commit it. ``identifier`` is from ``postgres.transaction_id``."""
        entries, self.is_open = self.entries, False
        shown = [each.statement.shown[:SHOWN_MAX] for each in entries]
        first = next((each for each in entries if each.statement.kind != sql.READ), entries[0])
        text = "\n".join(each.text for each in entries)
        # SQLAlchemy writes a time field by field, without its zone. The hook knows a reading by its ISO form.
        times = ("{}T{}.{}".format(*each).removesuffix(".000000") for each in {*_TIME.findall(text)})
        text += "".join(f"\n{each} {each}+00:00" for each in times)
        text += "".join(f"\n{id_}" for each in entries for id_ in each.ids)
        return self.request(
            "commit", mode=mode, id=self._id, xid="", statements=shown, replayed_keys=self.replayed_keys,
            rows=self._rows(entries) if mode == "live" and self.is_whole else None,
            values=[_value_of(each.text) for each in entries],
            samples=[_sample_of(each.text) for each in entries],
            tables=sorted({name for each in entries for name in each.statement.tables}),
            verbs=sorted({verb for each in entries for verb in _VERBS & each.statement.words}),
            summary=first.statement.shown, fresh=fresh.header(self.run, "", text.encode()),
        ) | identifier  # fmt: skip

    def _piece(self, start: int) -> dict[str, Any]:
        entries = self.entries[start:]
        return {
            "id": self._id, "target": self.database.target, "database": self.database.identity,
            "after": self.after, "at": start, "rows": self._rows(entries),
            "shown": [each.statement.shown[:SHOWN_MAX] for each in entries],
        }  # fmt: skip

    def next_piece(self) -> dict[str, Any] | None:
        """Returns the rows of an open transaction that the journal lacks, unless they may be another run's."""
        if not self.is_open or self.held or (self._is_doubtful and len(runs.known()) > 1):
            return None
        piece = self._piece(self._journalled)
        self._journalled += len(piece["rows"])
        if not self.is_whole:
            with suppress(Refused):
                report(self.run, self.database.target)
        return piece | {"is_open": True, "runs_again": self.runs_again or not self.is_whole}

    def note_read(self, *, commits: bool) -> None:
        """Notes that it has ended without changing anything."""
        self.is_open = False
        self.run.databases.open.pop(self, None)
        if not self.is_whole:
            report(self.run, self.database.target)
            return
        start = 0 if self.runs_again else self._journalled  # the journal has only digests of those
        piece = self._piece(start) | {"commits": commits}
        if (token := self.token).endswith("?") and len(runs.known()) > 1:
            self.run.databases.flush()
            send_reads(token, [piece])
        else:
            self.run.databases.note_read(self.number, piece, self.size)
