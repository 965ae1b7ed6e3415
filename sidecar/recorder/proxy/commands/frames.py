"""The frames on a command's connection to the sidecar's Unix socket.

A frame is a line with a letter and a JSON object, and then ``size`` bytes.

| The sidecar | The stand-in, or its runner |
|---|---|
| | ``c``: the command |
| ``p``: it is no step, so become it; ``e``: a refusal | |
| ``i``: read as much input as the recording has | ``i``: its digest |
| ``w``: the agent will signal it; ``s``: early output of its recording | |
| ``a``: the recorded result and output | ``k``: received; the sidecar answers ``d`` |
| ``g``: run it | ``o``: output; ``t``: input is open or closed; ``n``: the agent has signalled it |
| ``y``: go on, and perhaps ask ``again`` | after ``u``: it is about to use something |
| ``d``: committed | after ``r``: its end. Then ``l``: late output; or ``m``: a muted run is over |

The connection ends with the command's last process.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from bridge.calls.services.coding_agents import is_coding_agent
from sidecar.base.records import Json
from sidecar.recorder.proxy.envelope import Streams


class Frame(NamedTuple):
    """One frame. Its letter is "" at the connection's end."""

    kind: str
    members: Json
    payload: bytes = b""


class Start(NamedTuple):
    """The frame ``c``.

    Attributes:
        pid: the stand-in's.
        token: the value of ``DHP-Run`` for the code that starts it, if a hook knows that.
        fresh, changed, input_file: see ``bridge.steps.kinds.command``.
        real_program: the file that the first argument leads to. The sidecar adds it.
        temporary: the directories in which it may make temporary files. The sidecar adds them.
    """

    pid: int
    arguments: Sequence[str]
    directory: str
    env: Mapping[str, str]
    input_file: str
    token: str = ""
    fresh: str = ""
    changed: str = ""
    real_program: str = ""
    temporary: Collection[str] = ()

    @classmethod
    def of(cls, members: Json) -> Start:
        """Returns the start that a frame describes."""
        return cls(**{name: each for name, each in members.items() if name in cls._fields})

    @property
    def resolved_arguments(self) -> Sequence[str]:
        """Returns the arguments, with the program's real path unless its name is that of a coding agent."""
        return self.arguments if is_coding_agent(self.arguments) else [self.real_program, *self.arguments[1:]]


class Frames:
    """One connection."""

    def __init__(self, streams: Streams) -> None:
        self._reader, self._writer = streams

    async def receive(self) -> Frame:
        """Returns the next frame."""
        line = bytearray()
        try:
            while not line.endswith(b"\n"):
                try:
                    line += await self._reader.readuntil()
                except asyncio.LimitOverrunError as error:
                    line += await self._reader.readexactly(error.consumed)
            members = json.loads(line[1:])
            return Frame(line[:1].decode(), members, await self._reader.readexactly(members["size"]))
        except (OSError, EOFError):
            return Frame("", {})

    def send(self, kind: str, payload: bytes = b"", /, **members: object) -> None:
        """Sends a frame, unless the connection has ended."""
        if not self._writer.is_closing():
            self._writer.write(f"{kind}{json.dumps({**members, 'size': len(payload)})}\n".encode() + payload)
