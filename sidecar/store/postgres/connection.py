"""Connections to the server: a small pool, deadlines, retries, and the translation of errors."""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from sidecar.base.config.store_url import PostgresUrl
from sidecar.base.errors import (
    ConfigError,
    StoreCorrupt,
    StoreError,
    StoreFull,
    StoreReadOnly,
    StoreRewound,
    StoreUnavailable,
)
from sidecar.base.resources.limits import SLOWEST_BYTES_PER_S
from sidecar.base.util.files import check_open, on_failure
from sidecar.store.postgres.statements import Statement, escape, unescape

Row = tuple[Any, ...]

# -----------------------------------------------------------------------------------------------------------------
# Errors, each in one line. libpq reports a failed connection only as text.


GRANT = "see the privileges in docs/reference/postgres.md"
_REFUSALS = {
    "password authentication failed|SASL authentication failed": "wrong user name or password",
    "no password supplied": "a password is required: put it in the URL or in PGPASSWORD",
    'database ".*" does not exist|no such database': "create the database, or correct its name",
    'role ".*" (does not exist|is not permitted)|no such user': "check the user name",
    "permission denied for database": f"the user lacks the CONNECT privilege; {GRANT}",
    "pg_hba.conf": "the server does not admit this user from this host",
}
_BY_STATE: dict[str, tuple[type[StoreError], str]] = {  # by SQLSTATE or its class
    "42501": (StoreError, f"the user lacks a privilege; {GRANT}"),
    "25006": (StoreReadOnly, "the server is a standby or read-only: connect to the primary"),
    "53100": (StoreFull, "free some space on the database server"),
    "DH001": (StoreRewound, ""),
    **dict.fromkeys(("3F000", "42P01"), (StoreUnavailable, "run dhp-sidecar migrate")),
    **dict.fromkeys(("08", "25", "40", "53", "55", "57", "58"), (StoreUnavailable, "")),
    "XX": (StoreCorrupt, "check the database server"),
}
_PREAMBLE = re.compile(r"^connection (failed|is bad): (connection to server .*? failed: )?(FATAL: +)?")


def translate(error: psycopg.Error, url: PostgresUrl, hints: Mapping[str, str] | None = None) -> StoreError:
    """Returns the store's error for one of the driver's. ``hints`` replace the usual ones, by SQLSTATE."""
    text = _PREAMBLE.sub("cannot connect: ", (error.diag.message_primary or str(error)).partition("\n")[0])
    if state := error.sqlstate:
        kind, hint = _BY_STATE.get(state) or _BY_STATE.get(state[:2]) or (StoreError, "")
    elif hint := next((hint for sign, hint in _REFUSALS.items() if re.search(sign, str(error))), ""):
        kind = StoreError
    else:
        kind = StoreUnavailable if isinstance(error, psycopg.OperationalError) else StoreError
    hint = (hints or {}).get(state or "", hint)
    return kind(f"{url}: {text} ({hint})" if hint else f"{url}: {text}")


# -----------------------------------------------------------------------------------------------------------------
# One connection.


DEADLINE_S = 10.0
"""How long a statement may take, plus an allowance for its size."""

_DEFAULTS = {
    "keepalives_idle": "5", "keepalives_interval": "2", "keepalives_count": "3", "tcp_user_timeout": "10000",
    "fallback_application_name": "dhp-sidecar",
}  # fmt: skip
# A prepared statement keeps its plan, which must stay good when a table that was small grows.
_INDEXES_ONLY = b"SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off"
HAS_ROOM = "SELECT sum(numbackends) * 2 < current_setting('max_connections')::int FROM pg_stat_database"
"""Half of the server's connections are left for the first connection of further processes."""


def conninfo(url: PostgresUrl) -> str:
    """Returns libpq's connection string for a URL.

    Raises:
        ConfigError: the URL has an unknown parameter.
    """
    parameters = {**_DEFAULTS, **url.parameters, "client_encoding": "UTF8"}
    if "PGCONNECT_TIMEOUT" not in os.environ:
        parameters.setdefault("connect_timeout", "5")
    if "," in parameters.get("host", os.environ.get("PGHOST", "")) and "PGTARGETSESSIONATTRS" not in os.environ:
        parameters.setdefault("target_session_attrs", "read-write")  # follow a failover
    try:
        return make_conninfo("", **parameters)
    except psycopg.ProgrammingError:
        known = {option.keyword.decode() for option in psycopg.pq.Conninfo.get_defaults()}
        unknown = ", ".join(name for name in parameters if name not in known)
        raise ConfigError(f"{url} has an unknown parameter: {unknown}", "use libpq's parameters") from None


class Connection(psycopg.Connection[Row]):
    """A connection whose statements have a deadline.

    A late statement is never cancelled: a commit that is cancelled while it waits for a standby becomes visible
    without being replicated. The connection is dropped instead.

    Attributes:
        pooled: a pooler is in between, so the next transaction may run in another server session.
        surplus: it was opened while half of ``max_connections`` were in use, and is closed after one use.
    """

    deadline_s: float | None = DEADLINE_S
    pooled = True
    surplus = False
    used_at = 0.0

    @cached_property
    def reused_cursor(self) -> psycopg.Cursor[Row]:
        """A cursor that keeps its type adapters while one statement is repeated, as commits are."""
        return self.cursor(binary=True)

    def wait(self, gen: Any, interval: float = 0.1, timeout: float | None = None) -> Any:
        """Waits for the server's reply."""
        try:
            return super().wait(gen, interval, timeout or self.deadline_s)
        except psycopg.errors._WaitTimeout:  # noqa: SLF001
            self.close()
            raise psycopg.OperationalError(f"the server has not answered for {self.deadline_s:.0f} s") from None


def connect(url: PostgresUrl, *, additional: bool = False) -> Connection:
    """Opens a connection in autocommit mode. It prepares statements only if it is direct."""
    connection = Connection.connect(conninfo(url), autocommit=True, prepare_threshold=None)
    with on_failure(connection.close):
        # A pooler makes up the process id that it announces.
        if connection.execute("SELECT pg_backend_pid()").fetchone() == (connection.info.backend_pid,):
            connection.execute(_INDEXES_ONLY)
            connection.pooled, connection.prepare_threshold = False, 1
            connection.surplus = additional and connection.execute(HAS_ROOM).fetchone() != (True,)
    return connection


# -----------------------------------------------------------------------------------------------------------------
# The pool. Connections are the server's scarcest resource, so an idle process has one: the pool grows only while
# callers wait, and shrinks again. The pools of SQLAlchemy and psycopg grow at the first overlap of two calls.


CONNECTIONS_MAX = 5
GROW_AFTER_S = 0.1
"""The pool grows when its callers have waited this long in total within a second."""

CROWDED_S, STUCK_S = 60.0, 1.0
"""For a while after it has found the server crowded, the pool grows only for a caller that has waited so long."""

IDLE_S = 5.0
RETRY_S, RETRY_PAUSE_S = 3.0, 0.1


class Database:
    """Runs statements on a store's database. Thread-safe; connects on first use.

    Attributes:
        retry_s: statements are retried for this long after an outage has begun. Later ones fail at once.
        pooled: the last connection went through a pooler.
        is_encrypted: content is written sealed. ``setup.revision`` sets it.
    """

    def __init__(self, url: PostgresUrl) -> None:
        self.url = url
        self.retry_s = RETRY_S
        self.pooled = True
        self.is_encrypted = False
        self._sql: dict[Statement, bytes] = {}
        self._pid = os.getpid()
        self._pinned = threading.local()
        self._freed = threading.Condition(threading.Lock())
        self._idle: list[Connection] = []
        self._open = 0
        self._closed = False
        self._waited_s = self._counted_from = self._crowded_until = 0.0
        self._ever_connected = False
        self._failure: StoreError | None = None
        self._failing_since = self._failed_at = 0.0

    def run(self, statement: Statement, /, **values: Any) -> list[Row]:
        """Runs a statement and returns its rows. Texts are escaped and unescaped.

        Outside ``transaction`` the statement commits by itself, and must be safe to repeat.

        Raises:
            StoreError: it failed, or its outcome is unknown.
        """
        if (pinned := getattr(self._pinned, "connection", None)) is not None:
            return self._execute(pinned, statement, values)
        self.check_usable()
        began, repeated = time.monotonic(), False
        failure = self._failure
        if failure and self._failing_since + self.retry_s < began < self._failed_at + RETRY_PAUSE_S:
            raise type(failure)(failure.message, failure.hint)  # lets a queue of calls drain
        while True:
            try:
                with self.connection() as connection:
                    rows = self._execute(connection, statement, values)
            except (StoreUnavailable, StoreReadOnly) as error:
                now = self._failed_at = time.monotonic()
                self._failing_since, self._failure = self._failing_since if self._failure else now, error
                # A new connection may lead to the new primary, but a read-only server stays so.
                is_permanent = (
                    self._closed or not self._ever_connected or (repeated and isinstance(error, StoreReadOnly))
                )
                if is_permanent or now > min(began, self._failing_since) + self.retry_s:
                    raise
                time.sleep(RETRY_PAUSE_S if repeated else 0)
                repeated = True
            else:
                self._ever_connected, self._failure = True, None
                return rows

    def _execute(self, connection: Connection, statement: Statement, values: dict[str, Any]) -> list[Row]:
        sql = self._sql.get(statement) or self._sql.setdefault(statement, statement.sql(self.url.schema))
        size = sum(len(value) for value in values.values() if type(value) is bytes)
        connection.deadline_s = DEADLINE_S + size / SLOWEST_BYTES_PER_S
        bound = statement.constants | {name: escape(value) for name, value in values.items()}
        try:
            cursor = connection.reused_cursor.execute(sql, bound)
            return [tuple(map(unescape, row)) for row in cursor.fetchall()] if cursor.rownumber == 0 else []
        except psycopg.Error as error:
            raise translate(error, self.url) from None

    @contextmanager
    def transaction(self) -> Iterator[Connection]:
        """Runs this thread's statements in one transaction, which is not retried."""
        with self.connection() as connection, connection.transaction():
            # A process that is paused here must not keep its locks.
            connection.execute("SET LOCAL idle_in_transaction_session_timeout = '10s'")
            self._pinned.connection = connection
            try:
                yield connection
            finally:
                self._pinned.connection = None

    @contextmanager
    def connection(self) -> Iterator[Connection]:
        """Lends a connection, and translates the driver's errors."""
        connection, healthy = None, False
        try:
            connection = self._acquire()
            yield connection
            healthy = True
        except psycopg.Error as error:
            raise translate(error, self.url) from None
        finally:
            if connection is not None:
                self._give_back(connection, healthy=healthy)

    def check_usable(self) -> None:
        """Raises StoreUnavailable if the store is closed or was inherited through a fork."""
        check_open(self.url, self._pid, is_closed=self._closed)

    def close(self) -> None:
        """Closes the idle connections now, and the others when their statements end."""
        self._closed = True
        if os.getpid() == self._pid:  # a fork shares its parent's sockets
            with self._freed:
                self._drop(len(self._idle))

    def _acquire(self) -> Connection:
        self.check_usable()
        while True:
            with self._freed:
                waiting_since = time.monotonic()
                while not self._idle and not self._may_grow(waiting_since):
                    began = time.monotonic()
                    if began > self._counted_from + 1:
                        self._counted_from, self._waited_s = began, 0.0
                    self._freed.wait(GROW_AFTER_S)
                    self._waited_s += time.monotonic() - began
                if self._idle:
                    return self._idle.pop()
                additional, self._open, self._waited_s = self._open > 0, self._open + 1, 0.0
            try:
                connection = connect(self.url, additional=additional)
            except BaseException as error:
                with self._freed:
                    self._open -= 1
                    self._freed.notify()
                    if self._open and re.search("too many|connection slots", str(error)):
                        self._crowded_until = time.monotonic() + CROWDED_S
                        continue  # the server is full: share the connections that this process has
                raise
            self.pooled = connection.pooled
            if connection.surplus:
                self._crowded_until = time.monotonic() + CROWDED_S
            return connection

    def _may_grow(self, waiting_since: float) -> bool:
        now = time.monotonic()
        needed = now >= waiting_since + STUCK_S if now < self._crowded_until else self._waited_s >= GROW_AFTER_S
        return not self._open or (self._open < CONNECTIONS_MAX and needed)

    def _give_back(self, connection: Connection, *, healthy: bool) -> None:
        now = connection.used_at = time.monotonic()
        with self._freed:
            self._idle.insert(0 if connection.surplus else len(self._idle), connection)
            if self._closed or not healthy:  # after a restart or a failover, the others are of no use either
                self._drop(len(self._idle))
            elif connection.surplus or now > self._idle[0].used_at + IDLE_S:
                self._drop(1)
            self._freed.notify()

    def _drop(self, count: int) -> None:
        for connection in self._idle[:count]:
            with suppress(psycopg.Error):
                connection.close()
        del self._idle[:count]
        self._open -= count
