"""The history of a storm: one timestamped JSON line for each client operation, received event and fault.

It is written during the storm and read by the checker afterwards.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

import orjson

from sidecar.tools.chaos.script import Script, parse
from sidecar.tools.chaos.topology import Topology

# -----------------------------------------------------------------------------------------------------------------
# Writing and reading of the history file.


Json = dict[str, Any]


class History:
    """Writes a history. Times are seconds since it was opened or restarted."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.started_at = time.monotonic()
        self._file = path.open("wb")
        self._ops = itertools.count(1)

    def restart(self) -> None:
        """Resets the history's clock to zero."""
        self.started_at = time.monotonic()

    def now(self) -> float:
        """Returns the history's current time."""
        return time.monotonic() - self.started_at

    def note(self, what: str, **more: Any) -> None:
        """Appends a line to the history. Does nothing once the file is closed, as after an interruption."""
        if self._file.closed:
            return
        self._file.write(orjson.dumps({"t": round(self.now(), 4), "what": what, **more}) + b"\n")

    def begin(self, client: str, gate: str, method: str, **more: Any) -> int:
        """Records the start of a client operation and returns its number."""
        op = next(self._ops)
        self.note("begin", op=op, client=client, gate=gate, method=method, **more)
        return op

    def close(self) -> None:
        """Flushes and closes the file."""
        self._file.close()


def read(path: Path) -> list[Json]:
    """Returns all lines of a history, parsed."""
    with path.open("rb") as file:
        return [orjson.loads(line) for line in file]


# -----------------------------------------------------------------------------------------------------------------
# A history indexed for the checker: operations with their frames, tasks, and each process's outages.
#
# It shares no code with the product.


FOREVER = float("inf")
UNREAD, RELEASED = "unread_result", "released"
"""Why a turn was held: the reason of a review, and the release of clients that waited for the agent's Task."""
STREAMS = frozenset({"SendStreamingMessage", "SubscribeToTask"})


@dataclass(slots=True)
class Op:
    """One client operation.

    Attributes:
        number, client, gate, method, begun: from the operation's ``begin`` line.
        note: the other fields of that line.
        frames: the received events as (time, SSE id, event).
        end: the ``end`` line; empty if the operation never ended.
    """

    number: int
    client: str
    gate: str
    method: str
    started_at: float
    note: Json
    frames: list[tuple[float, int | None, Json]] = field(default_factory=list)
    end: Json = field(default_factory=dict)

    @property
    def ended_at(self) -> float:
        """The time at which the operation ended; infinity if it never did."""
        return float(self.end.get("t", FOREVER))

    @property
    def error(self) -> str:
        """The error's name, or "" on success."""
        return str(self.end.get("error") or ("" if self.end else "never ended"))

    @property
    def first(self) -> bool:
        """Whether the operation sends the first message of a task."""
        return self.method.startswith("Send") and not self.note["to"]

    @property
    def events(self) -> list[tuple[float, int | None, Json]]:
        """The journaled events of a stream. A subscription's initial Task is a snapshot and is left out."""
        skip = self.method == "SubscribeToTask" and bool(self.frames) and "task" in self.frames[0][2]
        return self.frames[skip:] if self.method in STREAMS else []

    @property
    def task(self) -> str:
        """The id of the operation's task, or "" if the client never learned it."""
        known = self.note.get("task") or self.note.get("to")
        if known:
            return str(known)
        for _, _, event in self.frames:
            for kind in ("task", "statusUpdate", "artifactUpdate"):
                if kind in event:
                    return str(event[kind].get("taskId") or event[kind].get("id"))
        return str(self.end.get("answer", {}).get("task", {}).get("id", ""))


class Record:
    """A parsed history.

    Attributes:
        ops, stream_ops: all operations, and the streaming ones that received frames, in start order.
        streams: the operations that received frames, by task.
        gets: the successful GetTask operations, by task.
        scripts: the agent's script, by task.
        first_sent: the time of each message's first send, by message id.
        asked: the time and the agent of each model call, by script nonce and step.
        paid, paid_at: the payment keys and the time of the first one, likewise.
        started: the time and the agent of each turn at an agent without a hook, by script nonce.
        answers: the client's follow-up messages in order, by task.
        held: the owner and the reason of each turn that the journals show as held, by task.
        freezes: the start and the end of each SIGSTOP, by process.
        recovered_at: the time at which all processes had recovered from the last fault.
        topology: the hosts and processes.
    """

    def __init__(self, lines: list[Json]) -> None:
        by_number: dict[int, Op] = {}
        self._fault_intervals: dict[str, list[list[float]]] = {}
        self._struck: dict[str, list[list[float]]] = {}
        self.recovered_at = FOREVER
        self.topology = Topology()
        self.asked: dict[tuple[str, int], list[tuple[float, str]]] = {}
        self.paid_at: dict[tuple[str, int], float] = {}
        self.paid: dict[tuple[str, int], list[str]] = {}
        self.started: dict[str, list[tuple[float, str]]] = {}
        self.held: dict[str, list[tuple[str, str]]] = {}
        self.freezes: dict[str, list[tuple[float, float]]] = {}
        for line in lines:
            match line["what"]:
                case "begin":
                    keys = ("t", "what", "op", "client", "gate", "method")
                    note = {key: value for key, value in line.items() if key not in keys}
                    op = Op(line["op"], line["client"], line["gate"], line["method"], line["t"], note)
                    by_number[op.number] = op
                case "frame":
                    by_number[line["op"]].frames.append((line["t"], line["id"], line["event"]))
                case "end":
                    by_number[line["op"]].end = line
                case "fault" | "continued" | "ready":
                    self._add_fault(line)
                case "calm":
                    self.recovered_at = line["t"]
                case "asked" | "paid" | "started":
                    self._add_call(line)
                case "held":
                    self.held.setdefault(line["task"], []).append((line["owner"], line["reason"]))
                case "topology":
                    self.topology = Topology(line["kind"], line["size"], line["gateways"])
                case _:
                    pass
        self.ops = list(by_number.values())
        self.stream_ops = [op for op in self.ops if op.method in STREAMS and op.frames]
        self.streams: dict[str, list[Op]] = {}
        self.gets: dict[str, list[Op]] = {}
        self.scripts: dict[str, Script] = {}
        self.answers: dict[str, list[str]] = {}
        self.first_sent: dict[str, float] = {}
        self._sort()

    def was_faulty(self, target: str, begin: float, end: float, slack: float = 1.0) -> bool:
        """Returns whether a process was under a fault, or within ``slack`` after one, during the interval."""
        return any(a <= end and begin <= b + slack for a, b in self._fault_intervals.get(target, []))

    def longest_outage(
        self, groups: Sequence[tuple[str, ...]], begin: float, end: float, enough: int = 1
    ) -> float:  # fmt: skip
        """Returns the longest part of the interval with fewer than ``enough`` fully healthy process groups."""
        edges = (t for spans in self._fault_intervals.values() for span in spans for t in span)
        cuts = sorted({begin, end, *(t for t in edges if begin < t < end)})
        longest = run = 0.0
        for a, b in pairwise(cuts):
            whole = sum(
                not any(self.was_faulty(each, a + 1e-6, b - 1e-6, 0.0) for each in group) for group in groups
            )
            run = 0.0 if whole >= enough else run + b - a
            longest = max(longest, run)
        return longest

    def fault_within(self, begin: float, end: float) -> bool:
        """Returns whether any process was under a fault during the interval."""
        return any(self.was_faulty(target, begin, end) for target in self._fault_intervals)

    def struck(self, action: str, begin: float, end: float) -> bool:
        """Returns whether a fault with this action was active during the interval."""
        return any(a <= end and begin <= b for a, b in self._struck.get(action, []))

    def _add_fault(self, line: Json) -> None:
        if line["what"] == "fault":
            for target in line["targets"]:
                self._fault_intervals.setdefault(target, []).append([line["t"], FOREVER])
            self._struck.setdefault(line["action"], []).append([line["t"], line["t"] + line["hold"]])
        elif line["what"] == "continued":
            began = self._fault_intervals[line["target"]][-1][0]
            self.freezes.setdefault(line["target"], []).append((began, line["t"]))
        else:
            self._fault_intervals[line["target"]][-1][1] = line["t"]

    def _add_call(self, line: Json) -> None:
        step = line["nonce"], line.get("step", 0)
        if line["what"] == "started":
            self.started.setdefault(line["nonce"], []).append((line["t"], line["agent"]))
        elif line["what"] == "asked":
            self.asked.setdefault(step, []).append((line["t"], line["agent"]))
        else:
            self.paid_at.setdefault(step, line["t"])
            self.paid.setdefault(step, []).append(line["key"])

    def _sort(self) -> None:
        # The agent never works silently, so an answer that it has not confirmed must be absent from its result.
        unconfirmed = (op for op in self.ops if op.error and "may have used the answer" in str(op.end))
        messages_sent = {(op.task, op.note.get("message")): None for op in unconfirmed}
        for op in self.ops:
            task = op.task
            if op.method.startswith("Send"):
                self.first_sent.setdefault(op.note["message"], op.started_at)
            if not task:
                continue
            if op.method == "GetTask" and not op.error:
                self.gets.setdefault(task, []).append(op)
            if op.frames:
                self.streams.setdefault(task, []).append(op)
            if op.first:
                self.scripts[task] = parse(op.note["text"])
            elif op.method.startswith("Send") and (task, op.note["message"]) not in messages_sent:
                messages_sent[task, op.note["message"]] = None
                self.answers.setdefault(task, []).append(op.note["text"])
