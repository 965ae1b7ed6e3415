"""An approval is never used twice, wherever its delivery is cut."""

import asyncio

import pytest

from tests.integration.support.approving_agent import update
from tests.integration.support.off_spec import card_for
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import INPUT_REQUIRED, NOT_FOUND
from tests.integration.support.stage import message, wait_for
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(180)


class Agent:
    """Pays at each answer, and asks again. It keeps no history.

    Args:
        runs: the run whose first answer is cut off. The runs before it die at that answer.
        arrives: that answer takes effect.
        resets: its connection is reset. Otherwise it hangs.
        question: its form: "unique", "same id" or "no text". It never has a timestamp.
    """

    def __init__(self, runs, *, arrives, resets=False, question="unique"):
        self.cut_run, self.arrives, self.resets = runs, arrives, resets
        self.form = question
        self.runs, self.payments, self.status, self.was_cut = 0, 0, None, False

    async def __call__(self, exchange):
        if exchange.rpc["method"] != "message/stream":
            return await exchange.answer(self.stored(exchange))
        sent = exchange.rpc["params"]["message"]
        if not sent.get("taskId"):
            self.runs += 1
        elif self.runs < self.cut_run:
            self.status = None
            return exchange.reset()
        elif not self.was_cut:
            if self.arrives:
                self.payments += 1
                self.ask()
            self.was_cut = True
            return exchange.reset() if self.resets else await asyncio.Event().wait()
        else:
            self.payments += 1
        await exchange.head()
        await exchange.event(self.ask())
        return await exchange.end()

    def ask(self):
        event = update(f"t{self.runs}", "input-required", "" if self.form == "no text" else "Pay?", final=True)
        self.status = event["status"]
        if self.form == "same id":
            self.status["message"]["messageId"] = "question"
        return event

    def stored(self, exchange):
        if self.status is None:
            return exchange.frame(error=NOT_FOUND)
        task = {"kind": "task", "id": f"t{self.runs}", "contextId": "c", "status": self.status}
        return exchange.frame(task)


def approve(stage, sidecar, task):
    return stage.stream(sidecar, "SendStreamingMessage", message("yes", taskId=task))


async def until_journalled(stage, task, kind, count):
    async def is_there():
        return (await stage.kinds(task)).count(kind) == count

    await wait_for(is_there, 90, f"the journal has {count} of {kind}")


async def cut_an_approval(stage, agent, script):
    """Returns the sidecar and the task's id, once the task waits for its client again."""
    sidecar = stage.sidecar(agent.url)
    await stage.ready()
    seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
    await seen.reaches(INPUT_REQUIRED)
    approval = message("yes", taskId=seen.task_id)
    sent = stage.stream(sidecar, "SendStreamingMessage", approval)
    await wait_for(lambda: script.was_cut, 30, "the agent is sent the approval")
    if not script.resets:
        sidecar.kill()
        sidecar.start()
        await stage.ready(sidecar)
        sent = stage.stream(sidecar, "SendStreamingMessage", approval)
    await until_journalled(stage, seen.task_id, "suspended", 2)
    await sent.answered()
    is_confirmed = script.arrives and script.form == "unique"
    assert ("may have used the answer" in str(sent.rpc_error)) != is_confirmed
    return sidecar, seen.task_id


CUTS = [
    (2, "unique", True, False),
    (2, "unique", False, False),
    (2, "no text", True, False),
    (2, "same id", True, True),
    (1, "unique", False, True),
    (1, "same id", True, False),
    (1, "no text", True, True),
]


@pytest.mark.parametrize(("runs", "question", "arrives", "resets"), matrix(CUTS, CUTS[:2]))
async def test_one_approval_pays_at_most_once(stage, runs, question, arrives, resets):
    script = Agent(runs, arrives=arrives, resets=resets, question=question)
    async with RawAgent(script, **card_for("0.3")) as agent:
        sidecar, task = await cut_an_approval(stage, agent, script)
        assert (script.runs, script.payments) == (runs, arrives)

        approve(stage, sidecar, task)

        await until_journalled(stage, task, "suspended", 3)
        assert (script.runs, script.payments) == (runs, arrives + 1)
    await stage.verify()


@pytest.mark.parametrize(
    ("state", "kind", "count"), matrix([("input-required", "suspended", 4), ("completed", "completed", 1)])
)
async def test_a_second_approval_is_withheld_from_an_agent_that_has_gone_on(stage, state, kind, count):
    script = Agent(1, arrives=True, question="same id")
    async with RawAgent(script, **card_for("0.3")) as agent:
        sidecar, task = await cut_an_approval(stage, agent, script)
        script.status = update("t1", state, "Delete?")["status"]

        second = approve(stage, sidecar, task)

        await second.answered()
        assert "was not delivered" in str(second.rpc_error)
        await until_journalled(stage, task, kind, count)
        assert "Delete?" in str((await stage.rpc(sidecar, "GetTask", {"id": task}))["status"])
        assert (script.runs, script.payments) == (1, 1)
    await stage.verify()


async def test_an_sdk_agent_that_works_silently_on_an_answer_is_not_sent_it_again(stage):
    def executions():
        return (stage.directory / "sdk.jsonl").read_text().count('"event": "exec"')

    sidecar = stage.sidecar(stage.agent("input", name="sdk"))
    await stage.ready()
    seen = stage.send(sidecar, "questions=2")
    await seen.reaches(INPUT_REQUIRED)
    stage.send(sidecar, "yes late=15", taskId=seen.task_id)
    await wait_for(lambda: executions() == 2)

    sidecar.kill()
    await stage.restart(sidecar)

    await until_journalled(stage, seen.task_id, "suspended", 2)
    last = stage.send(sidecar, "no", taskId=seen.task_id)
    await last.ended()
    assert (stage.directory / "sdk.jsonl").read_text().count("yes late") == 3  # its arrival, start and end
    assert last.completed
