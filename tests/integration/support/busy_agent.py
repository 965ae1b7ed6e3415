"""An agent in the test's own loop that counts its turns, and ends each when the test says so."""

from __future__ import annotations

import asyncio
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass, field

from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, NOT_FOUND, WORKING, status
from tests.integration.support.stage import Stage, message, wait_for


@dataclass(eq=False)
class Turn:
    """One message at the agent. It goes on if its sidecar dies."""

    text: str
    exchange: Exchange
    task: Json
    streams: list[Exchange] = field(default_factory=list)

    async def end(self, state: str = COMPLETED) -> None:
        event = status(state, f"did {self.text}", taskId=self.task["id"], contextId=self.task["contextId"])
        self.task["status"] = event["statusUpdate"]["status"]
        for stream in self.streams:
            with suppress(OSError):
                await stream.event(event)
                await stream.end()
                stream.writer.close()


class BusyAgent(RawAgent):
    """Serves until its context ends.

    Attributes:
        turns: every accepted message, in order.
        peak: the most turns that were in progress at once.
        turn_s: if set, turns end by themselves after this time.
        refusals: the (status, Retry-After) with which the next messages are refused.
        arrivals: the monotonic time of each message, also of a refused one.
        tokens: if set, the only ``Authorization`` headers that are accepted.
    """

    def __init__(self, turn_s: float | None = None, port: int = 0) -> None:
        super().__init__(self._answer, port=port, lists=True)
        self.turns: list[Turn] = []
        self.peak, self.turn_s = 0, turn_s
        self.refusals: list[tuple[int, str]] = []
        self.arrivals: list[float] = []
        self.tokens: set[str] = set()
        self._by_id: dict[str, Turn] = {}
        self._ending: set[asyncio.Task[None]] = set()

    @property
    def texts(self) -> list[str]:
        return [each.text for each in self.turns]

    @property
    def running(self) -> list[Turn]:
        return [each for each in self._by_id.values() if each.task["status"]["state"] == WORKING]

    async def turn(self, number: int) -> Turn:
        """Waits for the turn with this number, from 1."""
        await wait_for(lambda: len(self.turns) >= number)
        return self.turns[number - 1]

    async def finish_all(self) -> None:
        """Ends the turns in progress, and every later one at once."""
        self.turn_s = 0.02
        for each in self.running:
            await each.end()

    def forget(self) -> None:
        """Loses every task, as a restart does."""
        for each in self.running:
            (each.streams or [each.exchange])[-1].reset()
        self._by_id.clear()

    async def _answer(self, exchange: Exchange) -> None:
        method, params = exchange.rpc["method"], exchange.rpc["params"]
        sent = params.get("message")
        named = params.get("id") or (sent or {}).get("taskId")
        turn = self._by_id.get(named)
        self.arrivals += [time.monotonic()] if sent else []
        if self.tokens and exchange.headers.get("authorization") not in self.tokens:
            await exchange.answer(b"{}", 401)
        elif sent and self.refusals:
            code, wait = self.refusals.pop(0)
            await exchange.head(code, "text/plain", **({"Retry_After": wait} if wait else {}))
            await exchange.end()
        elif turn is None and (named or not sent):
            await exchange.answer(exchange.frame(error=NOT_FOUND))
        elif method in ("GetTask", "CancelTask"):
            if method == "CancelTask":
                await turn.end(CANCELED)
            await exchange.answer(exchange.frame(turn.task))
        else:
            turn = self._begin(sent, exchange, turn) if sent else turn
            if method == "SendMessage":
                at_once = params.get("configuration", {}).get("returnImmediately")
                await wait_for(lambda: at_once or turn.task["status"]["state"] != WORKING, 600)
                await exchange.answer(exchange.frame({"task": turn.task}))
                return
            await exchange.head()
            turn.streams.append(exchange)
            await exchange.event({"task": turn.task})
            if turn.task["status"]["state"] != WORKING:
                await exchange.end()
                return
            await asyncio.Event().wait()

    def _begin(self, sent: Json, exchange: Exchange, earlier: Turn | None) -> Turn:
        ids = earlier.task if earlier else {"id": str(uuid.uuid4()), "contextId": sent.get("contextId") or "c"}
        turn = Turn(sent["parts"][0]["text"], exchange, {**ids, "status": {"state": WORKING}})
        turn.streams += earlier.streams if earlier in self.running else ()
        self.turns.append(turn)
        self._by_id[turn.task["id"]] = turn
        self.peak = max(self.peak, len(self.running))
        if self.turn_s is not None:
            self._ending.add(asyncio.create_task(self._end_later(turn, self.turn_s)))
        return turn

    @staticmethod
    async def _end_later(turn: Turn, seconds: float) -> None:
        await asyncio.sleep(seconds)
        await turn.end()


async def post(stage: Stage, at, text: str, token: str = "", **fields):
    """Sends a message that returns immediately, and returns the HTTP response."""
    params = message(text, **fields) | {"configuration": {"returnImmediately": True}}
    body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
    headers = {"A2A-Version": "1.0"} | ({"authorization": token} if token else {})
    return await stage.web.post(at.url + at.rpc_path, json=body, headers=headers, timeout=30)


async def submit(stage: Stage, at, *texts: str, token: str = "", **fields) -> list[str]:
    """Sends messages one after another, and returns the ids of their tasks."""
    answers = [(await post(stage, at, each, token, **fields)).json() for each in texts]
    assert all("result" in each for each in answers), answers
    return [each["result"]["task"]["id"] for each in answers]


async def state_of(stage: Stage, at, task: str) -> str:
    return (await stage.task(at, task)).get("status", {}).get("state", "")


async def all_complete(stage: Stage, at, tasks: list[str]) -> None:
    for task in tasks:

        async def is_completed(task=task) -> bool:
            return await state_of(stage, at, task) == COMPLETED

        await wait_for(is_completed, 40)


async def gauge(stage: Stage, at, name: str) -> float:
    page = (await stage.web.get(f"{at.control}/metrics")).text
    return next(float(line.split()[1]) for line in page.splitlines() if line.startswith(f"dhp_sidecar_{name} "))


async def gauge_reaches(stage: Stage, at, name: str, value: float) -> None:
    async def is_reached() -> bool:
        return await gauge(stage, at, name) == value

    await wait_for(is_reached)
