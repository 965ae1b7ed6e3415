"""Snapshots of a store: taking one while it is in use, and putting one in a store's place.

A restored store has forgotten the fences that it promised after the snapshot. So a restore raises every handoff's
promised fence to the Unix time in milliseconds. That exceeds all forgotten fences, because a claim raises a fence
only by one. A replica keeps its voter id, but catches up before it votes (``cluster.membership.restored``).
"""

from __future__ import annotations

import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from bridge.consensus.placement import MEMBERS, VOTERS_PER_HANDOFF, member_list
from bridge.consensus.voterset import Voters
from bridge.journal import Fence
from sidecar.base.errors import ConfigError, StoreCorrupt
from sidecar.base.util.files import sync
from sidecar.store.sealing import ENDS
from sidecar.store.sqlite import entries
from sidecar.store.sqlite.connection import auxiliary_path, connect, create, translate_errors
from sidecar.store.sqlite.database import FORMER_IDS, VOTER_ID, check_filesystem, lock_exclusively, prepare
from sidecar.store.sqlite.operations import KEEP
from sidecar.store.sqlite.schema import opened
from sidecar.store.sqlite.store import readable_path

RESTORED: Final = "restored"
"""The session name in a restore's fence. Also the key in the ``meta`` table that holds that fence's number until a
replica has caught up."""

FENCE_GAP: Final = 1000
"""The least that a restore adds to the highest fence, in case the clock is behind."""

_PROMISE = """
UPDATE handoffs SET promised_n = ?, promised_session = ?, granted_n = NULL, granted_session = NULL WHERE NOT purged
"""
_NAMES = f"""
SELECT 1 FROM entries WHERE kind IN ('dispatched', 'voters') AND instr(CAST({opened("body")} AS TEXT), ?)
"""  # noqa: S608
_ENCRYPTED = f"""
SELECT body FROM (SELECT body FROM entries UNION ALL SELECT body FROM inbox)
WHERE instr(body, CAST('":"gAAAAA' AS BLOB)) OR instr(body, x'{ENDS.hex()}')
"""  # noqa: S608


def write_snapshot(url: str | Path, to: Path) -> None:
    """Writes a consistent copy of a store, without deleted content, to a new file. Writers do not wait for it."""
    path = readable_path(url)
    with (
        translate_errors(f"copying the store {path} to {to.parent}"),
        closing(connect(path, readonly=True)) as source,
    ):
        create(to)
        if not source.execute("PRAGMA auto_vacuum").fetchone()[0]:
            source.execute("PRAGMA auto_vacuum=INCREMENTAL")  # applies to the copy only
        source.execute("VACUUM INTO CAST(? AS TEXT)", (os.fsencode(to),))


class Snapshot:
    """A copy of a store that no other process uses. Opening it checks its pages.

    Attributes:
        members: the voters of its cluster; empty if it is not from one.

    Raises:
        StoreError: the file is damaged, or is not a store that this release can read.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        with self._open() as connection:
            if (found := connection.execute("PRAGMA integrity_check(1)").fetchone()[0]) != "ok":
                raise StoreCorrupt(f"the database is damaged: {found}")
            self._meta: dict[str, str] = dict(connection.execute("SELECT name, value FROM meta"))
            journal = entries.entries(connection, MEMBERS, 0, 1 << 31)
        self.members: Voters = member_list(journal, len(journal)).members if journal else ()

    @property
    def replica(self) -> bool:
        """Whether it is from a sidecar with peers. Only those keep an incarnation."""
        return "incarnation" in self._meta

    def voter(self) -> str:
        """Returns the id under which it voted. Opening a copy gives it a new id, but the old one is kept."""
        ids = [self._meta.get(VOTER_ID, ""), *self._meta.get(FORMER_IDS, "").split()]
        if self.members or not self.replica:
            return next((each for each in ids if each in self.members), ids[0])
        with self._open() as connection:
            return next((each for each in ids if connection.execute(_NAMES, (each,)).fetchone()), ids[-1])

    def encrypted_bodies(self) -> Iterator[bytes]:
        """Yields the bodies that are sealed, or may contain encrypted values."""
        with self._open() as connection:
            yield from (body for (body,) in connection.execute(_ENCRYPTED))

    def renew(self, member: str = "") -> Fence:
        """Prepares the snapshot for use as a store in the same file system, and returns the fence of the restore.

        Args:
            member: the id, or id prefix, of the member that the store becomes; by default the snapshot's own.
        """
        voter, now_ms = self._member(member) if member else self.voter(), time.time_ns() // 1_000_000
        prepare(self.path, alone=True)  # records the file's identity, which a rename does not change
        with self._open() as connection:
            connection.execute("BEGIN IMMEDIATE")
            (highest,) = connection.execute("SELECT coalesce(max(promised_n), 0) FROM handoffs").fetchone()
            fence = Fence(max(now_ms, highest + FENCE_GAP), RESTORED)
            connection.execute(_PROMISE, fence)
            if self.replica:
                # Peers refuse the incarnations below this one, and so the store that this one replaces.
                incarnation = max(now_ms, int(self._meta["incarnation"]))
                meta = {VOTER_ID: voter, "incarnation_of": voter, "incarnation": incarnation}
                connection.executemany(KEEP, (meta | ({RESTORED: fence.n} if self.members else {})).items())
                connection.execute("DELETE FROM meta WHERE name GLOB 'seen *'")  # positions in the peers' files
            connection.execute("COMMIT")
        return fence

    def _member(self, name_or_id: str) -> str:
        found = [each for each in self.members if each.startswith(name_or_id.strip().lower())]
        if not 0 < len(self.members) <= VOTERS_PER_HANDOFF:
            hint = "restore each host from its own backup"
            raise ConfigError("--voter needs the backup of a cluster whose members all store every task", hint)
        if len(found) != 1:
            raise ConfigError(
                f"--voter {name_or_id} does not name one member", f"give one of {', '.join(self.members)}"
            )
        return found[0]

    @contextmanager
    def _open(self) -> Iterator[sqlite3.Connection]:
        with translate_errors("using the snapshot"), closing(connect(self.path, create=False)) as connection:
            yield connection


@contextmanager
def replacing(path: Path) -> Iterator[None]:
    """Creates a store's directory, and keeps other processes from opening the store during the block.

    Raises:
        StoreError: the store is in use, or cannot be at that path.
    """
    with translate_errors(f"restoring {path}"):
        check_filesystem(path)
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with closing(lock_exclusively(path)):
        yield


def install(snapshot: Snapshot, path: Path) -> None:
    """Moves a renewed snapshot to a store's path, within ``replacing``."""
    with translate_errors(f"restoring {path}"):
        sync(snapshot.path)  # first, so that the old store is without its WAL only for an instant
        for suffix in ("wal", "shm"):  # SQLite would apply the old store's WAL to the new file
            auxiliary_path(path, suffix).unlink(missing_ok=True)
        publish(snapshot.path, path)


def publish(file: Path, path: Path) -> None:
    """Renames a complete file durably.

    Raises:
        OSError: it failed.
    """
    sync(file)
    file.replace(path)
    sync(path.parent)
