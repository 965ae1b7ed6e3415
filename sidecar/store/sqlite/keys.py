"""Checks, as a store is opened, that this process can read its encrypted content (``store.sealing``)."""

from __future__ import annotations

import sqlite3

from bridge.consensus.placement import MEMBERS
from sidecar.store.sealing import KEY_USED, check_keys, current_key
from sidecar.store.sqlite.schema import OPEN, SEQ_BITS

_USED = f"SELECT substr(name, {len(KEY_USED) + 1}) FROM meta WHERE name GLOB '{KEY_USED}*'"  # noqa: S608
# The oldest task, the oldest open one and the newest show a key file that is ahead of a rotation, or behind it.
_SAMPLES = f"""
SELECT body FROM entries WHERE position IN (
    ((SELECT min(id) FROM handoffs WHERE NOT purged AND tip_seq > 0 AND task != '{MEMBERS}') << {SEQ_BITS}) + 1,
    ((SELECT min(+id) FROM handoffs WHERE {OPEN} AND tip_seq > 0 AND task != '{MEMBERS}') << {SEQ_BITS}) + 1,
    (SELECT max(position) FROM entries))
"""  # noqa: S608


def keys_used(connection: sqlite3.Connection) -> list[str]:
    """Returns the fingerprints of the keys that have sealed content: none, unless the store is encrypted."""
    has_values = connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'meta'").fetchall()
    return [each for (each,) in connection.execute(_USED)] if has_values else []


def unlock(connection: sqlite3.Connection) -> bool:
    """Returns whether a store is encrypted. Raises ``StoreKeyMissing`` if this process has none of its keys."""
    if used := keys_used(connection):
        check_keys(used)
    return bool(used)


def unlock_for_writing(connection: sqlite3.Connection) -> None:
    """Like ``unlock``, but demands the keys that its tasks need, and notes the current one."""
    if used := keys_used(connection):
        check_keys(used, (body for (body,) in connection.execute(_SAMPLES)))
        connection.execute("INSERT OR IGNORE INTO meta VALUES (?, '')", (current_key(),))
