"""Deduplication of retried appends.

A caller that got no reply offers the same entries again, possibly followed by new ones. No entry may be written
twice or replaced.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.journal import Entry, genesis
from bridge.quorum import Append, Appended


def new_part(task: str, log: Sequence[Entry], append: Append) -> Sequence[Entry] | None:
    """Returns the append's entries that the journal lacks, or None if the append does not continue it."""
    after, entries = append.after_seq, append.entries
    if after > len(log) or (log[after - 1].hash if after else genesis(task).hash) != append.after_hash:
        return None
    there = log[after : after + len(entries)]
    if any(mine.hash != other.hash for mine, other in zip(there, entries, strict=False)):
        return None
    return entries[len(there) :]


def acknowledged(append: Append) -> Appended:
    """Returns the reply to give once the append is committed."""
    end = append.after_seq + len(append.entries)
    return Appended(append.fence, end, append.entries[-1].hash if append.entries else append.after_hash, end)
