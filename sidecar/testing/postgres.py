"""A temporary Postgres server for tests, run from the binaries that are installed on this machine.

The server listens on loopback only, and its files are deleted when it is closed. Postgres refuses to run as root,
so root runs it as the user ``nobody``.
"""

from __future__ import annotations

import os
import pwd
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from sidecar.base.errors import ConfigError
from sidecar.testing.processes import DEADLINE_S, free_port

USER = "dhp"
_DROP_PRIVILEGES = """
import os, sys
_, user, group, *command = sys.argv
os.setgroups([])
os.setgid(int(group))
os.setuid(int(user))
os.execv(command[0], command)
"""


def find_binaries() -> Path:
    """Returns the directory of ``initdb``: the one on PATH, or else the newest of Debian's.

    Raises:
        ConfigError: no server is installed.
    """
    if on_path := shutil.which("initdb"):
        return Path(on_path).resolve().parent
    if debian := list(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
        return max(debian, key=lambda path: float(path.parts[-3])).parent
    raise ConfigError("no Postgres server is installed", "install it, and put the directory of initdb on PATH")


class PostgresServer:
    """A running server with one superuser, ``dhp``. Use it as a context manager, or call ``close``.

    Args:
        settings: additional lines of ``postgresql.conf``.
        primary: start as a streaming standby of this server.
        port: the port to listen on; by default a free one.

    Attributes:
        port: the port on 127.0.0.1, which stays the same across restarts.
        password: the superuser's password.
        log: the server's log file.
    """

    def __init__(
        self, settings: Mapping[str, str] | None = None, *, primary: PostgresServer | None = None, port: int = 0
    ) -> None:
        self._binaries = find_binaries()
        self.port = port or free_port()
        self.password: str = primary.password if primary else secrets.token_hex(12)
        with ExitStack() as cleanup:
            self._directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="dhp-postgres-")))
            self._data, self.log = self._directory / "data", self._directory / "postgres.log"
            if account := _account():
                os.chown(self._directory, *account)
            self._create(primary)
            own = {"port": str(self.port), "listen_addresses": "127.0.0.1", "unix_socket_directories": ""}
            with (self._data / "postgresql.conf").open("a") as file:
                file.writelines(f"{name} = '{value}'\n" for name, value in {**own, **(settings or {})}.items())
            cleanup.callback(self.stop)
            self.start()
            self._cleanup = cleanup.pop_all()

    def _create(self, primary: PostgresServer | None) -> None:
        if primary is not None:
            options = ("--write-recovery-conf", "--checkpoint=fast", "--no-sync")
            self._run("pg_basebackup", "-D", self._data, "-d", primary.url(), *options)
            return
        password = self._write("password", self.password)
        options = ("--auth=scram-sha-256", "--encoding=UTF8", "--no-sync")
        self._run("initdb", "-D", self._data, "-U", USER, "--pwfile", password, "--no-locale", *options)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the server and its poolers, and deletes its files."""
        self._cleanup.close()

    @property
    def pid(self) -> int:
        """The process id of the running server's postmaster."""
        return int((self._data / "postmaster.pid").read_text().partition("\n")[0])

    def url(self, database: str = "postgres", port: int | None = None) -> str:
        """Returns the URL of a database, at this server or through the pooler on ``port``."""
        return f"postgresql://{USER}:{self.password}@127.0.0.1:{port or self.port}/{database}"

    def query(self, statement: str, database: str = "postgres") -> list[tuple[Any, ...]]:
        """Runs one statement in a transaction of its own, and returns its rows."""
        return query(self.url(database), statement)

    def create_database(self, name: str = "") -> str:
        """Creates an empty database, by default with a random name, and returns its URL."""
        name = name or f"test_{secrets.token_hex(6)}"
        self.query(f'CREATE DATABASE "{name}"')
        return self.url(name)

    def start(self) -> None:
        """Starts the server, and returns when it accepts connections."""
        self._control("start")

    def stop(self) -> None:
        """Stops the server without a checkpoint, as a crash would. Does nothing if it is not running."""
        if (self._data / "postmaster.pid").exists():
            self._control("stop", "-m", "immediate")

    def restart(self) -> None:
        """Crashes the server and starts it again: ``pg_ctl restart -m immediate``."""
        self._control("restart", "-m", "immediate")

    def promote(self) -> None:
        """Makes this standby a primary."""
        self._control("promote")

    def standby(self, *, synchronous: bool, port: int = 0) -> PostgresServer:
        """Starts a standby, and returns it once it receives this server's commits. The caller closes it."""
        with ExitStack() as cleanup:
            standby = cleanup.enter_context(PostgresServer(primary=self, port=port))
            if synchronous:
                self.query("ALTER SYSTEM SET synchronous_standby_names = '*'")
                self.query("SELECT pg_reload_conf()")
            wanted = ("streaming", "sync" if synchronous else "async")
            _wait(lambda: wanted in self.query("SELECT state, sync_state FROM pg_stat_replication"), "the standby")
            cleanup.pop_all()
        return standby

    def pgbouncer(self) -> int:
        """Starts PgBouncer in transaction mode in front of every database, and returns its port."""
        binary, port = shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin"), free_port()
        if binary is None:
            raise ConfigError("PgBouncer is not installed", "install it, and put it on PATH")
        users = self._write(f"pgbouncer-{port}.users", f'"{USER}" "{self.password}"\n')
        settings = self._write(
            f"pgbouncer-{port}.ini",
            f"[databases]\n* = host=127.0.0.1 port={self.port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = scram-sha-256\nauth_file = {users}\npool_mode = transaction\nmax_client_conn = 1000\n"
            f"logfile = {self._directory}/pgbouncer.log\n",
        )
        process = subprocess.Popen(_unprivileged(binary, "--quiet", settings), cwd=self._directory)  # noqa: S603
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
        _wait(lambda: _listens(port), "PgBouncer")
        return port

    def _write(self, name: str, text: str) -> Path:
        path = self._directory / name
        path.write_text(text)
        path.chmod(0o644)  # for the server's account; the directory keeps other users out
        return path

    def _control(self, *arguments: str) -> None:
        self._run("pg_ctl", "-D", self._data, "-l", self.log, "--wait", *arguments)

    def _run(self, program: str, *arguments: str | Path) -> None:
        env = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        done = subprocess.run(  # noqa: S603 - the server's own programs
            _unprivileged(self._binaries / program, *arguments), stdin=subprocess.DEVNULL, capture_output=True,
            text=True, cwd=self._directory, env=env, check=False,
        )  # fmt: skip
        log = self.log.read_text("utf-8", "replace")[-2000:] if done.returncode and self.log.exists() else ""
        assert done.returncode == 0, f"{program} failed: {done.stderr}{log}"


def query(url: str, statement: str) -> list[tuple[Any, ...]]:
    """Runs one statement on the database at ``url`` in a transaction of its own, and returns its rows."""
    import psycopg  # noqa: PLC0415 - an optional dependency

    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def _account() -> tuple[int, int] | None:
    """Returns the user and group ids for the server's programs, or None if this process is not root."""
    if os.geteuid() != 0:
        return None
    nobody = pwd.getpwnam("nobody")
    return nobody.pw_uid, nobody.pw_gid


def _unprivileged(*command: str | Path) -> list[str | Path]:
    """Returns a command line that drops root's privileges and then becomes ``command``.

    ``subprocess`` could drop them, but only after a real fork. That runs the fork handlers of the caller's
    libraries, and gRPC's can crash the child.
    """
    if (account := _account()) is None:
        return [*command]
    return [sys.executable, "-I", "-S", "-c", _DROP_PRIVILEGES, *map(str, account), *command]


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _wait(condition: Callable[[], bool], name: str) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline, f"{name} was not ready within {DEADLINE_S} s"
        time.sleep(0.02)
