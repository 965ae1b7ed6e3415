"""Covers psycopg 3. Rows are kept as the server sent them, so a replay goes through the agent's own loaders."""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module

from .. import runs
from ..database import drivers, postgres, sql, transactions
from ..encoding import values
from ..interfaces import require
from ..lazy import Any, Function
from ..patching import finish, replace, wrap

_IN_TRANSACTION = (2, 3)
_COLUMN = ("fname", "ftype", "fmod", "fsize", "fformat", "ftable", "ftablecol")


class _Driver(drivers.Driver):
    def __init__(self, connection: Any) -> None:
        self.connection, self.is_async = connection, hasattr(connection, "__aenter__")

    def in_transaction(self) -> bool:
        return self.connection.pgconn.transaction_status in _IN_TRANSACTION

    async def settled(self, value: Any) -> Any:
        return await value if self.is_async else value

    async def query(self, text: str) -> list[Any]:
        found = await self.settled(self.connection.wait(self.connection._exec_command(text)))
        cells = ([found.get_value(row, each) for each in range(found.nfields)] for row in range(found.ntuples))
        return [[each and bytes(each).decode(errors="replace") for each in row] for row in cells]


class _Result:
    """Stands for a ``PGresult``."""

    def __init__(self, status: int, tag: str | None, count: int | None, columns: Any, rows: Any) -> None:
        self.status, self.command_status, self.command_tuples = status, _bytes(tag), count
        self.nfields, self.ntuples, self._rows = len(columns), len(rows), rows
        for at, name in enumerate(_COLUMN):
            setattr(self, name, [each[at] if at else _bytes(each[0]) for each in columns].__getitem__)

    def get_value(self, row: int, column: int) -> bytes | None:
        return _bytes(self._rows[row][column])

    def clear(self) -> None:
        pass


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else text.encode("latin-1")


def _text(data: Any) -> str | None:
    return None if data is None else str(data, "latin-1")


def _stored(result: Any) -> list[Any]:
    fields = range(result.nfields)
    columns = [
        (_text(result.fname(at)), result.ftype(at), result.fmod(at), result.fsize(at), result.fformat(at),
         result.ftable(at), result.ftablecol(at))
        for at in fields
    ]  # fmt: skip
    rows = ([_text(result.get_value(row, at)) for at in fields] for row in range(result.ntuples))
    head = int(result.status), _text(result.command_status), result.command_tuples
    return [*head, columns, drivers.plain_rows(rows)]


class _Operation(_Driver, drivers.Operation):
    def __init__(self, cursor: Any, method: Function, query: Any, given: Any, options: dict[str, Any]) -> None:
        super().__init__(cursor._conn)
        self.cursor, self.method, self.call, self.options = cursor, method, (query, given), options
        self.begins, self._is_many = not self.connection.autocommit, method.__name__ == "executemany"
        self.text = query if type(query) is str else self._converted(None).query.decode(errors="replace")

    def _converted(self, given: Any) -> Any:
        converted = self.cursor._query_cls(import_module("psycopg.adapt").Transformer(self.cursor))
        converted.convert(self.call[0], given)
        return converted

    def parameters(self) -> Any:
        query, given = self.call
        if type(query) is str:
            try:
                return (
                    given
                    if type(given) in (tuple, list) and not self._is_many and _is_data(given)
                    else values.described(given, _refuse_array)
                )
            except values.Unsupported:
                pass
        sets = map(self._converted, given if self._is_many else [given])
        return [[*map(_text, each.params or [each.query])] for each in sets]

    def swap(self, own: str, alias: str) -> None:
        self.call = drivers.swapped(self.call, own, alias)
        self.text = self.call[0] if type(self.call[0]) is str else self.text

    async def run(self) -> Any:
        return await self.settled(self.method(self.cursor, *self.call, **self.options))

    def result(self, value: Any, cursor: Any = None) -> Any:  # noqa: ARG002
        cursor = cursor or self.cursor
        return [cursor._rowcount, cursor.statusmessage, [*map(_stored, cursor._results)]]

    def row_count(self, value: Any) -> int:  # noqa: ARG002
        return int(self.cursor.rowcount)

    async def run_aside(self) -> Any:
        cursor = type(self.cursor)(self.connection)
        cursor.format, cursor._adapters = self.cursor.format, self.cursor._adapters
        return self.result(await self.settled(self.method(cursor, *self.call, **self.options)), cursor)

    async def begin(self) -> None:
        await self.settled(self.connection.wait(self.cursor._start_query(None)))

    def restore(self, result: Any) -> Any:
        cursor, (rowcount, tag, results) = self.cursor, result or (-1, None, [])
        cursor._reset()
        cursor._tx, cursor._last_query = import_module("psycopg._py_transformer").Transformer(cursor), None
        cursor._results = [_Result(*each) for each in results]
        if results:
            cursor._select_current_result(0)
        cursor._rowcount = rowcount
        if hasattr(cursor, "_statusmessage"):
            cursor._statusmessage = tag and tag.encode()
        return None if self._is_many else cursor


def _refuse_array(value: Any) -> None:
    """An array is described by the bytes that the driver sends for it."""
    if values.array_parts(value) is not None:
        raise values.Unsupported("it is an array")


def _is_data(given: Any) -> bool:
    return drivers.PLAIN.issuperset(map(type, given))


class _Undo(_Driver, drivers.Undo):
    def __init__(self, connection: Any, act: Function) -> None:
        super().__init__(connection)
        self.run = act  # type: ignore[method-assign]


def _link_of(connection: Any) -> Any:
    """In a pipeline nothing waits for a result, so nothing is recorded."""
    link = vars(connection).get("_dhp")
    if link is None or (connection._pipeline and runs.in_store.get()):
        return None
    return link.abandon() if connection._pipeline else link


async def _call(connection: Any, link: Any, coroutine: Any) -> Any:
    return await link.exclusive(coroutine) if hasattr(connection, "__aenter__") else link.blocking(coroutine)


def _patch(owner: Any, name: str, replacement: Function, *, is_async: bool) -> None:
    """Patches a blocking or an asynchronous method with one coroutine function."""
    wrap(owner, name, None if is_async else finish)(replacement)


async def _execute(original: Function, cursor: Any, query: Any, *args: Any, **options: Any) -> Any:
    is_many = original.__name__ == "executemany"
    link, name, operation = _link_of(cursor._conn), "params_seq" if is_many else "params", None
    if link is not None and len(args) + (name in options) in ((1,) if is_many else (0, 1)):
        args = (args[0] if args else options.pop(name, None),)
        args = (drivers.listed(args[0]),) if is_many and drivers.current_run() else args
        try:  # noqa: SIM105
            operation = _Operation(cursor, original, query, args[0], options)
        except Exception:  # noqa: S110 - the driver refuses it too
            pass
    if cursor._conn._pipeline and drivers.current_run() and (bypassed := vars(cursor._conn).get("_dhp")):
        statement = sql.parse(_Operation(cursor, original, query, None, options).text, True)
        writes = statement.kind in (sql.WRITE, sql.SCRIPT)
        bypassed.note_unrecorded(statement.shown, " ".join(statement.tables), writes=writes, is_open=False)
    if operation is None:
        return await _Driver(cursor._conn).settled(original(cursor, query, *args, **options))
    return await _call(cursor._conn, link, link.execute(operation))


async def _end(original: Function, connection: Any) -> Any:
    driver, link, commits = _Driver(connection), _link_of(connection), original.__name__ == "commit"
    is_refused = connection._num_transactions and original.__name__ != "close"
    if link is None or is_refused or not driver.in_transaction():
        return await driver.settled(original(connection))
    ending = link.end(driver, lambda: driver.settled(original(connection)), commits=commits)
    return await _call(connection, link, ending)


async def _exit(original: Function, block: Any, kind: Any, error: Any, trace: Any) -> Any:
    driver, link, commits = _Driver(block._conn), _link_of(block._conn), not (error or block.force_rollback)

    async def act() -> Any:
        return await driver.settled(original(block, kind, error, trace))

    if link is None or not driver.in_transaction() or (commits and not block._outer_transaction):
        return await act()
    if block._outer_transaction:
        return await _call(block._conn, link, link.end(driver, act, commits=commits))
    return await _call(block._conn, link, link.execute(_Undo(block._conn, act)))


def _unrecorded(original: Function, cursor: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Precedes a COPY, a stream or a server's cursor."""
    if (link := _link_of(cursor._conn)) is not None:
        text, is_open = (
            str(args[0] if args else kwargs),
            not cursor._conn.autocommit or _Driver(cursor._conn).in_transaction(),
        )
        writes = "stdin" in text.lower() or sql.parse(text, True).kind == sql.WRITE
        link.note_unrecorded(
            "COPY" if original.__name__ == "copy" else "CURSOR", text, writes=writes, is_open=is_open
        )
    return original(cursor, *args, **kwargs)


def _two_phases(original: Function, connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    if (link := _link_of(connection)) is not None:
        link.abandon()
    return original(connection, *args, **kwargs)


async def _connect(original: Function, kind: Any, /, *args: Any, **kwargs: Any) -> Any:
    with suppress(Exception):  # psycopg raises its own error for these arguments
        given = import_module("psycopg.conninfo").conninfo_to_dict(args[0] if args else kwargs.get("conninfo", ""))
        postgres.claim_ports(kwargs.get("port") or given.get("port"))
    connection = original(kind, *args, **kwargs)
    connection = await connection if hasattr(kind, "__aenter__") else connection
    info = connection.info
    connection._dhp = await transactions.Link.to_postgres(_Driver(connection), info.host, info.port, info.dbname)
    return connection


def patch(module: Any) -> None:
    """Covers the package."""
    require(import_module("psycopg._py_transformer"), "Transformer")
    require(import_module("psycopg.adapt"), "Transformer")
    for prefix, is_async in (("", False), ("Async", True)):
        connection, cursor = getattr(module, f"{prefix}Connection"), getattr(module, f"{prefix}Cursor")
        block = getattr(module, f"{prefix}Transaction")
        require(
            connection, "_num_transactions", "_pipeline", "autocommit", "info", "pgconn", _exec_command=1, wait=1
        )
        require(
            cursor, "_adapters", "_conn", "_last_query", "_results", "_rowcount", "_tx", "format", "statusmessage"
        )
        require(cursor, _reset=0, _select_current_result=1, _start_query=1)
        require(cursor._query_cls, "params", "query", __init__=1, convert=2)
        require(block, "_conn", "_outer_transaction", "force_rollback")
        holder = type("Holder", (), {"connect": vars(connection)["connect"].__func__})
        _patch(holder, "connect", _connect, is_async=is_async)
        replace(connection, "connect", classmethod(vars(holder)["connect"]))
        for name in ("execute", "executemany"):
            _patch(cursor, name, _execute, is_async=is_async)
        for name in ("commit", "rollback", "close"):
            _patch(connection, name, _end, is_async=is_async)
        _patch(block, "__aexit__" if is_async else "__exit__", _exit, is_async=is_async)
        for name in ("copy", "stream"):
            wrap(cursor, name)(_unrecorded)
        wrap(getattr(module, f"{prefix}ServerCursor"), "_declare_gen")(_unrecorded)
        for name in ("tpc_prepare", "tpc_commit"):
            wrap(connection, name)(_two_phases)
    replace(module, "connect", module.Connection.connect)
