"""Proxying of A2A requests straight to the agent while the journal is bypassed.

This applies only while the journal cannot be written and the operator allows a bypass. The response is marked as
unjournalled. A request that the agent would not understand unchanged, because of its version or binding, is
translated instead: see ``Operations.whose``.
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
    """Proxies the requests that bypass the journal.

    Args:
        tasks: decides which requests bypass it.
        agent: reports the bindings that the agent supports.
        passage: the proxy.
        bytes_max: the size limit of a request.
    """

    def __init__(self, tasks: Tasks, agent: AgentSide, passage: Passage, bytes_max: int) -> None:
        self._tasks, self._agent, self._passage, self._bytes_max = tasks, agent, passage, bytes_max

    async def take(self, places: Places, scope: Scope, receive: Receive, send: Send) -> Receive | None:
        """Proxies a request to the agent if it bypasses the journal.

        Returns:
            None if the request was handled; otherwise an ASGI receive that replays its body for the normal path.
        """
        try:
            body = bytes(await read_body(scope, receive, self._bytes_max))
        except ClientGone:
            return None
        except BodyTooLarge:
            await problem(send, 413, "Payload too large", f"a request may have at most {self._bytes_max} bytes")
            return None
        again = replayed(body, receive)
        named = self._named(places, scope, body)
        if named is None or not await self._tasks.passes(named[0]):
            return again
        await self._passage.forward(places, scope, again, send, call=True)
        return None

    def _named(self, places: Places, scope: Scope, body: bytes) -> tuple[str | None] | None:
        """Returns ``(task id,)``, or ``(None,)`` for a new task; None if the request cannot be proxied."""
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
