"""Act 7: an unmodified orchestrator is killed while its three children work, and its re-run finds them again."""

from __future__ import annotations

from typing import Final

from examples.demo.act_accountant import Bill
from examples.demo.cast import Cast, Side
from examples.demo.client import Seen
from examples.demo.ledger import read_journal
from examples.demo.stage import Actor, Stage
from examples.demo.takeover import Piece, Scene, play
from sidecar.testing import free_port
from sidecar.tools.demo.provider import STEPS

TITLE: Final = "Act 7 — a tree: an orchestrator and its sidecar are killed while three child tasks work"
STORY: Final = "The standby sends the three messages again, with new ids, and is attached to the same children."
CHILDREN: Final = 3
KILLED_IN: Final = 2


def cast(stage: Stage, *, bill: Bill) -> Cast:
    """Starts two managers with sidecars and a gateway, and the accountant that they call, behind its sidecar."""
    variables = {"OPENAI_BASE_URL": f"{bill.provider.url}/v1", "BILLING_URL": bill.provider.url}
    accountant = stage.agent("child agent", "accountant", variables=variables)
    child = stage.sidecar("child sidecar", "children", accountant)
    first, second = (_side(stage, letter, child) for letter in "AB")
    return Cast((first, second), stage.sidecar("tree gateway", "tree", None), accountant, others=(child,))


def _side(stage: Stage, letter: str, child: Actor) -> Side:
    port = free_port()
    variables = {"CHILD_URL": f"http://127.0.0.1:{port}/accountant"}
    agent = stage.agent(f"tree agent {letter}", "manager", variables=variables)
    options = [f"--record-port={port}", f"--record=accountant={child.url}"]
    return Side(letter, agent, stage.sidecar(f"tree sidecar {letter}", "tree", agent, more=options))


async def run(scene: Scene, *, bill: Bill) -> None:
    """Runs the act, and checks at the provider and at the accountant that no child has worked twice."""
    accountant, wanted, before = scene.cast.beside, CHILDREN * len(STEPS), 0
    assert accountant is not None
    await scene.stage.ready(bill.provider)

    async def begin() -> None:
        nonlocal before
        before = len(accountant.announced("received"))
        await bill.begin()

    def steps(seen: Seen) -> int:
        return sum(text.count("(") for text in seen.texts.values())

    def progress(seen: Seen) -> None:
        scene.display.progress(steps(seen), wanted, "steps", seen.texts.get("north", ""))

    await play(
        scene, Piece("Check all regions.", lambda seen: steps(seen) >= CHILDREN * KILLED_IN, progress, begin)
    )
    (calls, invoices), children = await bill.end("a tree"), len(accountant.announced("received")) - before
    scene.act.facts |= {"calls": calls, "invoices": invoices, "children": children}
    has_all = scene.seen.completed and steps(scene.seen) == wanted
    scene.act.check("the three reports have each step once", has_all, f"{steps(scene.seen)} steps")
    scene.act.check(
        "each child ran once, and nothing was paid twice",
        (children, calls, invoices) == (CHILDREN, wanted, CHILDREN),
        f"child tasks: {children}, model calls: {calls}, invoices: {invoices}",
    )
    await read_journal(scene)
