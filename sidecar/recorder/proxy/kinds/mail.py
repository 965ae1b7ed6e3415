"""Mail: the performer of each message, which the agent's own mail library sends.

The hook connects with ``GET /.dhp/mail``. The frames are those of ``functions``, with these additions:

- The call names its ``server``.
- After ``GO``, the agent sends ``HANDING_OVER`` and awaits ``COMMITTED`` before it hands the message over. So an
  agent that fails or dies without that frame has sent nothing.
- An outcome has ``refused`` if the server has rejected the message after that.
"""

from __future__ import annotations

import json

from bridge.calls.identity.keys import CallRules
from bridge.steps.kinds import mail
from sidecar.base.records import Json
from sidecar.recorder.proxy.envelope import Streams
from sidecar.recorder.proxy.kinds.functions import OUTCOME, FromAgent, FunctionCall, ToAgent
from sidecar.recorder.proxy.local import Answer
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import StepRequest


class MailCall(FunctionCall):
    """One message, or one failed handshake."""

    REPLAYS_VETOES = True

    def __init__(self, recorder: Recorder, token: str, streams: Streams, rules: CallRules) -> None:
        super().__init__(recorder, token, streams)
        self._rules = rules

    def _request(self, asked: Json) -> StepRequest:
        call = mail.identify(asked["server"], asked, self._rules, self._recorder.parser.context())
        request = self.request(call, self._token, asked["body"].encode(), self._hung_up)
        return request._replace(path=f"/{asked['name']}")

    async def run_in_agent(self) -> Answer:
        frame, was_handed_over, self._has_run = b"", False, True
        if self._frames.empty():  # otherwise the caller is gone
            self._write(ToAgent.GO, b"true")
            while (frame := await self._frames.get())[:1] == FromAgent.HANDING_OVER:
                was_handed_over = True
                self._write(ToAgent.COMMITTED)
        has_outcome = frame[:1] == FromAgent.OUTCOME
        body = frame[1:] if has_outcome else b"{}"
        status = mail.status_of(json.loads(body), was_handed_over=was_handed_over)
        return Answer(body, OUTCOME, status, "" if has_outcome else "the agent gave no outcome")
