"""The stored answer of a command: a line of JSON with the members of ``Result``, its output, and its files."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from bridge.calls.stored.ledger import content_of

_KILLED_FROM_OUTSIDE: Final = frozenset(each for number in (1, 2, 9, 15) for each in (-number, 128 + number))


class Result(NamedTuple):
    """How a command has ended.

    Attributes:
        status: the command's exit status, or the negated number of the signal that ended it.
        chunks: the descriptor and the size of each piece of its output.
        input: the ``bytes`` that it was given through a pipe, their ``digest``, and whether that ``is_closed``.
        signalled: if the agent has signalled it, how many chunks came before, and how long a replay waits.
        files: the small temporary files that it has left, each with its path, its mode and its size. A number in
            place of the path is a position among those that the agent has added to the command.
        left: other paths that no snapshot has, each with its time in nanoseconds, or 0 if it has removed it.
        has_more: it has written more paths than are listed.
        is_running: it has left processes.
        servers: the earlier commands whose processes it has used. 0 stands for one of another run.
        is_outside: it has used more than its directory and temporary files, or may have.
        host: if it was not observed, the machine that has whatever it has left.
        saved: a snapshot has its changes to the workspace.
        progress: for the model calls while it ran, the call before each, and how much output the model had seen.
    """

    status: int = 0
    chunks: Sequence[Sequence[int]] = ()
    input: Mapping[str, Any] = {}
    signalled: Sequence[int] = ()
    files: Sequence[Sequence[Any]] = ()
    left: Sequence[Sequence[Any]] = ()
    has_more: bool = False
    is_running: bool = False
    servers: Sequence[int] = ()
    is_outside: bool = False
    host: str = ""
    saved: bool = False
    progress: Sequence[Sequence[int]] = ()

    @classmethod
    def parse(cls, body: bytes) -> tuple[Result, bytes, bytes]:
        """Returns the result in an answer, its output, and the content of its files."""
        head, _, rest = body.partition(b"\n")
        result = cls(**{name: each for name, each in json.loads(head).items() if name in cls._fields})
        size = sum(each[1] for each in result.chunks)
        return result, rest[:size], rest[size:]

    def body(self, content: bytes) -> bytes:
        """Returns the answer, given the output and the content of the files."""
        members = {name: each for name, each in self._asdict().items() if each}
        return b"%b\n%b" % (json.dumps(members, separators=(",", ":")).encode(), content)

    @property
    def has_left_nothing(self) -> bool:
        """Whether the command is known to have changed no file, apart from those that the agent adds to it."""
        has_files = self.saved or self.left or any(isinstance(each[0], str) for each in self.files)
        return not (has_files or self.has_more or self.is_running or self.is_outside)

    @property
    def may_be_interrupted(self) -> bool:
        """Whether the command may have been killed together with its agent, so that this is no result."""
        return bool(self.signalled) or self.status in _KILLED_FROM_OUTSIDE


def result_in(answer: Mapping[str, Any]) -> tuple[Result, bytes, bytes] | None:
    """Returns ``Result.parse`` of an entry, or None if its body is encrypted or not stored."""
    return None if {"text", "base64"}.isdisjoint(answer) else Result.parse(content_of(answer))


def ending(status: int) -> str:
    """Returns a status in words."""
    return f"exit {status}" if status >= 0 else f"signal {-status}"
