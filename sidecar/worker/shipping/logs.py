"""Log files: the receiver's, one for each handoff, and the sender's, which several handoffs may share.

Writers append under a file lock, and first terminate a partly written last line, so the next stays readable.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO

from bridge.errors import MalformedJson, RecordRefused
from bridge.jsontext import write_checked
from bridge.transport import records
from bridge.transport.records import ENTRY_LINE_MAX, SEQ_MAX, Checkpoint, Header, Record
from bridge.transport.shipment import Shipment
from sidecar.base.errors import BadInput, TransportError
from sidecar.base.util import files
from sidecar.base.util.host import flush_data


@contextmanager
def file_errors(path: Path) -> Iterator[None]:
    """Translates the errors of a log file to ``TransportError``."""
    try:
        yield
    except OSError as error:
        message = f"cannot use {path}: {error.strerror or error}"
        raise TransportError(message, "check the path, its permissions and the free space") from error


def lines_of(file: BinaryIO) -> Iterator[bytes]:
    """Yields a file's lines. A line above the size limit comes in pieces, which readers skip."""
    return iter(lambda: file.readline(ENTRY_LINE_MAX), b"")


def make_directory(path: Path) -> None:
    """Creates a directory and its parents durably."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(exist_ok=True)
        files.sync(path.parent)


@contextmanager
def locked(path: Path) -> Iterator[int]:
    """Opens a log for appending, creating it if need be, and locks it against other writers."""
    with files.opened(path, os.O_RDWR | os.O_APPEND | os.O_CREAT) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield descriptor


@contextmanager
def read_locked(path: Path) -> Iterator[Iterator[bytes]]:
    """Yields a log's lines, and keeps writers out until the block ends."""
    with path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield lines_of(file)


def append(descriptor: int, lines: bytes, *, sync: bool) -> int:
    """Appends lines to a locked log, entirely or not at all, and returns its new size."""
    size = os.lseek(descriptor, 0, os.SEEK_END)
    if size and os.pread(descriptor, 1, size - 1) != b"\n":
        lines = b"\n" + lines
    try:
        written = 0
        while written < len(lines):
            written += os.write(descriptor, lines[written:])
        if sync:
            flush_data(descriptor)
    except OSError:
        os.ftruncate(descriptor, size)
        raise
    return size + len(lines)


class PeerLog:
    """One connection's view of a handoff's log on the receiving host.

    Other connections, other servers and ingest write to the same file, so it reads their lines before each write.
    """

    def __init__(self, directory: Path, handoff: str) -> None:
        self.path, self.shipment = directory / f"{handoff}.log", Shipment(handoff)
        self._size = 0
        if self.path.exists():
            self.store(())

    def store(self, batch: Iterable[Record]) -> list[RecordRefused | None]:
        """Writes the acceptable records with one disk sync, and returns why each other one was refused.

        Raises:
            OSError: nothing was written, and this object must not be used again.
        """
        with locked(self.path) as descriptor:
            new_file = not self._size
            self._read_on(descriptor)
            lines, refusals = list[bytes](), list[RecordRefused | None]()
            for record in batch:
                try:
                    if self.shipment.add(record):
                        lines.append(record.line)
                    refusals.append(None)
                except RecordRefused as refused:
                    refusals.append(refused)
            if lines:
                self._size = append(descriptor, b"".join(lines), sync=True)
            if new_file:
                files.sync(self.path.parent)
        return refusals

    def _read_on(self, descriptor: int) -> None:
        size = os.lseek(descriptor, 0, os.SEEK_END)
        if size < self._size:
            raise FileNotFoundError("the log was deleted or shortened")
        if size > self._size:
            with open(descriptor, "rb", closefd=False) as file:
                file.seek(self._size)
                for line in lines_of(file):
                    with suppress(RecordRefused):
                        self.shipment.add(records.record_of(records.frame_of(line)))
            flush_data(descriptor)  # their writer may have died before its sync
            self._size = size


class LocalLog:
    """The sender's log of envelopes and checkpoints, from which it fills the receiver's gaps."""

    def __init__(self, path: Path) -> None:
        self.path = path
        with file_errors(path):
            make_directory(path.parent)

    def write(self, line: bytes = b"", *, sync: bool = False) -> None:
        """Appends a line. Without ``sync`` it outlasts the process, but perhaps not a power failure."""
        with file_errors(self.path), locked(self.path) as descriptor:
            append(descriptor, line, sync=sync)
            if sync:
                files.sync(self.path.parent)

    def read(self) -> Iterator[tuple[str, Header | Checkpoint]]:
        """Yields the valid records, each with the id of its handoff."""
        current = ""  # dhp-protocol's lines name no handoff
        with file_errors(self.path), suppress(FileNotFoundError), self.path.open("rb") as file:
            for line in lines_of(file):
                with suppress(RecordRefused):
                    frame = records.frame_of(line)
                    record = records.record_of(frame)
                    if isinstance(record, Header):
                        current = record.identity.names[-1]
                    if isinstance(record, Header | Checkpoint):
                        yield str(frame.get("handoff_id", current)), record


def checked_envelope(envelope: Any, line_max: int) -> Header:
    """Returns the record of an ``envelope`` argument, or raises ``BadInput``."""
    _check_json("envelope", envelope)
    try:
        record = records.header(envelope)
    except (RecordRefused, TypeError):
        raise BadInput("envelope: it is incomplete or was changed", "give store.get_envelope(hid)") from None
    _check_size("envelope", record.line, line_max)
    return record


def checked_checkpoint(seq: Any, state: Any, line_max: int) -> Checkpoint:
    """Returns the record of a checkpoint's arguments, or raises ``BadInput``."""
    _check_json("state", state)
    try:
        record = records.checkpoint(seq, state, datetime.now(UTC).isoformat())
    except (RecordRefused, TypeError):  # the check above lets enums and UUIDs pass
        raise BadInput(f"a shipped checkpoint needs a seq from 0 to {SEQ_MAX} and a JSON object") from None
    _check_size("state", record.line, line_max)
    return record


def _check_json(label: str, value: Any) -> None:
    try:
        write_checked([value])  # the list adds the level of nesting that the frame will add
    except MalformedJson as error:
        raise BadInput(f"{label}: {error}", "give JSON: dicts with string keys, lists, strings, numbers") from None


def _check_size(label: str, line: bytes, line_max: int) -> None:
    if len(line) > line_max:
        message = f"{label}: a line of {len(line)} bytes exceeds the transport's limit of {line_max}"
        raise BadInput(message, "ship less, or raise DHP_TRANSPORT_MAX_LINE_BYTES on both hosts")
