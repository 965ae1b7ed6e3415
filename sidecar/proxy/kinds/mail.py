"""Mail: gives the recorder each message, with the agent's own mail library as the upstream.

The hook connects with ``GET /.dhp/mail``. The frames are those of ``functions``, with these additions:

- The call names its ``server``.
- After ``g``, the agent sends ``h`` and awaits ``d`` before it hands the message over. So an agent that fails or
  dies without ``h`` has sent nothing.
- An outcome has ``refused`` if the server has rejected the message after that.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

from bridge.calls.identity.keys import CallRules
from bridge.steps.kinds import mail
from sidecar.proxy.envelope import Streams
from sidecar.proxy.kinds.functions import FunctionCall, outcome_response
from sidecar.proxy.messages import Recorder, Request, Response


class MailCall(FunctionCall):
    """One message, or one failed handshake."""

    def __init__(self, recorder: Recorder, token: str, streams: Streams, rules: CallRules) -> None:
        super().__init__(recorder, token, streams)
        self._rules = rules

    def _request(self, line: bytes) -> Request:
        call = json.loads(line)
        target = call["server"]
        identify = partial(mail.identify, target, call, self._rules)
        return replace(
            self._plain_request(call), target=target, path=f"/{call['name']}", url=f"smtp://{target}/",
            identify=identify,
        )  # fmt: skip

    @asynccontextmanager
    async def _send(self, _request: Request) -> AsyncIterator[Response]:
        frame, was_handed_over, self._has_run = b"", False, True
        if self._frames.empty():  # otherwise the caller is gone
            self._write(b"g", b"true")
            while (frame := await self._frames.get())[:1] == b"h":
                was_handed_over = True
                self._write(b"d")
        has_outcome = frame[:1] == b"r"
        body = frame[1:] if has_outcome else b"{}"
        status = mail.status_of(json.loads(body), was_handed_over=was_handed_over)
        yield outcome_response(status, body, "" if has_outcome else "the agent gave no outcome")
