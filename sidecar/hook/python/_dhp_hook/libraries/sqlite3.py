"""Covers ``sqlite3``. Its classes are native, so the module gets subclasses in their place."""

from __future__ import annotations

import os
import re
import sys
from collections import deque
from contextlib import closing, suppress
from functools import wraps
from itertools import islice, repeat
from weakref import proxy

from .. import runs, system
from ..database import drivers, sql, transactions
from ..encoding import values
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import finish, replace_class, wrap

if TYPE_CHECKING:
    from ..uses import changes
else:
    changes = Lazy("uses.changes")

_native: Any = __import__("_sqlite3")
_Connection, _Cursor = _native.Connection, _native.Cursor
_description, _rowcount, _lastrowid = (
    each.__get__ for each in (_Cursor.description, _Cursor.rowcount, _Cursor.lastrowid)
)
_BEGINS = ("insert", "update", "delete", "replace")
_LEGACY = getattr(_native, "LEGACY_TRANSACTION_CONTROL", -1)
_COUNTING = " -- dhp-sidecar"
"""Ends the statements that pass an authorizer, so that the agent's own never find them in the statement cache."""
_NOT_WRITTEN = ("database is locked", "attempt to write a readonly database")


class _Driver(drivers.Driver):
    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def in_transaction(self) -> bool:
        try:
            return bool(self.connection.in_transaction)
        except _native.ProgrammingError:  # it is closed, which the agent's own call reports
            return False

    async def query(self, text: str) -> list[Any]:
        self.connection._dhp_own_query = text
        try:
            return [*_Cursor(self.connection).execute(text)]
        finally:
            self.connection._dhp_own_query = ""

    def changes(self) -> int:
        try:
            return int(self.connection.total_changes)
        except _native.ProgrammingError:
            return 0

    async def _are_elsewhere(self, tables: set[str]) -> bool:
        """Whether writes to these tables leave the main file alone. Only a temporary trigger can cross files."""
        names = await self.query(f"SELECT name FROM main.sqlite_master{_COUNTING}")  # noqa: S608
        triggers = await self.query(f"SELECT 1 FROM sqlite_temp_master WHERE type = 'trigger'{_COUNTING}")  # noqa: S608
        return not triggers and tables.isdisjoint(re.findall(r"[\w$]+", str(names).lower()))

    async def count_commit(self, tables: set[str]) -> bool:
        """In WAL mode only a write to the first page raises the counter, so a value there is stored again.

        SQLite does not wait for the write lock of a file that the transaction has read. If that lock cannot be had
        so, the transaction has written only to temporary tables or attached files.
        """
        is_script, is_counted = not self.in_transaction(), True
        try:
            if (await self.query(f"PRAGMA main.journal_mode{_COUNTING}"))[0][0] not in ("wal", b"wal"):
                return True
            if tables and await self._are_elsewhere(tables):  # other writers of the file must not be disturbed
                return True
            if is_script:
                await self.query(f"BEGIN IMMEDIATE{_COUNTING}")
            [(version,)] = await self.query(f"PRAGMA main.user_version{_COUNTING}")
            await self.query(f"PRAGMA main.user_version = {version:d}{_COUNTING}")
            if is_script:
                await self.query(f"COMMIT{_COUNTING}")
        except Exception as error:
            if not (is_script or self.in_transaction()):  # the error has rolled the agent's writes back
                raise
            is_counted = not is_script and str(error) in _NOT_WRITTEN
        if is_script and self.in_transaction():
            with suppress(Exception):
                await self.query(f"ROLLBACK{_COUNTING}")
        return is_counted


class _Result:
    """A statement's outcome, which the cursor gives in place of its own.

    Attributes:
        rest: the error that ends the rows, or True if the native cursor has more.
    """

    __slots__ = ("description", "lastrowid", "rest", "rowcount", "rows")

    def __init__(self, description: Any, rowcount: int, lastrowid: Any, rows: Any, rest: Any = None) -> None:
        self.description, self.rowcount, self.lastrowid = description, rowcount, lastrowid
        self.rows, self.rest = deque(rows), rest


class _Operation(_Driver, drivers.Operation):
    def __init__(self, cursor: Any, method: Function, text: str, given: tuple[Any, ...]) -> None:
        connection = self.connection = cursor.connection
        self.cursor, self.method, self.text, self.given = cursor, method, text, given
        self._verb = sql.parse(text, False).shown[:7].lower()
        if self._verb.startswith(_BEGINS) and method is not _Cursor.executescript:
            is_legacy = getattr(connection, "autocommit", _LEGACY) == _LEGACY
            self.begins = is_legacy and connection.isolation_level is not None

    def parameters(self) -> Any:
        given = self.given[0] if self.given else ()
        return [*map(_bound, given)] if self.method is _Cursor.executemany else _bound(given)

    def swap(self, own: str, alias: str) -> None:
        self.text, self.given = drivers.swapped((self.text, self.given), own, alias)

    async def run(self) -> Any:
        self.method(self.cursor, self.text, *self.given)
        return self.cursor

    def result(self, value: Any) -> Any:
        """Reads the rows ahead. The connection's last row id is this statement's only if it has inserted."""
        factory, rows, size, rest, are_plain = value.row_factory, [], 0, None, True
        value.row_factory = None
        try:
            while size <= drivers.ROWS_BYTES_MAX and (row := _Cursor.fetchone(value)) is not None:
                rows.append(row)
                size += len(repr(row))
                are_plain = are_plain and drivers.PLAIN.issuperset(map(type, row))
        except Exception as error:
            rest = error
        finally:
            value.row_factory = factory
        description, rowcount, lastrowid = _description(value), _rowcount(value), _lastrowid(value)
        if value is self.cursor:
            value._dhp = _Result(description, rowcount, lastrowid, rows, rest or size > drivers.ROWS_BYTES_MAX)
        if rest is not None or size > drivers.ROWS_BYTES_MAX:
            raise values.Unsupported("a row raised an error" if rest else "its rows are too large")
        lastrowid = lastrowid if self._verb.startswith(("insert", "replace", "with")) else None
        names = description and [each[0] for each in description]
        return [names, rowcount, lastrowid, rows if are_plain else drivers.plain_rows(rows)]

    async def run_aside(self) -> Any:
        return self.result(self.method(_Cursor(self.connection), self.text, *self.given))

    async def begin(self) -> None:
        _Cursor.execute(self.cursor, "")  # resets it, or raises the error for a closed one
        if self.begins and not self.in_transaction():
            await self.query(f"BEGIN {self.connection.isolation_level}")

    def restore(self, result: Any) -> Any:
        names, rowcount, lastrowid, rows = result or (None, -1, None, [])
        if names:  # ``sqlite3.Row`` takes them from the native cursor
            columns = ", ".join('NULL AS "{}"'.format(each.replace('"', '""')) for each in names)
            _Cursor.execute(self.cursor, f"SELECT {columns} WHERE 0")
        description = _description(self.cursor)
        lastrowid = self.cursor.lastrowid if lastrowid is None else lastrowid
        self.cursor._dhp = _Result(description, rowcount, lastrowid, map(tuple, values.read(rows)))
        return self.cursor


def _bound(given: Any) -> Any:
    """Returns one statement's parameters. Blobs have many types, and ``sqlite3.Row`` is a sequence too."""
    if isinstance(given, dict):
        return {name: bytes(each) if type(each) is memoryview else each for name, each in given.items()}
    return [bytes(each) if type(each) is memoryview else each for each in given]


def _recorded(name: str) -> property:
    native = getattr(_Cursor, name).__get__
    return property(lambda self: native(self) if self._dhp is None else getattr(self._dhp, name))


class Cursor(_Cursor):  # type: ignore[misc, valid-type]
    """Gives the rows that were read ahead, or replayed."""

    _dhp: Any = None
    description, rowcount, lastrowid = map(_recorded, ("description", "rowcount", "lastrowid"))

    def execute(self, text: Any, /, *given: Any) -> Any:
        return _execute(self, _Cursor.execute, text, given)

    def executemany(self, text: Any, given: Any, /) -> Any:
        is_recorded = (
            drivers.current_run() and getattr(self.connection, "_dhp", None) and hasattr(given, "__iter__")
        )
        return _execute(self, _Cursor.executemany, text, (drivers.listed(given) if is_recorded else given,))

    def executescript(self, text: Any, /) -> Any:
        if getattr(self.connection, "autocommit", _LEGACY) == _LEGACY and type(text) is str:
            _end(self.connection, _Connection.commit)
        return _execute(self, _Cursor.executescript, text)

    def __next__(self) -> Any:
        result = self._dhp
        if result is not None and result.rows:
            row = result.rows.popleft()
            return row if self.row_factory is None else self.row_factory(self, row)
        if result is not None and isinstance(error := result.rest, Exception):
            result.rest = None
            raise error
        return _Cursor.__next__(self)

    def fetchone(self) -> Any:
        return _Cursor.fetchone(self) if self._dhp is None else next(_rows(self), None)

    def fetchmany(self, size: Any = ...) -> Any:
        size = self.arraysize if size is ... else size
        if self._dhp is None or not hasattr(size, "__index__"):
            return _Cursor.fetchmany(self, size)
        if (
            size := size.__index__()
        ) <= 0:  # versions of Python differ in whether that means none, all or an error
            with closing(_Connection(":memory:")) as probe:
                size = None if probe.execute("SELECT 1").fetchmany(size) else 0
        return [*islice(_rows(self), size)]

    def fetchall(self) -> Any:
        if (result := self._dhp) is None:
            return _Cursor.fetchall(self)
        if result.rest or self.row_factory is not None:
            return [*_rows(self)]
        rows = [*result.rows]
        result.rows.clear()
        return rows + _Cursor.fetchall(self)  # it has no more, but raises the error for a closed cursor

    def close(self) -> None:
        _Cursor.close(self)
        if self._dhp is not None:
            self._dhp.rows.clear()


def _rows(cursor: Any) -> Any:
    """Iterates over a cursor's rows as the native methods do, past any ``__next__`` of a subclass."""
    return map(Cursor.__next__, repeat(cursor))


def _execute(cursor: Any, method: Function, text: Any, given: tuple[Any, ...] = ()) -> Any:
    cursor._dhp, link = None, getattr(cursor.connection, "_dhp", None)
    if link is None or type(text) is not str or len(given) > 1:
        return method(cursor, text, *given)
    if not cursor.connection._dhp_has_served and runs.current() is not None:
        # In WAL mode a connection raises the change counter only once for each time that it reads the first page.
        # So its cache is emptied, or a task's write would leave the same value as a write at the agent's start.
        cursor.connection._dhp_has_served = True
        with suppress(Exception):
            link.blocking(_Driver(cursor.connection).query(f"PRAGMA shrink_memory{_COUNTING}"))
    return link.blocking(link.execute(_Operation(cursor, method, text, given)))


def _end(connection: Any, method: Function, *args: Any, commits: bool = True) -> Any:
    async def act() -> Any:
        return method(connection, *args)

    if (link := getattr(connection, "_dhp", None)) is None or not (driver := _Driver(connection)).in_transaction():
        return finish(act())
    return link.blocking(link.end(driver, act, commits=commits))


def _setting(name: str, committing: object) -> property:
    native = getattr(_Connection, name)

    def assign(self: Any, value: object) -> None:
        _end(self, native.__set__, value) if value is committing else native.__set__(self, value)

    return property(native.__get__, assign, native.__delete__)


class Connection(_Connection):  # type: ignore[misc, valid-type]
    """Has a ``Link`` if its database is a file."""

    _dhp: Any = None
    _dhp_own_query, _dhp_has_served = "", False
    isolation_level = _setting("isolation_level", None)
    if hasattr(_Connection, "autocommit"):
        autocommit = _setting("autocommit", True)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        path = ""
        with suppress(Exception):
            path = _path_of(args[0] if args else kwargs["database"])
        is_new = bool(path) and not system.exists(path)
        _Connection.__init__(self, *args, **kwargs)
        # A run's temporary file ends with it.
        is_lasting = path and not changes.temporary_root(path) and system.isfile(path)
        maker = runs.current() if is_new else None
        self._dhp = transactions.Link(f"sql:{system.realpath(path)}", "", maker) if is_lasting else None

    def cursor(self, factory: Any = Cursor) -> Any:
        return _Connection.cursor(self, factory)

    def execute(self, text: Any, /, *given: Any) -> Any:
        return _execute(_Connection.cursor(self, Cursor), _Cursor.execute, text, given)

    def executemany(self, text: Any, given: Any, /) -> Any:
        return Connection.cursor(self).executemany(text, given)

    def executescript(self, text: Any, /) -> Any:
        return Connection.cursor(self).executescript(text)

    def commit(self) -> None:
        _Connection.commit(self) if _is_manual(self) else _end(self, _Connection.commit)

    def rollback(self) -> None:
        _Connection.rollback(self) if _is_manual(self) else _end(self, _Connection.rollback, commits=False)

    def __exit__(self, *args: object) -> Any:
        if _is_manual(self):
            return _Connection.__exit__(self, *args)
        return _end(self, _Connection.__exit__, *args, commits=args[0] is None)

    def close(self) -> None:
        _end(self, _Connection.close, commits=False)

    def create_function(self, *args: Any, **kwargs: Any) -> None:
        _Connection.create_function(self, *args, **kwargs)
        if self._dhp is not None and not kwargs.get("deterministic"):  # rows must not be read ahead through it
            self._dhp.impure.add((args[0] if args else kwargs["name"]).lower())

    def set_trace_callback(self, *args: Any, **kwargs: Any) -> None:
        if self._dhp is not None and len(args) == 1 and callable(trace := args[0]):
            itself = proxy(self)
            args = (lambda text: None if itself._dhp_own_query else trace(text),)
        _Connection.set_trace_callback(self, *args, **kwargs)

    def set_authorizer(self, authorizer_callback: Any) -> None:
        itself = proxy(self)

        @wraps(authorizer_callback, updated=())  # the report of an error names the callback
        def authorize(*args: Any) -> Any:
            return _native.SQLITE_OK if itself._dhp_own_query.endswith(_COUNTING) else authorizer_callback(*args)

        _Connection.set_authorizer(self, None if authorizer_callback is None else authorize)

    def backup(self, target: Any, **kwargs: Any) -> None:
        _note_unrecorded(target, "BACKUP")
        if (link := getattr(target, "_dhp", None)) is not None:
            link.note_restored()
        _Connection.backup(self, target, **kwargs)

    if hasattr(_Connection, "blobopen"):

        def blobopen(self, *args: Any, **kwargs: Any) -> Any:
            _note_unrecorded(self, "BLOB", writes=not kwargs.get("readonly"))
            return _Connection.blobopen(self, *args, **kwargs)


def _is_manual(connection: Any) -> bool:
    """Whether ``commit`` and ``rollback`` do nothing."""
    return getattr(connection, "autocommit", _LEGACY) is True


def _note_unrecorded(connection: Any, name: str, *, writes: bool = True) -> None:
    if (link := getattr(connection, "_dhp", None)) is not None:
        link.note_unrecorded(name, writes=writes, is_open=_Driver(connection).in_transaction())


def _path_of(database: Any) -> str:
    name = os.fsdecode(database)
    if name.startswith("file:") and not system.exists(name):
        from urllib.parse import unquote, urlsplit

        url = urlsplit(name)
        name = "" if "mode=memory" in url.query or "vfs=memdb" in url.query else unquote(url.path)
    return "" if name in ("", ":memory:") else system.abspath(name)


def patch(module: Any) -> None:
    """Covers ``sqlite3.dbapi2``, from which ``sqlite3`` takes its names."""
    replace_class(module, Connection)
    replace_class(module, Cursor)

    @wrap(module, "connect")
    def connect(original: Function, *args: Any, **kwargs: Any) -> Any:
        if len(args) < 6:
            kwargs.setdefault("factory", Connection)
        return original(*args, **kwargs)

    if hasattr(package := sys.modules.get("sqlite3"), "connect"):
        vars(package).update(Connection=Connection, Cursor=Cursor, connect=module.connect)
