"""Records and replays the transactions of one connection, for any driver.

A live statement runs as it does alone, and its result is kept until its transaction ends. A replayed one is not
sent. But BEGIN, COMMIT, savepoints, settings and session locks always are, so the driver and the server are in the
state that the agent expects, and the next transaction can be a live one.
"""

from __future__ import annotations

import json
import re
from _thread import RLock
from contextlib import ExitStack, suppress
from contextvars import ContextVar

from .. import bursts, proxy, runs
from ..drawn import caches
from ..lazy import TYPE_CHECKING, Any, Lazy
from ..patching import Harmless, finish
from ..uses import own_writes, reports, sockets
from . import postgres, sql, timings
from .databases import ROW_BYTES, Channel, Database, RunDatabases, numbers, refusal, report
from .drivers import (
    ROWS_BYTES_MAX,
    Driver,
    Operation,
    Undo,
    attempt,
    current_run,
    described_parameters,
    failure_in,
    outcome_of,
    own_query,
    stored,
    stored_failure,
    to_json,
    to_sorted_json,
)
from .statements import Entry, Share

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from ..work import background
else:
    background = Lazy("work.background")

SHARES_MAX = 64
opens_cache = ContextVar("dhp_opens_cache", default=False)
"""A library is setting its cache up, as it does once in each process. Any run may do that or leave it out."""

_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_SELECTIVE = re.compile(r"(?i)\s*(?:update|delete|with)\b")
_ALWAYS_SENT = frozenset((sql.BEGIN, sql.SAVEPOINT, sql.RELEASE, sql.SESSION))
_LAST_IDS = frozenset(("last_insert_rowid", "changes", "total_changes", "lastval", "currval"))
_OTHER_PATH = "a transaction began like a recorded one, and then went on differently"
_emptied: dict[str, set[str]] = {}
"""By target, the tables that this process has emptied before its first run. They lack the recorded writes."""
_restored_ms: dict[str, int] = {}
"""By target, when this process has last overwritten a file with a backup, outside any run."""
_aliases: dict[str, str] = {}
"""The ``RunDatabases.aliases`` of all runs of this process. A later task may remember an earlier one's id."""
_PROCESS = runs.ORIGINALS[0](8).hex()


class Link:
    """The transactions of one connection.

    Args:
        target: the name under which the database is recorded.
        identity: a server's database has one that the server gave; a file has the sidecar find its own.
        opened_by: the run that has made the file, if one has.

    Attributes:
        impure: the agent's own functions. A query that calls one is not recorded.
    """

    def __init__(self, target: str, identity: str = "", opened_by: runs.Run | None = None) -> None:
        self._target, self._identity, self._is_postgres = target, identity, not target.startswith("sql:/")
        reports.claim(target)
        self._maker = opened_by.token if opened_by else ""
        self._key = target, identity or (runs.ORIGINALS[0](8).hex() if opened_by else "")
        self.impure: set[str] = set()
        self._shares: dict[str, Share] = {}
        self._passed: list[tuple[runs.Run, sql.Statement]] = []  # not recorded, and not yet in their shares
        self._settings: dict[str, Any] = {}
        self._local_settings: dict[str, Any] = {}
        self._temporary: set[str] = set()
        self._lost: set[str] = set()  # the names of connection state that a replay has not brought back
        self._outermost = ""  # the savepoint that has begun the transaction
        self._has_locks = False  # the open transaction has written or locked
        self._wal = postgres.NO_WAL
        self._lock = RLock()
        self._async_lock: Any = None

    @classmethod
    async def to_postgres(cls, driver: Driver, host: str, port: object, name: str) -> Link:
        """Returns the link of a new connection."""
        identity, user, wal = await postgres.identity(driver)
        link = cls(postgres.target_of(host, port, name), identity)
        link._settings["connection"], link._wal = user, wal
        return link

    def __del__(self) -> None:
        for share in self._shares.values():  # the connection was dropped, and so rolled back
            if share.is_whole and not share.held:
                share.note_read(commits=False)

    def blocking(self, coroutine: Any) -> Any:
        """Runs one of this object's coroutines for a blocking driver."""
        with self._lock:
            return finish(coroutine)

    @property
    def is_busy(self) -> bool:
        """Whether ``exclusive`` would wait."""
        return self._async_lock is not None and self._async_lock.locked()

    async def exclusive(self, coroutine: Any) -> Any:
        """Runs one for an asynchronous driver. No other statement may get between the hook's own."""
        import asyncio

        self._async_lock = self._async_lock or asyncio.Lock()
        try:
            async with self._async_lock:
                return await coroutine
        finally:
            coroutine.close()

    # --- statements -------------------------------------------------------------------------------------------

    async def execute(self, operation: Operation) -> Any:
        """Runs or replays a statement, and returns what the agent gets."""
        statement, is_open = sql.parse(operation.text, self._is_postgres), operation.in_transaction()
        kind, run = statement.kind, current_run()
        if statement.only_selects and run is not None and run.rerun:
            caches.note_read(run, str(operation.parameters()))
        if not is_open:
            self._note_idle(statement)
        elif self._passed and kind not in (sql.COMMIT, sql.ROLLBACK):
            await self._add_passed(operation)
        if statement.only_selects and run is not None and (database := self._live_database(run, statement)):
            entry = self._entry(run, statement, operation)
            if is_open or operation.begins:
                if not ((share := self._share(run, database)).held or share.continues):
                    return await self._live(share, entry, operation)
            elif not (entry.ids or background.is_in_doubt()):
                return await self._query_alone(run, database, entry, operation)
        if kind in (sql.COMMIT, sql.ROLLBACK) or (kind == sql.RELEASE and statement.name == self._outermost):
            return await self.end(operation, operation.run, commits=kind != sql.ROLLBACK)
        return await self._execute_checked(run, statement, operation, is_open=is_open)

    async def _execute_checked(
        self, run: runs.Run | None, statement: sql.Statement, operation: Operation, *, is_open: bool
    ) -> Any:
        """Runs a statement that may change its connection, or that an earlier run may have a bearing on."""
        kind = statement.kind
        self._has_locks |= statement.locks or kind in (sql.WRITE, sql.SCRIPT) or "create" in statement.words
        if statement.setting:
            self._note_setting(statement, operation)
        if statement.makes_temporary:
            self._temporary.update(statement.tables)
        if run is None and self._may_be_idle_poll(statement):
            return await self._poll(statement, operation, is_alone=not (is_open or operation.begins))
        if run is None:
            self._note_without_run(statement)
            return await self._run_without_run(statement, operation)
        database = None if kind in _ALWAYS_SENT else await self._open(run, operation)
        if database is None or self._is_exempt_setup():
            return await self._run(operation)
        is_open = is_open or operation.begins
        kind = sql.STREAM if kind == sql.READ and not self.impure.isdisjoint(statement.words) else kind
        if kind in (sql.STREAM, sql.STREAM_IN) or (kind == sql.SCRIPT and is_open and "begin" in statement.words):
            self.note_unrecorded(statement.shown, statement.shown, writes=kind != sql.STREAM, is_open=is_open)
            return await self._run(operation)
        share = self._share(run, database) if is_open else Share(run, database)
        entry = self._aliased_entry(run, statement, operation)
        is_recorded = (database.replays or share.held) and await self._find(share, entry, operation)
        for own in entry.ids:
            operation.swap(own, run.databases.aliases.get(own) or own)
        if is_recorded:
            return await self._replay(share, entry, operation, is_open=is_open)
        await self._check_state(share, entry, operation)
        await self._check_replayed_rows(share, statement, operation)
        try:
            return await (self._live if is_open else self._live_alone)(share, entry, operation)
        except Exception:
            if database.replays and entry.result.startswith('{"raised"') and "unique" in entry.result.lower():
                await share.ask(operation, "collided", key=entry.key, summary=statement.shown)
            raise

    def _live_database(self, run: runs.Run, statement: sql.Statement) -> Database | None:
        """Returns the database if no replay has a bearing on a query, which then needs none of the checks."""
        if (known := run.databases) is None or known.aliases or known.unstored or _aliases or self._lost:
            return None
        if opens_cache.get() or not self.impure.isdisjoint(statement.words):
            return None
        database: Database | None = known.opened.get(self._key)
        return None if database is None or database.replays else database

    def _is_exempt_setup(self) -> bool:
        """Returns whether a library is opening its cache, and reports that to the gate."""
        if is_setup := opens_cache.get():
            reports.report("address", self._target, ["cache_setup"])
        return is_setup

    def _may_be_idle_poll(self, statement: sql.Statement) -> bool:
        """Whether a write may be that of a background loop, which claims due jobs and mostly finds none."""
        if not (self._is_postgres and self._identity and statement.kind == sql.WRITE) or runs.in_store.get():
            return False
        is_background = runs.current() is None and runs.current_request() is None
        return is_background and reports.current() is not None and _SELECTIVE.match(statement.shown) is not None

    async def _poll(self, statement: sql.Statement, operation: Operation, *, is_alone: bool) -> Any:
        """Runs such a write. It counts for the tasks at work only if it changes a row, and before its commit."""
        try:
            if is_alone:
                await own_query(operation, "BEGIN")
            value = await self._run_without_run(statement, operation)
            if await postgres.transaction_id(operation, postgres.IF_CHANGED):
                sockets.before_use(self._target)
            if is_alone:
                await own_query(operation, "COMMIT")
            return value
        finally:
            if is_alone and (operation.in_transaction() or operation.is_cancelling()):
                await operation.roll_back()

    async def _run_without_run(self, statement: sql.Statement, operation: Operation) -> Any:
        """Runs a statement, and reports its tables unless the driver shows that it has changed no row."""
        if not (statement.tables and own_writes.is_own_code()):
            return await self._run(operation)
        before = operation.changes()
        value, failure = await attempt(lambda: self._run(operation))
        with Harmless("a write without a run may be missed"):
            if self._is_postgres:  # the count is that of one statement, without its WITH
                is_counted = ";" not in statement.shown and "with" not in statement.words
                has_changed = failure is None and not (is_counted and operation.row_count(value) == 0)
            else:  # with RETURNING, SQLite counts only once the rows have been read
                has_changed = operation.changes() != before or (failure is None and "returning" in statement.words)
            # A test's database lacks the replayed rows, which a repair at start-up would have found.
            has_changed |= proxy.OFFLINE and "update" in statement.words
            for table, verb in sql.row_writes(statement.shown) if has_changed else ():
                own_writes.report(self._target, table, verb, lambda: (operation.text, operation.parameters()))
        if failure is not None:
            raise failure
        return value

    def _note_without_run(self, statement: sql.Statement) -> None:
        if statement.kind in (sql.WRITE, sql.MAY_WRITE, sql.SCRIPT, sql.STREAM_IN):
            sockets.before_use(self._target)
        if statement.only_selects and not runs.has_served() and own_writes.is_own_code():
            for table in re.findall(r"\b(?:from|join) (?:\w+\.)?(\w+)", statement.shown.lower()):
                own_writes.report(self._target, table, "select", str)
        if statement.tables and statement.empties and not runs.has_served():
            _emptied.setdefault(self._target, set()).update(statement.tables)

    def note_unrecorded(self, name: str, text: str = "", *, writes: bool, is_open: bool) -> None:
        """Notes a use of the connection that cannot be recorded, such as COPY, before it happens.

        Its transaction is still a step if it commits, so that a re-run asks for a review and repeats nothing.
        ``text`` names its tables, if they are known.
        """
        if writes and current_run() is None:
            sockets.before_use(self._target)
        if (run := current_run()) is not None and RunDatabases.of(run).opened.get(self._key, True):
            report(run, self._target)
            self._passed += [(run, sql.Statement(sql.STREAM_IN if writes else sql.STREAM, name))] * is_open
            self._has_locks |= writes
            if writes and not is_open:
                self._note_bypass(run, name, frozenset(re.findall(r"[\w$]+", text.lower())))

    def _note_bypass(self, run: runs.Run, name: str, words: frozenset[str]) -> None:
        """Asks before a write that commits unrecorded. A re-run must not repeat it beside replayed ones."""
        if (self._key, words) in run.databases.bypasses or not self._temporary.isdisjoint(words):
            return
        share = Share(run, Database(self._target, self._identity, replays=False))
        try:
            finish(
                share.ask(Driver(), "bypass", words=sorted(words), summary=name, is_new=self._maker == run.token)
            )
        except RuntimeError:
            if run.rerun:  # a first run must work without the sidecar
                raise
        else:
            run.databases.bypasses.add((self._key, words))

    def note_restored(self) -> None:
        """Notes that a backup is about to overwrite the file. That does not set its change counter back."""
        if runs.current() is None:
            _restored_ms[self._target] = runs.ORIGINALS[1]() // 1_000_000

    def abandon(self) -> None:
        """Notes that the open transaction will end in a way that cannot be recorded."""
        shares, self._shares = self._shares, {}
        for run in {each.run for each in shares.values()}.union(filter(None, [current_run()])):
            report(run, self._target)

    async def _add_passed(self, driver: Driver) -> None:
        while self._passed:
            run, statement = self._passed.pop(0)
            if (database := await self._open(run, driver)) is not None:
                if (share := self._share(run, database)).held or share.continues:
                    await self._catch_up(share, driver)
                share.add(Entry(statement, None, json.dumps(statement.shown), []))

    async def _run(self, operation: Operation) -> Any:
        with runs.inside_store():
            return await operation.run()

    def _note_idle(self, statement: sql.Statement) -> None:
        self._outermost = statement.name if statement.kind == sql.SAVEPOINT and not self._is_postgres else ""
        self._has_locks = False
        self._local_settings.clear()
        self._passed.clear()
        while self._shares:  # they have ended in a way that no patch has seen
            if (share := self._shares.popitem()[1]).writes or share.may_write:
                report(share.run, self._target)

    def _note_setting(self, statement: sql.Statement, operation: Operation) -> None:
        name, given = statement.setting, described_parameters(operation)
        is_local = statement.is_local or ("set_config" in name and type(given) is list and given[-1:] == [True])
        if name == "all":
            self._settings = {"connection": self._settings.get("connection")}
        elif statement.shown.lower().startswith("reset"):
            self._settings.pop(name, None)
        else:
            names = re.findall(r"'([^']*)'", operation.text)[:1] or given[:1] if type(given) is list else ""
            key = f"{name} {names}" if "set_config" in name else name
            (self._local_settings if is_local else self._settings)[key] = [statement.bare or operation.text, given]

    def _share(self, run: runs.Run, database: Database) -> Share:
        if (share := self._shares.get(run.token)) is None:
            reads = [
                name
                for name, each in self._shares.items()
                if each.continues or not (each.writes or each.may_write or each.held)
            ]
            for name in reads[:-SHARES_MAX]:  # a program that only reads may never end its transaction
                del self._shares[name]
            share = self._shares[run.token] = Share(run, database, is_open=True)
        return share

    def _aliased_entry(self, run: runs.Run, statement: sql.Statement, operation: Operation) -> Entry:
        """Like ``_entry``, after the ids of other tasks are swapped for those that the rows have.

        A write's key also gets the timings that were recorded.
        """
        entry = self._entry(run, statement, operation)
        if _aliases and (remembered := _aliases.keys() & _UUID.findall(entry.text)):
            for own in remembered:
                operation.swap(own, run.databases.aliases.setdefault(own, _aliases[own]))
            entry = self._entry(run, statement, operation)
        text = timings.as_recorded(run, entry.text) if statement.kind in (sql.WRITE, sql.MAY_WRITE) else entry.text
        return entry if text == entry.text else Entry(statement, operation, text, entry.ids)

    def _entry(self, run: runs.Run, statement: sql.Statement, operation: Operation) -> Entry:
        """The A2A server gives a re-run's task another id, so that id does not count; see ``aliases``."""
        if statement.kind == sql.UNDO:  # drivers number their savepoints by process
            return Entry(statement._replace(shown=Undo.text), operation, '"undo"', [])
        bare = (
            statement.bare and sql.parse(operation.text, self._is_postgres).bare
        )  # its ids may have been swapped
        given, settings = described_parameters(operation), {**self._settings, **self._local_settings}
        described = {"text": bare or operation.text, "parameters": given, "settings": settings}
        if _emptied and not statement.words.isdisjoint(_emptied.get(self._target, ())):
            described["emptied_by"] = _PROCESS
        text = to_sorted_json(described) if self._settings else to_json(described)
        found = _UUID.findall(text) if "-" in text else []
        ids = [each for each in found if each in run.texts or each in run.databases.ids]
        for each in ids:
            text = text.replace(each, "?")
        return Entry(statement, operation, text, ids)

    async def _open(self, run: runs.Run, driver: Driver) -> Database | None:
        opened = RunDatabases.of(run).opened
        if self._key in opened:
            return opened[self._key]
        share = Share(run, database := Database(self._target, self._identity, replays=False))
        if self._is_postgres and not self._identity:
            report(run, self._target)
            return opened.setdefault(self._key, None)
        answer = await share.ask(
            driver, "open", is_new=self._maker == run.token, restored_ms=_restored_ms.get(self._target)
        )
        if "passes" in answer:
            return opened.setdefault(self._key, None)
        database.identity = answer["database"]
        run.databases.ids.update(answer.get("ids", ()))
        while "query" in answer:
            found = await postgres.value_of(driver, answer["query"])
            answer = await share.ask(driver, "checked", found=found, facts=answer["facts"])
        if run.rerun and "replays" not in answer:  # as in ``_find``, so the run asks again
            return database
        database.replays = answer.get("replays", False)
        if self._maker:  # the run's later connections are to this file too
            opened[self._target, ""] = database
        return opened.setdefault(self._key, database)

    # --- live statements --------------------------------------------------------------------------------------

    async def _live(self, share: Share, entry: Entry, operation: Operation) -> Any:
        """Runs a statement, and adds it to its transaction. One that is interrupted has no result."""
        entry.operation, self._lost = None, self._lost - _LAST_IDS if entry.statement.tables else self._lost
        statement, changes = entry.statement, operation.changes()
        try:
            value, failure = await attempt(operation.run)
            if share.is_open and statement.kind == sql.MAY_WRITE and not (failure or self._has_locks):
                self._has_locks = bool(await postgres.transaction_id(operation, postgres.IF_ASSIGNED))
        except BaseException:
            share.only_ensures = False
            share.add(entry)
            raise
        share.only_ensures &= statement.is_query or statement.ensures
        share.runs_again |= self._has_locks or failure is not None or statement.kind == sql.UNDO
        entry.result = outcome_of(operation, value) if share.is_whole and failure is None else ""
        share.has_changed |= operation.changes() != changes  # with RETURNING, only once its rows have been read
        if failure is None:
            share.add(entry)
            return _as_seen(share.run, entry, operation, value) if share.run.databases.aliases else value
        entry.result = _raised(operation, failure)
        share.add(entry)
        if not operation.in_transaction() and self._shares.pop(share.run.token, None) is not None:
            share.note_read(commits=False)  # the error has rolled it back
        raise failure

    async def _query_alone(self, run: runs.Run, database: Database, entry: Entry, operation: Operation) -> Any:
        """Does what ``_live_alone`` does for a query, without the cost of a ``Share``."""
        number, place, mark = next(numbers), (database, run.databases.writes), ["query"]
        try:
            with runs.inside_store():
                value = await operation.run()
        except Exception as failure:
            entry.result, mark = _raised(operation, failure), []
            raise
        else:
            entry.result = outcome_of(operation, value)
            return _as_seen(run, entry, operation, value) if run.databases.aliases else value
        finally:
            if entry.result and len(entry.result) + ROW_BYTES <= ROWS_BYTES_MAX:
                run.databases.note_query(number, place, (entry.key, entry.result, *mark), entry.statement.shown)
            else:
                report(run, self._target)

    async def _live_alone(self, share: Share, entry: Entry, operation: Operation) -> Any:
        """Runs a statement that commits by itself. A write gets a transaction, so its rows precede its commit."""
        kind = entry.statement.kind
        if kind == sql.SCRIPT:
            share.add(entry)
            return await self._script(share, entry, operation)
        if kind not in (sql.WRITE, sql.MAY_WRITE):
            try:
                return await self._live(share, entry, operation)
            finally:
                share.note_read(commits=True)
                share.run.databases.flush(only_if_full=True)
        self._shares[share.run.token] = share
        try:
            await own_query(operation, "BEGIN")
            value, failure = await attempt(lambda: self._live(share, entry, operation))
            if operation.is_cancelling() or (failure is not None and operation.is_atomic):
                share.note_read(commits=True)
            elif operation.in_transaction():
                await self.end(operation, lambda: operation.query("COMMIT"), commits=True)
        finally:
            self._shares.clear()
            if operation.in_transaction() or operation.is_cancelling():
                await operation.roll_back()
        if failure is not None:
            raise failure
        return value

    async def _script(self, share: Share, entry: Entry, operation: Operation) -> Any:
        with Channel(is_async=operation.is_async) as channel:
            if "go" not in (answer := await _ask_to_commit(channel, share.commit_request("direct", {}))):
                await self._bring_back(share, entry, operation)
                outcome = json.loads(answer["outcome"] or "{}")
                failure = failure_in(operation, outcome)
                value = None if failure else operation.restore(outcome.get("result"))
            else:
                changes = operation.changes()
                value, failure = await attempt(lambda: self._run(operation))
                outcome = stored_failure(operation, failure) if failure else outcome_of(operation, value)
                if failure is None and operation.changes() != changes:
                    await self._count_commit(operation, [share])
                await _report_outcome(channel, outcome, failure)
        share.run.databases.writes += 1
        if failure is not None:
            raise failure
        return value

    async def _count_commit(self, driver: Driver, shares: list[Share]) -> None:
        """Has a commit counted. If that fails, its loss cannot be noticed, so it is an unrecorded use."""
        statements = [entry.statement for each in shares for entry in each.entries]
        written = [each.tables for each in statements if each.kind not in (sql.READ, sql.UNDO)]
        are_known = all(written) and all(each.size <= ROWS_BYTES_MAX for each in shares)
        may_be_elsewhere = are_known and (self._temporary or self._settings)
        with runs.inside_store():
            is_counted = await driver.count_commit(set().union(*written) if may_be_elsewhere else set())
        for share in () if is_counted else shares:
            report(share.run, self._target)

    async def _check_state(self, share: Share, entry: Entry, operation: Operation) -> None:
        """Asks for a review before a live statement that needs what a replay has not brought back."""
        unstored = share.run.databases.unstored
        if not (self._lost or entry.ids or unstored):
            return
        statement, aliases = entry.statement, share.run.databases.aliases
        self._lost.difference_update(statement.tables if statement.makes_temporary else ())
        if lost := sorted(self._lost & statement.words):
            reason = f"a statement needs {lost[0]}, which ended with the connection of an earlier run"
        elif aliases and any(
            aliases.get(each, each) != each for each in self._entry(share.run, statement, operation).ids
        ):
            reason = "a statement has this run's id of the task, and would miss the rows with an earlier run's"
        elif unstored and unstored & timings.in_condition(operation.text, operation.parameters()):
            reason = "a statement selects rows by a time of this run, and would miss those with an earlier run's"
        elif unstored and timings.may_be_key(entry.text, operation.text, operation.parameters(), unstored):
            reason = "a statement may refer to a row by a time of this run, but the row has an earlier run's"
        else:
            return
        await share.ask(operation, "hold", reason=reason, summary=statement.shown)

    # --- replayed statements ----------------------------------------------------------------------------------

    async def _find(self, share: Share, entry: Entry, operation: Operation) -> bool:
        """Gives an entry its recorded result, if it has one."""
        statement = entry.statement
        answer = await share.ask(
            operation, "next", key=entry.key,
            words=[] if statement.tables else sorted(statement.words), writes=share.run.databases.writes,
            is_live=share.is_live, is_inside=share.is_open, is_query=statement.is_query,
            ensures=sorted(statement.words) if statement.ensures else [], summary=statement.shown,
        )  # fmt: skip
        if "aside" in answer:
            return False
        if "result" in answer:
            share.held, share.continues = answer["held"], answer.get("open", "")
            entry.result, *ids = answer["result"].split("\n")
            for own, alias in zip(entry.ids, ids):
                share.run.databases.aliases[own] = _aliases[own] = alias
            return True
        # A doubtful token is told nothing about its run.
        share.database.replays = answer.get("replays", share.database.replays)
        share.only_ensures &= not answer.get("sees_later_writes")
        if share.held and share.continues:
            share.go_live()
        elif share.held:
            await self._catch_up(share, operation)
        return False

    async def _check_replayed_rows(self, share: Share, statement: sql.Statement, driver: Driver) -> None:
        """Precedes a live statement. Only a query that sees the newest commits anyway may follow stale rows."""
        if share.held or not share.continues:
            return
        if not (statement.is_query and self._is_postgres and await postgres.reads_committed(driver)):
            await self._catch_up(share, driver)

    async def _catch_up(self, share: Share, driver: Driver) -> None:
        """Goes on live in a transaction that began as a replay, if its reads still give the same rows."""
        if share.held:
            share.go_live()
        for entry in share.entries:
            if entry.operation is None:
                continue
            result, is_read = None, entry.statement.kind == sql.READ or share.continues
            if is_read and entry.result.startswith('{"result"'):
                with suppress(Exception), runs.inside_store():
                    result = json.dumps({"result": await entry.operation.run_aside()})
            if result != entry.result:
                if share.continues:
                    await share.ask(driver, "stale", summary=entry.statement.shown)
                await self._give_up(share, driver, _OTHER_PATH)
            entry.operation = None
        share.continues = ""

    async def _give_up(self, share: Share, driver: Driver, reason: str) -> None:
        await share.ask(
            driver, "hold", reason=reason, summary=share.entries[-1].statement.shown, cannot_go_on=True
        )
        raise refusal(reason, "diverged")

    async def _replay(self, share: Share, entry: Entry, operation: Operation, *, is_open: bool) -> Any:
        outcome, kind = json.loads(share.run.databases.as_seen(entry.result)), entry.statement.kind
        share.add(entry)
        if kind in (sql.UNDO, sql.TRY_LOCK):
            value, failure = await attempt(lambda: self._run(operation))
            if kind == sql.TRY_LOCK and outcome_of(operation, value) != entry.result:
                await self._give_up(share, operation, "a lock that an earlier run tried has another owner now")
        else:
            with runs.inside_store():
                await operation.begin()
            failure = failure_in(operation, outcome)
            await self._bring_back(share, entry, operation) if failure is None else None
            value = None if failure else operation.restore(outcome["result"])
        if failure is not None and outcome.get("ends") and is_open:
            await self.end(operation, lambda: operation.query("ROLLBACK"), commits=False)
        elif failure is not None and is_open and self._is_postgres:
            with suppress(Exception):
                await own_query(operation, "SELECT 1/0")  # the server must refuse what follows, as it did
        elif not is_open:
            self._shares[share.run.token] = share
            was_rolled_back = outcome.get("ends") and kind in (sql.WRITE, sql.MAY_WRITE)
            await self.end(operation, _nothing, commits=not was_rolled_back)
        if failure is not None:
            raise failure
        return value

    async def _bring_back(self, share: Share, entry: Entry, operation: Operation) -> None:
        """Does to the connection what a replayed statement did, or notes what it lacks."""
        statement = entry.statement
        for text in statement.settings:
            await own_query(operation, text)
        if statement.kind != sql.READ:
            self._lost |= _LAST_IDS
            for each in entry.ids:
                share.run.databases.aliases.setdefault(each, "")
        temporary = self._temporary.intersection(statement.tables)
        if not temporary or not (statement.makes_temporary or await self._has_temporary(operation, temporary)):
            return
        reads_others = not statement.words.isdisjoint(("select", "using", "join")) or (
            {"update", "from"} <= statement.words
        )
        if reads_others or not statement.local or statement.local in self._lost:
            self._lost |= temporary
        else:
            with runs.inside_store():
                await operation.run_aside()

    async def _has_temporary(self, driver: Driver, names: set[str]) -> bool:
        listing = "SELECT lower(name) FROM sqlite_temp_master"
        if self._is_postgres:
            listing = "SELECT lower(relname) FROM pg_class WHERE relnamespace = pg_my_temp_schema()"
        return not names.isdisjoint(row[0] for row in await own_query(driver, listing))

    # --- the end of a transaction -----------------------------------------------------------------------------

    async def end(self, driver: Driver, act: Callable[[], Awaitable[Any]], *, commits: bool) -> Any:
        """Ends the open transaction. ``act`` is the driver's own way, which is always taken."""
        try:
            await self._add_passed(driver)
            shares, self._shares, self._has_locks = [*self._shares.values()], {}, False
            writers, xid = await self._writers(driver, shares, commits=commits) if shares else ([], {})
        except Exception:
            self._shares = {}
            if commits:
                await self._discard(driver)
            await attempt(act)
            raise
        if not writers:
            with runs.inside_store():
                return await act()
        try:
            return await self._commit(driver, act, writers, xid)
        except Exception:
            if not self._is_postgres and driver.in_transaction():  # it was busy, and may be tried again
                self._shares = {each.run.token: each for each in writers if not each.held}
                self._has_locks = True
            raise

    async def _writers(
        self, driver: Driver, shares: list[Share], *, commits: bool
    ) -> tuple[list[Share], dict[str, str]]:
        """Notes the shares that have only read. Returns the others, and the server's id of the transaction."""
        live = [each for each in shares if not each.held and commits and (each.writes or each.may_write)]
        only_ensure, xid = all(each.only_ensures and each.is_whole and not each.has_changed for each in live), {}
        if live and self._is_postgres:
            when = postgres.ALWAYS if any(each.writes for each in live) else postgres.IF_ASSIGNED
            xid = await postgres.transaction_id(driver, postgres.IF_CHANGED if only_ensure else when, self._wal)
        writers = live if xid or not (self._is_postgres or only_ensure) else []
        if any(each.has_changed for each in writers):  # a change of the schema counts by itself
            await self._count_commit(driver, writers)
        for share in shares:
            if share.held:
                answer, share.is_open = await share.ask(driver, "end", commits=commits), False
                found, share.replayed_keys = answer.get("is"), answer.get("keys")
                writers += [share] if found == "write" else []
                if found is None and commits and not share.continues and (share.writes or share.may_write):
                    await self._give_up(share, driver, _OTHER_PATH)
            elif share not in writers and share.entries:
                share.note_read(commits=commits)
                share.run.databases.flush(only_if_full=True)
        return writers, xid

    async def _commit(
        self, driver: Driver, act: Callable[[], Awaitable[Any]], shares: list[Share], xid: dict[str, str]
    ) -> Any:
        """Commits after the sidecar has the intent of each live share, and returns when it has their outcomes."""
        failure: BaseException | None = None
        with ExitStack() as stack:
            going, is_done, mark = [], False, None
            try:
                for share in shares:
                    request = share.commit_request("replayed" if share.held else "live", {} if share.held else xid)
                    request["sharers"], burst = [each.token for each in shares], bursts.of(share.run)
                    if request["sharers"] == [share.run.token] and (mark := burst.begin(self._target, request)):
                        break
                    channel = stack.enter_context(Channel(is_async=driver.is_async))
                    if "go" in (answer := await _ask_to_commit(channel, request := request | burst.ask())):
                        burst.note_go(self._target, request, answer)
                        going.append(channel)
                    else:
                        is_done |= not share.held
                        outcome = json.loads(answer["outcome"] or "{}")
                        failure = failure or failure_in(driver, outcome)
                if going and (is_done or failure):
                    raise refusal("tasks share this transaction, and one has already committed", "diverged")
            except BaseException as error:
                for channel in going:
                    channel.tell({"unsent": True})
                await self._discard(driver)
                if isinstance(error, Exception):
                    await attempt(act)
                raise
            if is_done or failure:
                await self._discard(driver)
            value, own_failure = await (_act_in_burst(driver, act, shares[0].run, mark) if mark else attempt(act))
            for channel in going:
                await _report_outcome(
                    channel, stored_failure(driver, own_failure) if own_failure else "{}", own_failure
                )
        for share in shares:
            share.run.databases.writes += 1
        if failure or own_failure:
            raise failure or own_failure  # type: ignore[misc]
        return value

    async def _discard(self, driver: Driver) -> None:
        """Undoes the live statements, and leaves the driver an empty transaction to end, or raises."""
        if driver.in_transaction():
            await own_query(driver, "ROLLBACK")
            await own_query(driver, f'SAVEPOINT "{self._outermost}"' if self._outermost else "BEGIN")


def _as_seen(run: runs.Run, entry: Entry, operation: Operation, value: Any) -> Any:
    seen = run.databases.as_seen(entry.result)
    return value if seen == entry.result else operation.restore(json.loads(seen)["result"])


def _raised(operation: Operation, failure: Exception) -> str:
    return stored(lambda: {"raised": operation.written(failure), "ends": not operation.in_transaction()})


async def _nothing() -> None:
    pass


async def _ask_to_commit(channel: Channel, request: dict[str, Any]) -> dict[str, Any]:
    channel.tell(request)
    try:
        return await channel.answer()
    except BaseException as error:
        if not isinstance(error, Exception):  # cancelled, perhaps just as the sidecar said go
            channel.tell({"unsent": True})
        raise


async def _act_in_burst(
    driver: Driver, act: Callable[[], Awaitable[Any]], run: runs.Run, mark: dict[str, Any]
) -> tuple[Any, Exception | None]:
    """Like ``attempt``, and reports the outcome."""
    report: dict[str, Any] = {"interrupted": True}
    try:
        value, failure = await attempt(act)
        report = {"outcome": stored_failure(driver, failure) if failure else "{}", "failed": failure is not None}
        return value, failure
    finally:
        bursts.of(run).end(mark, report, has_failed=report.get("failed", True))


async def _report_outcome(channel: Channel, outcome: str, failure: Exception | None) -> None:
    channel.tell({"outcome": outcome, "failed": failure is not None})
    try:
        await channel.answer()
    except RuntimeError:  # it has happened all the same, and a re-run finds that out
        channel.close()
