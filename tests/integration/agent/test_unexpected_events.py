"""Oversized, late or unrelated events affect only their own task."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.support.off_spec import all_text, call
from tests.integration.support.raw_agent import Exchange, RawAgent, Script
from tests.integration.support.raw_scripts import endless_line
from tests.integration.support.scripted import (
    CANCELED,
    COMPLETED,
    FAILED,
    INPUT_REQUIRED,
    WORKING,
    Play,
    answer,
    chunk,
    in_turn,
    status,
    stream,
    task,
)
from tests.integration.support.sharing import Shared, shares_processes
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.matrix import matrix

KIB, MIB = 1 << 10, 1 << 20
LIMIT = 2 * MIB  # the product's 16 MiB, divided by 8


def resident_bytes(sidecar: SidecarProcess) -> int:
    """The most memory that the process ever had."""
    lines = Path(f"/proc/{sidecar.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("VmHWM"))


def sized(size: int) -> Script:
    """One artifact of so many bytes."""
    return stream(task(WORKING), chunk("x" * size, append=False), status(COMPLETED))


async def test_large_events_pass_and_one_above_the_limit_fails_one_task(stage: Stage) -> None:
    async def by_text(exchange: Exchange) -> None:
        await sized(int(exchange.rpc["params"]["message"]["parts"][0]["text"]))(exchange)

    async with RawAgent(Play(SendStreamingMessage=by_text)) as agent:
        sidecar = stage.sidecar(agent.url, agent__event_bytes_max=LIMIT)
        await stage.ready()
        for size in (63 * KIB, 65 * KIB, 513 * KIB, 1100 * KIB):
            seen = stage.send(sidecar, str(size))  # the stock client has limits of its own
            await seen.ended()
            assert seen.completed
            assert len(seen.text) == size
            frames = [frame for frame in seen.frames if "artifactUpdate" in frame.event]
            assert len(frames) == 1
        too_large = stage.send(sidecar, str(LIMIT + 1))
        neighbour = stage.send(sidecar, "100")
        await too_large.ended()
        assert too_large.state == FAILED
        assert "above the limit" in too_large.said[-1]
        assert str(LIMIT) in too_large.said[-1]
        await neighbour.ended()
        assert neighbour.completed
        assert (await stage.task(sidecar, too_large.task_id))["status"]["state"] == FAILED
    await stage.verify()


@pytest.mark.parametrize("opening", [True, False])
async def test_a_line_without_end_costs_one_task_and_no_memory(stage: Stage, opening: bool) -> None:
    async def endless_at_once(exchange: Exchange) -> None:
        await exchange.head()
        while True:
            await exchange.chunk(b"x" * 2**18)

    play = Play(SendStreamingMessage=endless_at_once if opening else endless_line)
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url, agent__event_bytes_max=LIMIT)
        await stage.ready()
        before = resident_bytes(sidecar)
        streams = [stage.stream(sidecar, "SendStreamingMessage", message("go")) for _ in range(5)]
        await wait_for(lambda: all(each.done for each in streams))
        for seen in streams:
            if opening:
                assert seen.rpc_error is not None
                assert seen.rpc_error["code"] == -32006
                assert str(LIMIT) in seen.rpc_error["message"]
            else:
                assert seen.state == FAILED
                assert str(LIMIT) in seen.said[-1]
        assert resident_bytes(sidecar) - before < 5 * 2 * LIMIT + 16 * MIB
        await wait_for(lambda: play.following == 0, what="the agent is hung up on")
        play.parts["SendStreamingMessage"] = sized(10)
        after = stage.send(sidecar, "go")
        await after.ended()
        assert after.completed
    await stage.verify()


@pytest.mark.parametrize("pause_s", [0, 0.05])
async def test_the_first_terminal_status_wins_and_later_events_are_counted(stage: Stage, pause_s: float) -> None:
    late = (status(CANCELED), status(WORKING), chunk("late", append=False), task(FAILED))
    play = Play(SendStreamingMessage=stream(task(WORKING), status(COMPLETED), *late, pause_s=pause_s))
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await seen.ended()
        assert [state for state, _ in seen.statuses[:2]] == [WORKING, COMPLETED]

        async def counted() -> bool:
            return await stage.metric(sidecar, "events_after_terminal") == 2  # the two statuses

        await wait_for(counted)
        done = await stage.task(sidecar, seen.task_id)
        assert done["status"]["state"] == COMPLETED
        assert done["artifacts"][0]["parts"] == [{"text": "late"}]
        kinds = await stage.kinds(seen.task_id)
        assert kinds.count("completed") == 1
        assert not {"canceled", "failed"} & set(kinds)
    await stage.verify()


@shares_processes
async def test_updates_without_a_context_are_kept_whatever_task_they_name(shared: Shared) -> None:
    updates = [status(WORKING, "one"), status(WORKING, "two"), status(COMPLETED)]
    for number, each in enumerate(updates):
        each["statusUpdate"] = {"id": f"made-up-{number}", "status": each["statusUpdate"]["status"]}
    stage, _, sidecar = await shared.scripted(Play(SendStreamingMessage=stream(*updates)))
    known = set(await stage.task_ids())
    await call(stage.web, sidecar.url + sidecar.rpc_path, "1.0", "stream", message("go"))
    (task_id,) = set(await stage.task_ids()) - known
    done = await stage.journalled(sidecar, task_id)
    assert (done["status"]["state"], all_text(done["history"])) == (COMPLETED, "goonetwo")
    await stage.verify()


@pytest.mark.parametrize("asks", ["first", "later"])
@pytest.mark.parametrize("then", ["another question", "the same question", "an artifact", "its task"])
@pytest.mark.parametrize("pause_s", matrix([0, 0.1], ci=[0]))
@pytest.mark.sampled
async def test_events_after_an_agents_question_are_recorded(
    stage: Stage, asks: str, then: str, pause_s: float
) -> None:
    question = status(INPUT_REQUIRED, "which?")
    waits = task(INPUT_REQUIRED, status=question["statusUpdate"]["status"])
    more = {
        "another question": status(INPUT_REQUIRED, "which one?"), "the same question": question,
        "an artifact": chunk("x", append=False), "its task": waits,
    }[then]  # fmt: skip
    begun = [waits] if asks == "first" else [task(WORKING), question]
    play = Play(
        SendStreamingMessage=in_turn(stream(*begun, more, pause_s=pause_s), stream(status(COMPLETED))),
        GetTask=answer(waits["task"]),
    )
    play.completes_at(2)
    async with RawAgent(play) as agent:
        a = stage.sidecar(agent.url)
        await stage.ready()
        first = stage.send(a, "one")
        await first.ended()
        assert first.state == INPUT_REQUIRED
        second = stage.send(a, "two", taskId=first.task_id)
        await second.ended()
        assert second.completed
        assert await stage.metric(a, "owner_failures") == 0
        await stage.verify()


@pytest.mark.matrix
async def test_an_answer_whose_commit_is_overtaken_by_the_streams_end_is_delivered(stage: Stage) -> None:
    question = status(INPUT_REQUIRED, "which?")
    waits = task(INPUT_REQUIRED, status=question["statusUpdate"]["status"])
    play = Play(
        SendStreamingMessage=in_turn(stream(waits, question, pause_s=0.5), stream(status(COMPLETED))),
        GetTask=answer(waits["task"]),
    )
    play.completes_at(2)
    async with RawAgent(play) as agent:
        a = stage.sidecar(agent.url)
        await stage.ready()
        first = stage.send(a, "one")
        await first.ended()
        with closing(sqlite3.connect(stage.store, isolation_level=None)) as store:
            store.execute("BEGIN IMMEDIATE")
            second = stage.send(a, "two", taskId=first.task_id)
            await asyncio.sleep(0.7)  # the fault: a disk that takes this long
        await second.ended()
        assert second.completed
        await stage.verify()
