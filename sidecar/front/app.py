"""The ASGI application that clients reach instead of the agent.

Four kinds of path: the agent's JSON-RPC endpoint, its card, its HTTP+JSON operations, and what is not A2A, which
passes through to it. Which is which is read from the agent's card. This file must not know what an operation
does. The failures it prevents: an address that works at the agent and not at the sidecar, and one that leads past
the journal.
"""

from __future__ import annotations

from sidecar.front.agentside import AgentSide
from sidecar.front.answers import Answers
from sidecar.front.asgi import Receive, Scope, Send, header, problem
from sidecar.front.attend import Attendance
from sidecar.front.bypass import BypassGate
from sidecar.front.card import CardDesk
from sidecar.front.fasta2a import Fasta2aRpc
from sidecar.front.grpc.port import GrpcPort
from sidecar.front.legacy import LegacyRest
from sidecar.front.operations import Operations
from sidecar.front.origins import Origins, is_preflight
from sidecar.front.passage import Passage, replayed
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
        fasta2a = Fasta2aRpc(self._operations, answers, observer, self._desk)
        self._rpc = JsonRpc(answers, settings, observer, self._desk, fasta2a)
        self._passage = Passage(agent, self._desk)
        self._bypass = BypassGate(tasks, agent, self._passage, settings.request_bytes_max)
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
        query, method = scope["query_string"], scope["method"]
        if method == "POST" and (binding := places.undeclared(path)):
            await self._desk.verify(binding, scope)
            places = self._desk.places or places
        if query and path not in places.card and places.names_another(path, query.decode("latin-1")):
            await self._passage.forward(places, scope, receive, send, call=places.means(method, path))
        elif places.means(method, path):
            await self._serve(places, scope, receive, send)
        elif is_preflight(scope) and header(scope, b"origin") is not None and places.knows(path):
            await self._origins.preflight(places.at_agent(scope), send)
        elif places.disguised(scope):
            told = "this path means an A2A endpoint to some servers: write it as it stands in the agent's card"
            await problem(send, 400, "Ambiguous path", told)
        else:
            call = method == "POST" and places.bypass.fullmatch(path) is not None
            await self._passage.forward(places, scope, receive, send, call=call)

    async def _serve(self, places: Places, scope: Scope, receive: Receive, plain: Send) -> None:
        """Answer a request that is A2A by its method and path."""
        path, method, send = scope["path"], scope["method"], plain
        for_card = method in ("GET", "HEAD") and path in places.card
        if header(scope, b"origin") is not None:
            at = places.at_agent(scope)
            place = self._agent.source.path if for_card else places.base_of(path)
            send = await self._origins.telling(at, plain, place, card=for_card)
        if for_card:
            await self._passage.card(places, scope, receive, send)
            return
        if self._operations.unjournalled:
            rest = await self._bypass.take(places, scope, receive, send)
            if rest is None:
                return
            receive = rest
        if method == "POST" and path in places.rpc:
            if (body := await self._rpc(scope, receive, send)) is not None:
                await self._passage.forward(places, scope, replayed(body, receive), plain, call=True)
        elif match := places.legacy_rest.find(method, path):
            await self._legacy_rest(match, scope, receive, send)
        elif match := places.rest.find(method, path):
            await self._rest(match, scope, receive, send)

    async def _lifespan(self, receive: Receive, send: Send) -> None:
        while True:
            message = await receive()
            await send({"type": f"{message['type']}.complete"})
            if message["type"] == "lifespan.shutdown":
                await self.close()
                return
