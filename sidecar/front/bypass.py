"""The way past the journal: a request goes to the agent as it came, and its answer says so.

What the agent would not understand as it came (its client speaks another version, or gRPC) passes as well, in
other words: see ``Operations.whose``. Looked at only while the journal cannot be written and the operator lets
messages through all the same. This file must not know when that is. The failures it prevents: a request that is
taken for another one than the agent will take it for, and an answer that looks journalled and is not.
"""

from __future__ import annotations

from bridge import jsontext
from bridge.a2a.dialect import OPERATIONS
from bridge.a2a.faults import A2AFault
from bridge.a2a.shapes import settle_request
from bridge.errors import MalformedJson
from sidecar.front.agentside import AgentSide
from sidecar.front.asgi import BodyTooLarge, ClientGone, Receive, Scope, Send, problem, read_body
from sidecar.front.passage import Passage, replayed
from sidecar.front.places import Places
from sidecar.serving import Tasks


class BypassGate:
    """Lets requests through.

    Args:
        tasks: says which ones.
        agent: says what it understands.
        passage: the way through.
        bytes_max: of a request.
    """

    def __init__(self, tasks: Tasks, agent: AgentSide, passage: Passage, bytes_max: int) -> None:
        self._tasks, self._agent, self._passage, self._bytes_max = tasks, agent, passage, bytes_max

    async def take(self, places: Places, scope: Scope, receive: Receive, send: Send) -> Receive | None:
        """Answer a request by the agent's own word, if it is one that passes.

        Returns:
            What the request is to be read from by whoever answers it instead; None where it was answered.
        """
        try:
            body = bytes(await read_body(scope, receive, self._bytes_max))
        except ClientGone:
            return None
        except BodyTooLarge:
            await problem(send, 413, "Payload too large", f"a request may have {self._bytes_max} bytes")
            return None
        again = replayed(body, receive)
        named = self._named(places, scope, body)
        if named is None or not await self._tasks.passes(named[0]):
            return again
        await self._passage.forward(places, scope, again, send, call=True)
        return None

    def _named(self, places: Places, scope: Scope, body: bytes) -> tuple[str | None] | None:
        """The task that a request is about (None: a new one); None where it is about no single one, or wrong."""
        try:
            found = jsontext.parse(body) if body else {}
            if type(found) is not dict or places.legacy_rest.find(scope["method"], scope["path"]):
                return None
            if scope["path"] in places.rpc and self._agent.speaks("JSONRPC"):
                operation, params = OPERATIONS.get(str(found.get("method"))), found.get("params")
            elif self._agent.speaks("HTTP+JSON") and (match := places.rest.find(scope["method"], scope["path"])):
                operation, params = match.operation, found | match.variables
            else:
                return None
            if operation is None or type(params) is not dict:
                return None
            settle_request(operation.name, params)
        except (MalformedJson, A2AFault):
            return None
        if operation.kind == "send":
            return (params.get("message", {}).get("taskId") or None,)
        about_one = operation.kind in ("read", "cancel") and params.get("id")
        return (params["id"],) if about_one else None
