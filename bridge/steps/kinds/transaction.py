"""A database transaction. One that has written is a step: its intent holds its rows, and precedes its COMMIT.

Any other transaction that has ended is a *read*. Reads are journalled in batches, as ``reads`` entries, and no run
need make them again. Queries outside a transaction are stored as a *series*, in which each row is a read.

An *open* transaction is journalled like a read, in pieces, before each step that may depend on its rows. If a kill
ends it, a re-run gets those rows only if it had neither written nor locked. Otherwise it *runs again*.
So does one that no step or output has followed.

The hook knows a transaction only statement by statement, so it is given the rows of the oldest unused one that
begins alike. A re-run may add or leave out plain queries, as caches make it do. All other statements must be the
same, in the same order. Results are texts that only the hook understands.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from hashlib import sha256
from itertools import chain, cycle
from math import inf
from typing import Any, Final, NamedTuple

from bridge.admission import is_cache_database
from bridge.calls.identity import keys
from bridge.calls.identity.credentials import without_secrets
from bridge.calls.identity.fresh import FRESH_HEADER
from bridge.calls.identity.keys import DATABASES, Call, CallContext, Effect
from bridge.calls.stored.ledger import CallPhase
from bridge.jsontext import Json, object_at, parse, write
from bridge.secret_names import COLUMN_WORDS
from bridge.step_kinds import StepKind
from bridge.steps.history import History
from bridge.steps.kinds import http
from bridge.steps.kinds.lost_writes import ABORTED, COMMITTED, FORGOTTEN, ChangeCounter, Commit
from bridge.steps.model import Outcome
from bridge.steps.records import Recording

IS_TOOL = False

FAILED_STATUS: Final = 422
"""The status of an answer that is the database's error."""
OTHER_DATABASE: Final = "an earlier run's write is missing: the database was replaced, or has lost a commit"
NO_ROWS: Final = "an earlier run has committed the same transaction, but its rows could not be recorded"
OTHER_PATH: Final = "a transaction began like a recorded one, and then went on differently"
STALE_MEMORY: Final = "its replayed rows have changed; if the agent may remember them, restart the agent first"
OWN_WRITES: Final = "a new query would see what an earlier run wrote to {} further on in the task"
OTHER_ROWS: Final = (
    "the database has rolled an open transaction back, and {} now gives other rows, such as another serial id"
)
HALF_REPLAYED: Final = (
    "it cannot be recorded and would run again, but {}, which may belong with it, is only replayed"
)

_DIGEST: Final = "#"
_LABEL_MAX: Final = 80
_STATEMENT_MAX: Final = 4000
_VALUE_PATH = re.compile(r"\$\.values\[(\d+)\](?:\.parameters(?:\[(\d+)\]\Z|\.(\w+)))?")
_INSERT = re.compile(r"(?i)\s*insert\b[^(]*\(([^()]*)\)\s*values\s*\((?:\s*(?:\?|%s)\s*,?)+\)")
_INSPECTS = re.compile(
    r"(?is)pragma [\w.]*(?:info|list)\(|select\b[^;]*\b(?:pg_catalog|information_schema|sqlite_)"
)
_CREATES = re.compile(r"(?is)create (?:unique )?(?:table|index|type|sequence|schema) (?!.*\bselect\b)[^;]*")

describe, outcome, render = http.describe, http.outcome, http.render


def names_of(target: str) -> list[str]:
    """Returns the names under which a database may be declared.

    A file has its path and its name. A server's database has ``HOST:PORT/NAME``, ``HOST:PORT``, ``HOST/NAME``
    and ``HOST``.
    """
    place = target.removeprefix(DATABASES)
    server, _, name = place.rpartition("/")
    if place.startswith("/"):
        return [target, place, name]
    host = server.rpartition(":")[0]
    return [target, place, server, host, f"{host}/{name}"]


def is_declared(target: str, patterns: Collection[str]) -> bool:
    """Returns whether one of some patterns names a database."""
    return any(fnmatchcase(name.lower(), each.lower()) for each in patterns for name in names_of(target))


def declared_form(text: str) -> str:
    """Returns a database's URL or path as ``names_of`` has it."""
    if found := re.fullmatch(r"(?i)sqlite[\w+]*:(?:///)?([^?]*).*", text):
        return found[1]
    return re.sub(r"(?i)\Apostgres[\w+]*://(?:.*@)?([^?]*).*", r"\1", text).rstrip("/")


def identify(request: Mapping[str, Any], context: CallContext, repeatable: Collection[str]) -> Call:
    """Identifies a transaction that is about to commit, from the hook's ``commit`` request."""
    target, settings = request["target"], {FRESH_HEADER: request["fresh"]}
    call = keys.describe_local(StepKind.SQL, target, "POST /", body_of(request), settings, context)
    # The server says whether a transaction with an id has committed, so no review is due before a re-run.
    effect = Effect.IDEMPOTENT if request["xid"] else Effect.ONCE
    effect = Effect.REPEATABLE if is_cache_database(target) or is_declared(target, repeatable) else effect
    if replayed := request.get("replayed_keys"):  # its statements have been compared one by one
        call = replace(call, key=replayed[0], masked_key=replayed[1])
    return replace(call, label=label_of(request["summary"]), effect=effect, private=("values",))


def label_of(summary: str) -> str:
    """Returns the label of a statement, which must have no literals."""
    return f"SQL {' '.join(summary.split())[:_LABEL_MAX]}"


def statement_member(summary: str) -> Json:
    """Returns the member of an intent that has a statement whose label is cut."""
    text = " ".join(summary.split())
    return {"statement": text[:_STATEMENT_MAX]} if len(text) > _LABEL_MAX else {}


def in_words(request: object, paths: Sequence[str]) -> str:
    """Returns which values of a transaction differ from its recording's, or "" if its statements do."""
    body, found = object_at(request), []
    for path in paths:
        if not (place := _VALUE_PATH.match(path)) or (at := int(place[1])) >= len(body["statements"]):
            return ""
        value, name = body["values"][at], "a value"
        if place[2]:
            insert, number = _INSERT.match(body["statements"][at]), int(place[2])
            columns = insert[1].split(",") if insert and isinstance(value, dict) else []
            is_column = len(columns) == len(value["parameters"]) > number if columns else False
            name = (
                f"the value for the column {columns[number].strip()}" if is_column else f"parameter {number + 1}"
            )
        elif place[3]:
            name = f"the parameter {place[3]}"
        found.append(f"{name} in statement {at + 1}")
    return f"it has the same statements, but differs in {' and '.join(dict.fromkeys(found))}" if found else ""


def body_of(request: Mapping[str, Any]) -> bytes:
    """Returns a transaction's request: its statements without literals, and the values, which are never stored."""
    return write({"statements": request["statements"], "values": request["values"]})


def rows_member(rows: object, statements: Sequence[str], secrets: Sequence[bytes]) -> Json:
    """Returns the member that holds rows. It is one that is encrypted if they may hold a secret.

    A column's name is not next to its values, so such a name counts anywhere in them and in their statements.
    """
    text = write([statements, rows])
    lowered = text.lower()
    is_secret = any(each in lowered for each in COLUMN_WORDS) or without_secrets(text, secrets) != text
    return {"secret_rows" if is_secret else "rows": rows}


def _rows_in(body: Mapping[str, Any]) -> Any:
    return body.get("secret_rows", body.get("rows"))


def stored_read(read: Mapping[str, Any]) -> Json:
    """Returns a read as it is journalled. Results that no run is given again are kept only as digests."""
    rows = [[key, _digest(result)] for key, result, *_ in read["rows"]] if read.get("runs_again") else read["rows"]
    return {name: value for name, value in read.items() if name not in ("shown", "ids")} | {"rows": rows}


def ids_member(pieces: Sequence[Mapping[str, Any]]) -> Json:
    """Returns the member for ``Transactions.ids``, if any. The Python hook has them in its rows instead."""
    ids = sorted({each for piece in pieces for each in piece.get("ids", ())})
    return {"masked_ids": ids} if ids else {}


def setup_member(statements: Sequence[str]) -> Json:
    """Returns the member that marks a write which only creates empty tables and the like, if this is one."""
    writes = [each for each in statements if not _INSPECTS.match(each)]
    return {"is_setup": True} if writes and all(map(_CREATES.fullmatch, writes)) else {}


def _reads_in(piece: Mapping[str, Any]) -> list[Json]:
    """Returns a journalled piece, or one for each row of a series."""
    members = {name: value for name, value in piece.items() if name != "is_series"}
    if "is_series" not in piece:
        return [members]
    return [members | {"id": f"{piece['id']}.{at}", "rows": [row]} for at, row in enumerate(piece["rows"])]


def _digest(result: str) -> str:
    return result if result.startswith(_DIGEST) else _DIGEST + sha256(result.encode()).hexdigest()[:16]


Row = Sequence[str]
"""The key and the result of a statement. That of a plain query has a third item."""


def _is_query(row: Row) -> bool:
    return bool(row[2:])


def _reachable(rows: Sequence[Row], at: int, *, skips: bool) -> Iterator[int]:
    """Yields the indexes at which a transaction may go on from ``at``. ``len(rows)`` stands for its end."""
    yield at
    while skips and at < len(rows) and _is_query(rows[at]):
        yield (at := at + 1)


def _index_of(keys: Collection[str], rows: Sequence[Row], at: int, *, skips: bool) -> int | None:
    return next(
        (each for each in _reachable(rows, at, skips=skips) if rows[each : each + 1] and rows[each][0] in keys),
        None,
    )


def _index_after(given: Sequence[Row], rows: Sequence[Row], *, skips: bool) -> int | None:
    """Returns where a transaction goes on after the results that the agent has, or None if it had others."""
    at = 0
    for row in given:
        found = _index_of(row[:1], rows, at, skips=skips)
        if found is not None and rows[found][1] == row[1]:
            at = found + 1
        elif not (skips and _is_query(row)) or any(each[0] == row[0] for each in rows):
            return None
    return at


class Statement(NamedTuple):
    """A statement that the agent is about to make.

    Attributes:
        words: those of its text, unless it writes.
        is_inside: a transaction is open. Otherwise it is one by itself.
    """

    target: str
    database: str
    key: str
    words: Collection[str] = ()
    is_inside: bool = False


@dataclass(eq=False, slots=True)
class Transaction:
    """A transaction of an earlier run.

    Attributes:
        id: names it in its pieces. An older write has "".
        database: tells its database from another at the same address.
        rows: the key and the result of each statement, or None if they are not stored.
        commits: the agent ended it with a COMMIT.
        after: how many writes its run had finished when it began.
        is_open: the journal does not have its end.
        runs_again: as such, it has written or locked, or its rows have proved stale.
        began, position: those of its first and its last entry.
        call: a write's step, or 0.
        xid, wal, recovered: see ``Commit``.
        counter: a file's change counter after the write, and the time of that reading.
        tables: those that a write names as its targets.
        verbs: which of ``create``, ``alter``, ``drop`` and ``truncate`` it has. An older write has None.
        has_failed: its COMMIT has raised an error.
        is_lost: the database has lost it.
        is_setup: a process makes it once, after it has found a table missing. So a re-run may leave it out.
        given: the rows that a connection has been given, while that holds it.
        at: the index of the row that follows those.
    """

    target: str
    database: str
    rows: list[Row] | None
    commits: bool = True
    after: int = 0
    id: str = ""
    is_open: bool = False
    runs_again: bool = False
    began: tuple[int, int] = (0, 0)
    position: int = 0
    call: int = 0
    xid: str = ""
    wal: str = ""
    recovered: str = ""
    counter: Sequence[int] = ()
    tables: Sequence[str] = ()
    verbs: Sequence[str] | None = None
    has_failed: bool = False
    is_lost: bool = False
    is_setup: bool = False
    given: list[Row] = field(default_factory=list)
    at: int = 0

    @property
    def is_held(self) -> bool:
        """Whether a connection is being given its rows."""
        return bool(self.given)

    @property
    def is_caught_up(self) -> bool:
        """Whether it is open, and all of its rows have been given."""
        return self.is_open and self.at == len(self.rows or ())

    def first_keys(self) -> set[str]:
        """Returns the keys with which a re-run's transaction may begin."""
        rows = self.rows or ()
        return {rows[at][0] for at in _reachable(rows, 0, skips=True) if at < len(rows)}


class Transactions:
    """The transactions of earlier runs that one run has yet to be given.

    Args:
        history: the run's. It says which writes are unused.
        sends: see ``Policy.sends``. A run that only replays may do so beside any database.

    Attributes:
        ids: those that the A2A server of an earlier run has made, and that its statements' keys leave out. A
            re-run is given its context's id instead of making one, so its hook cannot recognise that by itself.
    """

    def __init__(self, history: History, *, sends: bool) -> None:
        self._history, self._sends = history, sends
        self.ids: set[str] = set()
        self._reads: dict[str, Transaction] = {}
        self._writes: dict[int, Transaction] = {}
        self._by_first: dict[tuple[str, str], dict[Transaction, None]] = {}
        self._targets: set[str] = set()
        self._rolled_back: list[Transaction] = []  # the open ones that run again
        self._earlier: dict[Transaction, Recording] = {}  # the writes of earlier runs, used or not
        self._checked_lows: dict[str, object] = {}
        self._bypassed: dict[str, int] = {}  # by target, where an earlier run began an unrecorded write

    # --- loading ----------------------------------------------------------------------------------------------

    def apply(self, position: int, body: Mapping[str, Any]) -> None:
        """Applies an ``intent``, ``answer``, ``reads`` or ``resume`` entry, with its ``sealed`` members opened."""
        phase, is_own = body["phase"], body.get("run") == self._history.run
        self.ids.update(body.get("masked_ids", ()))
        if phase == CallPhase.RESUME:
            withheld = {*body.get("withheld", ())}
            self._forget([name for name, read in self._reads.items() if read.position in withheld])
        elif phase == CallPhase.READS:
            self._apply_reads(position, body, is_own=is_own)
        elif phase == CallPhase.ANSWER and (found := self._writes.get(body["call"])) is not None:
            found.has_failed = body["status"] == FAILED_STATUS
            found.counter = object_at(parse(body.get("text", "").encode() or b"{}")).get("counter", ())
        elif phase == CallPhase.INTENT and "transaction" in body:
            members = {**body["transaction"], "rows": _rows_in(body), "call": body["call"]}
            members["recovered"] = body.get("recovered", "")
            members["is_setup"] = "is_setup" in body
            found = self._writes[body["call"]] = Transaction(body["target"], **members, position=position)
            start = self._reads.pop(found.id, None)
            found.began = start.began if start else (position, 0)
            self._note_ids(found)

    def _note_ids(self, found: Transaction) -> None:
        self.ids.update(each for row in found.rows or () for each in row[1].split("\n")[1:])

    def _apply_reads(self, position: int, body: Mapping[str, Any], *, is_own: bool) -> None:
        for number, each in enumerate(chain.from_iterable(map(_reads_in, _rows_in(body) or ()))):
            piece = Transaction(**each, position=position, began=(position, number))
            self._note_ids(piece)
            start = self._reads.get(piece.id) or replace(piece, rows=[])
            assert start.rows is not None
            if is_own:
                self._reads.pop(piece.id, None)
            elif piece.at <= len(start.rows):  # otherwise a piece before it was not journalled
                start.rows[piece.at :] = each["rows"]
                self._reads[piece.id] = replace(piece, rows=start.rows, began=start.began, at=0)
        self._forget([*body.get("dropped", ()), *(body.get("used", ()) if is_own else ())])
        if (stale := self._reads.get(body.get("stale", ""))) is not None:
            stale.runs_again = True
        if "bypassed" in body and not is_own:
            self._bypassed[body["bypassed"]] = position
        for call in () if "copied" in body else body.get("lost", ()):
            self._writes[call].is_lost = True
        for found in () if "copied" in body else filter(None, map(self._writes.get, body.get("counted", ()))):
            found.counter = body["counter"]

    def end_loading(self, begins_at: int) -> None:
        """Forgets what precedes the point at which the run begins, and lets no doubtful write be sent again."""
        self._rolled_back = [each for each in self._reads.values() if each.runs_again]
        self._forget([name for name, each in self._reads.items() if each.runs_again or each.began[0] < begins_at])
        self._bypassed = {target: at for target, at in self._bypassed.items() if at >= begins_at}
        self._earlier = dict(self._unused_writes())
        for each, recording in self._earlier.items():
            recording.is_waived |= each.is_setup and recording.outcome is Outcome.ANSWERED
            if recording.effect is Effect.IDEMPOTENT:
                recording.effect = Effect.ONCE
        for each in sorted([*self._reads.values(), *self._writes.values()], key=lambda each: each.began):
            self._targets.add(each.target)
            for key in each.first_keys():
                self._by_first.setdefault((each.target, key), {})[each] = None

    def drop_unused(self) -> Json:
        """Drops the open transactions whose rows nothing has used. Returns the members of a ``reads`` entry.

        Another task's output may have had them journalled. A replay would gain nothing, and they may be stale.
        """
        last = self._history.last_act if self._sends else inf
        unused = [each for each in self._reads.values() if each.is_open and each.began[0] > last]
        for each in unused:
            self.use_up(each)
        return {"dropped": [each.id for each in unused]} if unused else {}

    def use_up(self, found: Transaction) -> None:
        """Gives no connection a transaction's rows any more."""
        self._reads.pop(found.id, None)
        for key in found.first_keys():
            self._by_first.get((found.target, key), {}).pop(found, None)

    def _forget(self, reads: Collection[str]) -> None:
        for each in filter(None, map(self._reads.get, reads)):
            self.use_up(each)

    def _unused_writes(self, target: str = "") -> Iterator[tuple[Transaction, Recording]]:
        for call, recording in self._history.unused.items():
            is_open = recording.run != self._history.run and recording.outcome is not Outcome.FAILED
            if is_open and call in self._writes and target in ("", recording.target):
                yield self._writes[call], recording

    def has_any(self, target: str) -> bool:
        """Returns whether the run must still ask before each statement on a database."""
        return any(each.target == target for each in self._reads.values()) or any(self._unused_writes(target))

    def exported_target(self, target: str, roots: Sequence[str]) -> str:
        """Returns the recorded file for which a test's file stands, or else its own target.

        An export does not say in which directory its agent ran. So a file stands for the one whose path ends
        like its own from one of the ``roots``, unless that one is below the root too.
        """
        recorded = [each for each in sorted(self._targets) if each.startswith(f"{DATABASES}/")]
        starts = (f"{DATABASES}{each.rstrip('/')}/" for each in roots)
        start = next(filter(target.startswith, starts), "")
        if not start or target in recorded:
            return target
        alike = (each for each in recorded if each.endswith(f"/{target.removeprefix(start)}"))
        return min((each for each in alike if not each.startswith(start)), key=len, default=target)

    # --- whether the database has what the earlier runs wrote -------------------------------------------------

    def _expected(self, target: str, database: str) -> Iterator[tuple[Transaction, Recording]]:
        for each, recording in self._unused_writes(target):
            is_settled = each.has_failed or recording.resolved or recording.is_copied or recording.replaced
            if self._sends and each.database == database and not is_settled:
                yield each, recording

    def to_check(self, target: str, database: str) -> list[Commit]:
        """Returns the commits to ask a server about."""
        remade = {
            name for each in self._writes.values() if each.verbs not in ([], ["truncate"]) for name in each.tables
        }
        return [
            Commit(
                each.xid, each.wal, {*each.tables} - remade, recording.outcome is Outcome.UNKNOWN, each.recovered
            )
            for each, recording in self._expected(target, database)
            if each.xid
        ]

    def check_file(self, target: str, database: str, counter: ChangeCounter) -> Json:
        """Finds the writes that a file has lost. Returns the members of the entry that says so, if any."""
        if self._checked_lows.get(database) is counter.lows:
            return {}
        self._checked_lows[database] = counter.lows
        lost = [
            each
            for each, _ in self._expected(target, database)
            if each.counter and not each.is_lost and counter.has_been_below(*each.counter)
        ]
        for each in lost:
            each.is_lost = True
        return {"lost": [each.call for each in lost]} if lost else {}

    def half_replayed(self, target: str, words: Collection[str]) -> str:
        """Returns why an unrecorded write must not be repeated, or "". No ``words`` stand for any table."""
        for each, recording in self._earlier.items() if target in self._bypassed else ():
            is_apart = words and each.tables and {*words}.isdisjoint(each.tables)
            may_cascade = not {"drop", "truncate"}.isdisjoint(each.verbs or ())
            if each.target == target and recording.outcome is not Outcome.FAILED and (may_cascade or not is_apart):
                return HALF_REPLAYED.format(recording.label)
        return ""

    def other_rows(self, piece: Mapping[str, Any]) -> str:
        """Returns in words which statement has another result than before it was rolled back, or ""."""
        aborted = [each for each, recording in self._earlier.items() if recording.outcome is Outcome.FAILED]
        for each in (*self._rolled_back, *aborted):
            rows = each.rows or []
            olds = cycle(rows[:1]) if "is_series" in piece else rows[piece["at"] :]
            for old, new, shown in zip(olds, piece["rows"], piece["shown"], strict=False):
                if old[0] == new[0] and _digest(old[1]) != _digest(new[1]):
                    return OTHER_ROWS.format(label_of(shown))
        return ""

    def check(self, target: str, statuses: Mapping[str, str]) -> list[tuple[int, bool]]:
        """Takes a server's answers. Returns the writes whose outcome is now known, and whether they happened."""
        settled = []
        for each, recording in self._unused_writes(target):
            status = statuses.get(each.xid)
            if recording.outcome is Outcome.UNKNOWN and status in (COMMITTED, ABORTED):
                settled.append((each.call, status == COMMITTED))
            elif recording.outcome is Outcome.ANSWERED and status not in (None, COMMITTED, FORGOTTEN):
                each.is_lost = True
        return settled

    def give_up_others(self, target: str, database: str) -> None:
        """Lets the writes that this database lacks be made again."""
        for each, recording in [*self._unused_writes(target)]:
            if not self._is_in(each, database):
                recording.outcome = Outcome.FAILED

    def _is_in(self, found: Transaction, database: str) -> bool:
        return not self._sends or (found.database == database and not found.is_lost)

    def objection(self, recording: Recording, database: str, *, has_run: bool) -> str:
        """Returns why a recorded write does not stand for one that the agent is about to commit, or ""."""
        found = self._writes.get(recording.call)
        if found is None or recording.resolved or not self._sends:
            return ""
        if not self._is_in(found, database):
            return OTHER_DATABASE
        return NO_ROWS if has_run else ""

    # --- matching ---------------------------------------------------------------------------------------------

    def next(self, statement: Statement, held: Transaction | None) -> Transaction | None:
        """Returns the transaction that has a statement's result, as the last of its ``given``.

        It takes the place of ``held``, which has answered the statements before. Without one, that stays held.
        """
        target, database, keys, words, is_inside = statement
        for skips in (False, True) if is_inside else (False,):
            for each, rows, start in self._alike(statement, held, skips=skips):
                at = _index_of(keys, rows, start, skips=skips)
                if at is None or (each.is_open and not is_inside):
                    continue
                if at > start and self.conflict(target, database, words, before=each.position):
                    continue  # it was read further on in the task
                given = held.given if held else []
                given.append(rows[at])
                self.release(held)
                each.given, each.at = given, at + 1
                return each
        return None

    def adopt(self, statement: Statement, held: Transaction | None, summary: str) -> Transaction | None:
        """Lets the next write of a test's copies stand for a statement with other values. Returns its transaction.

        The database lacks the replayed rows, so the statement could fail there. See ``bridge.forks.kills``.
        The queries before that write may have had other values too, as when an ORM looks for the row's new id.
        """
        for each, at in self._resembling(statement, held, summary, skips=statement.is_inside):
            if self._history.unused[each.call].is_copied:
                return self._stand_for(statement, each, at)
        return None

    def resembled(self, statement: Statement, held: Transaction | None, summary: str) -> str:
        """Returns the key of the review for a new write that may collide with a recorded one's row, or "".

        If an operator has answered that review with ``done``, the recorded write now stands for the statement.
        """
        for each, at in self._resembling(statement, held, summary, skips=False):
            key = f"collides:{each.call}"
            if any(one.key == key and one.outcome is Outcome.ANSWERED for one in self._history.unused.values()):
                self._stand_for(statement, each, at)
            return key
        return ""

    def _stand_for(self, statement: Statement, found: Transaction, at: int) -> Transaction:
        assert found.rows is not None
        found.rows[at] = statement.key, found.rows[at][1]
        for key in found.first_keys():
            self._by_first.setdefault((found.target, key), {})[found] = None
        return found

    def _resembling(
        self, statement: Statement, held: Transaction | None, summary: str, *, skips: bool
    ) -> Iterator[tuple[Transaction, int]]:
        """Yields the unused writes that have a statement like this one next, each with its index."""
        starts = {each: at for each, _, at in self._alike(statement, held, skips=False)}
        label = label_of(summary)
        for each, recording in self._unused_writes(statement.target):
            is_alike = any(name in summary.lower() for name in each.tables) if held else recording.label == label
            rows, at = each.rows or [], starts.get(each) if held else None if each.is_held else 0
            for place in _reachable(rows, at, skips=skips) if is_alike and at is not None else ():
                if rows[place:] and not _is_query(rows[place]):
                    yield each, place

    def end(self, held: Transaction, *, commits: bool) -> Transaction | None:
        """Returns the transaction that ends as the agent's does, and uses it up. An open one fits any end."""
        endings = (
            each
            for skips in (False, True)
            for each, rows, start in self._alike(Statement(held.target, held.database, ""), held, skips=skips)
            if (skips if each.is_open else each.commits == commits)
            if len(rows) in _reachable(rows, start, skips=skips)
        )
        found = next(endings, held if held.is_open else None)
        self.release(held)
        if found is not None:
            self.use_up(found)
        return found

    def release(self, held: Transaction | None) -> None:
        """Lets another connection have a transaction."""
        if held is not None:
            held.given, held.at = [], 0

    def _alike(
        self, statement: Statement, held: Transaction | None, *, skips: bool
    ) -> Iterator[tuple[Transaction, Sequence[Row], int]]:
        """Yields ``held`` and the free transactions that agree with its given rows, each with where it goes on."""
        given = held.given if held else []
        if held is not None:
            yield held, held.rows or (), held.at
        for key in dict.fromkeys([*(row[0] for row in given[:1]), statement.key]):
            for each in self._by_first.get((statement.target, key), ()):
                is_free = not each.is_held and self._is_in(each, statement.database) and self._may_replay(each)
                is_free = is_free and bool(each.call or given or not self._reads_live(statement))
                at = _index_after(given, each.rows or (), skips=skips) if is_free else None
                # A read that shares no statement with the agent's transaction is another one.
                if at is not None and (at or each.call or not given):
                    yield each, each.rows or (), at

    def _reads_live(self, statement: Statement) -> bool:
        """Whether a resumed run's query goes to the database, because no replayed write concerns its tables."""
        replayed = (write for write in self._earlier if write.target == statement.target)
        return self._history.resumes and not any(name in statement.words for w in replayed for name in w.tables)

    def _may_replay(self, found: Transaction) -> bool:
        recording = self._history.unused.get(found.call)
        if recording is None:
            return not found.call
        return self._history.may_replay(recording) and not recording.is_withheld

    def conflict(self, target: str, database: str, words: Collection[str], before: float = inf) -> str:
        """Returns why a query must not yet see the database, or its state at a position; or ""."""
        if not words or self._history.is_allowed(target):
            return ""
        effects = {*self._history.unused_effects()}
        for each, recording in self._unused_writes(target):
            table = next((name for name in each.tables if name in words), "")
            if table and recording in effects and each.position < before and not each.has_failed:
                return OWN_WRITES.format(table) if self._is_in(each, database) else OTHER_DATABASE
        return ""

    def drop_reads(self, only: Transaction | None = None) -> Json:
        """Forgets the unused reads, which a new write outdates. Returns the members of the entry, if any."""
        names = [name for name, each in self._reads.items() if only in (None, each) and not each.is_held]
        self._forget(names)
        return {"dropped": names} if names else {}
