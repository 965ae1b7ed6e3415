"""A launched agent that is slow, blocked or restarting is not taken for a dead one, and a dead one is replaced."""

import asyncio
import os
import signal

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import running
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, SUBMITTED
from tests.integration.support.stage import message

HANG_LIMIT_S = 1
IMPATIENT = {"hang_limit_s": HANG_LIMIT_S, "probe_timeout_s": 0.1}


def options(**agent_options):
    return ["env", *(f"DHP_SIDECAR_AGENT__{name.upper()}={value}" for name, value in agent_options.items())]


def hooked(agent):
    return [each for each in agent if each != "-S"]


def answers_after(seconds):
    async def model(exchange):
        await asyncio.sleep(seconds)
        await exchange.answer(b"{}")

    return model


@pytest.mark.matrix
async def test_an_agent_that_blocks_in_calls_and_commands_runs_once(stage, launch, agent):
    async with RawAgent(answers_after(0.2)) as quick, RawAgent(answers_after(2 * HANG_LIMIT_S)) as slow:
        sidecar = launch([*hooked(agent), "--blocks"], before=options(**IMPATIENT))
        await stage.ready()
        urls = [f"{quick.url}/v1/chat/completions"] * 6 + [f"{slow.url}/v1/chat/completions"]
        seen = stage.send(sidecar, " ".join([*urls, "command"]))
        await sidecar.noted("command")
        await asyncio.sleep(2 * HANG_LIMIT_S)  # the length of the command
        stage.go()
        await seen.ended()
        assert (seen.completed, len(sidecar.notes("start")), sidecar.logged("hangs")) == (True, 1, [])


@pytest.mark.matrix
async def test_a_hung_agent_is_replaced_despite_its_threads_and_children_and_then_reviewed(stage, launch, agent):
    async with RawAgent(answers_after(0)) as other:
        sidecar = launch([*hooked(agent), "--blocks", "--children"], before=options(**IMPATIENT))
        await stage.ready()
        seen = stage.send(sidecar, f"hold beat:{other.url}/status")
        await wait_for(lambda: sidecar.logged("needs review: no_progress"))
        await sidecar.noted("serving", 3)
        assert (len(sidecar.notes("run")), seen.done, bool(other.requests)) == (2, False, True)


@pytest.mark.parametrize("flags", [[], ["--remembers"]], ids=["forgets the task", "stores it as working"])
@pytest.mark.sampled
async def test_a_task_runs_again_if_its_agent_is_back_between_two_polls(stage, launch, agent, flags):
    sidecar = launch([*agent, "--polled", *flags], before=options(poll_interval_ms=1000))
    await stage.ready()
    seen = stage.stream(sidecar, "SendStreamingMessage", message("hold"))
    os.kill((await sidecar.noted("poll", 7))["pid"], signal.SIGKILL)  # by now polls are far apart
    await wait_for(lambda: seen.done or len(sidecar.notes("run")) == 2)
    stage.go()
    await seen.ended()
    assert (seen.state, seen.text) == (COMPLETED, "light: hold")


async def slow_restart(stage, launch, agent, *settings):
    sidecar = launch(agent, before=[*options(absent_timeout_s=0.2), *settings])
    await stage.ready()
    (stage.directory / "importing").touch()
    os.kill((await sidecar.noted("serving"))["pid"], signal.SIGKILL)
    await sidecar.noted("start", 2)
    return sidecar


@pytest.mark.matrix
async def test_a_slow_restart_gets_no_advice_to_name_the_agent(stage, launch, agent):
    sidecar = await slow_restart(stage, launch, agent)
    [record] = await wait_for(lambda: sidecar.logged("still waiting"), 50)
    assert "--agent" not in record["message"] + (await stage.web.get(sidecar.probe)).text


async def test_messages_wait_for_a_restart_within_the_bound_and_can_be_canceled(stage, launch, agent):
    sidecar, waiting = await slow_restart(stage, launch, agent, "DHP_SIDECAR_QUEUE__WAITING_MAX=2"), []
    for text in ("kept", "canceled", "refused"):
        waiting.append(stage.stream(sidecar, "SendStreamingMessage", message(text)))
        await wait_for(lambda: waiting[-1].state or waiting[-1].done)
    kept, canceled, refused = waiting
    assert (kept.state, canceled.state, refused.state) == (SUBMITTED, SUBMITTED, "")
    assert "retryable" in str(refused.rpc_error)
    assert (await stage.rpc(sidecar, "CancelTask", {"id": canceled.task_id}))["status"]["state"] == CANCELED
    (stage.directory / "importing").unlink()
    await kept.ended()
    assert (kept.state, kept.text) == (COMPLETED, "light: kept")
    assert [each["text"] for each in sidecar.notes("run")] == ["kept"]
    await stage.verify()


@pytest.mark.matrix
async def test_waiting_messages_outlast_a_kill_of_the_sidecar(stage, launch, agent):
    sidecar = await slow_restart(stage, launch, agent)
    first = stage.stream(sidecar, "SendStreamingMessage", message("first"))
    await first.reaches(SUBMITTED)
    family = sidecar.family()
    sidecar.kill()
    await wait_for(lambda: not running(family))
    sidecar.start()
    await sidecar.noted("start", 3)
    second = stage.stream(sidecar, "SendStreamingMessage", message("second"))
    await second.reaches(SUBMITTED)
    (stage.directory / "importing").unlink()
    await sidecar.noted("done", 2)
    await second.ended()
    assert sorted(each["text"] for each in sidecar.notes("run")) == ["first", "second"]
    await stage.verify()
