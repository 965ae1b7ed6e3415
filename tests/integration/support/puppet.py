"""An agent whose runs the test acts out, and a fake upstream for them to call through the recording proxy."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from http.cookiejar import DefaultCookiePolicy

import httpx

from sidecar.testing.processes import free_port
from tests.integration.support import commands
from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, NOT_FOUND, WORKING, status
from tests.integration.support.stage import Stage

DROPPED = 502
"""The status that ``Run.call`` reports for a connection that is closed without an answer."""


@dataclass(eq=False)
class Run:
    """One run at the puppet. Its calls carry its ``traceparent`` unless they are given other headers."""

    puppet: Puppet
    headers: dict[str, str]
    id: str = field(default_factory=lambda: str(uuid.uuid4()))
    state: str = WORKING
    streams: list[Exchange] = field(default_factory=list)

    @property
    def task(self) -> Json:
        return {"id": self.id, "contextId": "c" + self.id, "status": {"state": self.state}}

    async def call(self, path, body=None, *, method="POST", headers=None) -> httpx.Response:
        version, trace, _, flags = self.headers["traceparent"].split("-")
        child = {"traceparent": f"{version}-{trace}-{uuid.uuid4().hex[:16]}-{flags}"}
        sent = child if headers is None else headers
        try:
            return await self.puppet.web.request(method, self.puppet.proxy + path, json=body, headers=sent)
        except httpx.ReadError:  # the target has reset the connection
            return httpx.Response(DROPPED)
        except httpx.RemoteProtocolError as error:
            if "without sending a response" not in str(error):
                raise
            return httpx.Response(DROPPED)

    async def ask(self, prompt, *, headers=None, **more) -> httpx.Response:
        body = {"model": "m", "messages": [{"role": "user", "content": prompt}], **more}
        return await self.call("/llm/chat/completions", body, headers=headers)

    async def finish(self, state=COMPLETED) -> None:
        self.state = state
        event = status(state, "said", taskId=self.id, contextId="c" + self.id)
        await self.streams[-1].event(event)
        await self.streams[-1].end()
        self.streams[-1].writer.close()

    def crash(self) -> None:
        """Loses the run, as a restart of the agent does."""
        del self.puppet.runs[self.id]
        self.streams[-1].reset()


class Puppet:
    """The agent's script. It says that it cancels a run, but the test may go on with that run's calls."""

    server: RawAgent

    def __init__(self, web: httpx.AsyncClient) -> None:
        self.web, self.port = web, free_port()
        self.proxy = f"http://127.0.0.1:{self.port}"
        self.runs: dict[str, Run] = {}
        self.continues: Run | None = None  # takes the messages that name no task
        self._begun: asyncio.Queue[Run] = asyncio.Queue()

    async def next_run(self) -> Run:
        """Returns the run that gets the next message."""
        return await asyncio.wait_for(self._begun.get(), 20)

    async def __call__(self, exchange: Exchange) -> None:
        method, params = exchange.rpc["method"], exchange.rpc["params"]
        named = params.get("id") or params.get("message", {}).get("taskId")
        run = self.runs.get(named) if named else self.continues or Run(self, exchange.headers)
        if run is None:
            await exchange.answer(exchange.frame(error=NOT_FOUND))
        elif method in ("GetTask", "CancelTask"):
            run.state = CANCELED if method == "CancelTask" else run.state
            await exchange.answer(exchange.frame(run.task))
        else:
            self.runs[run.id] = run
            run.streams.append(exchange)
            if "message" in params:
                run.state, run.headers = WORKING, exchange.headers
            await exchange.head()
            await exchange.event({"task": run.task})
            if "message" in params:
                self._begun.put_nowait(run)
            await asyncio.Event().wait()


class Upstream:
    """Answers every request differently. A request's ``do`` lists what happens to its first tries.

    Attributes:
        go: lets the answers go on that ``hang``.
    """

    def __init__(self) -> None:
        self.calls: list[Exchange] = []
        self.go = asyncio.Event()

    def idempotency_keys(self) -> list[str]:
        return [each.headers["idempotency-key"] for each in self.calls if "idempotency-key" in each.headers]

    async def __call__(self, exchange: Exchange) -> None:
        body = exchange.rpc if exchange.body else {}
        tries = sum((each.path, each.body) == (exchange.path, exchange.body) for each in self.calls)
        self.calls.append(exchange)
        do, text = [*body.get("do", ())[tries:], ""][0], f"answer-{uuid.uuid4()}"
        if do == "hang":
            await self.go.wait()
        if do == "drop":
            exchange.reset()
        elif isinstance(do, int):
            await exchange.answer(b"{}", do)
        elif body.get("stream"):
            await self._stream(exchange, text, cut=do == "cut")
        elif body.get("jsonrpc"):
            await exchange.answer(exchange.frame({"content": [{"type": "text", "text": text}]}))
        else:
            is_of_model = not body.keys().isdisjoint(("model", "messages", "contents"))
            usage = {"prompt_tokens": 7, "completion_tokens": 3} if is_of_model else None
            answer = {"text": text, "usage": usage, "echo": exchange.headers.get("authorization")}
            await exchange.head(200, "application/json", Set_Cookie="session=cookie-from-the-shop")
            await exchange.chunk(json.dumps(answer | body.get("reply", {})).encode())
            await exchange.end()

    async def _stream(self, exchange: Exchange, text: str, *, cut: bool) -> None:
        await exchange.head()
        await exchange.chunk(b'data: {"choices":[{"delta":{"content":"%b"}}]}\n\n' % text.encode())
        if not cut:
            await exchange.chunk(b'data: {"choices":[{"finish_reason":"stop"}]}\n\ndata: [DONE]\n\n')
        await exchange.end()


@asynccontextmanager
async def puppet_behind_sidecar(stage: Stage, upstream: str, **options) -> AsyncIterator[tuple]:
    """Yields a puppet and its sidecar, which records the routes ``llm``, ``shop``, ``keyed`` and ``search``."""
    async with (
        httpx.AsyncClient(timeout=20, trust_env=False) as web,
        RawAgent(puppet := Puppet(web), lists=True) as agent,
    ):
        puppet.server = agent
        # This client outlives runs and tests, so a cookie would make each depend on those before it.
        web.cookies.jar.set_policy(DefaultCookiePolicy(allowed_domains=[]))
        routes = ",".join(f"{name}={upstream}" for name in ("llm", "shop", "keyed", "search"))
        declared = {"record__idempotent": "Keyed", "record__repeatable": "search/query"}
        yield puppet, stage.sidecar(agent.url, record_port=puppet.port, **{"record": routes} | declared | options)


async def command(stage: Stage, *arguments: str) -> str:
    """Runs a ``dhp-sidecar`` command on the stage's store, and returns its output."""
    done = await commands.command(*arguments, "--store", stage.store_url)
    assert done.status == 0, done
    return done.out + done.err
