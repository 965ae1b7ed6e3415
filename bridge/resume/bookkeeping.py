"""Tells an application's *bookkeeping*, which it writes about the conversation or itself, from its effects.

A resume lets bookkeeping happen again, as a client's retry does. So it takes evidence: a *place*, which is a file,
a table or a key, receives a model's answer, a tool call with its id, the client's whole message or the A2A Task. A
lock and a pid file count too. The id of a task or a call is no evidence, and nor is the message's text: an order
may have it.

A ``books`` entry names such ``places``. It also says which other written files are ``present`` or ``gone``. With
``background``, code that may work for any task has written to those places, unrecorded. ``own_writes`` are the
tables that code without a run has written to in this round. ``stores`` are the unrecorded databases to which
the agent has a connection at its first model call. The intent of a write to a database has its ``places``, those
that it ``inserts`` into, its ``counters``, and ``is_books`` if all are known to be bookkeeping.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from bridge.admission import Verb
from bridge.jsontext import Json, object_at
from bridge.resume.transcript import Reply
from bridge.step_kinds import database_of

Mark = Sequence[str]
"""Texts that are evidence if a write has all of them."""

_PLAIN: Final = re.compile(r"[A-Za-z0-9 ,.:;!?_-]+")
"""No usual encoding changes these characters."""
_TEXT_MIN, _TEXT_MAX, _ID_MIN = 12, 200, 8
_ID_TAIL: Final = 12
_OF_PROCESS: Final = re.compile(r".*[./](?:lock|lck|pid)|.*-shm|.*/\..*/.*\.lease")
"""SQLite's ``-shm`` file has its locks and an index, and every reader writes to it.

Outside a hidden directory, a lease may be a tenant's.
"""
LEASE_MARKS: Final = (["heartbeat_at"], ["last_heartbeat"])
"""A row with the time of a heartbeat is a process's lock on a job."""
SETTLED: Final = "settled"
_OF_LOCKS: Final = re.compile(r"[#_](?:lock|lease|heartbeat)s?\Z")
_TEMPORARY: Final = re.compile(r"\A\.?tmp\w*\Z|\.te?mp\b")
_HIDDEN: Final = re.compile(r"(?:/[^/]+)*?/\.(?:local/[^/]+/|config/|cache/)?[^/]+(?=/)")
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]{40,}")
_UPSERT: Final = re.compile(r"(?i)\bon conflict\b|\binsert or (?:ignore|replace)\b")
_DATABASE_CLIENT: Final = re.compile(
    r"(?i)sql|postgres|pg8000|mongo|^motor$|maria|tedious|oracle|cassandra|neo4j|memcache|redis|valkey|db$"
)
_WRITES: Final = re.compile(r"(?i)\b(?:insert|update|delete|replace|merge)\b")
_ADDITION: Final = r"""["`]?\b(\w+)["`]?\s*=[\s(]*\S{0,99}?\1["`]?\s*[-+]"""
_COUNTS: Final = re.compile(rf"(?i)\s*update\s+\S+\s+set\s+{_ADDITION}[^,]*")
_INSERTS: Final = re.compile(r"(?i)\s*insert\b")


def marks_of_reply(reply: Reply, asked: str) -> list[Mark]:
    """Returns the evidence of an answer. Its text is none if the client's message has that too."""
    tools = sorted({call.name for call in reply.calls}) or [""]
    marks: list[Mark] = [[name[-_ID_TAIL:], tool] for name in sorted(reply.random_ids) for tool in tools]
    text = _plain_part(reply.text)
    arguments = " ".join(str(call.arguments) for call in reply.calls)
    is_own = len(text) >= _TEXT_MIN and text not in asked and text not in arguments
    return [*marks, [text]] if is_own else marks


def marks_of_message(message: Json) -> list[Mark]:
    """Returns the evidence of a client's message: its text, with its id and form or as an item of a chat."""
    name = str(message.get("messageId") or "")
    texts = (_plain_part(str(object_at(part).get("text") or "")) for part in message.get("parts") or ())
    text = max(texts, key=len, default="")
    as_item: list[Mark] = [[text, '"role"', '"user"', '"content"']] if message else []
    return [[name, text, "parts"], *as_item] if len(name) >= _ID_MIN else as_item


def marks_of_task(context: str) -> list[Mark]:
    """Returns the evidence of an A2A Task in a conversation, as JSON of either version."""
    forms = ('"kind":"task"', '"kind": "task"', '"state":"TASK_STATE_', '"state": "TASK_STATE_')
    return [[context, form, '"contextId"', '"status"'] for form in forms] if len(context) >= _ID_MIN else []


def _plain_part(text: str) -> str:
    return max(_PLAIN.findall(text), key=len, default="").strip()[:_TEXT_MAX]


def has_mark(text: str, marks: Iterable[Mark]) -> bool:
    """Returns whether a write has any evidence."""
    return any(all(part in text for part in mark) for mark in marks)


def searchable_text(text: str) -> str:
    """Returns a database's value without the escapes of nested JSON, and with the content of its binary parts.

    A hook sends those in base64. A sample may begin anywhere in one, so each alignment is decoded.
    """
    runs = (run[shift:] for run in _BASE64.findall(text) for shift in range(4))
    decoded = (b64decode(run[: len(run) // 4 * 4]).decode("latin-1") for run in runs)
    return " ".join([text, *decoded]).replace("\\", "")


def is_database_client(packages: Iterable[str]) -> bool:
    """Returns whether a connection's server may keep the conversation, by the packages that use it."""
    return any(map(_DATABASE_CLIENT.search, packages))


def place_of(target: str, name: str) -> str:
    """Returns the place of a table or a key."""
    return f"{target}#{name}"


def writes_of(target: str, tables: Sequence[str], statements: Sequence[str], values: Sequence[object]) -> Json:
    """Returns, by place, the text that a transaction writes there."""
    written: dict[str, list[str]] = {table: [] for table in tables}
    for statement, value in zip(statements, values, strict=False):
        words = re.findall(r"\w+", statement.lower()) if _WRITES.search(statement) else []
        if table := next((word for word in words if word in written), ""):
            written[table].append(str(value))
    return {place_of(target, table): "".join(texts) for table, texts in written.items()}


def only_counts(statements: Sequence[str]) -> bool:
    """Returns whether a transaction only adds to numbers, as a spent credit does. That is never bookkeeping."""
    writes = [statement for statement in statements if _WRITES.search(statement)]
    return bool(writes) and all(map(_COUNTS.fullmatch, writes))


def counters(updates: Mapping[str, str]) -> list[str]:
    """Returns the columns, as ``PLACE.COLUMN``, to which some statements add. They are given by place."""
    found = ((place, re.findall(_ADDITION, text.lower())) for place, text in updates.items())
    return sorted({f"{place}.{column}" for place, columns in found for column in columns})


def inserted_by(target: str, tables: Sequence[str], statements: Sequence[str]) -> list[str]:
    """Returns the places in which a transaction makes new rows."""
    inserts = [statement for statement in statements if _INSERTS.match(statement)]
    return [place for place, text in writes_of(target, tables, inserts, inserts).items() if text]


def repaired(
    by_tools: Iterable[str], by_others: Iterable[str], own_writes: Mapping[str, Collection[str]]
) -> set[str]:
    """Returns the tables in which a task has made rows, and a new process has changed rows without being asked.

    That is how an application repairs the jobs of a dead process, so they are its bookkeeping. A change that has
    followed an effect has the verb ``SETTLED``, and is no evidence: it may mark an order as paid. A tool's row
    may be an order too, so it is made again only after a deletion.
    """
    jobs = {place for place in by_others if not {"update", "delete"}.isdisjoint(own_writes.get(place, ()))}
    return jobs | {place for place in by_tools if "delete" in own_writes.get(place, ())}


def indexes(places: Collection[str], written: Iterable[str]) -> set[str]:
    """Returns those of the files, which no tool has written, that are beside a place in a hidden directory."""
    directories = {place.rpartition("/")[0] for place in places if place.startswith("/")}
    return {
        path for path in written if (directory := path.rpartition("/")[0]) in directories and "/." in directory
    }


def is_upsert(written: str) -> bool:
    """Returns whether a write leaves one row however often it is made."""
    return bool(_UPSERT.search(written))


def shares_database(place: str, places: Iterable[str]) -> bool:
    """Returns whether a place is a table in the same database as one of some others."""
    target = place.rpartition("#")[0]
    return bool(database_of(target)) and any(other.startswith(f"{target}#") for other in places)


def set_up_by(directory: str, uses: Iterable[tuple[str, str]]) -> Json:
    """Returns the intent's member ``sets_up`` for a command that runs in or below a directory which its task made.

    The member names that directory. The command is bookkeeping if a place turns out to be there.
    """
    made = [name for verb, name in uses if verb == Verb.CREATED and f"{directory}/".startswith(f"{name}/")]
    return {"sets_up": min(made, key=len)} if made else {}


def private_directories(places: Collection[str], created: Collection[str], context: str) -> tuple[str, ...]:
    """Returns the directories above a place that are hidden, were made by the task, or have its context's id."""
    hidden = [found[0] for place in places if (found := _HIDDEN.match(place))]
    has_id = len(context) >= _ID_MIN
    named = [place.partition(f"{context}/")[0] + context for place in places if has_id and f"{context}/" in place]
    private = [f"{directory}/" for directory in (*created, *hidden, *named)]
    return tuple(directory for directory in private if any(place.startswith(directory) for place in places))


def covers_database(places: Collection[str], target: str, own_writes: Iterable[str]) -> bool:
    """Returns whether the unrecorded use of a database is bookkeeping, as with a loop that saves messages."""
    tables = [place for place in own_writes if place.rpartition("#")[0] == target]
    return bool(tables) and all(table in places or _OF_LOCKS.search(table) for table in tables)


def covers_file(places: Collection[str], path: str) -> bool:
    """Returns whether a file is bookkeeping: a place, a lock, a temporary copy beside a place, or its target."""
    directory, _, name = path.rpartition("/")
    if path in places or (directory and _OF_PROCESS.fullmatch(path)):
        return True
    neighbours = (place.rpartition("/") for place in places)
    names = [other for parent, _, other in neighbours if directory and parent == directory]
    is_copy = any(f"{other}." in f"{name}." and name.lstrip(".").startswith(other.lstrip(".")) for other in names)
    has_copy = any(other.startswith(f"{name}.") and _TEMPORARY.search(other) for other in names)
    return is_copy or has_copy or bool(names and _TEMPORARY.search(name))
