"""Act 0: an unmodified LLM agent is killed, without and then with the recording proxy, at different costs."""

from __future__ import annotations

from typing import Final

import httpx

from examples.demo import client
from examples.demo.cast import Cast, Side
from examples.demo.client import Seen
from examples.demo.ledger import read_journal
from examples.demo.stage import Actor, Stage
from examples.demo.takeover import Piece, Scene, play
from sidecar.testing import free_port
from sidecar.tools.demo.provider import STEPS

TITLES: Final = {
    False: "Act 0a — accountant: an unmodified LLM agent is killed in the fifth of its six model calls",
    True: "Act 0b — the same agent and the same kill, with its calls sent through the recording proxy",
}
STORIES: Final = {
    False: "The standby begins again: it pays for every model call once more, and sends the invoice again.",
    True: "The standby begins again too, but gets recorded answers at once, and goes live where they end.",
}
TEXT: Final = "report"
ASKED: Final = "Check the open orders."
KILLED_IN: Final = 5


class Bill:
    """The provider that all accountants call, and the table of what each run cost there."""

    def __init__(self, stage: Stage, name: str = "provider") -> None:
        self.provider = stage.example(name, "provider", "/counts")
        self.table = [["run", "model calls paid", "invoices sent"]]
        self._before: dict[str, int] = {}

    async def begin(self) -> None:
        """Starts counting for a run."""
        self._before = await self._counts()

    async def end(self, run: str) -> tuple[int, int]:
        """Adds the run to the table, and returns its model calls and invoices."""
        now = await self._counts()
        calls, invoices = (now[name] - self._before[name] for name in ("calls", "invoices"))
        self.table.append([run, str(calls), str(invoices)])
        return calls, invoices

    async def _counts(self) -> dict[str, int]:
        async with httpx.AsyncClient() as web:
            counts: dict[str, int] = (await web.get(self.provider.probe)).json()
        return counts


def cast(stage: Stage, *, bill: Bill, recorded: bool) -> Cast:
    """Starts two accountants with sidecars. Only their environment tells whether their calls are recorded."""
    group = "recorded" if recorded else "unrecorded"
    first, second = (_side(stage, group, letter, bill.provider, recorded=recorded) for letter in "AB")
    return Cast((first, second))


def _side(stage: Stage, group: str, letter: str, provider: Actor, *, recorded: bool) -> Side:
    urls, options = {"openai": f"{provider.url}/v1", "billing": provider.url}, []
    if recorded:
        port = free_port()
        options = [f"--record-port={port}", *(f"--record={name}={url}" for name, url in urls.items())]
        urls = {name: f"http://127.0.0.1:{port}/{name}" for name in urls}
    variables = {"OPENAI_BASE_URL": urls["openai"], "BILLING_URL": urls["billing"]}
    agent = stage.agent(f"{group} agent {letter}", "accountant", variables=variables)
    return Side(letter, agent, stage.sidecar(f"{group} sidecar {letter}", group, agent, more=options))


async def run(scene: Scene, *, bill: Bill, recorded: bool) -> None:
    """Runs one half of the act. The first begins with an undisturbed run, and the second ends with the table."""
    await scene.stage.ready(bill.provider, *scene.cast.everybody())
    if not recorded:
        await bill.begin()
        await client.stream(scene.cast.door.url, ASKED, Seen())
        await bill.end("not killed")

    def step(seen: Seen) -> int:
        return seen.texts.get(TEXT, "").count("(")

    def progress(seen: Seen) -> None:
        scene.display.progress(step(seen), len(STEPS), "steps", seen.texts.get(TEXT, ""))

    await play(scene, Piece(ASKED, lambda seen: step(seen) >= KILLED_IN, progress, bill.begin))
    calls, invoices = await bill.end(f"killed, {'with' if recorded else 'without'} the proxy")
    act, cost = scene.act, f"model calls: {calls}, invoices: {invoices}"
    act.facts |= {"calls": calls, "invoices": invoices}
    act.check(
        "the report has each step once",
        scene.seen.completed and step(scene.seen) == len(STEPS),
        f"{step(scene.seen)} steps",
    )
    if recorded:
        act.check("only the call in flight was paid twice", calls <= len(STEPS) + 1 and invoices == 1, cost)
        act.table = bill.table
    else:
        act.check(
            "the work before the kill was paid twice", calls >= len(STEPS) + KILLED_IN and invoices > 1, cost
        )
    await read_journal(scene)
