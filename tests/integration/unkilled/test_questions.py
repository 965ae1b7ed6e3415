"""A call that is open while its task waits for the client belongs to that task."""

import asyncio
import os
import signal
import socket
import sys
from contextlib import suppress

import pytest

from sidecar.runtime.ownership.registry import DORMANT_UNLOAD_S
from sidecar.testing.processes import Process, free_port, wait_for
from tests.integration.support.scripted import INPUT_REQUIRED
from tests.integration.unkilled.conftest import HERE
from tests.matrix import matrix


def listens(port):
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True


@pytest.fixture(params=matrix(["stdio", "http"], ci=["stdio"]))
async def refunds(request, stage):
    command = [sys.executable, str(HERE / "refunds.py"), str(stage.directory / "ledger")]
    if request.param == "stdio":
        return command
    stage.processes.append(Process("refunds", [*command, str(port := free_port())], {}, stage.directory, ""))
    await wait_for(lambda: listens(port))
    return f"http://127.0.0.1:{port}/mcp"


async def asked(world, *steps):
    seen = world.send(*steps)
    await seen.ended()
    assert seen.state == INPUT_REQUIRED
    return seen


def ledger(world):
    return (world.stage.directory / "ledger").read_text()


async def test_a_tool_can_ask_the_client(world, refunds):
    await world.start()
    question = await asked(world, ["refund", refunds])
    assert (await world.results(world.answer(question)), ledger(world)) == (["refunded"], "yes\n")
    handoff = await world.handoff(question)
    assert (handoff.attempts, handoff.unsettled_calls) == (1, ())


@pytest.mark.matrix
async def test_a_kill_while_a_tool_asks_needs_a_review_at_once(world, refunds):
    await world.start()
    question = await asked(world, ["refund", refunds])
    os.kill(world.pids[0], signal.SIGKILL)
    await world.sidecar.noted("serving", 2)
    world.answer(question)
    await wait_for(lambda: world.sidecar.logged("needs review: unknown_effect"))
    assert not (world.stage.directory / "ledger").exists()


@pytest.mark.parametrize("refunds", matrix(["http", "stdio"]), indirect=True)
async def test_a_tools_question_is_not_replayed_if_its_agent_died_before_the_turn_ended(world, refunds):
    await world.start()
    world.touch("die at GetTask")  # the sidecar sends that when it has read the question
    question = await asked(world, ["refund", refunds])
    await world.sidecar.noted("serving", 2)
    world.answer(question)
    paid = world.stage.directory / "ledger"
    await wait_for(lambda: world.sidecar.logged("needs review") or paid.exists())
    assert not paid.exists()
    assert (await world.handoff(question)).review["reason"] == "unknown_effect"


@pytest.mark.parametrize("path", matrix(["/slow/pay", "/slow/chat/completions"], ci=["/slow/pay"]))
@pytest.mark.parametrize("when", matrix(["during the wait", "in the next turn"], ci=["during the wait"]))
@pytest.mark.parametrize("is_killed", matrix([False, True], ci=[True]))
async def test_an_answer_after_the_question_is_delivered_and_journalled(world, path, when, is_killed):
    await world.start()
    steps = ["start", ["post", world.shop.url + path]], ["until", "sent"], ["ask", "Go on?"], ["join", ""]
    question = world.send(*steps)
    await wait_for(lambda: world.paths)
    world.touch("sent")
    await question.ended()
    if when == "during the wait":
        await asyncio.sleep(2 * DORMANT_UNLOAD_S)  # without the call, the owner would be unloaded by now
        world.release.set()
        await wait_for(lambda: has_answer(world, question))
    else:
        seen = world.answer(question)
        await world.sidecar.noted("join")
    if is_killed:
        os.kill(world.pids[0], signal.SIGKILL)
        await world.sidecar.noted("serving", 2)
    world.release.set()
    seen = world.answer(question) if when == "during the wait" else seen
    assert (await world.results(seen), world.paths) == (["yes", "done"], [path])


async def has_answer(world, seen):
    return any(b'"phase":"answer"' in (each.body or b"") for each in await world.stage.journal(seen.task_id))
