"""What ``show`` tells a person at a terminal after real kills, and what the logs tell."""

import asyncio
import os
import pty
import re
import shlex
import sys
import termios
from contextlib import suppress

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import running
from tests.integration.local.conftest import SLOW_S
from tests.integration.support.raw_agent import RawAgent

CLI = [sys.executable, "-m", "sidecar.cli"]
CHAT = "/v1/chat/completions"


async def in_terminal(*words):
    """Returns the output of a command in a terminal of 80 by 24."""
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, 80))
    env = os.environ | {"NO_COLOR": "1", "LINES": "", "COLUMNS": ""}
    process = await asyncio.create_subprocess_exec(*CLI, *words, stdout=terminal, stderr=terminal, env=env)
    os.close(terminal)
    shown = b""
    with suppress(OSError):  # the terminal has closed
        while more := await asyncio.to_thread(os.read, screen, 1 << 16):
            shown += more
    os.close(screen)
    assert await process.wait() == 0, shown
    return shown.decode().replace("\r", "")


async def summary(talk, task):
    text = await in_terminal("show", task, "--store", talk.stage.store_url)
    assert sum(1 + (len(line) - 1) // 80 for line in text.splitlines()) < 24
    assert not re.search(r"fence|bound|newer_boot|generation|\b0 tokens", text)
    return text


async def paste(text, label):
    return await in_terminal(*shlex.split(re.search(rf"{label}\s+dhp-sidecar (.*)", text)[1], comments=True))


async def restart_sidecar(talk):
    family = talk.sidecar.family()
    talk.sidecar.kill()
    await wait_for(lambda: not running(family), SLOW_S)
    talk.sidecar.start()


def answers_from(number):
    """A server that leaves the requests before this one unanswered."""

    async def serve(exchange):
        if len(server.requests) < number:
            await asyncio.Event().wait()
        await exchange.answer(b"{}")

    server = RawAgent(serve)
    return server


async def test_each_kill_is_named_with_what_it_cost_and_saved(talk):
    await talk.begin()
    async with answers_from(2) as slow:
        seen = talk.stage.send(talk.sidecar, f"order {talk.url}{CHAT} {talk.url}/pay hold {slow.url}{CHAT}")
        await talk.kill_agent(seen)
        await wait_for(lambda: slow.requests, SLOW_S)
        await restart_sidecar(talk)

        async def has_ended():
            return "completed" in await talk.stage.kinds(seen.task_id)

        await wait_for(has_ended, SLOW_S)
    head, agent, sidecar = re.split(r"(?m)^\d\d:\d\d:\d\dZ ", await summary(talk, seen.task_id))
    assert all(each in head for each in ("asked     order", "state     completed", "verdict   protected"))
    saved = "saved by replay: 1 model call (tokens unknown), 1 effect"
    assert all(each in agent for each in ("the agent was killed", "nothing was sent twice", saved))
    assert all(each in sidecar for each in ("the sidecar was killed", "1 model call paid twice", saved))
    assert (len(talk.calls), len(slow.requests)) == (2, 2)
    assert "run 3 begins" in await paste(sidecar, "more")
    piped = await talk.command("show", seen.task_id)
    assert all(each in piped for each in ("run 3 begins", "tokens: unknown"))


@pytest.mark.matrix
async def test_the_printed_commands_lead_through_a_review(talk):
    await talk.begin()
    async with answers_from(2) as shop:
        seen = talk.stage.send(talk.sidecar, f"order {shop.url}/pay")
        await wait_for(lambda: shop.requests and seen.frames, SLOW_S)
        await restart_sidecar(talk)
        await talk.in_review(seen.task_id)
        text = await summary(talk, seen.task_id)
        assert all(each in text for each in ("Did it happen?", "the sidecar was killed", "a review"))
        assert "goes on" in await paste(await paste(text, "next"), "Yes, if it happened:")
        await talk.sidecar.noted("message", 2)
        assert (await summary(talk, seen.task_id)).count("was killed") == 1


@pytest.mark.matrix
async def test_a_silent_task_adds_few_lines_to_the_access_log(talk):
    await talk.begin()
    await talk.holding(talk.stage.send(talk.sidecar, "order hold"))
    before = len(talk.sidecar.notes("card"))
    await asyncio.sleep(17)  # the time over which they are counted
    assert len(talk.sidecar.notes("card")) - before <= 3  # one probe, and the first two checks of the card


@pytest.mark.matrix
async def test_a_relative_path_that_is_read_as_a_host_is_reported(talk):
    await talk.begin("--record-repeatable", "notes.txt")
    await talk.say("order write:notes.txt")
    await wait_for(lambda: talk.sidecar.logged("'notes.txt' is read as a host"))
