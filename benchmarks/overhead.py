"""The sidecar's cost on short streamed tasks, as three ratios from one interleaved run of about three minutes.

    git worktree add ../before COMMIT
    python -m benchmarks.overhead ../before

16 clients stream tasks of 10 chunks. The deployments take turns in every round, and each ratio is the median of
the rounds' ratios. "No read" is a sidecar with ``agent.streams_everything``.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shlex
import subprocess
import sys
import tempfile
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import httpx
import psutil
import uvloop

from benchmarks.load import TERMINAL, closed_loop, send_body
from benchmarks.ratios import CLIENTS, TEXT
from benchmarks.rows.rig import ROOT
from sidecar.testing.processes import free_port

ALONE, READ, NO_READ = "SDK agent alone", "SDK agent, sidecar", "SDK agent, sidecar, no read"
BEFORE, NOW = "canned agent, other checkout", "canned agent, no read"
STREAMS_EVERYTHING = {"DHP_SIDECAR_AGENT__STREAMS_EVERYTHING": "true"}
TARGETS = ((READ, ALONE, 0.7), (NO_READ, ALONE, 0.85), (NOW, BEFORE, 1.3))


def start(stack: ExitStack, checkout: Path, *arguments: str, **variables: str) -> psutil.Process:
    process = subprocess.Popen(
        [sys.executable, *arguments], cwd=checkout, env=os.environ | variables, stderr=subprocess.DEVNULL
    )
    stack.callback(process.wait)
    stack.callback(process.kill)
    return psutil.Process(process.pid)


async def sidecar(stack: ExitStack, checkout: Path, agent: str, **variables: str) -> tuple[psutil.Process, str]:
    directory, port, control = stack.enter_context(tempfile.TemporaryDirectory()), free_port(), free_port()
    options = f"--agent {agent} --port {port} --control-port {control} --store sqlite:///{directory}/store.db"
    process = start(
        stack, checkout, "-c", "from sidecar.cli import main; main()", "run", *options.split(), **variables
    )
    async with httpx.AsyncClient(trust_env=False) as web, asyncio.timeout(60):
        while True:
            try:
                if (await web.get(f"http://127.0.0.1:{control}/readyz")).is_success:
                    return process, f"http://127.0.0.1:{port}/rpc"
            except httpx.TransportError:
                pass
            await asyncio.sleep(0.1)


class Way(NamedTuple):
    """The URL that clients call, and the processes behind it."""

    url: str
    agent: psutil.Process
    sidecar: psutil.Process | None = None


async def agent(stack: ExitStack, arguments: str) -> tuple[Way, str]:
    """Starts an agent, and returns it with its base URL."""
    port = free_port()
    process, base = start(stack, ROOT, *shlex.split(arguments), "--port", str(port)), f"http://127.0.0.1:{port}"
    return Way(await rpc_url(base), process), base


async def rpc_url(base: str) -> str:
    async with httpx.AsyncClient(trust_env=False) as web, asyncio.timeout(60):
        while True:
            with suppress(httpx.TransportError):
                card = (await web.get(f"{base}/.well-known/agent-card.json")).json()
                urls = (
                    each["url"] for each in card["supportedInterfaces"] if each["protocolBinding"] == "JSONRPC"
                )
                return base + httpx.URL(next(urls)).path
            await asyncio.sleep(0.1)


async def deploy(stack: ExitStack, arguments: str, checkout: Path, **variables: str) -> Way:
    """Starts an agent behind a sidecar. No two ways share an agent, whose task store grows."""
    direct, base = await agent(stack, arguments)
    process, url = await sidecar(stack, checkout, base, **variables)
    return Way(await rpc_url(url.removesuffix("/rpc")), direct.agent, process)


async def measure(way: Way, seconds: float) -> list[float]:
    """Returns tasks per second, and the agent's and the sidecar's CPU milliseconds per task."""

    def cpu_s() -> list[float]:
        return [sum(each.cpu_times()[:2]) if each else 0 for each in (way.agent, way.sidecar)]

    before = cpu_s()
    load = await closed_loop(
        way.url, lambda _: send_body("SendStreamingMessage", TEXT, str(uuid.uuid4())),
        connections=CLIENTS, warm_s=0.3, seconds=seconds, wanted=TERMINAL,
    )  # fmt: skip
    if load.refused:
        raise SystemExit(f"{way.url}: a task did not complete: {load.first_refusal[-300:]!r}")
    return [load.rate, *((now - then) / load.asked * 1000 for now, then in zip(cpu_s(), before, strict=True))]


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="the checkout to compare with behind the canned agent")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument(
        "--sdk-agent", default="-m tests.integration.support.agents --agent long",
        help="Python's arguments for the SDK agent, without --port",
    )  # fmt: skip
    given, canned = parser.parse_args(), "-m benchmarks.canned_agent"
    with ExitStack() as stack:
        ways = {
            ALONE: (await agent(stack, given.sdk_agent))[0],
            READ: await deploy(stack, given.sdk_agent, ROOT),
            NO_READ: await deploy(stack, given.sdk_agent, ROOT, **STREAMS_EVERYTHING),
            BEFORE: await deploy(stack, canned, given.other),
            NOW: await deploy(stack, canned, ROOT, **STREAMS_EVERYTHING),
        }
        warm_up, *rounds = [
            {name: await measure(way, given.seconds) for name, way in ways.items()}
            for _ in range(given.rounds + 1)
        ]
    for name in warm_up:
        rate, agent_ms, sidecar_ms = map(median, zip(*(each[name] for each in rounds), strict=True))
        print(
            f"{name:<32}{rate:7.1f} tasks/s, CPU per task: agent {agent_ms:5.2f} ms, sidecar {sidecar_ms:5.2f} ms"
        )
    for name, base, target in TARGETS:
        ratios = [each[name][0] / each[base][0] for each in rounds]
        verdict, spread = (
            "holds " if median(ratios) >= target else "MISSED",
            f"{min(ratios):.2f} to {max(ratios):.2f}",
        )
        print(f"{verdict}  {name} ÷ {base}: {median(ratios):.2f} ({spread}; target {target})")


if __name__ == "__main__":
    uvloop.run(main())
