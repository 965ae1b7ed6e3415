"""Under ``dhp-sidecar run -- COMMAND``, a kill of an unmodified agent costs nothing.

Eight tasks run at once, two of them with the same text. The prompt has the time, the invoice a new reference.

    FRAMEWORK_KILLS=20 .venv/bin/pytest tests/frameworks/test_one_command.py -n 2 --dist loadgroup

runs that many kills of each kind for every framework. ``FRAMEWORK_SEED`` repeats the points.
"""

import asyncio
import itertools
import json
import random
import signal
import sys
import threading
import uuid
from collections import Counter
from contextlib import closing

import httpx
import pytest

from sidecar.testing.processes import wait_for
from sidecar.testing.stage import Stage
from tests.frameworks import wire
from tests.frameworks.catalog import LAUNCHED, frameworks
from tests.frameworks.fake_model import REFERENCE, REPORT, TOOLS, WORDS_PER_CALL
from tests.frameworks.launched import KILLS, SEED, Launched
from tests.frameworks.wire import TIMEOUT_S, answer, state, tags

NAMES = ("Ada", "Ada", "Bob", "Cy", "Dee", "Eve", "Fay", "Gus")
CALLS = len(NAMES) * len(TOOLS)
"""What a batch of tasks pays without a kill."""
MOMENTS = CALLS * (WORDS_PER_CALL + 1) + len(NAMES)
KILLS_IN_A_BATCH = 4
"""A task may lose one run less than ``takeover.attempts_max``."""
INVOICE_STEP = TOOLS.index("send_invoice")

pytestmark = pytest.mark.timeout(300 + 60 * KILLS)


class Batch:
    """Eight tasks, and the kills that they suffer.

    Attributes:
        turns: for each name, what its client got, or None if the task is in review.
        cuts: for each kill, the number of model calls that had begun when the agent was gone.
    """

    def __init__(self, framework, model, launched, *, whole):
        self._framework, self._model, self._launched, self._whole = framework, model, launched, whole
        self.turns, self.cuts, self._moments = [], [], 0

    async def run(self, points):
        """Run the tasks. Each kill comes at its point, or else as soon as the next agent has made a call."""
        model, launched, counter = self._model, self._launched, itertools.count(1)
        model.reset()
        model.hook = lambda moment, call: setattr(self, "_moments", next(counter))
        await launched.ready()
        self._reviews = len(launched.logged("needs review"))
        clients = [asyncio.ensure_future(self._ask(name)) for name in NAMES]
        try:
            for point in points:
                calls = len(model.calls)
                await wait_for(lambda: self._is_due(point, calls) or self._is_over(clients), TIMEOUT_S)  # noqa: B023
                if self._is_over(clients):
                    break
                launched.kill(whole=self._whole)
                self.cuts.append(len(model.calls))
                await launched.ready()
            await wait_for(lambda: self._is_over(clients), TIMEOUT_S, "the tasks end or are in review")
            self.turns = [each.result() if each.done() else None for each in clients]
        finally:
            for each in clients:
                each.cancel()
            await asyncio.wait(clients)

    def _is_due(self, point, calls):
        return self._moments >= point and len(self._model.calls) > calls

    def _is_over(self, clients):
        open_tasks = sum(not each.done() for each in clients)
        return open_tasks <= len({each["task"] for each in self._launched.logged("needs review")[self._reviews :]})

    async def _ask(self, name):
        """A client sends its message again if the sidecar has died."""
        url, message_id = self._launched.url + self._framework.base_path, str(uuid.uuid4())
        text = f"my name is {name}, {REPORT}"
        while True:
            try:
                return await wire.converse(url, self._framework.version, "stream", text, messageId=message_id)
            except httpx.TransportError:
                assert self._whole
                await self._launched.ready()


def check(batch, model):
    """Assert that each task that ended has its own answer and its own invoice, and that none was sent twice."""
    by_tag = {call.tag: call for call in model.calls}
    invoices = {REFERENCE.search(each)[0]: by_tag[tags(each).pop()] for each in model.invoices}
    assert len({call.tag for call in invoices.values()}) == len(model.invoices) <= len(NAMES)
    reported = []
    for name, turn in zip(NAMES, batch.turns, strict=True):
        if turn is not None:
            assert state(turn.result) == "completed", turn.result["status"]
            assert f"Your name is {name}." in answer(turn.result)
            (reference,) = set(REFERENCE.findall(answer(turn.result)))
            assert reference in invoices, "the agent reports a reference that the target has not received"
            assert all(f"my name is {name}," in json.dumps(by_tag[tag].messages) for tag in tags(turn.result))
            last = max((by_tag[tag] for tag in tags(turn.result["artifacts"])), key=lambda call: call.step)
            assert invoices[reference].tag in tags(last.messages), "the reference is that of another task"
            reported.append(reference)
    assert len(set(reported)) == len(reported)
    shown = Counter(tag for turn in filter(None, batch.turns) for tag in tags([turn.events, turn.stored]))
    assert set(shown.values()) <= {1}, "one model answer reached two tasks"
    assert all("It is 2" in str(call.messages[0]) for call in model.calls), "the prompt has no time"


async def batches(framework, model, directory, *, whole):
    """Yield checked batches until there have been ``KILLS`` kills."""
    draw, left = random.Random(f"{SEED}/{framework.name}/{whole}"), KILLS
    async with Stage(directory) as stage:
        with closing(Launched(framework, model, stage)) as launched:
            while left:
                points = sorted(draw.sample(range(1, MOMENTS), min(left, KILLS_IN_A_BATCH)))
                sys.stderr.write(f"FRAMEWORK_SEED={SEED}: kills at the moments {points} of {MOMENTS}\n")
                batch = Batch(framework, model, launched, whole=whole)
                await batch.run(points)
                check(batch, model)
                yield batch
                left -= len(batch.cuts)
            assert not launched.logged("forwarded unrecorded")
            assert not launched.logged("files not protected")
            assert not launched.logged("traceback, innermost first")
        await stage.verify()


def row(framework, killed, results):
    """A line of the summary. Each result is a batch's paid calls, invoices and reviews."""
    paid, invoices, reviews = map(sum, zip(*results, strict=True))
    return {
        "framework": framework.name, "killed": killed, "kills": KILLS, "tasks": len(results) * len(NAMES),
        "paid calls": paid, "without a kill": len(results) * CALLS, "invoices": invoices, "in review": reviews,
    }  # fmt: skip


@frameworks(among=LAUNCHED)
async def test_a_kill_of_the_agent_costs_nothing(framework, model, tmp_path, record_property):
    results = []
    async for batch in batches(framework, model, tmp_path, whole=False):
        results.append((len(model.calls), len(model.invoices), batch.turns.count(None)))
        assert results[-1] == (CALLS, len(NAMES), 0)
    record_property("row", row(framework, "agent", results))


@pytest.mark.matrix
@frameworks("langgraph_server", among=LAUNCHED, ci=["langgraph_server"])
async def test_a_run_that_the_server_resumes_by_itself_costs_nothing(framework, model, tmp_path):
    """``langgraph dev`` saves its open runs every ten seconds."""
    released = threading.Event()
    async with Stage(tmp_path) as stage:
        with closing(Launched(framework, model, stage)) as launched:
            await launched.ready()
            model.reset()
            model.hook = lambda moment, call: call.step > INVOICE_STEP and released.wait(TIMEOUT_S)
            text = f"my name is Ada, {REPORT}"
            turn = asyncio.ensure_future(wire.converse(launched.url + framework.base_path, "1.0", "stream", text))
            await wait_for(lambda: model.invoices, TIMEOUT_S)

            def is_saved():
                return any(
                    b"my name is Ada" in each.read_bytes() for each in tmp_path.rglob(".langgraph_ops.pckl")
                )

            await wait_for(is_saved, TIMEOUT_S)
            launched.kill(whole=False)
            released.set()
            assert state((await turn).result) == "completed"
            assert "Background run rolled back" in (tmp_path / "run/run.log").read_text()
            assert not launched.logged("differs from")
            assert (len(model.calls), len(model.invoices)) == (len(TOOLS), 1)


@pytest.mark.matrix
@frameworks("langgraph_server", among=LAUNCHED, ci=["langgraph_server"])
@pytest.mark.parametrize("by", [signal.SIGKILL, signal.SIGTERM], ids=["kill", "stop"])
async def test_a_conversation_that_the_server_has_saved_is_not_doubled(framework, model, tmp_path, by):
    """``langgraph dev`` saves some of its conversations every ten seconds, and all when it stops."""
    context = str(uuid.uuid4())

    def is_saved():
        return any(b"Your name is Ada" in file.read_bytes() for file in tmp_path.rglob(".langgraph_ops.pckl"))

    async def tell(text):
        turn = await wire.converse(launched.url + framework.base_path, "1.0", "stream", text, contextId=context)
        assert state(turn.result) == "completed"

    async with Stage(tmp_path) as stage:
        with closing(Launched(framework, model, stage)) as launched:
            await launched.ready()
            model.reset()
            await tell(f"my name is Ada, {REPORT}")
            await wait_for(is_saved, TIMEOUT_S)
            await tell("it is raining")
            before = model.calls[-1].messages
            launched.kill(whole=False, by=by)
            await launched.ready()
            for later, text in enumerate(["what is my name", "thank you"], 1):
                await tell(text)
                roles = [message["role"] for message in model.calls[-1].messages]
                assert roles == [message["role"] for message in before] + ["assistant", "user"] * later
            assert len(model.invoices) == 1
            assert launched.logged("has loaded them from")
