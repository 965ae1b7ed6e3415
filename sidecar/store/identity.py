"""A store's voter id, and the lock that gives a cluster voter exclusive use of its file.

The database holds its voter id and the file's *place* at the time the id was assigned. If the place has changed,
the file is a copy and must not vote as the original (``bridge.voterid``).

A place survives reboots but not copying. It consists of the machine id, file system id, inode number and inode
generation (a restored file may reuse the inode number). A part that the system does not provide is left empty.
"""

from __future__ import annotations

import fcntl
import logging
import os
import secrets
import struct
from contextlib import suppress
from pathlib import Path

from sqlalchemy import Connection

from bridge.voterid import VoterFile, recognised
from sidecar.errors import StoreUnavailable
from sidecar.store.connect import beside
from sidecar.store.faults import translated

log = logging.getLogger(__name__)

_MACHINE_ID = Path("/etc/machine-id")
_FS_IOC_GETVERSION = 0x80087601
_ID, _PLACE = "voter", "voter_place"
_READ = "SELECT value FROM meta WHERE name = ?"
_WRITE = "INSERT INTO meta (name, value) VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value"


def place_of_file(descriptor: int, machine_id: Path = _MACHINE_ID) -> str:
    """Returns a string that identifies the physical location of an open file.

    Args:
        descriptor: the open file.
        machine_id: the file that holds the machine id; see machine-id(5).
    """
    host, version = "", 0
    with suppress(OSError, UnicodeDecodeError):
        host = machine_id.read_text(encoding="ascii").strip()
    with suppress(OSError):
        (version,) = struct.unpack("I", fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, b"\0" * 8)[:4])
    return f"{host}:{os.fstatvfs(descriptor).f_fsid:x}:{os.fstat(descriptor).st_ino}:{version:x}"


def identify(connection: Connection, place: str, *, restored: bool, alone: bool = False) -> str:
    """Returns the store's voter id, first storing a new one if the file is new or a copy.

    Args:
        connection: a connection with an open transaction.
        place: the file's current place.
        restored: the operator has declared that the file was restored from a backup.
        alone: the store is the only voter, so a new id does not deserve a warning.
    """
    known = [connection.exec_driver_sql(_READ, (name,)).scalar() for name in (_ID, _PLACE)]
    stored = VoterFile(str(known[0]), str(known[1])) if all(known) else None
    found = recognised(stored, place, secrets.token_hex(16), restored=restored)
    if found != stored:
        for name, value in zip((_ID, _PLACE), found, strict=True):
            connection.exec_driver_sql(_WRITE, (name, value))
        if stored is not None:
            level = logging.DEBUG if alone else logging.WARNING
            log.log(level, "this store is a copy of voter %s; it gets the new voter id %s", stored.id, found.id)
    return found.id


class Use:
    """This process's lock on a store: shared normally, exclusive for a voter with peers.

    Args:
        path: the database.
        shared: let other processes use the store too.

    Raises:
        StoreUnavailable: another process holds a conflicting lock.
    """

    def __init__(self, path: Path, *, shared: bool) -> None:
        with translated(f"opening the store {path}"):
            self._descriptor = os.open(beside(path, "use"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError:
            self.end()
            told = "a running sidecar with peers is using it" if shared else "another process has it open"
            hint = "a sidecar with peers needs a store of its own: give --store another file, or stop that process"
            raise StoreUnavailable(f"{path}: {told}", hint) from None

    def end(self) -> None:
        """Releases the lock."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
