"""Shows a journal under the task id that its clients know. Operators see and type only that id."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from bridge.entries import BoundBody, parse_entry
from bridge.errors import BridgeError
from bridge.journal import Entry, Kind
from bridge.lifecycle.chosen_ids import public_id

_JOURNAL = re.compile(r"(?<![\w/])(?:[0-9a-f]{8}-[0-9a-f]{4}-8[0-9a-f-]{21}|_[\w.:-]+\.try\d+)", re.ASCII)
_RANDOM_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[458][0-9a-f-]{21}")


def namings(entries: Iterable[Entry]) -> Iterator[BoundBody]:
    """Yields the bodies that hold a public id. The order to erase a task has one, because it is kept."""
    for entry in entries:
        if entry.kind in (Kind.BOUND, Kind.RESOLVED) and b'"public":' in (entry.body or b""):
            with suppress(BridgeError):
                if "public" in (body := parse_entry(entry, BoundBody)):
                    yield body


def named_in(entries: Iterable[Entry]) -> str:
    """Returns the id that these entries say an agent has given their task, or ""."""
    return next((body["public"] for body in namings(entries)), "")


def public_in(journal: str, entries: Iterable[Entry]) -> str:
    """Returns the public id of a journal, even if it is erased or damaged."""
    return named_in(entries) or public_id(journal)


def short_id(task: str) -> str:
    """Returns the start of an id if that is random, and otherwise the whole id."""
    return task[:8] if _RANDOM_UUID.fullmatch(task) else task


def journals_in(text: str) -> set[str]:
    """Returns the ids in a text that sidecars have given to journals."""
    return {*_JOURNAL.findall(text)}


def with_public_ids(text: str, names: Mapping[str, str]) -> str:
    """Replaces the ids of journals in a message, also where it abbreviates them for a command."""
    for journal, public in names.items():
        if public != journal:
            parts = re.split(rf"(?<= ){re.escape(journal[:8])}(?![\w.:-])", text)
            text = shlex.quote(short_id(public)).join(part.replace(journal, public) for part in parts)
    return text
