"""``dhp-sidecar demo``: kills an LLM agent during a task, and shows that the task is finished and paid for once.

It starts a fake model and ``dhp-sidecar run -- AGENT``, on free loopback ports and in a temporary directory.
"""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import httpx
import psutil

from bridge.journal import Kind
from sidecar.base.errors import SidecarError
from sidecar.base.util.command_line import EXIT_INTERRUPTED, print_line
from sidecar.testing import Process, Recording, SidecarProcess, Stage, free_port, wait_for
from sidecar.tools.demo.provider import STEPS

AGENT = f"{__package__}.accountant"
KILLED_IN = 5
SECONDS_PER_WORD = 0.08
PYTHON = (sys.executable, "-m")
ENVIRONMENT = {
    "NO_PROXY": "*", "no_proxy": "*",  # every call stays on this machine
    "PYTHONSAFEPATH": "1",  # a folder named sidecar in the working directory must not replace the package
}  # fmt: skip


class Demo(Stage):
    """The demo's processes and its steps."""

    ready_s = 120.0  # a first start may have to compile every library

    async def rescue(self) -> str:
        """Runs a task, kills its agent and reports the outcome. Returns the URL of its console page."""
        print_line("Starting a stand-in for a paid model, and an unmodified LLM agent with one command:\n")
        print_line(f"  dhp-sidecar run -- python -m {AGENT} --port {(port := free_port())}")
        provider = self._provider()
        sidecar = self._sidecar(port, provider)
        await self.ready()

        print_line(f"\nA client asks for a report, which takes {len(STEPS)} model calls and sends an invoice:\n")
        seen = self.send(sidecar, "Check the open orders.")
        await _print_steps(seen, range(1, KILLED_IN))
        [agent] = (
            each for each in psutil.Process(sidecar.pid).children(recursive=True) if AGENT in each.cmdline()
        )
        agent.kill()
        print_line(f"\nThe agent (pid {agent.pid}) is killed with SIGKILL. The client's stream stays open:\n")
        await _print_steps(seen, range(KILLED_IN, len(STEPS) + 1))
        await seen.ended()

        claims = (await self.kinds(seen.task_id)).count(Kind.CLAIMED)
        assert seen.completed, f"the task ended as {seen.state}"
        assert claims > 1, "the task was not taken over"
        await self.verify()
        paid = (await self.web.get(f"{provider}/counts")).json()
        replayed = await self.metric(sidecar, "calls_replayed")
        print_line(
            f"\nRescued: the restarted agent completed task {seen.task_id}.\n"
            f"  calls answered from the journal  {replayed:.0f}\n"
            f"  model calls paid                 {paid['calls']} (without recording: {KILLED_IN + len(STEPS)})\n"
            f"  invoices sent                    {paid['invoices']}\n"
            "  the journal's hash chain         verified"
        )
        return f"{sidecar.control}/console/tasks/{seen.task_id}"

    def end(self) -> None:
        """Kills all processes, without printing their logs."""
        for process in self.processes:
            started = psutil.Process(process.pid).children(recursive=True) if process.alive else []
            process.kill()
            for each in started:  # the keeper would end them too, but only after the demo has exited
                with suppress(psutil.NoSuchProcess):
                    each.kill()

    def _provider(self) -> str:
        port = free_port()
        url = f"http://127.0.0.1:{port}"
        command = [*PYTHON, f"{__package__}.provider", f"--port={port}", f"--pace={SECONDS_PER_WORD}"]
        self.processes.append(Process("provider", command, {}, self.directory, f"{url}/counts"))
        return url

    def _sidecar(self, port: int, provider: str) -> SidecarProcess:
        options = {"port": str(free_port()), "control_port": str(free_port()), "store": self.store_url}
        options |= {"record_port": "0", "grpc_port": "0", "record__directory": str(self.directory / "record")}
        env = {"OPENAI_BASE_URL": f"{provider}/v1", "BILLING_URL": provider}
        command = [*PYTHON, AGENT, "--port", str(port)]
        self.processes.append(
            sidecar := SidecarProcess("sidecar", options, self.directory, env=env, command=command)
        )
        return sidecar


async def _print_steps(seen: Recording, numbers: range) -> None:
    """Prints each step of the report once it is whole: when the next one has begun, or the stream has ended."""

    def steps() -> list[str]:
        return re.findall(r"\([^(]*", seen.text)

    for number in numbers:
        await wait_for(lambda n=number: len(steps()) > n or seen.done, what=f"step {number}")  # type: ignore[misc]
        assert len(steps()) >= number, f"the stream ended early: {seen}"
        print_line(f"  {steps()[number - 1].strip()}")


async def _run(*, console: bool) -> int:
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    status = EXIT_INTERRUPTED
    with tempfile.TemporaryDirectory(prefix="dhp-demo-") as directory:
        demo = Demo(Path(directory))
        try:
            url = await demo.rescue()
            status = 0
            if console:
                print_line(f"\nThe task in the console: {url}")
                print_line(
                    f"Commands read the same store: dhp-sidecar tasks --store {shlex.quote(demo.store_url)}"
                )
                print_line("Press Ctrl-C to stop everything.")
                await asyncio.Event().wait()
            print_line("\nTo see this task's timeline in a browser: dhp-sidecar demo --console")
        except asyncio.CancelledError:
            print_line("\nStopped.")
        except (AssertionError, TimeoutError, httpx.HTTPError) as error:
            logs = (f"{each.name}: {line}" for each in demo.processes for line in each.lines()[-3:])
            raise SidecarError(f"the demo failed: {str(error) or 'timeout'}", "\n  ".join(logs)) from error
        finally:
            demo.end()  # before any await, which a second Ctrl-C would interrupt
    return status


def run(*, console: bool) -> int:
    """Runs the demo and returns the exit code. With ``console``, its processes then stay up until a signal.

    Raises:
        SidecarError: a process did not start, or the task was not rescued.
    """
    os.environ.update(ENVIRONMENT)
    return asyncio.run(_run(console=console))
