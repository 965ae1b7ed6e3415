"""The lines of the wire and of a log: envelopes, checkpoints, journal entries and the mark of a takeover.

The first two are dhp-protocol's. Its reader skips the others.
"""

from __future__ import annotations

import json
from hashlib import sha256
from typing import Any, Final, NamedTuple

from bridge.errors import BridgeError, RecordRefused
from bridge.journal import Entry, from_line, to_line
from bridge.jsontext import Json, parse
from bridge.transport.envelope import Identity, identify

SEQ_MAX: Final = 2**31 - 1
LINE_MAX: Final = 2_000_000
ENTRY_LINE_MAX: Final = 33 << 20
"""An entry may hold an effect's result and a checkpoint, of 16 MiB each."""

ENTRY_PREFIX: Final = b'{"type": "entry", "entry": '
"""An entry's hash covers its bytes, so they are cut out of the line and never parsed and written again."""

_AT_MAX: Final = 64
_spaced: Final = json.JSONEncoder(sort_keys=True, allow_nan=False).encode


class Header(NamedTuple):
    """An envelope."""

    line: bytes
    identity: Identity
    execution: Json


class Checkpoint(NamedTuple):
    """A checkpoint, with the sender's sequence number, and the SHA-256 and size of its state."""

    line: bytes
    seq: int
    digest: str
    size: int


class Journaled(NamedTuple):
    """An entry of the sender's journal."""

    line: bytes
    entry: Entry


class Takeover(NamedTuple):
    """The mark that the receiving host has taken the handoff over. A log accepts nothing after it."""

    line: bytes = b'{"type": "takeover"}\n'


Record = Header | Checkpoint | Journaled | Takeover


def line_of(frame: Json) -> bytes:
    """Serializes a frame as dhp-protocol does."""
    return _spaced(frame).encode() + b"\n"


def state_hash(state: Any) -> str:
    """Returns the hash of a checkpoint's state."""
    return sha256(_spaced(state).encode()).hexdigest()


def header(envelope: Any) -> Header:
    """Returns the record of an envelope.

    Raises:
        RecordRefused: see ``identify``.
    """
    identity = identify(envelope)
    execution = {**envelope["execution"], "checkpoints": []}
    line = line_of({"type": "envelope", "envelope": {**envelope, "execution": execution}})
    return Header(line, identity, execution)


def checkpoint(seq: Any, state: Any, at: Any) -> Checkpoint:
    """Returns the record of a checkpoint, whose state must be valid JSON.

    Raises:
        RecordRefused: the sequence number is out of range, or the state is not an object.
    """
    if type(seq) is not int or not 0 <= seq <= SEQ_MAX or not isinstance(state, dict):
        raise RecordRefused("bad checkpoint frame")
    text, when = _spaced(state), _spaced(at[:_AT_MAX] if isinstance(at, str) else "")
    digest = sha256(text.encode()).hexdigest()
    line = f'{{"at": {when}, "seq": {seq}, "state": {text}, "state_hash": "{digest}", "type": "checkpoint"}}\n'
    return Checkpoint(line.encode(), seq, digest, len(text))


def entry_record(task: str, entry: Entry) -> Journaled:
    """Returns the record of a journal entry."""
    return Journaled(b"".join((ENTRY_PREFIX, to_line(task, entry), b"}\n")), entry)


def tagged_line(record: Header | Checkpoint, handoff: str) -> bytes:
    """Returns a record's line with the id of its handoff, for a log that several handoffs share."""
    return b'{"handoff_id": "%b", %b' % (handoff.encode(), record.line[1:])


def frame_of(line: bytes) -> Json:
    """Parses a line.

    Raises:
        RecordRefused: it is not a JSON object.
    """
    try:
        line = line.removeprefix(b"\xef\xbb\xbf").strip()
        if line.startswith(ENTRY_PREFIX) and line.endswith(b"}"):
            return {"type": "entry", "entry": entry_record(*from_line(line[len(ENTRY_PREFIX) : -1]))}
        frame = parse(line)
    except BridgeError as error:
        raise RecordRefused(f"bad frame: {error!s:.200}") from None
    if not isinstance(frame, dict):
        raise RecordRefused("bad frame: not an object")
    return frame


def record_of(frame: Json) -> Record:
    """Verifies a frame and returns its record.

    Raises:
        RecordRefused: it is invalid or was changed.
    """
    match frame.get("type"), frame.get("entry"):
        case "checkpoint", _:
            record = checkpoint(frame.get("seq"), frame.get("state"), frame.get("at"))
            if record.digest != frame.get("state_hash"):
                raise RecordRefused("hash mismatch", "tampered")
            return record
        case "envelope", _:
            return header(frame.get("envelope"))
        case "entry", Journaled() as entry:
            return entry
        case "takeover", _:
            return Takeover()
        case _:
            raise RecordRefused("unknown type")
