"""Validation and creation of the database file when a store is opened.

Any number of processes may open a new store at once. A file lock admits one at a time, and the first creates the
schema in one transaction. Another program's file, a newer release's schema and network file systems are refused.
"""

from __future__ import annotations

import fcntl
import logging
import os
import secrets
import shlex
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import DBAPIError

from bridge.consensus.voterid import VoterFile, resolve_identity
from sidecar.base.errors import NetworkFilesystem, SchemaNewer, StoreCorrupt, StoreError, StoreUnavailable
from sidecar.base.util import host
from sidecar.base.util.files import opened
from sidecar.store.sealing import REVISION_ENDS
from sidecar.store.sqlite import queue, shared, totals
from sidecar.store.sqlite.connection import (
    ReadConnections,
    auxiliary_path,
    check_access,
    create,
    translate_errors,
    with_descriptor,
    writing_engine,
)
from sidecar.store.sqlite.entries import driver
from sidecar.store.sqlite.keys import unlock, unlock_for_writing
from sidecar.store.sqlite.operations import KEEP
from sidecar.store.sqlite.schema import APPLICATION_ID, REVISION, create_tables

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# A store's voter id, and the lock that gives a cluster voter exclusive use of its file.
#
# The database holds its voter id and the file's *place* at the time the id was assigned. If the place has changed,
# the file is a copy and must not vote as the original (``bridge.consensus.voterid``).
#
# A place survives reboots but not copying (``host.file_location``).


VOTER_ID, FORMER_IDS, _VOTER_LOCATION = "voter", "voter_former", "voter_place"
_READ = "SELECT value FROM meta WHERE name = ?"


def restore_hint(path: Path) -> str:
    """Returns the instruction that gives a copied store its original's vote."""
    file, url = shlex.quote(str(path)), shlex.quote(f"sqlite:///{path}")
    return f"if a copy replaces its original, stop its sidecar and run: dhp-sidecar restore {file} --store {url}"


def identify(connection: Connection, path: Path, place: str, *, alone: bool = False) -> str:
    """Returns the store's voter id, first storing a new one if the file is new or a copy.

    Args:
        connection: a connection with an open transaction.
        path: the database.
        place: the file's current place.
        alone: the store is the only voter, so a new id does not deserve a warning.
    """
    known = [connection.exec_driver_sql(_READ, (name,)).scalar() for name in (VOTER_ID, _VOTER_LOCATION)]
    stored = VoterFile(str(known[0]), str(known[1])) if all(known) else None
    found = resolve_identity(stored, place, secrets.token_hex(16))
    if found != stored:
        for name, value in zip((VOTER_ID, _VOTER_LOCATION), found, strict=True):
            connection.exec_driver_sql(KEEP, (name, value))
        if stored is not None:
            former = connection.exec_driver_sql(_READ, (FORMER_IDS,)).scalar() or ""
            connection.exec_driver_sql(KEEP, (FORMER_IDS, " ".join([stored.id, *former.split()[:8]])))
            level = logging.DEBUG if alone else logging.WARNING
            template = "this store is a copy of voter %s; it gets the new voter id %s; %s"
            log.log(level, template, stored.id, found.id, restore_hint(path))
    return found.id


class StoreLock:
    """This process's lock on a store: shared normally, exclusive for a voter with peers.

    Args:
        shared: let other processes use the store too.

    Raises:
        StoreUnavailable: another process holds a conflicting lock.
    """

    def __init__(self, path: Path, *, shared: bool) -> None:
        with translate_errors(f"opening the store {path}"):
            self._descriptor = os.open(auxiliary_path(path, "use"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError:
            self.close()
            reason = "a running sidecar with peers is using it" if shared else "another process has it open"
            hint = "a sidecar with peers needs a store of its own: give --store another file, or stop that process"
            raise StoreUnavailable(f"{path}: {reason}", hint) from None

    def close(self) -> None:
        """Releases the lock."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def lock_exclusively(path: Path) -> StoreLock:
    """Keeps other processes from opening a store. Raises StoreUnavailable if it is in use."""
    try:
        return StoreLock(path, shared=False)
    except StoreUnavailable as error:
        raise StoreUnavailable(error.message, "stop its sidecars, workers and supervisors first") from None


# -----------------------------------------------------------------------------------------------------------------
# Checks and creation on opening.


OPEN_WAIT_S = 15.0

_MAGIC = b"SQLite format 3\x00"
_NETWORK = frozenset(
    {
        "9p", "afs", "beegfs", "ceph", "cifs", "coda", "fuse.ceph", "fuse.cephfs", "fuse.glusterfs", "fuse.rclone",
        "fuse.s3fs", "fuse.sshfs", "glusterfs", "gpfs", "lustre", "ncpfs", "nfs", "nfs4", "ocfs2", "orangefs",
        "smb3", "smbfs", "afpfs", "webdav",
    }
)  # fmt: skip


def check(path: Path) -> None:
    """Creates the store's directory and rejects an unsuitable path before any auxiliary file is created.

    Raises:
        NetworkFilesystem, StoreCorrupt, StoreReadOnly, StoreUnavailable: see their classes.
    """
    with translate_errors(f"opening the store {path}"):
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        check_filesystem(path)
        check_format(path)


def prepare(path: Path, *, alone: bool = False) -> str:
    """Creates the database, or adds the tables that an earlier release has not made.

    Args:
        path: the database.
        alone: the store is the only voter of its handoffs.

    Returns:
        The store's voter id (``bridge.consensus.voterid``).

    Raises:
        NetworkFilesystem, StoreCorrupt, SchemaNewer, StoreReadOnly, StoreFull, StoreUnavailable: see their
        classes.
    """
    check(path)
    with translate_errors(f"opening the store {path}"), one_at_a_time(path):
        create(path)
        check_access(path, os.R_OK | os.W_OK)
        place = with_descriptor(path, host.file_location)
        engine = writing_engine(path)
        try:
            return _in_time(lambda: _set_up(engine, path, place, alone=alone))
        finally:
            engine.dispose()


def recognise(path: Path) -> None:
    """Checks, without writing, that a file is a store that this release can read.

    Raises:
        StoreError: the file is not a store (StoreCorrupt), its schema is newer (SchemaNewer), or it is empty.
    """
    with translate_errors(f"reading the store {path}"):
        check_format(path)
    with closing(ReadConnections(path, 1)) as connections:
        if not connections.run(lambda connection: check_schema(connection, path)):
            raise StoreError(f"{path} is empty", "start a sidecar on it once")


def check_filesystem(path: Path, mounts: Sequence[tuple[str, str]] | None = None) -> None:
    """Rejects network file systems, whose locks and shared memory are unreliable.

    Args:
        path: the store's file; it need not exist.
        mounts: the mount points and their types; by default, the host's.

    Raises:
        NetworkFilesystem: the path is on a network file system.
    """
    real, best, kind = path.parent.resolve(), "", ""
    for where, mounted in host.mounts() if mounts is None else mounts:
        # Later ones are mounted over earlier ones.
        if real.is_relative_to(where) and len(where) >= len(best):
            best, kind = where, mounted
    if kind in _NETWORK:
        raise NetworkFilesystem(
            f"{path} is on {best}, a {kind} file system",
            "put the store on a local disk; to share handoffs between hosts use peers",
        )


def check_format(path: Path) -> None:
    """Checks that the path is a SQLite database, an empty file, or missing.

    Raises:
        StoreCorrupt: the path is a directory or another kind of file.
    """
    if path.is_dir():
        raise StoreCorrupt(f"{path} is a directory, not a store file", "give the path of a file")
    if path.exists():
        head = with_descriptor(path, lambda descriptor: os.pread(descriptor, len(_MAGIC), 0))
        if head and head != _MAGIC:
            raise StoreCorrupt(f"{path} is not a database", "choose another file; this one was not changed")


def check_schema(connection: Connection, path: Path) -> bool:
    """Returns True if the database is a store, and False if it is empty.

    Raises:
        StoreCorrupt: the database belongs to another program.
        SchemaNewer: a newer release wrote the schema.
        StoreKeyMissing: this process has no key for its content.
    """
    is_own_store = connection.exec_driver_sql("PRAGMA application_id").scalar() == APPLICATION_ID
    tables = set(connection.exec_driver_sql("SELECT name FROM sqlite_master WHERE type = 'table'").scalars())
    if not tables:
        return False
    if not is_own_store or "alembic_version" not in tables:
        raise StoreCorrupt(
            f"{path} is a database, but not a store", "choose another file; this one was not changed"
        )
    found = connection.exec_driver_sql("SELECT version_num FROM alembic_version").scalar()
    if found == REVISION + REVISION_ENDS:
        unlock(driver(connection))
    elif found != REVISION:
        raise SchemaNewer(
            f"{path} has schema {found!r}, which this release does not know", "use a newer release with this store"
        )
    return True


def _in_time(set_up: Callable[[], str]) -> str:
    """Sets the store up, retrying for up to ``OPEN_WAIT_S`` while another process holds the write lock."""
    deadline = time.monotonic() + OPEN_WAIT_S
    while True:
        try:
            return set_up()
        except (sqlite3.OperationalError, DBAPIError) as error:
            code = getattr(getattr(error, "orig", error), "sqlite_errorcode", 0)
            if code & 0xFF != sqlite3.SQLITE_BUSY or time.monotonic() > deadline:
                raise


def _set_up(engine: Engine, path: Path, place: str, *, alone: bool) -> str:
    with engine.connect() as connection:
        empty = not check_schema(connection, path)  # first, so that a foreign database stays unchanged
        connection.exec_driver_sql("ROLLBACK")  # the journal mode cannot change inside a transaction
        if empty:
            connection.exec_driver_sql("PRAGMA auto_vacuum=INCREMENTAL")  # lets the file shrink (``space``)
            connection.exec_driver_sql("VACUUM")
        if connection.exec_driver_sql("PRAGMA journal_mode=WAL").scalar() != "wal":
            raise StoreError(f"{path}: this file system does not support SQLite's WAL mode")
    with engine.begin() as connection:
        if not check_schema(connection, path):
            create_tables(connection)
        unlock_for_writing(driver(connection))
        totals.install(connection)
        queue.install(connection)
        shared.install(connection)
        return identify(connection, path, place, alone=alone)


@contextmanager
def one_at_a_time(path: Path) -> Iterator[None]:
    """Makes other processes wait before they create or change a store."""
    with opened(auxiliary_path(path, "open"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC) as descriptor:
        deadline = time.monotonic() + OPEN_WAIT_S
        while True:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise StoreUnavailable(
                        f"{path}: another process has been opening it for {OPEN_WAIT_S:.0f} s",
                        "look for a stopped sidecar on this store",
                    ) from None
                time.sleep(0.005)
        yield
