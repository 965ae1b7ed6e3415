"""The ASGI application that clients reach instead of the agent.

Four kinds of path: the agent's JSON-RPC endpoint, its card, its HTTP+JSON operations, and what is not A2A, which
passes through untouched. Which is which is read from the agent's card. This file must not know what an operation
does. The failures it prevents: an address that works at the agent and not at the sidecar, and one that leads past
the journal.
"""

from __future__ import annotations

from sidecar.front.agentside import AgentSide
from sidecar.front.answers import Answers
from sidecar.front.asgi import Receive, Scope, Send, header, problem
from sidecar.front.attend import Attendance, while_there
from sidecar.front.bypass import BypassGate
from sidecar.front.card import CardDesk
from sidecar.front.fasta2a import Fasta2aRpc
from sidecar.front.grpc.port import GrpcPort
from sidecar.front.legacy import LegacyRest
from sidecar.front.operations import Operations
from sidecar.front.origins import Origins, is_preflight
from sidecar.front.places import Places
from sidecar.front.rest import Rest
from sidecar.front.rpc import JsonRpc
from sidecar.front.settings import FrontSettings
from sidecar.ports import Observer
from sidecar.serving import Tasks


class Front:
    """The A2A server towards clients.

    Args:
        tasks: the runtime.
        agent: the agent's card, and the way through to it.
        settings: see ``FrontSettings``.
        observer: counts and times.

    Attributes:
        grpc: the port of the third binding, which has to be run beside this application.
    """

    def __init__(self, tasks: Tasks, agent: AgentSide, settings: FrontSettings, observer: Observer) -> None:
        self._agent = agent
        self._operations = Operations(tasks)
        self._attendance = Attendance()
        self._desk = CardDesk(agent, settings)
        self._origins = Origins(agent)
        answers = Answers(self._operations, self._attendance, settings, observer)
        self._bypass = BypassGate(tasks, agent, settings.request_bytes_max)
        fasta2a = Fasta2aRpc(self._operations, answers, observer, self._desk)
        self._rpc = JsonRpc(answers, settings, observer, self._desk, fasta2a)
        self._rest = Rest(answers, settings, observer, self._desk)
        self.grpc = GrpcPort(self._operations, self._attendance, self._desk, settings, observer)
        self._legacy_rest = LegacyRest(answers, settings, observer, self._desk)

    @property
    def problem(self) -> str | None:
        """Why nothing can be asked here, or only by an older card, for readiness; None where all is well."""
        return self._desk.problem or self.grpc.problem

    @property
    def open_responses(self) -> int:
        """Streams and waiting answers at this moment."""
        return len(self._attendance)

    def drain(self) -> None:
        """End every open stream and waiting answer; what they were about goes on."""
        self._attendance.drain()

    async def close(self) -> None:
        """Wait until what clients began has been handed to the runtime."""
        await self._operations.close()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """ASGI."""
        if scope["type"] == "http":
            await self._http(scope, receive, send)
        elif scope["type"] == "lifespan":
            await self._lifespan(receive, send)
        else:
            await send({"type": "websocket.close", "code": 1011, "reason": "not served here"})

    async def _http(self, scope: Scope, receive: Receive, send: Send) -> None:
        places = self._desk.places
        if places is None:
            headers = [(b"retry-after", b"1")]
            await problem(send, 503, "The agent is not known yet", self.problem or "", headers)
            return
        path = scope["path"]
        if not path.startswith("/"):  # "*", which means a server as a whole
            await problem(send, 400, "Bad request target", "a request names a path")
            return
        if header(scope, b"origin") is not None and places.knows(path):
            if is_preflight(scope):
                await self._origins.preflight(places.at_agent(scope), send)
                return
            send = await self._origins.telling(scope, send)
        if self._operations.unjournalled and (path in places.rpc or places.rest.allowed(path)):
            rest = await self._bypass.take(places, scope, receive, send)
            if rest is None:
                return
            receive = rest
        await self._route(places, scope, receive, send)

    async def _route(self, places: Places, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"]
        if path in places.rpc:
            if scope["method"] == "POST":
                await self._rpc(scope, receive, send)
            else:
                await problem(send, 405, "Method not allowed", "JSON-RPC is POST only", [(b"allow", b"POST")])
        elif path in places.card:
            if scope["method"] in ("GET", "HEAD"):
                await self._desk.serve(scope, send)
            else:
                await problem(send, 405, "Method not allowed", "a card is read", [(b"allow", b"GET, HEAD")])
        elif match := places.legacy_rest.find(scope["method"], path):
            await self._legacy_rest(match, scope, receive, send)
        elif match := places.rest.find(scope["method"], path):
            await self._rest(match, scope, receive, send)
        elif places.bypass.fullmatch(path):
            told = "this binding of A2A is not served through the sidecar; see /.well-known/agent-card.json"
            await problem(send, 501, "Not implemented", told)
        elif allowed := places.legacy_rest.allowed(path) or places.rest.allowed(path):
            told = f"this operation of A2A is {' or '.join(allowed)}"
            await problem(send, 405, "Method not allowed", told, [(b"allow", ", ".join(allowed).encode())])
        elif places.disguised(scope):
            told = "this path means an A2A endpoint to some servers: write it as it stands in the agent's card"
            await problem(send, 400, "Ambiguous path", told)
        else:
            asked = places.at_agent(scope)
            await while_there(lambda body: self._agent.forward(asked, body, send), scope, receive)

    async def _lifespan(self, receive: Receive, send: Send) -> None:
        while True:
            message = await receive()
            await send({"type": f"{message['type']}.complete"})
            if message["type"] == "lifespan.shutdown":
                await self.close()
                return
