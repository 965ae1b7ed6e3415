"""Operator commands for reviews, dead letters and running tasks."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from bridge.journal import Kind
from bridge.jsontext import parse
from bridge.lifecycle.states import State
from sidecar.testing.processes import AgentProcess, SidecarProcess
from tests.integration.support.agent_card import RPC_PATH
from tests.integration.support.commands import command
from tests.integration.support.stage import Stage, wait_for


async def order(stage: Stage, at: SidecarProcess | None, *words: str) -> tuple[int, str]:
    """Run a command, beside this sidecar if it needs one: its exit status, and what it printed."""
    port_flags = ["--control-port", at.control.rpartition(":")[2]] if at is not None else []
    done = await command(*words, "--store", stage.store_url, *port_flags)
    return done.status, done.out + done.err


async def listed(stage: Stage, what: str) -> list[dict[str, Any]]:
    status, out = await order(stage, None, what, "list", "--json")
    assert status == 0, out
    return [json.loads(line) for line in out.splitlines()]


def payer(stage: Stage, name: str, ledger: Path) -> AgentProcess:
    program = [sys.executable, "-m", "tests.integration.support.paying_agent"]
    return stage.start_agent([*program, "--port", "{port}", "--ledger", str(ledger)], name, RPC_PATH)


async def state(stage: Stage, task: str) -> State:
    return (await stage.handoff(task)).state


@pytest.mark.parametrize(("word", "paid", "receipt"), [("--not-done=pay", 2, "2"), ("--done=pay=17", 1, "17")])
@pytest.mark.sampled
async def test_an_unknown_payment_waits_for_a_person_and_happens_once(
    stage: Stage, word: str, paid: int, receipt: str
) -> None:
    ledger = stage.directory / "ledger"
    agents = [payer(stage, name, ledger) for name in ("one", "two")]
    a, _ = (stage.sidecar(each) for each in agents)
    await stage.ready()
    seen = stage.send(a, "pay")
    await wait_for(lambda: bool(seen.task_id), 30, "the task has begun")
    task = seen.task_id

    async def in_review() -> bool:
        return await state(stage, task) is State.REVIEW

    await wait_for(in_review, 30, "nobody can tell whether it was paid")
    assert ledger.read_text("utf-8").count("\n") == 1
    (item,) = await listed(stage, "review")
    assert (item["task"], item["reason"], item["attempt"]) == (task, "unknown_effect", 2)
    assert item["effects"] == [{"step": "pay", "key": f"{task}/pay"}]

    status, out = await order(stage, a, "review", "resolve", task[:8])
    assert (status, "pay: still needs a decision" in out) == (1, True), out
    assert await state(stage, task) is State.REVIEW
    status, out = await order(stage, a, "review", "resolve", task[:8], word)
    assert status == 0, out
    await seen.ended()
    assert seen.completed
    assert f"receipt {receipt}" in seen.text
    assert ledger.read_text("utf-8").count("\n") == paid
    assert await listed(stage, "review") == []
    status, out = await order(stage, a, "review", "resolve", task[:8], word)
    assert (status, "has already ended (state: completed)" in out) == (1, True), out
    await stage.verify()


async def test_a_dead_letter_is_sent_again_once_or_discarded(stage: Stage) -> None:
    agent = stage.agent("steady")
    a = stage.sidecar(agent, takeover__attempts_max=1)
    await stage.ready()
    seen = [stage.send(a, "steps=5 pace=0.05 hold=4") for _ in range(2)]
    for each in seen:
        await each.at_least(3)
    agent.kill()
    await stage.restart(agent)
    for each in seen:
        await each.ended()
    found = await listed(stage, "dlq")
    assert {each["task"] for each in found} == {each.task_id for each in seen}
    assert all(each["reason"] == "given_up" and "the agent" in each["detail"] for each in found)

    one, other = (each.task_id for each in seen)
    status, out = await order(stage, a, "dlq", "retry", one, "--json")
    assert status == 0, out
    again = json.loads(out)["retried"]
    assert [each["task"] for each in await listed(stage, "dlq")] == [other]
    (dispatched, *_) = await stage.journal(again)
    message = parse(dispatched.body or b"")["intent"]["inputs"]["message"]
    assert message["referenceTaskIds"] == [one]
    assert message["contextId"] == (await stage.task(a, one))["contextId"]
    status, out = await order(stage, a, "dlq", "retry", one)
    assert (status, f"retried as {again}" in out) == (1, True), out
    status, out = await order(stage, a, "dlq", "discard", other)
    assert status == 0, out
    assert await listed(stage, "dlq") == []

    status, out = await order(stage, a, "cancel", again, "--force")
    assert (status, "is canceled" in out) == (0, True), out
    assert (await stage.task(a, again))["status"]["state"] == "TASK_STATE_CANCELED"
    await stage.verify()


async def test_a_task_is_moved_and_its_client_sees_nothing(stage: Stage) -> None:
    agents = [stage.agent("steady", name=name) for name in ("one", "two", "three")]
    a, _, c = (stage.sidecar(each, name=name) for each, name in zip(agents, "abc", strict=True))
    await stage.ready()
    seen = stage.send(a, "steps=10 pace=0.05 hold=5")
    await seen.at_least(3)

    async def both_are_eligible() -> bool:  # a sidecar's session says that it is ready later than its probe
        status, out = await order(stage, c, "move", seen.task_id, "nobody")
        assert (status, "eligible sidecars: " in out) == (1, True), out
        return "eligible sidecars: b, c" in out

    await wait_for(both_are_eligible, 20, "b and c are eligible")
    status, out = await order(stage, c, "move", seen.task_id, "c")  # asked at another one than the owner
    assert status == 0, out
    await wait_for(lambda: len(agents[2].journal()) == 1, 20, "the third agent has it")
    status, out = await order(stage, a, "release", seen.task_id)
    assert status == 0, out
    stage.go()
    await seen.ended()
    assert seen.completed
    assert sum(len(each.journal()) for each in agents) == 3  # c takes it back if the others are slow
    entries = await stage.journal(seen.task_id)
    given_up = [parse(each.body or b"") for each in entries if each.kind is Kind.ORPHANED]
    assert [each["to"] for each in given_up] == ["c", ""]
    assert all(" at " in each["order"] for each in given_up)
    await stage.verify()
