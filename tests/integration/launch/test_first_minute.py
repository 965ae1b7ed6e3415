"""What a new user sees: the lines on a terminal, the help, ``send`` and ``doctor``."""

import asyncio
import os
import pty
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress

import psutil
import pytest

from sidecar.base.config import Config
from sidecar.testing.processes import Process, free_port, wait_for
from tests.integration.launch.conftest import full

CLI = [sys.executable, "-m", "sidecar.cli"]


@pytest.fixture
def command(stage):
    """Starts a command of ``dhp-sidecar``, with both of its outputs in its log."""

    def start(*arguments):
        name = f"{arguments[0]}{len(stage.processes)}"
        stage.processes.append(Process(name, [*CLI, *map(str, arguments)], {}, stage.directory, ""))
        return stage.processes[-1]

    return start


@pytest.mark.matrix
async def test_a_terminal_shows_a_few_plain_lines_although_the_default_ports_are_taken(stage, agent, tmp_path):
    port, provider, defaults = free_port(), free_port(), Config()
    model = [sys.executable, "-m", "sidecar.tools.demo.provider", f"--port={provider}", "--pace=0"]
    stage.processes.append(Process("model", model, {}, tmp_path, f"http://127.0.0.1:{provider}/counts"))
    await stage.ready()
    screen, terminal = pty.openpty()
    os.set_blocking(screen, False)
    shown = bytearray()

    def lines():
        with suppress(BlockingIOError):
            shown.extend(os.read(screen, 1 << 16))
        return shown.decode().splitlines()

    with ExitStack() as stack:
        for each in (screen, terminal):
            stack.callback(os.close, each)
        for taken in (defaults.control_port, defaults.grpc_port, defaults.record.port):
            with suppress(OSError):  # taken already
                stack.enter_context(socket.create_server(("127.0.0.1", taken)))
        env = {name: value for name, value in os.environ.items() if not name.startswith("DHP_")}
        sidecar = subprocess.Popen(
            [*CLI, "run", "--port", str(port), "--", *agent], stdout=terminal, stderr=terminal,
            env=env | {"XDG_STATE_HOME": str(tmp_path), "NO_COLOR": "1"},
        )  # fmt: skip
        stack.callback(sidecar.wait)
        stack.callback(sidecar.kill)
        await wait_for(lambda: any("--max-running 1" in line for line in lines()))
        start = lines()
        assert len(start) <= 8  # two are for an agent without the hook
        assert all(line.startswith("dhp-sidecar: ") for line in start)
        assert f"dhp-sidecar: clients call http://127.0.0.1:{port}" in start
        [console] = re.findall(r"the console is at (\S+)", "\n".join(start))
        assert (await stage.web.get(console, follow_redirects=True, timeout=30)).status_code == 200

        text = f"hold http://127.0.0.1:{provider}/v1/chat/completions"
        send = await asyncio.create_subprocess_exec(
            *CLI, "send", "--port", str(port), text, stdout=subprocess.PIPE
        )
        assert await send.stdout.readexactly(7) == b"light: "
        [process] = (
            each for each in psutil.Process(sidecar.pid).children(recursive=True) if each.cmdline() == agent
        )
        process.kill()
        await wait_for(lambda: any("taken over" in line for line in lines()))
        stage.go()
        assert (await send.communicate(), send.returncode) == ((f"{text}\n".encode(), None), 0)
    [takeover] = (line for line in shown.decode().splitlines() if "taken over" in line)
    assert re.search(r"as run 2; saved: 1 recorded call \(\d+ tokens\)", takeover)
    assert (await stage.web.get(f"http://127.0.0.1:{provider}/counts")).json()["calls"] == 1


async def test_send_waits_for_the_start_and_outlasts_a_kill_of_the_sidecar(stage, launch, agent, command):
    sidecar = launch(agent)
    send = command("send", "--url", sidecar.url, "hold on")
    await wait_for(lambda: "light: " in send.log.read_text())
    sidecar.signal(signal.SIGKILL)
    await sidecar.exited()
    stage.go()
    sidecar.start()
    assert await send.exited() == 0
    assert re.sub(r"dhp-sidecar: .*\n", "", send.log.read_text()) == "light: hold on\n"

    failed = command("send", "--port", sidecar.port, "fail")
    assert await failed.exited() == 1
    assert "the task ended as failed" in failed.lines()[-1]


@full
async def test_send_replies_to_a_task_that_asks(stage, command):
    sidecar = stage.sidecar(stage.agent("input"))
    await stage.ready()
    asked = command("send", "--url", sidecar.url, "hello")
    assert await asked.exited() == 0
    [task] = re.findall(r"send --task (\S+)", asked.log.read_text())
    assert await command("send", "--url", sidecar.url, "--task", task, "yes").exited() == 0
    assert (await stage.task(sidecar, task))["status"]["state"] == "TASK_STATE_COMPLETED"


async def test_send_names_its_task_and_says_that_it_waits_for_a_review(stage, launch, agent, command):
    sidecar = launch(agent, "--config", stalling(stage))
    send = command("send", "--url", sidecar.url, "--store", stage.store_url, "hold on")
    await wait_for(lambda: "the task waits for a review" in send.log.read_text())
    [task] = await stage.task_ids()
    assert f"dhp-sidecar: task {task}" in send.lines()
    assert "review" in await stage.kinds(task)
    assert send.alive


def stalling(stage):
    """Returns a configuration under which a run that is silent for a second goes to review."""
    (file := stage.directory / "stalling.toml").write_text("agent.progress_limit_s = 1\n")
    return file
