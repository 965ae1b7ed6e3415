"""Deduplication of later messages: tells a retry from a new message that reuses a messageId.

A sidecar checks the committed keys before it passes a message to the owner, but the owner may meanwhile have
journalled the same message from another sidecar. The journal therefore decides: the inputs with one messageId are
that id's generations, in order.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.journal import Kind
from bridge.jsontext import parse_stored
from sidecar.ports import Store
from sidecar.records import Json, KeyRow

READ_CHUNK = 2000


def placed(inputs: Sequence[Json], message_id: str, key: KeyRow) -> tuple[int, bool]:
    """Returns the generation of a later message, and whether the journal already holds it.

    Args:
        inputs: the bodies of the task's ``input`` entries.
        message_id: the message's id.
        key: the key that the sending sidecar computed. It has ruled out earlier generations, so only an equal
            input of this generation or a later one is the same message.
    """
    digests = [each.get("digest") for each in inputs if each["id"] == message_id]
    for generation in range(key.generation, len(digests)):
        if digests[generation] == key.intent:
            return generation, True
    return max(key.generation, len(digests)), False


async def position(store: Store, task: str, message_id: str, digest: str) -> int:
    """Returns the position of the newest input with this messageId and digest, or 0 if there is none yet."""
    after = found = 0
    while entries := await store.entries(task, after, READ_CHUNK):
        after = entries[-1].seq
        for entry in entries:
            if entry.kind is Kind.INPUT and entry.body:
                body = parse_stored(entry.body)
                if (body["id"], body.get("digest")) == (message_id, digest):
                    found = entry.seq
    return found


async def refused(store: Store, row: KeyRow, message_id: str, *, first: bool) -> bool:
    """Returns whether the agent answered a message with an HTTP failure, which makes a repeat a new try.

    Args:
        store: holds the journal.
        row: the message's key.
        message_id: the message's id.
        first: it is the first message of its task.
    """
    after, positions = 0, list[int]()
    while entries := await store.entries(row.task_id, after, READ_CHUNK):
        after = entries[-1].seq
        for entry in entries:
            if entry.kind not in (Kind.INPUT, Kind.ANSWERED, Kind.REPLY) or not entry.body:
                continue
            body = parse_stored(entry.body)
            if entry.kind is Kind.INPUT and body["id"] == message_id:
                positions.append(entry.seq)
            elif "http" in body.get("error", ()) and (
                first or body.get("input") in positions[row.generation :][:1]
            ):
                return True
    return False
