"""A message sent to several sidecars at once counts once; different messages with the same id count twice."""

from __future__ import annotations

import asyncio
import signal
import sqlite3

from bridge.lifecycle.envelope import digest_of_message
from tests.integration.support.processes import AgentProcess
from tests.integration.support.raw_agent import Json
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.tasks.test_inbox import LONG, question, waiting

WAITING = "TASK_STATE_INPUT_REQUIRED"


def texts(agent: AgentProcess) -> list[str]:
    return [str(line["text"]) for line in agent.journal()]


def rows(stage: Stage, sent: Json) -> list[tuple[int, int]]:
    """(generation, answered) of what the store knows of a later message."""
    file = sqlite3.connect(f"file:{stage.store}?mode=ro", uri=True)
    try:
        query = "SELECT generation, answered FROM keys WHERE intent = ? ORDER BY generation"
        return list(file.execute(query, (digest_of_message(sent),)))
    finally:
        file.close()


async def three(stage: Stage) -> tuple[AgentProcess, list[SidecarProcess], str]:
    """An owner whose task asks, and two gateways, which can only leave what they get for it."""
    agent = stage.agent("input")
    fronts = [stage.sidecar(agent, "a", **LONG), stage.gateway("b", **LONG), stage.gateway("c", **LONG)]
    await stage.ready()
    asked = stage.send(fronts[0], "questions=2")
    await question(stage, asked, 1)
    return agent, fronts, asked.task_id


async def meeting(stage: Stage, fronts: list[SidecarProcess], sent: list[Json]) -> list[Json]:
    """Each front's answer to its message; the owner can look at none of them before all of them are there."""
    stage.stop_between_commits(fronts[0])
    try:
        answers = [
            asyncio.ensure_future(stage.rpc(*each)) for each in zip(fronts, ["SendMessage"] * 3, sent, strict=True)
        ]
        await wait_for(lambda: waiting(stage) == 2, what="both have left theirs")
    finally:
        fronts[0].signal(signal.SIGCONT)
    return await asyncio.gather(*answers)


async def test_one_answer_at_three_fronts_is_one_turn(stage: Stage) -> None:
    agent, fronts, task_id = await three(stage)
    one = message("one", taskId=task_id)
    answers = await meeting(stage, fronts, [one] * 3)
    assert [each["task"]["status"]["state"] for each in answers] == [WAITING] * 3
    await wait_for(lambda: not waiting(stage), what="the inbox is empty")
    await wait_for(lambda: rows(stage, one) == [(0, 1)], what="it was answered, as one message")
    assert texts(agent) == ["questions=2", "one"]
    # Answered and sent again it is a new message, wherever.
    await stage.rpc(fronts[2], "SendMessage", one)
    assert texts(agent) == ["questions=2", "one", "one"]
    await wait_for(lambda: rows(stage, one) == [(0, 1), (1, 1)], what="that was answered as well")
    await stage.verify()


async def test_two_answers_under_one_id_at_three_fronts_are_each_delivered_or_refused(stage: Stage) -> None:
    agent, fronts, task_id = await three(stage)
    one = message("one", taskId=task_id)
    two = message("two", taskId=task_id, messageId=one["message"]["messageId"])
    answers = await meeting(stage, fronts, [one, two, one])
    # The later one is refused, unless the agent is at work on the earlier one by then and can take it.
    assert {each["error"]["code"] for each in answers if "error" in each} <= {-32004}
    accepted = {text for text, each in zip(("one", "two", "one"), answers, strict=True) if "task" in each}
    assert accepted
    await wait_for(lambda: sorted(texts(agent)[1:]) == sorted(accepted), what="no accepted answer is lost")
    await wait_for(lambda: not waiting(stage), what="the inbox is empty")
    await wait_for(
        lambda: [a for each in (one, two) for _, a in rows(stage, each)] == [1, 1], what="both are answered"
    )
    assert sorted(rows(stage, one) + rows(stage, two)) == [(0, 1), (1, 1)]
    assert (await stage.kinds(task_id)).count("input") == 2
    await stage.verify()
