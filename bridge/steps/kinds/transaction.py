"""A database transaction. One that has written is a step: its intent holds its rows, and precedes its COMMIT.

Any other transaction that has ended is a *read*. Reads are journalled in batches, as ``reads`` entries, and no run
need make them again. A transaction that was open at a kill is in no entry, and so runs again.

The hook knows a transaction only statement by statement, so it is given the rows of the oldest unused one that
begins alike. Its results are texts that only the hook understands.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Any, Final

from bridge.calls.identity import keys
from bridge.calls.identity.credentials import without_secrets
from bridge.calls.identity.fresh import FRESH_HEADER
from bridge.calls.identity.keys import DATABASES, Call, CallContext, CallRules, Effect
from bridge.calls.stored.ledger import CallPhase
from bridge.jsontext import Json, write
from bridge.steps.history import History
from bridge.steps.kinds import http
from bridge.steps.model import Outcome
from bridge.steps.records import Recording

IS_TOOL = False
REPLAYS_FAILURES = False  # the database's errors are answers

COMMITTED, ABORTED, FORGOTTEN = "committed", "aborted", "forgotten"
"""What a server says of a transaction's id. Anything else means that it cannot tell."""
FAILED_STATUS: Final = 422
"""The status of an answer that is the database's error."""
OTHER_DATABASE: Final = "an earlier run's write is missing: the database was replaced, or has lost a commit"
NO_ROWS: Final = "an earlier run has committed the same transaction, but its rows could not be recorded"
OTHER_PATH: Final = "a transaction began like a recorded one, and then went on differently"
OWN_WRITES: Final = "a new query would see what an earlier run wrote to {} further on in the task"

_LABEL_MAX: Final = 80
_STATEMENT_MAX: Final = 4000
_VALUE_PATH = re.compile(r"\$\.values\[(\d+)\](?:\.parameters(?:\[(\d+)\]\Z|\.(\w+)))?")
_INSERT = re.compile(r"(?i)\s*insert\b[^(]*\(([^()]*)\)\s*values\s*\((?:\s*(?:\?|%s)\s*,?)+\)")
_SECRET_NAMES: Final = (
    b"passw", b"passphrase", b"pwd", b"secret", b"token", b"credential", b"apikey", b"api_key", b"access_key",
    b"private_key", b"jwt", b"cookie", b"vault", b"authoriz",
)  # fmt: skip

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
    target, headers = request["target"], {"content-type": "application/json", FRESH_HEADER: request["fresh"]}
    call = keys.describe(target, "POST", "/", headers, body_of(request), rules=CallRules(), context=context)
    # The server says whether a transaction with an id has committed, so no review is due before a re-run.
    effect = Effect.IDEMPOTENT if request["xid"] else Effect.ONCE
    effect = Effect.REPEATABLE if is_declared(target, repeatable) else effect
    return replace(call, label=label_of(request["summary"]), effect=effect, private=("values",))


def label_of(summary: str) -> str:
    """Returns the label of a statement, which must have no literals."""
    return f"SQL {' '.join(summary.split())[:_LABEL_MAX]}"


def statement_member(summary: str) -> Json:
    """Returns the member of an intent that has a statement whose label is cut."""
    text = " ".join(summary.split())
    return {"statement": text[:_STATEMENT_MAX]} if len(text) > _LABEL_MAX else {}


def in_words(body: Mapping[str, Any], paths: Sequence[str]) -> str:
    """Returns which values of a transaction differ from its recording's, or "" if its statements do."""
    found = []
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
    is_secret = any(each in lowered for each in _SECRET_NAMES) or without_secrets(text, secrets) != text
    return {"secret_rows" if is_secret else "rows": rows}


def _rows_in(body: Mapping[str, Any]) -> Any:
    return body.get("secret_rows", body.get("rows"))


@dataclass(eq=False, slots=True)
class Transaction:
    """A transaction of an earlier run.

    Attributes:
        id: a read's, or "".
        database: tells its database from another at the same address.
        rows: the key and the result of each statement, or None if they are not stored.
        commits: the agent ended it with a COMMIT.
        after: how many writes its run had finished when it began.
        call: a write's step, or 0.
        xid: the server's id of a write, or "".
        tables: those that a write names as its targets.
        has_failed: its COMMIT has raised an error.
        is_lost: the server has lost it.
        is_held: a connection is being given its rows.
    """

    target: str
    database: str
    rows: Sequence[Sequence[str]] | None
    commits: bool = True
    after: int = 0
    id: str = ""
    position: int = 0
    call: int = 0
    xid: str = ""
    tables: Sequence[str] = ()
    has_failed: bool = False
    is_lost: bool = False
    is_held: bool = False


class Transactions:
    """The transactions of earlier runs that one run has yet to be given.

    Args:
        history: the run's. It says which writes are unused.
        sends: see ``Policy.sends``. A run that only replays may do so beside any database.
    """

    def __init__(self, history: History, *, sends: bool) -> None:
        self._history, self._sends = history, sends
        self._reads: dict[str, Transaction] = {}
        self._writes: dict[int, Transaction] = {}
        self._by_first: dict[tuple[str, str], dict[Transaction, None]] = {}
        self._targets: set[str] = set()

    # --- loading ----------------------------------------------------------------------------------------------

    def apply(self, position: int, body: Mapping[str, Any]) -> None:
        """Applies an ``intent``, ``answer`` or ``reads`` entry, with its ``sealed`` members opened."""
        phase, is_own = body["phase"], body.get("run") == self._history.run
        if phase == CallPhase.READS:
            for each in () if is_own else _rows_in(body) or ():
                self._reads[each["id"]] = self._indexed(Transaction(**each, position=position))
            self._forget([*body.get("dropped", ()), *(body.get("used", ()) if is_own else ())])
        elif phase == CallPhase.ANSWER and body["call"] in self._writes:
            self._writes[body["call"]].has_failed = body["status"] == FAILED_STATUS
        elif phase == CallPhase.INTENT and "transaction" in body:
            self._unindex(self._writes.get(body["call"]))
            members = {**body["transaction"], "rows": _rows_in(body), "call": body["call"]}
            self._writes[body["call"]] = self._indexed(Transaction(body["target"], **members, position=position))

    def end_loading(self, begins_at: int) -> None:
        """Forgets the reads before the point at which the run begins, and lets no doubtful write be sent again."""
        self._forget([name for name, each in self._reads.items() if each.position < begins_at])
        for _, recording in self._unused_writes():
            if recording.effect is Effect.IDEMPOTENT:
                recording.effect = Effect.ONCE

    def _indexed(self, found: Transaction) -> Transaction:
        self._targets.add(found.target)
        if found.rows:
            self._by_first.setdefault((found.target, found.rows[0][0]), {})[found] = None
        return found

    def _unindex(self, found: Transaction | None) -> None:
        if found is not None and found.rows:
            self._by_first[found.target, found.rows[0][0]].pop(found, None)

    def _forget(self, reads: Collection[str]) -> None:
        for name in reads:
            self._unindex(self._reads.pop(name, None))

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

    def to_check(self, target: str, database: str) -> list[tuple[str, bool]]:
        """Returns the ids to ask a server about, each with whether its outcome is unknown."""
        return [
            (each.xid, recording.outcome is Outcome.UNKNOWN)
            for each, recording in self._unused_writes(target)
            if self._sends and each.xid and each.database == database
            if not (each.has_failed or recording.resolved or recording.is_copied or recording.replaced)
        ]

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

    def next(self, target: str, database: str, held: Transaction | None, at: int, key: str) -> Transaction | None:
        """Returns the transaction that has the result of a statement, and holds it in place of ``held``.

        Args:
            target: the connection's.
            database: likewise.
            held: has answered the statements before this one.
            at: how many those are.
            key: the statement's.
        """
        if held is not None and held.rows and at < len(held.rows) and held.rows[at][0] == key:
            return held
        alike = self._alike(target, database, held, at, key)
        found = next((each for each, rows in alike if at < len(rows) and rows[at][0] == key), None)
        self.release(held)
        if found is not None:
            found.is_held = True
        return found

    def end(self, held: Transaction, count: int, *, commits: bool) -> Transaction | None:
        """Returns the transaction that ends as the agent's does after some statements. A read is then used up."""
        assert held.rows is not None
        self.release(held)
        alike = [(held, held.rows), *self._alike(held.target, held.database, held, count, "")]
        found = next((each for each, rows in alike if (len(rows), each.commits) == (count, commits)), None)
        if found is not None:
            self._unindex(found)
            self._reads.pop(found.id, None)
        return found

    def release(self, held: Transaction | None) -> None:
        """Lets another connection have a transaction."""
        if held is not None:
            held.is_held = False

    def _alike(
        self, target: str, database: str, held: Transaction | None, count: int, key: str
    ) -> Iterator[tuple[Transaction, Sequence[Sequence[str]]]]:
        """Yields the free transactions whose first results are those that the agent has been given."""
        given = held.rows[:count] if held is not None and held.rows else []
        for each in self._by_first.get((target, given[0][0] if given else key), ()):
            assert each.rows is not None
            is_free = not each.is_held and self._is_in(each, database) and self._may_replay(each)
            if is_free and each.rows[:count] == given[:count]:
                yield each, each.rows

    def _may_replay(self, found: Transaction) -> bool:
        recording = self._history.unused.get(found.call)
        if recording is None:
            return not found.call
        return self._history.may_replay(recording) and not recording.is_withheld

    def conflict(self, target: str, database: str, words: Collection[str]) -> str:
        """Returns why a query with these words must not see the database yet, or ""."""
        effects = set() if self._history.is_allowed(target) else {*self._history.unused_effects()}
        for each, recording in self._unused_writes(target):
            table = next((name for name in each.tables if name in words), "")
            if table and recording in effects and not each.has_failed:
                return OWN_WRITES.format(table) if self._is_in(each, database) else OTHER_DATABASE
        return ""

    def drop_reads(self, only: Transaction | None = None) -> Json:
        """Forgets the unused reads, which a new write outdates. Returns the members of the entry, if any."""
        names = [name for name, each in self._reads.items() if only in (None, each) and not each.is_held]
        self._forget(names)
        return {"dropped": names} if names else {}
