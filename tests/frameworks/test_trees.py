"""A tree of unmodified orchestrators survives the kill of any one of its processes.

Each of three levels is an agent under ``dhp-sidecar run -- COMMAND``. A task above the last level sends three
messages at once to the next, so a tree has 13 tasks. Each task sends an invoice.

    FRAMEWORK_KILLS=20 .venv/bin/pytest tests/frameworks/test_trees.py

runs that many trees for every orchestrator, with one kill each. ``FRAMEWORK_SEED`` repeats the points.
"""

import asyncio
import itertools
import random
import sys
import time
import uuid
from collections import Counter
from contextlib import ExitStack, closing

import httpx
import pytest

from sidecar.testing.processes import wait_for
from sidecar.testing.stage import Stage
from tests.frameworks import wire
from tests.frameworks.catalog import ON_DEMAND, frameworks
from tests.frameworks.fake_model import BRANCHES, LEVELS, REFERENCE, TEAM, WORDS_PER_CALL, tools_of_member
from tests.frameworks.launched import KILLS, SEED, Launched
from tests.frameworks.wire import TIMEOUT_S, answer, state, tags

MEMBERS = ["T" + "".join(path) for level in range(LEVELS) for path in itertools.product(BRANCHES, repeat=level)]
STEPS = [(name, step) for name in MEMBERS for step in range(len(tools_of_member(name)))]
"""The model calls of a tree without a kill."""
MOMENTS = len(STEPS) * (WORDS_PER_CALL + 1) + len(MEMBERS)
DELAY_MOST_S = 0.2
"""A kill follows its moment by up to this long, so that it also strikes messages between the agents."""

pytestmark = pytest.mark.timeout(400 + 120 * KILLS)


class Tree:
    """One tree of tasks, in which the agent of one level is killed, or with ``whole`` its sidecar.

    Attributes:
        turn: what the root's client got.
        cut: the number of model calls that had begun when the process was gone; None if the tree ended first.
        reviews: the number of tasks that needed an operator.
    """

    def __init__(self, framework, model, stage, levels):
        self._framework, self._model, self._stage, self._levels = framework, model, stage, levels
        self.turn, self.cut, self.reviews, self._moments = None, None, 0, 0

    async def run(self, level, point, delay_s, *, whole):
        model, counter, victim = self._model, itertools.count(1), self._levels[level]
        for each in self._levels:
            await each.ready()
        model.reset()
        model.hook = lambda moment, call: setattr(self, "_moments", next(counter))
        reviewed = len(victim.logged("needs review"))
        client = asyncio.ensure_future(self._ask())
        try:
            await wait_for(lambda: self._moments >= point or client.done(), TIMEOUT_S)
            await asyncio.sleep(delay_s)
            if not client.done():
                victim.kill(whole=whole)
                self.cut = len(model.calls)
                await victim.ready()

            deadline = time.monotonic() + TIMEOUT_S
            while not (await asyncio.wait([client], timeout=0.2))[0]:
                assert time.monotonic() < deadline, "the tree does not end"
                for each in victim.logged("needs review")[reviewed + self.reviews :]:
                    self.reviews += 1
                    await self._resolve(victim, each["task"])
            self.turn = client.result()
        finally:
            client.cancel()
            await asyncio.wait([client])

    async def _ask(self):
        """The client sends its message again if the root's sidecar has died."""
        root, message_id = self._levels[0], str(uuid.uuid4())
        while True:
            try:
                text = f"my name is T, {TEAM}"
                return await wire.converse(root.url, self._framework.version, "stream", text, messageId=message_id)
            except httpx.TransportError:
                await root.ready()

    async def _resolve(self, victim, task):
        """Acts as the operator, who looks whether the task's invoice has arrived."""
        review, asked = await wait_for(lambda: self._review_of(task))
        (effect,) = review["effects"]
        assert (review["reason"], effect["call"].rpartition("/")[2]) == ("unknown_effect", "invoices"), review
        (name,) = [name for name in MEMBERS if f"my name is {name}," in asked]
        verdict = {"done": {effect["step"]: "sent"}} if name in self.invoices() else {"not_done": [effect["step"]]}
        order = {"task": task, "action": "resolve", "by": "test", **verdict}
        order["review"] = (await self._stage.handoff(task)).reviews
        answered = await self._stage.web.post(f"{victim.control}/tasks", json=order)
        assert answered.status_code == 200, answered.text

    async def _review_of(self, task):
        handoff = await self._stage.handoff(task)
        return handoff.review and (handoff.review, str(handoff.dispatched))

    def invoices(self):
        """The references that have arrived, by the name of the member that sent them."""
        names, found = {call.tag: call.name for call in self._model.calls}, {}
        for each in self._model.invoices:
            found.setdefault(names[tags(each).pop()], []).append(REFERENCE.search(each)[0])
        return found

    def check(self, level, *, whole):
        """Asserts that each invoice was sent once and reached the root's answer, and what the kill has cost."""
        calls, invoices = self._model.calls, self.invoices()
        assert state(self.turn.result) == "completed", self.turn.result["status"]
        assert {name: len(each) for name, each in invoices.items()} == dict.fromkeys(MEMBERS, 1)
        assert sorted(REFERENCE.findall(answer(self.turn.result))) == sorted(itertools.chain(*invoices.values()))
        # Only a killed sidecar loses answers: of each of its tasks, that of the newest call.
        newest = {call.name: call for call in calls[: self.cut] if whole and len(call.name) == level + 1}
        in_flight = Counter((call.name, call.step) for call in newest.values())
        assert Counter((call.name, call.step) for call in calls) - in_flight <= Counter(STEPS)
        assert self.reviews <= sum(call.tool == "send_invoice" for call in newest.values())


@frameworks(*(("adk", "strands", "langgraph") if ON_DEMAND else ("langgraph",)))
async def test_a_kill_anywhere_in_a_tree_costs_only_the_calls_in_flight(
    framework, model, tmp_path, record_property
):
    draw, totals = random.Random(f"{SEED}/{framework.name}"), Counter()
    victims = draw.sample([*itertools.product(range(LEVELS), (False, True))], 2 * LEVELS)
    async with Stage(tmp_path) as stage:
        with ExitStack() as stack:
            levels = []
            for level in reversed(range(LEVELS)):
                child = {"CHILD": levels[0].url} if levels else {}
                launched = Launched(framework, model, stage, f"level-{level}", **child)
                levels.insert(0, stack.enter_context(closing(launched)))
            while totals["kills"] < KILLS:
                level, whole = victims[totals["kills"] % len(victims)]
                point, delay_s = draw.randrange(1, MOMENTS), draw.uniform(0, DELAY_MOST_S)
                killed = f"{'sidecar' if whole else 'agent'} of level {level}"
                sys.stderr.write(f"FRAMEWORK_SEED={SEED}: the {killed} is killed at moment {point} of {MOMENTS}\n")
                tree = Tree(framework, model, stage, levels)
                await tree.run(level, point, delay_s, whole=whole)
                tree.check(level, whole=whole)
                totals.update({
                    "kills": tree.cut is not None, "of sidecars": whole and tree.cut is not None,
                    "tasks": len(MEMBERS), "paid calls": len(model.calls), "without a kill": len(STEPS),
                    "invoices": len(model.invoices), "reviews": tree.reviews,
                })  # fmt: skip
                sys.stderr.write(f"so far: {dict(totals)}\n")
            assert not any(each.logged("forwarded unrecorded") for each in levels)
        await stage.verify()
    record_property("row", {"orchestrator": framework.name} | {name: int(n) for name, n in totals.items()})
