"""Looks at single files of the agent."""

from __future__ import annotations

import os
import re
import shutil
import ssl
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from stat import S_ISREG

from bridge.resume.bookkeeping import has_mark
from sidecar.base.util import host

CA_BYTES_MAX = 8 << 20
SEARCHED_BYTES, MTIME_SLACK_S = 1 << 20, 2.0
CERTIFICATE = re.compile(rb"-----BEGIN [A-Z ]*CERTIFICATE-----[^-]+-----END [A-Z ]*CERTIFICATE-----")
_SYSTEM_CAS = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem")
_HASHED = re.compile(r"[0-9a-f]{8}\.\d+")
"""OpenSSL looks only at these names in a directory of CAs."""


def resolved(paths: Sequence[str]) -> list[str]:
    """Returns the paths with their symbolic links resolved."""
    return [*map(os.path.realpath, paths)]


def node_id(path: Path) -> tuple[int, int] | None:
    """Returns the device and the inode at a path, if that leads through no link."""
    with suppress(OSError):
        if os.path.realpath(path) == str(path):
            return (found := path.stat()).st_dev, found.st_ino
    return None


def absent(paths: Sequence[str]) -> list[str]:
    """Returns the paths that do not exist."""
    return [each for each in paths if not os.path.exists(each)]  # noqa: PTH110 - does not raise


def holding(paths: Sequence[str], marks: Sequence[Sequence[str]], since: float) -> dict[str, bool]:
    """Returns for each path that exists whether it has changed since a Unix time, and has all texts of a mark.

    Only the end of a large file is read.
    """
    found = {}
    for path in paths:
        with suppress(OSError, ValueError):  # the agent may have tried a name that no file can have
            status, found[path] = os.stat(path), False  # noqa: PTH116
            if S_ISREG(status.st_mode) and status.st_mtime >= since - MTIME_SLACK_S:
                with Path(path).open("rb") as file:
                    file.seek(max(0, status.st_size - SEARCHED_BYTES))
                    found[path] = has_mark(file.read(SEARCHED_BYTES).decode("latin-1"), marks)
    return found


def naming(paths: Sequence[str], name: str, since: float) -> str:
    """Returns the first of some files that has changed since a Unix time and has a name, or is called so."""
    for path in map(Path, paths):
        with suppress(OSError, ValueError):
            has_changed = path.is_file() and path.stat().st_mtime >= since - MTIME_SLACK_S
            if has_changed and (name in (*path.parts, path.stem) or _contains(path, name.encode())):
                return str(path)
    return ""


def _contains(path: Path, wanted: bytes) -> bool:
    with path.open("rb") as file:
        window = b""
        while block := file.read(SEARCHED_BYTES):
            if wanted in (window := window[-len(wanted) :] + block):
                return True
    return False


def real_program(name: str, directory: str, path: str) -> str:
    """Returns the file that a program's name leads to, or else that name."""
    found = Path(directory, name) if "/" in name else shutil.which(name, path=path)
    return os.path.realpath(found) if found else name


def database_identity(path: Path, store: Path) -> str:
    """Returns an id that changes when a file is replaced, or "" if it is unreadable or the sidecar's store.

    The hook cannot open a database's file without losing its locks.
    """
    with suppress(OSError):
        if not (os.path.exists(store) and store.samefile(path)):  # noqa: PTH110 - does not raise
            with path.open("rb") as file:
                return host.file_location(file.fileno())
    return ""


def change_counter(path: str) -> int | None:
    """Returns the change counter on a SQLite database's first page, or None if the file cannot be read.

    The write-ahead log has the newest version of that page, if it has any. Its valid frames come first, and have
    the salt of its header.
    """
    with suppress(OSError), Path(f"{path}-wal").open("rb", 0) as log:
        head = log.read(32)
        starts = range(32, os.fstat(log.fileno()).st_size, 24 + int.from_bytes(head[8:12]))
        valid = bisect_left(starts, True, key=lambda at: os.pread(log.fileno(), 8, at + 8) != head[16:24])
        for at in reversed(starts[:valid]):
            frame = os.pread(log.fileno(), 56, at)
            if int.from_bytes(frame[:4]) == 1 and frame[24:30] == b"SQLite" and frame[52:]:
                return int.from_bytes(frame[48:52])
    with suppress(OSError), Path(path).open("rb", 0) as file:
        return int.from_bytes(file.read(28)[24:])
    return None


def system_ca_file() -> str:
    """Returns the system's file of CAs, or "". The keeper's OpenSSL may be built for another distribution."""
    return next(filter(os.path.isfile, (*_SYSTEM_CAS, ssl.get_default_verify_paths().openssl_cafile)), "")


def read_cas(paths: Sequence[str], *, system: bool) -> list[bytes]:
    """Returns the certificates in each of some files and directories that can be read, and in the system's."""
    defaults, files = ssl.get_default_verify_paths(), list[Path]()
    own = [defaults.cafile or system_ca_file(), defaults.capath] if system else []
    for path in map(Path, filter(None, [*paths, *own])):
        with suppress(OSError, ValueError):
            files += [each for each in path.iterdir() if _HASHED.fullmatch(each.name)] if path.is_dir() else [path]
    found: dict[bytes, None] = {}
    for path in filter(os.path.isfile, files):
        with suppress(OSError), path.open("rb") as file:
            found |= dict.fromkeys(CERTIFICATE.findall(file.read(CA_BYTES_MAX)))
    return [each + b"\n" for each in found]
