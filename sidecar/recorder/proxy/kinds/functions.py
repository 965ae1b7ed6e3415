"""``@recorded`` functions: the performer of their calls.

The hook connects with ``GET /.dhp/function`` for each call. A frame is a line: its kind, and a JSON value.

A replay does not run the function, so the calls that it makes itself are not recorded: their recordings would stay
unused, and could answer a later call. They are known by the token, which counts only while the function runs.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from contextlib import suppress
from dataclasses import replace
from enum import Enum
from http import HTTPStatus

from bridge.steps.kinds import function
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util.background import spawn
from sidecar.recorder.proxy.envelope import Streams
from sidecar.recorder.proxy.kinds.stdio import read_lines
from sidecar.recorder.proxy.local import Answer, LocalPerformer
from sidecar.recorder.proxy.messages import (
    UpstreamFailed,
)
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import AnswerUnusable, StepRequest
from sidecar.recorder.recording.journal import CallRefused

OUTCOME = "application/vnd.dhp.outcome+json"
"""Tells a function's own outcome from the plain JSON that an operator has given for it."""
_NO_OUTCOME = {"code": "not_recorded", "message": "the call has failed, and its outcome is not recorded"}


class FromAgent(bytes, Enum):
    """The kind of a frame from the hook."""

    CALL = b"c"
    GAVE_UP = b"n"  # before the function began
    # After ``GO``:
    OUTCOME = b"r"
    UNSTORABLE = b"o"  # why the outcome cannot be stored
    INTERRUPTED = b"i"
    HANDING_OVER = b"h"  # see ``mail``
    # After ``RECORDED``:
    RECEIVED = b"k"
    UNUSABLE = b"u"  # the outcome cannot be rebuilt; the sidecar answers as after ``CALL``


class ToAgent(bytes, Enum):
    """The kind of a frame for the hook."""

    COMMITTED = b"d"
    # After ``CALL``:
    GO = b"g"  # run the function under this token
    RECORDED = b"a"  # the function's recorded outcome
    REFUSAL = b"e"
    # Only for ``redis``:
    UNRECORDED = b"p"  # send the commands unrecorded
    TOKENS = b"m"  # the channel streams a model's tokens: publish this message and the run's later ones directly
    EXECUTE = b"x"  # send the sidecar's own commands on the same connection, and report their ``OUTCOME``


class FunctionCall(LocalPerformer):
    """The call of a function, on its own connection. ``parent`` is as in ``Call``.

    Attributes:
        IS_LASTING: the connection then serves the process's next call.
    """

    IS_LASTING = False

    def __init__(self, recorder: Recorder, token: str, streams: Streams, parent: int = 0) -> None:
        self._recorder, self._token, self._parent = recorder, token, parent
        self._reader, self._writer = streams
        self._frames: asyncio.Queue[bytes] = asyncio.Queue()
        self._has_run, self._hung_up = False, asyncio.Event()

    async def serve(self) -> None:
        """Answers the call. It returns when the outcome is committed, however long the function takes."""
        reading = spawn(self._read())
        try:
            with suppress(UpstreamFailed, ConnectionError):
                while (frame := await self._frames.get())[:1] in (FromAgent.CALL, FromAgent.RECEIVED):
                    if frame[:1] == FromAgent.CALL:
                        await memory.reserve(memory.json_cost(frame, memory.ANSWER_COPIES))
                        await self._answer(json.loads(frame[1:]))
                        memory.current().release()
                    if not self.IS_LASTING or (reading.done() and self._frames.empty()):
                        return
                    self._has_run = False
                    if reading.done():
                        self._hung_up.set()
        finally:
            reading.cancel()

    async def _answer(self, asked: Json) -> None:
        await self._recorder.answer(self._request(asked))

    async def _read(self) -> None:
        with suppress(OSError):
            async for frame in read_lines(self._reader):
                self._frames.put_nowait(frame)
        self._frames.put_nowait(b"")
        if not self._has_run:
            self._hung_up.set()

    def _write(self, kind: ToAgent, value: bytes = b"null") -> None:
        if not self._writer.is_closing():
            self._writer.write(kind + value + b"\n")

    def _request(self, asked: Json) -> StepRequest:
        arguments, context = asked["body"].encode(), self._recorder.parser.context()
        call = function.identify(asked["name"], arguments, asked["fresh"], context, repeatable=asked["repeatable"])
        return self.request(replace(call, parent=self._parent), self._token, arguments, self._hung_up)

    async def run_in_agent(self) -> Answer:
        if not self._frames.empty():
            raise UpstreamFailed("the function's caller is gone", sent=False)
        token, self._has_run = f"fn{secrets.token_hex(16)}", True
        running = self._recorder.attribution.functions
        running[token] = running.get(self._token, self._token)
        try:
            self._write(ToAgent.GO, json.dumps(token).encode())
            frame = await self._frames.get()
        finally:
            del running[token]
        kind, body = frame[:1], frame[1:]
        if kind == FromAgent.INTERRUPTED:
            raise ConnectionResetError("the function was interrupted")
        if kind not in (FromAgent.OUTCOME, FromAgent.UNSTORABLE):
            raise UpstreamFailed("the function's process gave no outcome", sent=kind != FromAgent.GAVE_UP)
        return Answer(body, OUTCOME, omitted=json.loads(body) if kind == FromAgent.UNSTORABLE else "")

    async def confirm(self) -> None:
        self._write(ToAgent.COMMITTED)

    async def replay_answer(self, answer: Answer) -> None:
        is_own = answer.content_type == OUTCOME
        if not is_own and answer.status != HTTPStatus.OK:
            self._write(ToAgent.REFUSAL, json.dumps(_NO_OUTCOME).encode())
            return
        self._write(ToAgent.RECORDED, answer.content if is_own else b'{"given":%b}' % answer.content)
        kind = (await self._frames.get())[:1]
        if kind == FromAgent.UNUSABLE:
            raise AnswerUnusable
        if kind != FromAgent.RECEIVED:
            raise ConnectionResetError("the function's caller is gone")

    async def refuse(self, refusal: CallRefused) -> None:
        """See ``Performer.refuse``. A function that has run keeps its own outcome."""
        if self._has_run:
            await self.confirm()
        else:
            self._write(ToAgent.REFUSAL, json.dumps(refusal.error).encode())
