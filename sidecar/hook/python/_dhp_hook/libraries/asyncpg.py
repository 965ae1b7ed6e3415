"""Covers asyncpg."""

from __future__ import annotations

import sys
from weakref import WeakKeyDictionary

from .. import runs
from ..database import drivers, sql, transactions
from ..encoding import values
from ..interfaces import accepts, require
from ..lazy import Any, Function
from ..patching import wrap

_DAY_S = 86_400
_METHODS = ("execute", "executemany", "fetch", "fetchmany", "fetchrow", "fetchval")
_links: WeakKeyDictionary[Any, transactions.Link] = WeakKeyDictionary()
_rollbacks: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()


class _Driver(drivers.Driver):
    is_async = True
    timeout: float | None = None

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def in_transaction(self) -> bool:
        return not self.connection.is_closed() and bool(self.connection._protocol.is_in_transaction())

    async def query(self, text: str) -> list[Any]:
        """It leaves no prepared statement behind, which a pooler would not know."""
        connection = self.connection
        if not text.startswith("SELECT"):
            await connection._protocol.query(text, self.timeout)
            return []
        prepared = await connection._protocol.prepare("", text, self.timeout, record_class=_protocol().Record)
        prepared._init_codecs()
        return [
            tuple(each)
            for each in await connection._protocol.bind_execute(prepared, (), "", 0, False, self.timeout)
        ]

    def is_cancelling(self) -> bool:
        return not self.connection.is_closed() and bool(self.connection._protocol._is_cancelling())

    async def roll_back(self) -> None:
        """A timeout must not wait for the server, so the connection's next use waits instead."""
        import asyncio

        if not self.is_cancelling():
            return await super().roll_back()
        self.timeout, connection = _DAY_S, self.connection  # the cancellation has its own limit
        _rollbacks[connection] = task = asyncio.ensure_future(super().roll_back())
        task.add_done_callback(lambda _: _rollbacks.pop(connection, None))
        return None


async def _settle(connection: Any, timeout_s: float | None) -> None:
    """Waits for the hook's ROLLBACK as the driver waits for a cancellation: it gives the connection up in time."""
    if (task := _rollbacks.get(connection)) is not None and not task.done():
        import asyncio

        if not (await asyncio.wait([task], timeout=timeout_s))[0]:
            connection.terminate()
            raise asyncio.TimeoutError


def _protocol() -> Any:
    return sys.modules["asyncpg.protocol.protocol"]


class _Operation(_Driver, drivers.Operation):
    is_atomic = True

    def __init__(self, owner: Any, method: Function, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self.owner, self.method, self.args, self.kwargs = owner, method, args, kwargs
        self._is_prepared = hasattr(owner, "get_statusmsg")
        super().__init__(owner._connection if self._is_prepared else owner)
        self.timeout = kwargs.get("timeout")
        self.text = owner._query if self._is_prepared else args[0]

    def parameters(self) -> Any:
        given = self.args if self._is_prepared else self.args[1:]
        return [self.method.__name__, self.kwargs.get("column", 0), *given]

    def swap(self, own: str, alias: str) -> None:
        self.args = drivers.swapped(self.args, own, alias)
        self.text = self.text if self._is_prepared else self.args[0]

    async def run(self) -> Any:
        return await self.method(self.owner, *self.args, **self.kwargs)

    def result(self, value: Any) -> Any:
        status = self.owner._last_status if self._is_prepared else None
        if type(value) is list and value and {*map(type, value)} == {_protocol().Record}:
            return [status and status.decode(), _names(value[0]), drivers.plain_rows(map(tuple, value))]
        return [status and status.decode(), None, drivers.plain(value)]

    def row_count(self, value: Any) -> int:
        name = self.method.__name__
        if name.endswith("many"):
            return -1
        if self._is_prepared or name == "execute":
            status = (self.owner._last_status or b"").decode() if self._is_prepared else value
            return 0 if str(status).endswith(" 0") else -1
        has_no_rows = not value and name != "fetchval"
        return 0 if has_no_rows and "returning" in sql.parse(self.text, True).words else -1

    def restore(self, result: Any) -> Any:
        status, names, value = result or (None, None, None)
        if self._is_prepared:
            self.owner._last_status = status and status.encode()
        return values.read(value) if names is None else [_record([names, each]) for each in values.read(value)]


def _names(record: Any) -> list[str]:
    return [*record.keys()]


class _Columns(dict):  # type: ignore[type-arg]
    """A record's positions by name. Iterating gives every column, although two may have one name."""

    def __init__(self, names: list[str]) -> None:
        super().__init__((name, at) for at, name in enumerate(names))
        self._names = names

    def __iter__(self) -> Any:
        return iter(self._names)


def _record(parts: Any) -> Any:
    return _protocol()._create_record(_Columns(parts[0]) if parts[0] else None, tuple(parts[1]))


async def _execute(original: Function, owner: Any, /, *args: Any, **kwargs: Any) -> Any:
    is_prepared = hasattr(owner, "get_statusmsg")
    connection = owner._connection if is_prepared else owner
    if not kwargs.keys().isdisjoint(("query", "command", "args")) and not accepts(
        original, owner, *args, **kwargs
    ):
        return await original(owner, *args, **kwargs)
    if not (is_prepared or args):
        args = tuple(kwargs.pop(name) for name in ("query", "command") if name in kwargs)
    if "args" in kwargs:
        args = (*args, kwargs.pop("args"))
    if (link := _links.get(connection)) is None or not (is_prepared or (args and type(args[0]) is str)):
        return await original(owner, *args, **kwargs)
    if original.__name__.endswith("many") and args and hasattr(args[-1], "__next__") and drivers.current_run():
        args = (*args[:-1], drivers.listed(args[-1]))
    await _settle(connection, kwargs.get("timeout"))
    if link.is_busy:
        raise sys.modules["asyncpg"].InterfaceError("cannot perform operation: another operation is in progress")
    return await link.exclusive(link.execute(_Operation(owner, original, args, kwargs)))


def _execute_prepared(original: Function, prepared: Any, /, *args: Any, **kwargs: Any) -> Any:
    prepared._check_conn_validity(original.__name__)  # it raises before anything is awaited
    return _execute(original, prepared, *args, **kwargs)


async def _unrecorded(original: Function, owner: Any, /, *args: Any, **kwargs: Any) -> Any:
    connection, name = getattr(owner, "_connection", owner), original.__name__
    await _settle(connection, kwargs.get("timeout"))
    if (link := _links.get(connection)) is not None:
        writes = name.startswith("copy") and "_to_" in name
        writes |= hasattr(owner, "_query") and sql.parse(owner._query, True).kind == sql.WRITE
        is_open = _Driver(connection).in_transaction()
        table = str(args[0]) if args and "copy" in name else ""
        link.note_unrecorded("COPY" if "copy" in name else "CURSOR", table, writes=writes, is_open=is_open)
    return await original(owner, *args, **kwargs)


async def _inside_store(original: Function, /, *args: Any, **kwargs: Any) -> Any:
    with runs.inside_store():
        return await original(*args, **kwargs)


async def _when_settled(original: Function, connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    is_positional = original.__name__ == "_get_statement" and len(args) > 1
    await _settle(connection, args[1] if is_positional else kwargs.get("timeout"))
    return await _inside_store(original, connection, *args, **kwargs)


def _start(original: Function, transaction: Any) -> Any:
    async def start() -> Any:
        await _settle(transaction._connection, None)
        return await original(transaction)

    transaction._check_conn_validity("start")
    return start()


def _is_in_transaction(original: Function, connection: Any) -> bool:
    return original(connection) and connection not in _rollbacks


async def _close(original: Function, connection: Any, /, **kwargs: Any) -> Any:
    driver, link = _Driver(connection), _links.get(connection)
    if link is None or not driver.in_transaction():
        return await _inside_store(original, connection, **kwargs)
    return await link.end(driver, lambda: original(connection, **kwargs), commits=False)


async def _connect(original: Function, /, *args: Any, **kwargs: Any) -> Any:
    connection = await _inside_store(original, *args, **kwargs)
    address = connection._addr
    host, port = ("localhost", address.rpartition(".")[2]) if isinstance(address, str) else address[:2]
    try:
        link = await transactions.Link.to_postgres(_Driver(connection), host, port, connection._params.database)
    except BaseException:
        connection.terminate()
        raise
    _links[connection] = link
    return connection


def patch(module: Any) -> None:
    """Covers ``asyncpg.connection``, before the pool takes its methods."""
    prepared = module.prepared_stmt.PreparedStatement
    require(module.Connection, "_addr", "_params", "_protocol", is_closed=0, terminate=0)
    require(module.connect_utils._ConnectionParameters, "database")
    require(prepared, "_connection", "_last_status", "_query", "get_statusmsg", _check_conn_validity=1)
    require(module.cursor.BaseCursor, "_connection", "_query")
    require(module.transaction.Transaction, "_connection", _check_conn_validity=1)
    require(_protocol(), _create_record=2)
    require(_protocol().Protocol, "prepare", _is_cancelling=0, bind_execute=6, is_in_transaction=0, query=2)
    require(_protocol().PreparedStatementState, _init_codecs=0)
    identifier = sys.modules["asyncpg.pgproto.pgproto"].UUID
    values.register(_protocol().Record, "record", lambda each: [_names(each), [*each]], _record)
    values.register(identifier, "asyncpg.UUID", str, identifier)
    for owner in (module.Connection, prepared):
        for name in filter(vars(owner).__contains__, _METHODS):
            wrap(owner, name)(_execute if owner is module.Connection else _execute_prepared)
    for name in ("copy_from_table", "copy_from_query", "copy_to_table", "copy_records_to_table"):
        wrap(module.Connection, name)(_unrecorded)
    for name in ("_bind", "_bind_exec"):
        wrap(module.cursor.BaseCursor, name)(_unrecorded)
    for name in filter(vars(module.Connection).__contains__, ("_get_statement", "_introspect_type", "_reset")):
        wrap(module.Connection, name)(_when_settled)
    wrap(module.Connection, "_cancel")(_inside_store)
    wrap(module.transaction.Transaction, "start")(_start)
    wrap(module.Connection, "is_in_transaction")(_is_in_transaction)
    wrap(module.Connection, "close")(_close)
    wrap(module, "connect")(_connect)
