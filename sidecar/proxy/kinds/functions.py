"""``@recorded`` functions: gives the recorder their calls, with the agent's own process as the upstream.

The hook connects with ``GET /.dhp/function`` for each call. A frame is a line: a letter, and a JSON value.

| The agent | The sidecar |
|---|---|
| ``c``: the call | ``g``: run it under this token; ``a``: its recorded outcome; ``e``: a refusal |
| after ``g``, ``r``: its outcome; ``o``: why that cannot be stored; ``i``: it was interrupted | ``d``: committed |
| after ``a``, ``k``: received; ``u``: it cannot be rebuilt | after ``u``, as after ``c`` |
| ``n``: the caller gave up before the function began | |

A replay does not run the function, so the calls that it makes itself are not recorded: their recordings would stay
unused, and could answer a later call. They are known by the token, which counts only while the function runs.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus

from bridge.calls.identity.attribution import RUN_HEADER
from bridge.calls.identity.keys import FUNCTIONS
from bridge.steps.kinds import function
from sidecar.proxy.envelope import Streams
from sidecar.proxy.kinds.stdio import read_lines
from sidecar.proxy.messages import (
    OMITTED_HEADER,
    AnswerUnusable,
    Recorder,
    Request,
    Response,
    UpstreamFailed,
    single_chunk,
)
from sidecar.records import Json
from sidecar.resources import memory
from sidecar.util.background import spawn

_OUTCOME = "application/vnd.dhp.outcome+json"
"""Tells a function's own outcome from the plain JSON that an operator has given for it."""
_NO_OUTCOME = {"code": "not_recorded", "message": "the call has failed, and its outcome is not recorded"}


def outcome_response(status: int, body: bytes, omitted: str) -> Response:
    """Returns the answer that holds an outcome. ``omitted`` is the reason why it cannot be replayed, or ""."""
    headers = [("content-type", _OUTCOME), ("content-length", str(len(body)))]
    return Response(status, headers + ([(OMITTED_HEADER, omitted)] if omitted else []), single_chunk(body))


class FunctionCall:
    """One call of a function, on its own connection. ``parent`` is as in ``Request``."""

    def __init__(self, recorder: Recorder, token: str, streams: Streams, parent: int = 0) -> None:
        self._recorder, self._token, self._parent = recorder, token, parent
        self._reader, self._writer = streams
        self._frames: asyncio.Queue[bytes] = asyncio.Queue()
        self._has_run, self._hung_up = False, asyncio.Event()

    async def serve(self) -> None:
        """Answers the call. It returns when the outcome is committed, however long the function takes."""
        reading = spawn(self._read())
        try:
            if (frame := await self._frames.get())[:1] == b"c":
                await memory.reserve(memory.json_cost(frame, memory.ANSWER_COPIES))
                with suppress(UpstreamFailed, ConnectionError):
                    await self._recorder.handle(self._request(frame[1:]), self._send, self._reply)
        finally:
            reading.cancel()

    async def _read(self) -> None:
        with suppress(OSError):
            async for frame in read_lines(self._reader):
                self._frames.put_nowait(frame)
        self._frames.put_nowait(b"")
        if not self._has_run:
            self._hung_up.set()

    def _write(self, kind: bytes, value: bytes = b"null") -> None:
        if not self._writer.is_closing():
            self._writer.write(kind + value + b"\n")

    def _request(self, line: bytes) -> Request:
        call = json.loads(line)
        request = self._plain_request(call)
        name, repeatable = call["name"], call["repeatable"]
        return replace(
            request, identify=partial(function.identify, name, request.body, call["fresh"], repeatable=repeatable)
        )

    def _plain_request(self, call: Json) -> Request:
        headers, body = [(RUN_HEADER, self._token)] if self._token else [], call["body"].encode()
        return Request(
            FUNCTIONS, "POST", "/", "python://function/", headers, body, self._hung_up, parent=self._parent
        )

    @asynccontextmanager
    async def _send(self, _request: Request) -> AsyncIterator[Response]:
        """Lets the function run, and yields its outcome (``messages.Send``)."""
        if not self._frames.empty():
            raise UpstreamFailed("the function's caller is gone", sent=False)
        token, self._has_run = f"fn{secrets.token_hex(16)}", True
        running = self._recorder.functions
        running[token] = running.get(self._token, self._token)
        try:
            self._write(b"g", json.dumps(token).encode())
            frame = await self._frames.get()
        finally:
            del running[token]
        kind, body = frame[:1], frame[1:]
        if (
            kind == b"i"
        ):  # as after a hang-up, the effect may have happened, and the agent decides whether to retry
            raise ConnectionResetError("the function was interrupted")
        if kind not in (b"r", b"o"):
            raise UpstreamFailed("the function's process gave no outcome", sent=kind != b"n")
        yield outcome_response(HTTPStatus.OK, body, json.loads(body) if kind == b"o" else "")

    async def _reply(self, response: Response) -> None:
        body = b"".join([chunk async for chunk in response.body])  # its end waits for the commit
        is_own = ("content-type", _OUTCOME) in response.headers
        if self._has_run:
            self._write(b"d")
        elif response.status != HTTPStatus.OK and not is_own:
            self._write(b"e", json.dumps(json.loads(body).get("error", _NO_OUTCOME)).encode())
        else:
            self._write(b"a", body if is_own else b'{"given":%b}' % body)
            kind = (await self._frames.get())[:1]
            if kind == b"u":
                raise AnswerUnusable
            if kind != b"k":
                raise ConnectionResetError("the function's caller is gone")
