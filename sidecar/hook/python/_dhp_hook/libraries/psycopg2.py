"""Covers psycopg 2. Its classes are native, so ``psycopg2.extensions`` gets subclasses in their place."""

from __future__ import annotations

import sys
from contextlib import suppress
from types import SimpleNamespace

from ..database import databases, drivers, postgres, transactions
from ..encoding import values
from ..interfaces import require
from ..lazy import Any, Function
from ..patching import finish, replace_class, wrap

_native: Any = sys.modules["psycopg2._psycopg"]
_Connection, _Cursor = _native.connection, _native.cursor
_IN_TRANSACTION = (2, 3)
_COLUMN = (
    "name", "type_code", "display_size", "internal_size", "precision", "scale", "null_ok", "table_oid",
    "table_column",
)  # fmt: skip


class _Driver(drivers.Driver):
    def __init__(self, connection: Any) -> None:
        self.connection = connection

    @property
    def is_implicit(self) -> bool:
        """Whether the driver begins a transaction before a statement. A ``with`` block always does."""
        return not self.connection.autocommit or self.connection._dhp_entered

    def in_transaction(self) -> bool:
        return not self.connection.closed and self.connection.get_transaction_status() in _IN_TRANSACTION

    async def query(self, text: str) -> list[Any]:
        with _Cursor(self.connection) as cursor:
            cursor.execute(text)
            return [*cursor.fetchall()] if cursor.description else []

    def written(self, error: Exception) -> Any:
        diag = getattr(error, "diag", None)
        fields = {name: getattr(diag, name) for name in dir(diag) if name[0] != "_"}
        return [values.written(error), fields]

    def rebuilt(self, error: Any) -> Any:
        """The native ``diag`` cannot be set, so the error gets a subclass that passes for its class."""
        found = values.read(error[0])
        if error[1]:
            kind = type(found)
            members = {"__module__": kind.__module__, "diag": SimpleNamespace(**error[1])}
            found, plain = type(kind.__name__, (kind,), members)(*found.args), found
            found.__setstate__({"pgerror": plain.pgerror, "pgcode": plain.pgcode})
        return found


class _Result:
    """A replayed outcome, which the cursor gives in place of its own."""

    def __init__(self, query: bytes, columns: Any, rowcount: int, tag: str, rows: Any) -> None:
        self.description = columns and tuple(_native.Column(**dict(zip(_COLUMN, each))) for each in columns)
        self.query, self.rowcount, self.statusmessage, self.rows, self.rownumber = query, rowcount, tag, rows, 0


class _Operation(_Driver, drivers.Operation):
    """Its text has its parameters, so the driver adapts them only once."""

    def __init__(self, cursor: Any, query: bytes) -> None:
        super().__init__(cursor.connection)
        self.cursor, self.sent, self.begins = cursor, query, self.is_implicit
        self.text = query.decode(_native.encodings.get(self.connection.encoding, "latin-1"), errors="replace")

    def swap(self, own: str, alias: str) -> None:
        self.text, self.sent = self.text.replace(own, alias), self.sent.replace(own.encode(), alias.encode())

    async def run(self) -> Any:
        return _Cursor.execute(self.cursor, self.sent)

    def result(self, value: Any, cursor: Any = None) -> Any:  # noqa: ARG002
        cursor = cursor or self.cursor
        rows, columns, factory = [], cursor.description, cursor.row_factory
        if columns is not None and cursor.rowcount:
            cursor.row_factory = None
            try:
                rows = drivers.plain_rows(iter(lambda: _Cursor.fetchone(cursor), None))
            finally:
                cursor.row_factory = factory
                _Cursor.scroll(cursor, 0, "absolute")
        described = columns and [[getattr(each, name) for name in _COLUMN] for each in columns]
        return [described, cursor.rowcount, cursor.statusmessage, rows]

    def row_count(self, value: Any) -> int:  # noqa: ARG002
        return int(self.cursor.rowcount)

    async def run_aside(self) -> Any:
        with _Cursor(self.connection) as cursor:
            return self.result(cursor.execute(self.sent), cursor)

    async def begin(self) -> None:
        if self.begins and not self.in_transaction():
            await self.query("SHOW server_version")  # unlike a query, it takes no snapshot

    def restore(self, result: Any) -> None:
        columns, rowcount, tag, rows = result or (None, -1, "", [])
        self.cursor._dhp = _Result(self.sent, columns, rowcount, tag, values.read(rows))


def _recorded(name: str) -> property:
    native = getattr(_Cursor, name).__get__
    return property(lambda self: native(self) if self._dhp is None else getattr(self._dhp, name))


def _unrecorded(name: str) -> Function:
    def method(self: Any, *args: Any, **kwargs: Any) -> Any:
        self._dhp = None
        if (link := getattr(self.connection, "_dhp", None)) is not None:
            driver, is_out = _Driver(self.connection), name == "copy_to" or "stdout" in str(args[:1]).lower()
            writes = not (is_out or name == "execute")
            text = " ".join(each for each in (*args, *kwargs.values()) if type(each) is str and "copy" in name)
            link.note_unrecorded(
                name.upper(), text, writes=writes, is_open=driver.is_implicit or driver.in_transaction()
            )
        return getattr(_Cursor, name)(self, *args, **kwargs)

    return method


class cursor(_Cursor):  # type: ignore[misc, valid-type]  # noqa: N801
    """Gives replayed rows."""

    _dhp: Any = None
    description, rowcount, rownumber = map(_recorded, ("description", "rowcount", "rownumber"))
    query, statusmessage = map(_recorded, ("query", "statusmessage"))
    copy_from, copy_to, copy_expert = map(_unrecorded, ("copy_from", "copy_to", "copy_expert"))

    def execute(self, query: Any, vars: Any = None) -> Any:  # noqa: A002
        self._dhp, link = None, getattr(self.connection, "_dhp", None)
        if link is None or self.closed or not query:
            return _Cursor.execute(self, query, vars)
        if self.name is not None:
            return _unrecorded("execute")(self, query, vars)
        return link.blocking(link.execute(_Operation(self, _Cursor.mogrify(self, query, vars))))

    def executemany(self, query: Any, vars_list: Any) -> Any:
        self._dhp = None
        if getattr(self.connection, "_dhp", None) is None or self.name or not drivers.current_run():
            return _Cursor.executemany(self, query, vars_list)
        count = 0
        for each in vars_list:
            cursor.execute(self, query, each)
            count = -1 if -1 in (count, self.rowcount) else count + self.rowcount
        self._dhp = _Result(self.query, None, count, self.statusmessage, [])
        return None

    def callproc(self, procname: Any, parameters: Any = None, /) -> Any:
        if not drivers.current_run() or self.name or isinstance(parameters, dict) or not isinstance(procname, str):
            return _unrecorded("callproc")(self, procname, parameters)
        cursor.execute(self, f"SELECT * FROM {procname}({','.join(['%s'] * len(parameters or ()))})", parameters)  # noqa: S608
        return parameters

    def fetchone(self) -> Any:
        return _Cursor.fetchone(self) if self._dhp is None else next(iter(_fetch(self, 1)), None)

    def fetchmany(self, size: Any = None) -> Any:
        size = self.arraysize if size is None else size
        return _Cursor.fetchmany(self, size) if self._dhp is None else _fetch(self, size)

    def fetchall(self) -> Any:
        return _Cursor.fetchall(self) if self._dhp is None else _fetch(self, -1)

    def __next__(self) -> Any:
        return _Cursor.__next__(self) if self._dhp is None else next(iter(_fetch(self, 1)))

    def scroll(self, value: int, mode: str = "relative") -> None:
        if (
            (result := self._dhp) is None
            or not hasattr(value, "__index__")
            or mode not in ("relative", "absolute")
        ):
            return _Cursor.scroll(self, value, mode)  # type: ignore[no-any-return]
        position = value + (result.rownumber if mode == "relative" else 0)
        if not 0 <= position < len(result.rows):
            raise _native.ProgrammingError("scroll destination out of bounds")
        result.rownumber = position
        return None


def _fetch(cursor: Any, size: int) -> list[Any]:
    result, rows = cursor._dhp, []
    if cursor.closed:
        raise _native.InterfaceError("cursor already closed")
    if result.description is None:
        raise _native.ProgrammingError("no results to fetch")
    for cells in result.rows[result.rownumber : None if size < 0 else result.rownumber + size]:
        row = tuple(cells) if cursor.row_factory is None else cursor.row_factory(cursor)
        for at, cell in enumerate(() if cursor.row_factory is None else cells):
            row[at] = cell  # type: ignore[index]
        rows.append(row)
    result.rownumber += len(rows)
    return rows


def _end(name: str, *, commits: bool) -> Function:
    def method(self: Any) -> Any:
        async def act() -> Any:
            return getattr(_Connection, name)(self)

        link, driver = self._dhp, _Driver(self)
        # With autocommit, the driver knows nothing of a transaction that a statement has begun.
        is_ignored = name != "close" and self.status != 2
        if link is None or is_ignored or not driver.in_transaction():
            return finish(act())
        return link.blocking(link.end(driver, act, commits=commits))

    return method


def _abandoning(name: str) -> Function:
    def method(self: Any, *args: Any, **kwargs: Any) -> Any:
        if self._dhp is not None:
            self._dhp.abandon()
        return getattr(_Connection, name)(self, *args, **kwargs)

    return method


class connection(_Connection):  # type: ignore[misc, valid-type]  # noqa: N801
    """Has a ``Link``, unless it is asynchronous or for replication."""

    _dhp: Any = None
    _dhp_entered = False
    commit, rollback = _end("commit", commits=True), _end("rollback", commits=False)
    close, reset = _end("close", commits=False), _end("reset", commits=False)
    tpc_prepare, tpc_commit, lobject = map(_abandoning, ("tpc_prepare", "tpc_commit", "lobject"))

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        with suppress(Exception):  # psycopg2 raises its own error for these arguments
            postgres.claim_ports(_native.parse_dsn(args[0] if args else kwargs["dsn"]).get("port"))
        _Connection.__init__(self, *args, **kwargs)
        if self.async_:
            self._dhp = None
        elif "replication" not in self.dsn:
            self.autocommit, info = True, self.info
            self._dhp = finish(transactions.Link.to_postgres(_Driver(self), info.host, info.port, info.dbname))
            self.autocommit = False

    def cursor(self, name: Any = None, cursor_factory: Any = None, *args: Any, **kwargs: Any) -> Any:
        if self.async_ and (run := drivers.current_run()) is not None:
            databases.report(run, f"sql:{self.info.host}:{self.info.port}/{self.info.dbname}")
        return _Connection.cursor(self, name, cursor_factory or self.cursor_factory or cursor, *args, **kwargs)

    def __enter__(self) -> Any:
        entered, self._dhp_entered = _Connection.__enter__(self), True
        return entered

    def __exit__(self, *args: object) -> Any:
        try:
            return _Connection.__exit__(self, *args)
        finally:
            self._dhp_entered = False


def patch(module: Any) -> None:
    """Covers the package, before ``psycopg2.extras`` derives its classes."""
    require(_native, "encodings")
    require(_native.Column, *_COLUMN)
    require(_Connection, "async_", "cursor_factory", "dsn", "encoding", "get_transaction_status", "info", "status")
    require(_Cursor, "mogrify", "name", "row_factory")
    values.register(memoryview, "memoryview", bytes, lambda data: memoryview(data).cast("c"))
    replace_class(module.extensions, connection)
    replace_class(module.extensions, cursor)

    @wrap(module, "_connect")
    def connect(original: Function, dsn: Any, connection_factory: Any = None, **kwargs: Any) -> Any:
        return original(dsn, connection_factory=connection_factory or connection, **kwargs)
