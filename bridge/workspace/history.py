"""The snapshots of a task's files in its journal.

They are ``call`` entries that belong to no call, with these phases:

- ``content``: the ``chunks`` of files that the journal did not have yet, as digests and sizes, and their ``data``,
  compressed together.
- ``files``: a snapshot, as its ``changes`` against the snapshot at position ``base``; 0 is the empty tree. A large
  one is preceded by entries with ``more``. A re-run notes the turn that it has ``restored``, and branches off
  where it leaves its recordings. One with ``reset`` has the files that an operator has declared right.
  One with ``kept`` has the changes that were made between a restore and its re-run, and lists those of them that
  were open for writing. ``excluded`` has the changes of ``excluded.Places``, and ``git`` the outer repositories.
  ``times`` has the changed times of directories and links. So has an ``intent``, against its snapshot.
  One that ``begins`` a turn may have ``late_ms`` and ``late`` (see ``History``).
- ``ignored``: the git-ignored ``paths`` that a ``run`` leaves out from here on, and of the earlier snapshots too.
  A tool that was at work then lists in its ``answer`` what it has ``left`` in them.
- ``unprotected``: no further snapshot is taken, for the given ``reason``.
- ``doubt``: the files may not be in the state that the run expects, so the task needs a review.

An ``intent`` names in ``files`` the snapshot before its call, and a tool's ``answer`` the one after it. A model's
``answer`` has ``files_changed`` if a writer has gone on during the call, and its ``intent`` has ``idle``, with
the files that are open for writing, and ``reflogs`` (see ``Wait``), if no program was at work. A tool's ``answer``
has ``committed`` if an outer repository has changed during the call.
"""

from __future__ import annotations

import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from bridge.calls.stored.ledger import WORKSPACE, CallPhase
from bridge.errors import MalformedJson
from bridge.journal import CONTENT_BEGINS, Entry, Kind
from bridge.jsontext import Json, parse_stored, write
from bridge.workspace import ignored
from bridge.workspace.git import is_stored
from bridge.workspace.outer import Checkout
from bridge.workspace.times import Times, fitting, parsed
from bridge.workspace.tree import (
    Changes,
    Node,
    Tree,
    changed,
    from_row,
    is_below,
    same,
    to_row,
    unescaped,
    without_parent,
)

ROWS, ROWS_MAX = 128, 5_000
PACK_BYTES, PACK_BYTES_MAX = 64 << 10, 1 << 20
"""The usual and the largest size of an entry. Where one ends depends only on its last row or chunk. So two tasks
with nearly the same files have nearly the same entries, which a store keeps once."""
FIRST_TURN: Final = ""
MODEL, TOOL, READ = "model", "tool", "read"
"""The roles of calls. Only a tool, which is an effect that is no model call, is expected to change files."""

_DATA_BEGINS: Final = b',"data":"'
_SAMPLE_BYTES: Final = 2048
_TREES_KEPT: Final = 4
TICK_MS: Final = 20
"""A file's time comes from a coarse clock, and may be this much earlier than its change."""


def conversation_length(body: object) -> int:
    """Returns the number of messages in a request to a model, or 0 if it has no list of them."""
    body = body.get("request", body) if isinstance(body, dict) else body
    lists = [body.get(name) for name in ("messages", "input", "contents")] if isinstance(body, dict) else []
    return next((len(each) for each in lists if isinstance(each, list)), 0)


def is_files(entry: Entry) -> bool:
    """Returns whether an entry is a snapshot, or part of one."""
    return entry.kind is Kind.CALL and (entry.body or b"").startswith(b'{"phase":"files"')


def ends_pack(digest: str, size: int, pack_bytes: int) -> bool:
    """Returns whether a chunk is the last of its ``content`` entry, which has ``pack_bytes`` with it."""
    return int(digest[:8], 16) % PACK_BYTES < size or pack_bytes >= PACK_BYTES_MAX


def content_body(chunks: Mapping[str, bytes]) -> bytes:
    """Returns the body of a ``content`` entry for chunks, given by their digests."""
    head = write(
        {"phase": CallPhase.CONTENT, "call": 0, "chunks": [[name, len(data)] for name, data in chunks.items()]}
    )
    data = b"".join(chunks.values())
    sample = data[len(data) // 2 :][:_SAMPLE_BYTES] + data[:_SAMPLE_BYTES]
    level = int(len(zlib.compress(sample, 1)) < len(sample))  # data that does not shrink takes zlib the longest
    return b"".join((head[:-1], _DATA_BEGINS, b64encode(zlib.compress(data, level)), b'"}'))


def chunks_of(body: bytes) -> dict[str, bytes]:
    """Returns the chunks in a ``content`` entry, by their digests.

    Raises:
        MalformedJson: the entry is damaged.
    """
    content, found, at = parse_stored(body), {}, 0
    try:
        data = zlib.decompress(b64decode(content["data"]))
    except (KeyError, ValueError, zlib.error) as error:
        raise MalformedJson(f"the stored content of files cannot be unpacked: {error}") from None
    for digest, size in content["chunks"]:
        found[digest], at = data[at : at + size], at + size
        if sha256(found[digest]).hexdigest() != digest:
            raise MalformedJson("the stored content of a file does not match its digest")
    return found


def snapshot_bodies(base: int, changes: Changes, members: Json, times: Times | None = None) -> list[bytes]:
    """Returns the bodies of one snapshot's entries, which must be appended together. See ``times.newer``."""
    *first, last = _pieces([to_row(path, changes[path]) for path in sorted(changes)])
    *first_times, last_times = map(dict, _pieces([*(times or {}).items()]))
    head = {"phase": CallPhase.FILES, "call": 0}
    parts = [write(head | {"more": True, "changes": each}) for each in first]
    parts += [write(head | {"more": True, "changes": [], "times": each}) for each in first_times]
    end = {"changes": last} | ({"times": last_times} if last_times else {})
    return [*parts, write(head | {"base": base, **members, **end})]


def _pieces(rows: Sequence[Sequence[Any]]) -> list[list[Any]]:
    pieces: list[list[Any]] = [[]]
    for row in rows:
        pieces[-1].append(row)
        if len(pieces[-1]) >= ROWS_MAX or (len(rows) > ROWS and not zlib.crc32(row[0].encode()) % ROWS):
            pieces.append([])
    return pieces


class Snapshot(NamedTuple):
    """The files at one moment.

    Attributes:
        position: the position of its last entry.
        at: the time of that entry.
        directory: the id of the directory from which it was taken.
        begins, ends: the turn that it begins or ends: "" for the first, or else the id of the client's message.
        excluded: the excluded paths that have come, changed or gone, by their escaped names.
        times: the modification times of directories and links that have changed.
    """

    position: int
    base: int
    changes: Changes
    at: int
    directory: str
    begins: str | None = None
    ends: str | None = None
    excluded: Mapping[str, Sequence[int] | None] | None = None
    times: Times = MappingProxyType({})


class Wait(NamedTuple):
    """A model call beside which no other call or program was at work.

    Attributes:
        before: the position of its snapshot.
        open_files: the paths that were open for writing.
        reflogs: the sizes of the outer repositories' reflogs, by their escaped paths.
        until: the time of its outcome, if it has one.
    """

    before: int
    open_files: Sequence[str]
    reflogs: Mapping[str, int]
    until: int | None = None


@dataclass(slots=True)
class CallPoint:
    """The snapshots around one recorded call.

    Attributes:
        before, after: the positions of the two snapshots. Only an answered tool has ``after``.
        busy: another call or a program was at work when ``before`` was taken.
        messages: for a model call, the length of its conversation.
        begun_at, ended_at: the positions of its intent and of its outcome, if it has one.
        times: the modification times of directories and links that had changed between ``before`` and the call.
        left: see ``History.left_by``; only the paths that no snapshot has ever had.
        wait_ms: the times at which an answered model call began and ended.
        was_idle: it was a ``Wait``.
        replayed_in: the last run that was given its recording.
    """

    call: int
    run: int
    target: str
    role: str
    before: int
    busy: bool
    begun_at: int
    messages: int = 0
    after: int = 0
    ended_at: int = 0
    times: Times = field(default_factory=dict)
    left: Sequence[Sequence[Any]] = ()
    wait_ms: tuple[int, int] | None = None
    was_idle: bool = False
    replayed_in: int = 0


class History:
    """The snapshots of one task.

    Attributes:
        snapshots: all of them by position, oldest first.
        chunks: the position of the ``content`` entry of each chunk.
        points: by call.
        valid_from: the position at which an operator has declared the files right. Nothing older is restored.
        stored_bytes: the size of the entries that hold files.
        exclude: the patterns with which the task's snapshots are taken.
        left_out: the git-ignored paths that its snapshots no longer have, in the order of their entries.
        half_written: the tools without an outcome that were at work when paths were left out. A restore has not
            undone what they wrote there.
        unprotected: why snapshots have stopped, or "".
        decision: the phase that an operator has given the newest review of the files, until a run has used it.
        turn: the turn that the newest run has begun last.
        unsaved_turn: the id of a message that came after the newest snapshot had ended a turn.
        at: the snapshot that the newest run's files were last known to follow.
        unconfirmed: that run was given changes that its local tools may make again.
        parallel: a model call has overlapped another call or a change of a file, so a model call does not prove
            that tools are idle.
        was_run: an agent is known to have worked on the task.
        contexts: the agent's ids for the task's context.
        waits: each ``Wait`` of the newest run's newest turn, by call.
        kept: the newest snapshot of changes that were made after a restore. Every later restore keeps them.
        agent_files: the paths in ``kept`` that the agent holds open.
        checkouts: by turn, the directory in which it was last begun, and its outer repositories by their paths.
        tool_committed: a recorded tool has changed an outer repository, and would not do so again.
        late_ms: how long the agent went on writing files after the turns that came before this task's.
        late_paths: the files that the conversation's previous task has written after its end.
    """

    def __init__(self, task: str) -> None:
        self.task = task
        self.snapshots: dict[int, Snapshot] = {}
        self.chunks: dict[str, int] = {}
        self.points: dict[int, CallPoint] = {}
        self.valid_from = self.stored_bytes = self.at = self.late_ms = 0
        self.exclude: Sequence[str] | None = None
        self.left_out: dict[str, None] = {}
        self.half_written: set[int] = set()
        self.unprotected = self.decision = self.turn = self.unsaved_turn = ""
        self.unconfirmed = self.parallel = self.was_run = False
        self.contexts: set[str] = set()
        self.waits: dict[int, Wait] = {}
        self.kept: Snapshot | None = None
        self.agent_files: Sequence[str] = ()
        self.checkouts: dict[str, tuple[str, dict[str, Checkout]]] = {}
        self.tool_committed = False
        self.late_paths: Sequence[str] = ()
        self._rows: list[Sequence[Any]] = []
        self._times: dict[str, int] = {}
        self._dropped: dict[int, dict[str, Node | None]] = {}  # by snapshot, its changes in ``left_out``
        self._trees: dict[int, Tree] = {}
        self._asked_at: dict[int, int] = {}
        self._model_times: list[tuple[int, int]] = []  # of the model calls since the newest snapshot

    @classmethod
    def of(cls, task: str, entries: Iterable[Entry]) -> History:
        """Returns the history in a journal."""
        history = cls(task)
        for entry in entries:
            history.apply(entry.seq, entry.kind, entry.body, entry.at)
        return history

    def apply(self, position: int, kind: Kind, text: bytes | None, at: int) -> None:
        """Applies the next entry, given by its position, kind, body and time.

        Raises:
            MalformedJson: it is damaged.
        """
        if text is None or kind not in (Kind.CALL, Kind.RESOLVED, Kind.BOUND, Kind.INPUT):
            return
        is_content = text.startswith(CONTENT_BEGINS)
        body = parse_stored(text[: text.index(_DATA_BEGINS)] + b"}" if is_content else text)
        phase = body.get("phase")
        if kind is Kind.CALL and "reset" in body:
            self.valid_from, self.unprotected, self.points, self.contexts = position, "", {}, set()
            self.kept, self.agent_files, self.checkouts, self.tool_committed = None, (), {}, False
        if kind is Kind.BOUND:
            self.contexts.update(filter(None, [body.get("context")]))
            self.was_run |= bool(body.get("task"))
        elif kind is Kind.INPUT:
            self.unsaved_turn = body.get("id", "") if self.last and self.last.ends is not None else ""
        elif kind is Kind.RESOLVED:
            phases = [each["phase"] for each in body.get("effects") or () if each["step"] == WORKSPACE]
            self.decision = phases[0] if phases else self.decision
            self.half_written = set() if phases else self.half_written
        elif is_content:
            self.chunks |= {digest: position for digest, _ in body["chunks"]}
        elif phase == CallPhase.FILES:
            self._apply_snapshot(position, body, at)
        elif phase == CallPhase.IGNORED:
            self._leave_out(body["paths"], body["run"])
        elif phase == CallPhase.UNPROTECTED:
            self.unprotected, self.decision = body["reason"], ""
        elif phase is not None:
            self._apply_call(position, body, at)
        self.stored_bytes += len(text) if is_content or phase == CallPhase.FILES else 0

    def _leave_out(self, paths: Sequence[str], run: int) -> None:
        tools = (each for each in self.points.values() if each.role == TOOL and each.run == run)
        self.half_written.update(each.call for each in tools if not each.ended_at)
        self.left_out |= dict.fromkeys(map(unescaped, paths))
        self._trees = {}
        for position, each in self.snapshots.items():
            dropped = {path: node for path, node in each.changes.items() if is_below(path, self.left_out)}
            self._dropped[position] = self._dropped.get(position, {}) | dropped
            kept = {path: node for path, node in each.changes.items() if path not in dropped}
            self.snapshots[position] = each._replace(changes=kept)
        self.kept = self.kept and self.snapshots[self.kept.position]

    def _apply_snapshot(self, position: int, body: Json, at: int) -> None:
        self._rows += body["changes"]
        self._times |= parsed(body.get("times", {}))
        if "more" in body:
            return
        found, self._rows = dict(map(from_row, self._rows)), []
        spans, self._model_times = self._model_times, []
        times = {node.mtime_ns // 10**6 for node in found.values() if node} if spans else ()
        self.parallel |= any(asked < time < answered - TICK_MS for time in times for asked, answered in spans)
        self.snapshots[position] = Snapshot(
            position, body["base"], found, at, body["directory"], body.get("begins"), body.get("ends"),
            body.get("excluded"), self._times,
        )  # fmt: skip
        self._times = {}
        if "kept" in body:
            self.kept, self.agent_files = self.snapshots[position], [*map(unescaped, body["kept"])]
        if "kept" in body or "ends" in body:
            self.waits = {}
        self.at = position if found or not body["base"] or "begins" in body else body["base"]
        if (turn := body.get("begins", body.get("restored"))) is not None:
            self.turn, self.decision, self.unconfirmed, self.waits = turn, "", False, {}
            if "git" in body:
                states = {unescaped(path): Checkout(*each) for path, each in body["git"].items()}
                self.checkouts[turn] = body["directory"], states
        self.unsaved_turn = ""
        self.exclude = body.get("exclude", self.exclude)
        self.late_ms = max(self.late_ms, body.get("late_ms", 0))
        if body.get("begins") == FIRST_TURN and "late" in body:
            self.late_paths = [*map(unescaped, body["late"])]

    def _apply_call(self, position: int, body: Json, at: int) -> None:
        phase, point, files = body["phase"], self.points.get(body["call"]), body.get("files")
        self.was_run |= phase in (CallPhase.INTENT, CallPhase.LOCAL)
        self.parallel |= "files_changed" in body
        self._apply_wait(phase, body["call"], files or {}, at)
        if files is not None:
            self.tool_committed |= "committed" in files
            self.at, self.unconfirmed = files["at"], "unconfirmed" in files
        if phase in (CallPhase.ANSWER, CallPhase.FAILED) and body["call"] in self._asked_at:
            self._model_times.append((self._asked_at.pop(body["call"]), at))
            if point is not None and phase == CallPhase.ANSWER:
                point.wait_ms, point.was_idle = self._model_times[-1], point.call in self.waits
        if point is not None and phase == CallPhase.REPLAYED:
            point.replayed_in = body.get("run", 0)
        if phase == CallPhase.INTENT and files is not None:
            self._asked_at |= {body["call"]: at} if files["role"] == MODEL else {}
            self.parallel |= files["role"] == MODEL and "overlaps" in files
            if point is None or point.run != body["run"]:  # a retry's changes include those of its first try
                busy = "overlaps" in files or "busy" in files
                point = CallPoint(
                    body["call"], body["run"], body["target"], files["role"], self.at, busy, position
                )
                point.messages, point.times = files.get("messages", 0), parsed(files.get("times", {}))
            self.points[point.call], point.after, point.ended_at = point, 0, 0
        elif point is not None and phase == CallPhase.AGENT:  # its changes are made again, like the agent's own
            point.role = READ
        elif point is not None and phase in (CallPhase.ANSWER, CallPhase.FAILED) and "unknown" not in body:
            point.after, point.ended_at = files["at"] if files else 0, position
            point.left = (files or {}).get("left", ())
            self.half_written.discard(point.call)

    def _apply_wait(self, phase: str, call: int, files: Json, at: int) -> None:
        if phase in (CallPhase.INTENT, CallPhase.REPLAYED):  # the run has not been waiting for the open ones
            self.waits = {number: each for number, each in self.waits.items() if each.until is not None}
            if "idle" in files:
                self.waits[call] = Wait(files["at"], [*map(unescaped, files["idle"])], files.get("reflogs", {}))
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED) and (wait := self.waits.get(call)):
            self.waits[call] = wait._replace(until=wait.until or at)

    @property
    def last(self) -> Snapshot | None:
        """The newest snapshot."""
        return next(reversed(self.snapshots.values()), None)

    def was_in(self, directory: str) -> bool:
        """Returns whether a snapshot was taken from a directory."""
        return any(each.directory == directory for each in self.snapshots.values())

    def boundaries(self) -> list[Snapshot]:
        """Returns the snapshots at which a turn begins or ends, oldest first."""
        valid = (each for each in self.snapshots.values() if each.position >= self.valid_from)
        return [each for each in valid if each.begins is not None or each.ends is not None]

    def starts(self, turn: str) -> list[Snapshot]:
        """Returns the snapshots with which runs have begun a turn, oldest first."""
        return [each for each in self.boundaries() if each.begins == turn]

    def lineage(self, position: int) -> Iterator[Snapshot]:
        """Yields a snapshot and its bases, newest first."""
        while position:
            yield (snapshot := self.snapshots[position])
            position = snapshot.base

    def follows(self, position: int, earlier: int) -> bool:
        """Returns whether a snapshot is another one, or was reached from it."""
        return any(each.position == earlier for each in self.lineage(position))

    def tree(self, position: int) -> Tree:
        """Returns the files of a snapshot. Position 0 has none."""
        if position not in self._trees:
            steps: list[Changes] = []
            start: Tree = dict[str, Node]()
            for each in self.lineage(position):
                if each.position in self._trees:
                    start = self._trees[each.position]
                    break
                steps.append(each.changes)
            self.keep(position, changed(start, *reversed(steps)))
        return self._trees[position]

    def excluded(self, position: int) -> dict[str, Sequence[int]]:
        """Returns the places of the excluded paths at a snapshot."""
        found: dict[str, Sequence[int] | None] = {}
        for each in reversed([*self.lineage(position)]):
            found |= each.excluded or {}
        return {unescaped(path): each for path, each in found.items() if each is not None}

    def times(self, position: int) -> dict[str, int]:
        """Returns the times at a snapshot, also those of paths that are gone. Release 0.3.0 has stored none."""
        found: dict[str, int] = {}
        for each in reversed([*self.lineage(position)]):
            found |= each.times
        return found

    def fitting_times(self, position: int, tree: Tree, later: Times | None = None) -> dict[str, int]:
        """Returns ``times.fitting`` for a snapshot, and for the ``later`` times of a call."""
        return fitting({**self.times(position), **(later or {})}, self.tree(position), tree)

    def dropped(self, position: int, since: int = 0) -> Changes:
        """Returns the changes in ``left_out`` that were saved after one snapshot, on the way to another."""
        found: dict[str, Node | None] = {}
        for each in reversed([*self.lineage(position)]):
            found |= self._dropped.get(each.position, {}) if each.position > since else {}
        return found

    def left_by(self, call: int) -> list[Sequence[Any]]:
        """Returns what a tool has written to paths that were left out only after it began, as ``Result.left``."""
        if not self.left_out or (point := self.points.get(call)) is None:
            return []
        return [*ignored.left(self.dropped(point.after, point.before)), *point.left]

    def kept_changes(self, position: int) -> Changes | None:
        """Returns the kept changes that a snapshot lacks, or None if it has other changes to their paths."""
        if self.kept is None or position > self.kept.position:
            return {}
        old, tree, kept = self.tree(self.kept.base), self.tree(position), self.kept.changes
        found = {path: node for path, node in kept.items() if not (same(node, old.get(path)) or is_stored(path))}
        fits = all(same(tree.get(path), old.get(path)) for path in found)
        return found if fits and not without_parent(changed(tree, found)) else None

    def keep(self, position: int, tree: Tree) -> None:
        """Caches a snapshot's files. The next scan shares its unchanged nodes, and so is compared faster."""
        self._trees[position] = tree
        if len(self._trees) > _TREES_KEPT:
            del self._trees[next(iter(self._trees))]

    def at_checkpoint(self, checkpoint: int, current: Tree) -> int:
        """Returns the snapshot that has the files as they were at a ``step`` entry, or 0 if that is not certain.

        A checkpoint reaches the sidecar while the agent works on. So its files are known only if nothing has
        changed from the snapshot before it to the next one, or to the directory's current files.
        """
        before = max((each for each in self.snapshots if self.valid_from <= each < checkpoint), default=0)
        after = min((each for each in self.snapshots if each > checkpoint), default=0)
        calls = [each.begun_at for each in self.points.values() if each.begun_at > checkpoint]
        is_confirmed = bool(calls) and not 0 < after < min(calls)  # a call has found no change to store
        unchanged = is_confirmed or self.tree(before) == (self.tree(after) if after else current)
        return before if unchanged else 0
