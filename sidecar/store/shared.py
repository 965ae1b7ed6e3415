"""Bodies that a store keeps once, however many journals have them.

Every task's journal has all of its files, and its prompts have all earlier turns. So the tasks of one directory or
one conversation have many equal entries. A store moves their bodies into a table of their own, under their hash,
and leaves a stub in each entry's row. A trigger deletes a body with its last entry, in the same transaction.
Readers get whole entries, so replication, exports, retention and erasure still treat each journal on its own.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Final

from bridge.journal import Entry, Kind, is_bulk
from sidecar.base.errors import StoreCorrupt
from sidecar.store.sealing import opened

BYTES_MIN: Final = 1024
STUB_BEGINS: Final = b'{"phase":"shared","call":0,"size":'


def stub_of(entry: Entry) -> bytes | None:
    """Returns the stub that stands for an entry's body, or None if the body stays in the entry's row."""
    size = len(entry.body or b"")
    return b"%b%d}" % (STUB_BEGINS, size) if size >= BYTES_MIN and is_bulk(entry) else None


def read_whole(
    task: str, read: Callable[[], list[Entry]], fetch: Callable[[Sequence[str]], Mapping[str, bytes]],
    bytes_max: int,
) -> list[Entry]:  # fmt: skip
    """Returns entries with their bodies in place of stubs.

    Args:
        task: the task's id.
        read: returns the entries as their rows have them.
        fetch: returns shared bodies by their hashes.
        bytes_max: the entries beyond this size are left out, except the first.

    Raises:
        StoreCorrupt: a body is missing.
    """
    for _ in range(2):  # the journal may be deleted between its two reads
        found = read()
        if not any(map(_is_stub, found)):
            return found
        found = found[: sum(size <= bytes_max for size in accumulate(map(_size, found))) or 1]
        wanted = {each.body_hash for each in found if _is_stub(each)}
        if (bodies := fetch([*wanted])).keys() >= wanted:
            return [
                each._replace(body=opened(bodies[each.body_hash])) if _is_stub(each) else each for each in found
            ]
    raise StoreCorrupt(f"task {task}: the store lacks the content of saved files or requests")


def _is_stub(entry: Entry) -> bool:
    return entry.kind is Kind.CALL and entry.body is not None and entry.body.startswith(STUB_BEGINS)


def _size(entry: Entry) -> int:
    body = entry.body or b""
    return int(size) if _is_stub(entry) and (size := body[len(STUB_BEGINS) : -1]).isdigit() else len(body)
