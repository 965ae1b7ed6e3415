"""The output that a model sees while its command goes on, such as a server's first lines.

A command's result is replayed in the order of the outcomes. The model calls before it need that output earlier.
"""

from __future__ import annotations

from bridge.calls.stored.commands import Result
from bridge.steps.orders import quoted_length
from sidecar.proxy.commands.frames import Frames
from sidecar.recording.commands import RunCommands


class Progress:
    """That of one command.

    Attributes:
        marks: ``Result.progress`` of a live command.
        shown: how many bytes of a recording the stand-in has been given.
    """

    def __init__(self, frames: Frames) -> None:
        self._frames, self.marks, self.shown = frames, list[list[int]](), 0

    def note_prompt(self, output: bytearray, prompt: object, answer: int) -> None:
        """Notes how much of a live command's output is in the prompt that follows an answer."""
        seen = self.marks[-1][1] if self.marks else 0
        if (more := quoted_length(bytes(output[seen:]), prompt)) or not self.marks:
            self.marks.append([answer, seen + more])

    async def play(self, commands: RunCommands, result: Result, output: bytes) -> None:
        """Gives the stand-in each part of a recording once the agent has the answer that preceded it."""
        if result.signalled:
            self._frames.send("w")
        for answer, size in result.progress:
            await commands.answer_given(answer)
            end = 0
            for descriptor, length in result.chunks:
                end = min(end + length, size)
                if end > self.shown:
                    self._frames.send("s", output[self.shown : end], descriptor=descriptor)
                    self.shown = end
