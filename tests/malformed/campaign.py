"""Sends malformed requests to a sidecar concurrently and checks its behaviour.

There must be no server error, missing response or unexpected log line, and no leaked resources once all clients
have left.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import Any
from urllib.parse import urlsplit

import psutil

from sidecar.testing.processes import SidecarProcess, wait_for
from tests.malformed.delivery import WAYS, Answer, deliver
from tests.malformed.over_grpc import WITHIN_S, over_grpc
from tests.malformed.over_peers import Nonsense
from tests.malformed.requests import Maker

GRPC = "gRPC"
PEERS = "peers"
"""The port for other sidecars."""

HTTP = ("JSON-RPC", "HTTP+JSON", "JSON-RPC 0.3", "HTTP+JSON 0.3", "card and others", "control")
CALLS = 20
FAULTS_MAX = 100
TASKS_KNOWN = 40
SHOWN = 700
_TASK = re.compile(rb'"task": ?\{"id": ?"([\w-]+)"')
STILL_S = 3.0
"""If the machine stalls this long, every request in flight times out at once."""

_FREE = 4
"""Descriptors that come and go by themselves."""


@dataclass
class Siege:
    """All that was asked of one sidecar, and what was wrong.

    Attributes:
        sidecar: who is asked.
        seed: of all dice.
        webhook: where push notifications may go.
        asked: requests by kind.
        answered: statuses by kind.
        faults: what was wrong, and the request.
        stood_still: what was wrong while this process had just been stopped itself, and the sidecar with it.
    """

    sidecar: SidecarProcess
    seed: int
    webhook: str = "http://127.0.0.1:9/"
    asked: Counter[str] = field(default_factory=Counter)
    answered: Counter[tuple[str, int]] = field(default_factory=Counter)
    faults: list[str] = field(default_factory=list)
    tasks: list[str] = field(default_factory=list)
    stood_still: list[str] = field(default_factory=list)
    _still_at: float = -1e9

    async def lay(self, kind: str, *, count: int = 10**9, seconds: float = 10**9, at_once: int = 4) -> None:
        """Ask requests of one kind, so many or for so long, over a few connections at once."""
        until = time.monotonic() + seconds

        async def one(number: int) -> None:
            dice = Random(f"{self.seed} {kind} {number}")
            maker = Maker(dice, self.tasks, self.webhook)
            asked = 0
            while asked < count / at_once and time.monotonic() < until and len(self.faults) < FAULTS_MAX:
                asked += await self._once(kind, maker, dice)

        beating = asyncio.create_task(self._beat())
        try:
            await asyncio.gather(*(one(number) for number in range(at_once)))
        finally:
            beating.cancel()

    async def _beat(self) -> None:
        while True:
            before = time.monotonic()
            await asyncio.sleep(STILL_S / 10)
            if time.monotonic() - before > STILL_S:
                self._still_at = time.monotonic()

    async def _once(self, kind: str, maker: Maker, dice: Random) -> int:
        """One request, or a few that belong together; how many they were."""
        if kind == GRPC:
            address = f"127.0.0.1:{self.sidecar._env['DHP_SIDECAR_GRPC_PORT']}"
            self._found(await over_grpc(address, maker.asked, dice, CALLS))
            self.asked[kind] += CALLS
            return CALLS
        if kind == PEERS:
            environment = self.sidecar._env
            port, secret = (environment[f"DHP_SIDECAR_{name}"] for name in ("PEER_PORT", "CLUSTER_SECRET"))
            nonsense = Nonsense(int(port), secret.encode(), self.tasks, dice)
            await nonsense.say()
            self._found(nonsense.wrong)
            self.asked[kind] += 1
            return 1
        place = urlsplit(self.sidecar.control if kind == "control" else self.sidecar.url)
        way = dice.choice(WAYS)
        made = [maker.kinds[kind]() for _ in range(dice.randrange(2, 6) if way == "pipelined" else 1)]
        made = [each for each in made if not each.startswith(b"HEAD ")] or made[:1]
        await self._ask(place.port or 0, kind, made, way, dice)
        return len(made)

    async def _ask(self, port: int, kind: str, made: list[bytes], way: str, dice: Random) -> None:
        self.asked[kind] += len(made)
        try:
            answers = await deliver(port, made, way, dice)
        except (TimeoutError, OSError) as error:
            self._wrong(f"no answer ({error!r})", way, made)
            return
        if answers is None:
            return
        if not answers and way not in ("bad chunks", "pipelined") and not _closes(made[0]):
            self._wrong("closed without an answer", way, made)
        for answer in answers:
            self.answered[kind, answer.status] += 1
            if found := _TASK.findall(answer.body):
                self.tasks[:] = [*self.tasks, found[0].decode()][-TASKS_KNOWN:]
            unready = kind == "control" and answer.status == 503  # a page for probes, which says how it is
            if not unready and (why := fault_of(answer)):
                self._wrong(why, way, made)

    def _wrong(self, what: str, way: str, made: list[bytes]) -> None:
        self._found([f"{what}\n    sent {way}: {b''.join(made)[:SHOWN]!r}"])

    def _found(self, wrong: list[str]) -> None:
        # The sidecar may stand for a moment longer: then what was asked in between gets no answer either.
        still = time.monotonic() - self._still_at < 2 * WITHIN_S
        (self.stood_still if still else self.faults).extend(wrong)

    def stands(self) -> dict[str, int]:
        """What its process has: memory, descriptors, connections."""
        process = psutil.Process(self.sidecar.pid)
        open_now = [each for each in process.net_connections("tcp") if each.status != psutil.CONN_LISTEN]
        memory = process.memory_info().rss >> 20
        return {"memory_mb": memory, "descriptors": process.num_fds(), "connections": len(open_now)}

    async def leaves_nothing(self, before: dict[str, int]) -> dict[str, int]:
        """Wait until all clients' resources are freed; return the counts. One idle agent connection may remain."""
        await wait_for(
            lambda: self.stands()["descriptors"] <= before["descriptors"] + _FREE, 30,
            f"descriptors go back to {before}, now {self.stands()}",
        )  # fmt: skip
        return self.stands()

    def log_faults(self) -> list[str]:
        """Lines of its log that nobody should have to read."""
        return [line[:3000] for line in self.sidecar.lines() if '"level":"error"' in line or '"critical"' in line]


def fault_of(answer: Answer) -> str:
    """What is wrong with an answer, "" where nothing is."""
    if answer.status >= 500 and answer.status != 501:
        return f"status {answer.status}: {bytes(answer.body)[:SHOWN]!r}"
    for value in _values(answer):
        error = value.get("error") if isinstance(value, dict) else None
        # To a client of 0.3 every error that 0.3 does not know has this number; ours has these words as well.
        if isinstance(error, dict) and str(error.get("message")).startswith("Internal error"):
            return f"an internal error: {error}"
    return ""


def _values(answer: Answer) -> list[Any]:
    if "json" in answer.kind and answer.whole and answer.body:
        return [json.loads(answer.body)]
    if answer.kind.startswith("text/event-stream"):
        lines = bytes(answer.body).split(b"\n")[:-1]
        return [json.loads(line[5:]) for line in lines if line.startswith(b"data:")]
    return []


def _closes(request: bytes) -> bool:
    """Whether a request is none by HTTP's rules, so that the connection may just close."""
    return len(request) > 60_000 or b"\0" in request.partition(b"\r\n\r\n")[0]
