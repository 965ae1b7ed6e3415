"""Replayed secrets: each may be a key or a nonce, so it must not leave the agent with other content.

A secret is recognised by its *marks*: the first characters of the texts in which the hook saw it go out.
``ShownSecrets`` compares a re-run's outputs with those of earlier runs. ``ProcessSecrets`` keeps a secret from
other tasks, wherever the agent's process has stored it.

Outputs are compared without their ids, their division into chunks, metadata that holds no secret, and the UUIDs
and timestamps in data parts. A call that holds a secret and belongs to no task fails without a review.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import quote

from bridge.jsontext import Json, object_at, objects_in

MARK_MIN: Final = 8
"""A shorter text may occur by chance."""
MARK_MAX: Final = 12
OVERLAP: Final = 3 * MARK_MAX
"""A search in chunks repeats this much of the previous chunk, which covers a percent-encoded mark."""

Name = tuple[str, str]
"""The process that drew a secret, and the draw's key."""

_BYTES = re.compile(r"(?:[0-9a-f]{2}){9}")
_IDS_AND_TIMES = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\dT\d\d:\d\d[\d:.]*")


def marks_of(texts: object, entropy: object) -> frozenset[str]:
    """Returns the marks of a secret that went out as these texts, also in the other usual encodings."""
    sent = [each[:MARK_MAX] for each in texts if isinstance(each, str)] if isinstance(texts, list) else []
    marks = {
        form
        for each in sent
        if len(each) >= MARK_MIN
        for form in (each, quote(each, safe="", errors="replace"), json.dumps(each)[1:-1])
    }
    if isinstance(entropy, str) and (start := _BYTES.match(entropy)):
        data = bytes.fromhex(start[0])
        forms = (start[0], start[0].upper(), b64encode(data).decode(), urlsafe_b64encode(data).decode())
        marks.update(each[:MARK_MAX] for each in forms)
    return frozenset(marks)


def occurs(marks: Iterable[str], text: str) -> bool:
    """Returns whether a text holds any of these marks."""
    return any(each in text for each in marks)


def words_with(marks: Iterable[str], text: str) -> list[str]:
    """Returns the secrets in a text that begin with these marks, as far as they may reach."""
    return sorted({word for each in marks for word in re.findall(rf"{re.escape(each)}[\w+%-]*", text)})


def as_text(value: object) -> str:
    """Returns a JSON value as it is searched and compared."""
    return json.dumps(value, sort_keys=True, default=str)


class Piece(NamedTuple):
    """A message, an artifact or a chunk of one.

    Attributes:
        artifact: the artifact's id; None for a message.
        metadata: its own and its event's.
    """

    artifact: str | None
    appends: bool
    parts: list[Json]
    metadata: list[object]

    def text(self, marks: Collection[str]) -> str:
        """Returns its content, such that chunks add up to their whole however they are cut.

        Libraries put new ids and times into data and metadata, so those count only where they hold a secret.
        """
        texts, metadata = [], [*self.metadata]
        for part in self.parts:
            metadata.append(part.get("metadata"))
            if isinstance(text := part.get("text"), str):
                texts.append(text)
            else:
                data = as_text({name: each for name, each in part.items() if name != "metadata"})
                texts.append(_without_ids(data, marks))
        held = (_without_ids(text, marks) for text in map(as_text, filter(None, metadata)) if occurs(marks, text))
        return "".join((*texts, *held))


def _without_ids(text: str, marks: Collection[str]) -> str:
    return _IDS_AND_TIMES.sub(lambda found: found[0] if occurs(marks, found[0]) else "", text)


def pieces_of(event: object) -> Iterator[Piece]:
    """Yields the agent's output in a StreamResponse."""
    for kind in ("task", "statusUpdate", "artifactUpdate", "message"):
        body = object_at(event, kind)
        said = (
            [body]
            if kind == "message"
            else [*objects_in(body.get("history")), object_at(body, "status", "message")]
        )
        artifacts = [*objects_in(body.get("artifacts")), object_at(body, "artifact")]
        outer = body.get("metadata") if kind.endswith("Update") else None
        for each in (*artifacts, *said):
            if each and each.get("role") != "ROLE_USER":
                name = None if "role" in each else str(each.get("artifactId", ""))
                yield Piece(
                    name, body.get("append") is True, objects_in(each.get("parts")), [each.get("metadata"), outer]
                )


@dataclass(slots=True)
class _Output:
    """A message or an artifact so far.

    Attributes:
        alike: for each secret in it, the earlier outputs with which it agrees.
    """

    chunks: list[str] = field(default_factory=list)
    length: int = 0
    tail: str = ""
    alike: dict[Name, list[str]] = field(default_factory=dict)

    def add(self, text: str) -> str:
        """Adds a chunk, and returns the text in which a mark may have been completed."""
        self.chunks.append(text)
        self.length += len(text)
        searched = self.tail + text
        self.tail = searched[-OVERLAP:]
        return searched


class ShownSecrets:
    """The outputs in which earlier runs showed their secrets, and how far one re-run has repeated them.

    Until the re-run has repeated the last output with a secret, each of its outputs with that secret must agree
    with an earlier one. From then on it is ahead of its journal, like a first run.

    Attributes:
        marks: those of the secrets that the re-run may be given.
        repeated: the secrets that it has shown as before.
        cleared: those whose last output it has repeated.
        withdrawn: the marks of the secrets that an earlier run has misused.
    """

    def __init__(self) -> None:
        self.marks: dict[Name, frozenset[str]] = {}
        self.repeated: set[Name] = set()
        self.cleared: set[Name] = set()
        self.withdrawn: set[str] = set()
        self._all_marks: set[str] = set()
        self._earlier: dict[Name, list[_Output]] = {}
        self._earlier_artifacts: dict[str | None, _Output] = {}
        self._artifacts: dict[str | None, _Output] = {}

    def add(self, name: Name, marks: frozenset[str]) -> None:
        """Notes a secret of an earlier run."""
        self.marks[name] = self.marks.get(name, frozenset()) | marks
        self._all_marks |= marks

    def remove(self, name: Name) -> None:
        """Forgets a withdrawn secret. A later run may draw another under its name."""
        self.withdrawn.update(self.marks.pop(name, ()))
        self._earlier.pop(name, None)

    def apply(self, event: object) -> None:
        """Notes an event of the journal."""
        for piece in pieces_of(event):
            output = _output_for(piece, self._earlier_artifacts)
            searched = output.add(piece.text(self._all_marks))
            for name, marks in self.marks.items():
                if name not in output.alike and occurs(marks, searched):
                    output.alike[name] = []
                    self._earlier.setdefault(name, []).append(output)

    def keep(self, names: Collection[Name]) -> None:
        """Ends the loading. Only these secrets are given again."""
        self.marks = {name: each for name, each in self.marks.items() if name in names}
        self._earlier_artifacts.clear()

    def was_shown(self, name: Name) -> bool:
        """Returns whether an earlier output holds a secret."""
        return name in self._earlier

    def misused(self, event: object, in_place: Collection[Name]) -> list[Name]:
        """Notes an event of the re-run, and returns the secrets that it shows with other content.

        Args:
            event: a StreamResponse.
            in_place: the secrets that the run has sent in the same calls as before.
        """
        for piece in pieces_of(event) if self.marks.keys() - self.cleared else ():
            output, text = _output_for(piece, self._artifacts), piece.text(self._all_marks)
            searched, found = output.add(text), []
            for name, marks in self.marks.items():
                if name in self.cleared or not (name in output.alike or occurs(marks, searched)):
                    continue
                if not (self._agrees(name, output, text) if self.was_shown(name) else name in in_place):
                    found.append(name)
            if found:
                return found
        return []

    def _agrees(self, name: Name, output: _Output, text: str) -> bool:
        earlier = self._earlier[name]
        if name not in output.alike:
            for each in earlier:
                each.chunks = ["".join(each.chunks)]
            output.alike[name], text = [each.chunks[0] for each in earlier], "".join(output.chunks)
        start = output.length - len(text)
        alike = output.alike[name] = [
            each for each in output.alike[name] if text.startswith(each[start : output.length])
        ]
        for whole in alike:
            if len(whole) <= output.length:
                self.repeated.add(name)
                self.cleared.update([name] if whole == earlier[-1].chunks[0] else ())
        return bool(alike)


def _output_for(piece: Piece, artifacts: dict[str | None, _Output]) -> _Output:
    if piece.artifact is None or not piece.appends or piece.artifact not in artifacts:
        artifacts[piece.artifact] = _Output()
    return artifacts[piece.artifact]


class User(NamedTuple):
    """A task that may use a secret.

    Attributes:
        conversation: names its creator and its context; "" until it has a context.
    """

    task: str
    conversation: str = ""


@dataclass(eq=False, slots=True)
class Replayed:
    """A secret that the agent's process has been given again.

    Attributes:
        task, token: those of the run that was given it.
        users: the tasks that may use it.
        senders: the other tasks that have tried to. An answer that echoes it to them proves nothing.
    """

    marks: frozenset[str]
    task: str
    token: str | None
    users: set[str]
    senders: set[str] = field(default_factory=set)


class ProcessSecrets:
    """The secrets that have been replayed to the agent's process, and the tasks that may use each.

    A secret belongs to its task's conversation. Another task may use it once a message or an answer has told it
    the secret: it is then data, which the task would have without the kill too. Otherwise the task has found it in
    the process, whose other state, such as a counter of nonces, has started again.
    """

    def __init__(self) -> None:
        self._secrets: dict[frozenset[str], Replayed] = {}
        self._conversations: dict[str, str] = {}  # of the tasks that are users
        self._restored: set[str] = set()  # those of them whose turns were replayed

    def __bool__(self) -> bool:
        return bool(self._secrets)

    def clear(self) -> None:
        """Notes that the process has ended."""
        self._secrets.clear()
        self._conversations.clear()
        self._restored.clear()

    def add(self, user: User, token: str, secrets: Iterable[frozenset[str]]) -> None:
        """Notes the marks of the secrets that a run is given."""
        for marks in secrets:
            self._secrets.setdefault(marks, Replayed(marks, user.task, token, set())).token = token
            self.allow(user, [self._secrets[marks]])

    def allow(self, user: User, secrets: Iterable[Replayed]) -> None:
        """Lets a task and its conversation use secrets."""
        for each in secrets:
            each.users.add(user.task)
            self._conversations[user.task] = user.conversation

    def note_restored(self, tasks: Iterable[str], conversation: str) -> None:
        """Lets a conversation use the secrets of its earlier tasks, once all of them have been replayed."""
        users = self._conversations.keys() & {*tasks}
        self._conversations |= dict.fromkeys(sorted(users), conversation)
        self._restored |= users

    def restored_for(self, user: User) -> list[Replayed]:
        """Returns the secrets that the earlier tasks of a task's conversation have been given again."""
        tasks = {each for each in sorted(self._restored) if self._conversations[each] == user.conversation} - {
            user.task
        }
        return [each for each in self._secrets.values() if each.task in tasks]

    def revoke(self, marks: Collection[str]) -> None:
        """Lets no task use the secrets with these marks. Their task draws again, but the process may keep them."""
        for each in self._secrets.values():
            if not each.marks.isdisjoint(marks):
                each.users, each.token = set(), None

    def release(self, marks: Collection[str]) -> None:
        """Lets every task use the secrets with these marks, because an operator has said so."""
        self._secrets = {key: each for key, each in self._secrets.items() if key.isdisjoint(marks)}

    def foreign(self, user: User) -> list[Replayed]:
        """Returns the secrets that a task may not use."""
        if user.task in self._conversations:
            self._conversations[user.task] = user.conversation
        peers = {task for task, each in self._conversations.items() if each and each == user.conversation}
        peers.add(user.task)
        return [each for each in self._secrets.values() if each.users.isdisjoint(peers)]

    def note_answer(self, user: User, text: str) -> None:
        """Notes a part of an answer that a task is given."""
        told = (each for each in self.foreign(user) if user.task not in each.senders and occurs(each.marks, text))
        self.allow(user, told)

    def misused(self, user: User, text: str, messages: Iterable[Mapping[str, object]]) -> list[Replayed]:
        """Returns the secrets of other tasks in a task's call or output, except those in its client's messages."""
        found = [each for each in self.foreign(user) if occurs(each.marks, text)]
        told = as_text([*messages]) if found else ""
        self.allow(user, [each for each in found if occurs(each.marks, told)])
        found = [each for each in found if user.task not in each.users]
        for each in found:
            each.senders.add(user.task)
        return found
