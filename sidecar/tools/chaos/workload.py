"""The client workload: clients stream, block, poll, answer, cancel, watch other clients' tasks and list tasks.

Each client picks one action after another with its own seeded generator and carries it through, retrying at any
gateway if its own fails. ``client`` records the responses; nothing is checked here.
"""

from __future__ import annotations

import asyncio
import random
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Any

from sidecar.base.util.background import cancel_and_wait
from sidecar.tools.chaos.client import INPUT_REQUIRED, GatewayClient, OperationResult
from sidecar.tools.chaos.history import History, Json
from sidecar.tools.chaos.plan import Plan
from sidecar.tools.chaos.script import ENDLESS_STEPS, Script

RETRY_S = 0.3
REST_EVERY = 3
"""Every third client uses the HTTP+JSON binding."""

SCENARIO_WEIGHTS = {
    "stream": 6, "block": 3, "poll": 2, "watch": 5, "browse": 2, "ask": 3, "cancel": 2, "late_cancel": 1,
    "echo": 1,
}  # fmt: skip
KINDS = {"steady": 3, "long": 3, "prose": 2, "twins": 2}
PAID = 2
"""The weight of the ``paid`` kind among ``KINDS``; used only if the agents keep receipts."""
RECORDED = 2
"""The weight of the ``recorded`` kind; used only if the sidecars record calls."""
TREE = 1
"""The weight of the ``tree`` kind, on the same condition."""
TREE_SHAPES = ((3, "recorded"), (2, "tree,recorded"))
"""The number of a root's children, and the kinds of the levels below it."""


@dataclass(slots=True)
class SharedClientState:
    """The state shared by all clients of a storm.

    Attributes:
        gates: gateway URLs, by name.
        alive: unfinished tasks that a client is following.
        task_ids: all tasks whose id a client has learned.
        plan: its ``seconds`` are the history time after which clients start no new action.
    """

    gates: dict[str, str]
    history: History
    plan: Plan
    alive: set[str] = field(default_factory=set)
    task_ids: set[str] = field(default_factory=set)


class StormClient:
    """One simulated client."""

    def __init__(self, number: int, board: SharedClientState) -> None:
        self.name = f"client-{number:02d}"
        self._board = board
        self._dice = random.Random(f"client {board.plan.seed} {number}")
        self._home = list(board.gates)[number % len(board.gates)]
        self._binding = "HTTP+JSON" if number % REST_EVERY == REST_EVERY - 1 else "JSONRPC"
        self._wires: dict[tuple[str, bool], GatewayClient] = {}
        self._nonces = 0
        self.activity = "nothing"

    async def run(self) -> None:
        """Performs random client actions until the chaos run is over."""
        try:
            while self._board.history.now() < self._board.plan.seconds:
                want = self._dice.choices(list(SCENARIO_WEIGHTS), list(SCENARIO_WEIGHTS.values()))[0]
                self.activity = want
                await getattr(self, f"_{want}")()
                await asyncio.sleep(self._dice.uniform(0.05, 0.4))
            self.activity = "nothing"
        finally:
            for wire in self._wires.values():
                await wire.close()

    # --- actions ---

    async def _stream(self) -> None:
        await self._follow(self._message(self._script(self._kind())))

    async def _ask(self) -> None:
        script = self._script("ask", questions=self._dice.randint(1, 2), steps=self._dice.randint(1, 6))
        seen = await self._follow(self._message(script))
        while seen.state == INPUT_REQUIRED:
            await asyncio.sleep(self._dice.uniform(0, 2))
            self._nonces += 1
            task = seen.task
            seen = await self._follow(self._message(f"answer {self.name} {self._nonces}", taskId=task))
            if seen.error == "-32004":  # a fault may have cut the answer off, so that the question is open again
                seen = await self._retry(GatewayClient.get, task)

    async def _block(self) -> None:
        await self._insist(self._message(self._script(self._kind(), steps=8)), repeat=True)

    async def _echo(self) -> None:
        await self._insist(self._message(self._script("echo")), repeat=True)

    async def _poll(self) -> None:
        seen = await self._insist(self._message(self._script(self._kind())), repeat=True, returnImmediately=True)
        while seen.task and not seen.is_finished:
            await asyncio.sleep(self._dice.uniform(0.1, 0.8))
            seen = await self._retry(GatewayClient.get, seen.task)
        self._board.alive.discard(seen.task)

    async def _watch(self) -> None:
        if not self._board.alive:
            return
        task = self._dice.choice(sorted(self._board.alive))
        leaves_at = self._board.history.now() + self._dice.choice((0.5, 2.0, 3600.0))
        await self._go_on(OperationResult(task=task), lambda _: self._board.history.now() > leaves_at, fresh=True)

    async def _browse(self) -> None:
        token, size = "", self._dice.choice((5, 20, 100))
        for _ in range(self._dice.randint(1, 3)):
            seen = await self._retry(GatewayClient.page, token, size)
            token = seen.answer.get("nextPageToken", "")
            if not token:
                break
        for task in self._dice.sample(sorted(self._board.task_ids), min(3, len(self._board.task_ids))):
            await self._retry(GatewayClient.get, task)

    async def _cancel(self) -> None:
        script = self._script("endless", steps=ENDLESS_STEPS)
        if self._board.plan.recorded and self._dice.random() < 0.3:
            script = replace(script, kind="tree", steps=1, below="tree,endless")
        await self._cancelled(script, self._dice.uniform(0.2, 4))

    async def _late_cancel(self) -> None:
        script = self._script(self._kind())
        await self._cancelled(script, script.steps * script.pace * self._dice.uniform(0.3, 1.2))

    async def _cancelled(self, script: Script, after_s: float) -> None:
        task_known = asyncio.Event()
        first_result = OperationResult()

        def note(seen: OperationResult) -> bool:
            first_result.task = seen.task
            if seen.task or seen.message:
                task_known.set()
            return False

        following = asyncio.ensure_future(self._follow(self._message(script), note))
        try:
            await task_known.wait()
            await asyncio.sleep(after_s)
            while not following.done():
                seen = await self._wire(self._gate(), streaming=False).cancel(first_result.task)
                if seen.error is None or seen.error == "-32002":
                    break
                await asyncio.sleep(RETRY_S)
            await following
        finally:
            await cancel_and_wait(following)

    # --- retries and reconnection ---

    async def _follow(
        self, message: Json, leave: Callable[[OperationResult], bool] = lambda _: False
    ) -> OperationResult:
        """Sends a message and follows its task, across reconnects, until it asks for input or ends."""
        seen = await self._insist(message, leave)
        if seen.is_finished or seen.error == "-32004" or (seen.state == INPUT_REQUIRED and seen.error is None):
            return seen
        return await self._go_on(seen, leave)

    async def _go_on(
        self, seen: OperationResult, leave: Callable[[OperationResult], bool], *, fresh: bool = False
    ) -> OperationResult:
        """Subscribes to a task, reconnecting as needed, until the task asks for input or ends."""
        task, last = seen.task, seen.last
        needs_input = seen.state == INPUT_REQUIRED

        def done(now: OperationResult) -> bool:
            return leave(now) or (now.state == INPUT_REQUIRED and not fresh)

        while not needs_input:
            after = last if last is not None and self._dice.random() < 0.5 else None
            seen = await self._wire(self._gate()).subscribe(task, after, done)
            last = seen.last if seen.last is not None else last
            if seen.error == "-32004":  # the task ended while this client was disconnected
                seen = await self._retry(GatewayClient.get, task)
                break
            if seen.is_finished or seen.state == INPUT_REQUIRED or (seen.error is None and leave(seen)):
                break
            await asyncio.sleep(RETRY_S if seen.error else 0)
        if seen.is_finished:
            self._board.alive.discard(task)
        return seen

    async def _insist(
        self, message: Json, leave: Callable[[OperationResult], bool] = lambda _: False, *, repeat: bool = False,
        **configuration: Any,
    ) -> OperationResult:  # fmt: skip
        """Resends the same message until its outcome is known."""
        while True:
            seen = await self._wire(self._gate(), streaming=not repeat).send(message, leave, **configuration)
            if seen.error is None or seen.error == "-32004" or (seen.last is not None and seen.task):
                self._record_result(seen)
                return seen
            await asyncio.sleep(RETRY_S)

    async def _retry(self, call: Callable[..., Awaitable[OperationResult]], *arguments: object) -> OperationResult:
        while True:
            seen = await call(self._wire(self._gate()), *arguments)
            if seen.error is None:
                return seen
            await asyncio.sleep(RETRY_S)

    def _record_result(self, seen: OperationResult) -> None:
        if seen.task:
            self._board.task_ids.add(seen.task)
            if seen.is_finished:
                self._board.alive.discard(seen.task)
            else:
                self._board.alive.add(seen.task)

    def _gate(self) -> str:
        """Picks a gateway, usually this client's home gateway."""
        return self._home if self._dice.random() < 0.7 else self._dice.choice(list(self._board.gates))

    def _wire(self, gate: str, *, streaming: bool = True) -> GatewayClient:
        wire = self._wires.get((gate, streaming))
        if wire is None:
            wire = GatewayClient(
                self.name, gate, self._board.gates[gate], self._board.history, streaming=streaming,
                binding=self._binding,
            )  # fmt: skip
            self._wires[gate, streaming] = wire
        return wire

    def _kind(self) -> str:
        kinds = KINDS | ({"paid": PAID} if self._board.plan.declared else {})
        kinds |= {"recorded": RECORDED, "tree": TREE} if self._board.plan.recorded else {}
        return self._dice.choices(list(kinds), list(kinds.values()))[0]

    def _script(self, kind: str, steps: int = 0, questions: int = 0) -> Script:
        self._nonces += 1
        nonce = f"{self.name[-2:]}x{self._nonces}"
        steps = steps or self._dice.choice(self._board.plan.steps)
        pace = self._dice.choice((0.02, 0.05, 0.1, 0.2)) if kind != "endless" else 0.1
        steps, below = self._dice.choice(TREE_SHAPES) if kind == "tree" else (steps, "")
        return Script(kind, nonce, steps, pace, self._dice.choice((1, 1, 5)), questions, below)

    @staticmethod
    def _message(text: Script | str, **fields: Any) -> Json:
        message_text = text.text if isinstance(text, Script) else text
        base = {"messageId": str(uuid.uuid4()), "role": "ROLE_USER", "parts": [{"text": message_text}]}
        return base | fields
