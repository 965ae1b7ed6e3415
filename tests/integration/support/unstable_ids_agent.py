"""An agent with unreliable ids: it makes a new task and context for every message, or reuses old ids.

It stores its answers by task id and reports any other id as not found.
"""

from __future__ import annotations

import asyncio

from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, INPUT_REQUIRED, NOT_FOUND, WORKING

GRPC_TOO = [
    {"url": "http://agent.invalid:1/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"},
    {"url": "http://agent.invalid:1/rest", "protocolBinding": "HTTP+JSON", "protocolVersion": "1.0"},
    {"url": "agent.invalid:1", "protocolBinding": "GRPC", "protocolVersion": "1.0"},
]
SENDS = ("SendMessage", "SendStreamingMessage")
SLOW_S = 0.3


class MintingAgent(RawAgent):
    """Says of each message that it has heard it, and asks for more until it hears ``end``.

    A message with ``hold`` in it is worked on until the test lets it go; one with ``slow`` is answered late.

    Args:
        streaming: whether it can stream.
        names: the task ids that it gives out, in order; by default another one for every message.
        goes_on: a message in the context of a task that waits is one to that task.

    Attributes:
        tasks: what it knows, by id.
        held: lets each held task go, by id.
    """

    def __init__(
        self,
        *,
        streaming: bool = True,
        names: list[str] | None = None,
        goes_on: bool = False,
    ) -> None:
        super().__init__(self._answer, streaming=streaming, lists=True, supportedInterfaces=GRPC_TOO)
        self.tasks: dict[str, Json] = {}
        self.held: dict[str, asyncio.Event] = {}
        self._names = list(names or ())
        self._turns, self._goes_on = 0, goes_on
        self._at_work: list[asyncio.Future[None]] = []

    def asked(self, *methods: str) -> list[Json]:
        """The parameters of all requests of these kinds, in order."""
        return [each.rpc["params"] for each in self.requests if each.rpc["method"] in methods]

    def hang_up(self) -> None:
        """Break every connection, as a process that dies does."""
        for each in self.requests:
            each.reset()

    async def _answer(self, exchange: Exchange) -> None:
        method, params = exchange.rpc["method"], exchange.rpc["params"]
        if method in SENDS:
            await self._take(exchange, params["message"], streamed=method == SENDS[1])
            return
        task = self.tasks.get(params["id"])
        if task is None:
            await exchange.answer(exchange.frame(error=NOT_FOUND))
        elif method == "SubscribeToTask":
            await exchange.head()
            await exchange.event({"task": task})
            await self._rest(exchange, task)
        else:
            if method == "CancelTask":
                task["status"] = {"state": CANCELED}
                self.held[task["id"]].set()
            await exchange.answer(exchange.frame(task))

    async def _take(self, exchange: Exchange, message: Json, *, streamed: bool) -> None:
        self._turns += 1
        text = message["parts"][0]["text"]
        task = self._waiting(message.get("contextId")) or {
            "id": self._names.pop(0) if self._names else f"minted-task-{self._turns}",
            "contextId": f"minted-context-{self._turns}", "history": [], "artifacts": [],
        }  # fmt: skip
        name, task["status"] = task["id"], {"state": WORKING}
        task["history"].append(message)
        task["artifacts"].append({"artifactId": f"a{self._turns}", "parts": [{"text": f"heard {text}"}]})
        self.tasks[name], self.held[name] = task, asyncio.Event()
        self._at_work.append(asyncio.ensure_future(self._work(task, text)))  # the caller may disconnect
        if "slow" in text:
            await asyncio.sleep(SLOW_S)
        if streamed:
            await exchange.head()
            await exchange.event({"task": task})
            await self._rest(exchange, task)
        else:
            if b"returnImmediately" not in exchange.body:
                await self._at_work[-1]
            await exchange.answer(exchange.frame({"task": task}))

    def _waiting(self, context: str | None) -> Json | None:
        wait = (each for each in self.tasks.values() if each["status"]["state"] == INPUT_REQUIRED)
        return next((each for each in wait if each["contextId"] == context), None) if self._goes_on else None

    async def _work(self, task: Json, text: str) -> None:
        if "hold" in text:
            await self.held[task["id"]].wait()
        else:
            self.held[task["id"]].set()
        if task["status"]["state"] == WORKING:
            task["status"] = {
                "state": COMPLETED if "end" in text else INPUT_REQUIRED,
                "message": _agent_message(text),
            }

    async def _rest(self, exchange: Exchange, task: Json) -> None:
        await self.held[task["id"]].wait()
        await asyncio.sleep(0)
        names = {"taskId": task["id"], "contextId": task["contextId"]}
        await exchange.event({"statusUpdate": {**names, "status": task["status"]}})
        await exchange.end()


def _agent_message(text: str) -> Json:
    return {"messageId": f"about {text}", "role": "ROLE_AGENT", "parts": [{"text": f"so much for {text}"}]}
