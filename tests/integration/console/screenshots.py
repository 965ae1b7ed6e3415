"""Takes the screenshots of the manual from a real run: three hosts, LLM agents, and two kills.

    python -m tests.integration.console.screenshots [DIRECTORY] [--all]

It takes about a minute. With --all, every page is taken at both widths, in light and in dark.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import shutil
import sys
import tempfile
from itertools import product
from pathlib import Path

from sidecar.testing import Process, free_port
from tests.hosts.support.cluster import journal
from tests.integration.support.browser import NARROW, WIDE, chromium
from tests.integration.support.processes import ROOT
from tests.integration.support.stage import Stage, wait_for

PATIENCE_S = 60


class QuietStage(Stage):
    def end(self) -> None:
        """Kills all processes, without printing their logs."""
        for process in self.processes:
            process.kill()


def start_hosts(stage: Stage):
    """Starts the model, and three hosts that each have an agent, a sidecar and a store."""
    python, package = [sys.executable, "-m"], "sidecar.tools.demo"
    provider = f"http://127.0.0.1:{(port := free_port())}"
    command = [*python, f"{package}.provider", f"--port={port}", "--pace=0.08", "--model=gpt-4o"]
    stage.processes.append(Process("model", command, {}, stage.directory, f"{provider}/counts"))
    ports = {name: free_port() for name in ("host-a", "host-b", "host-c")}
    hosts = {}
    for name, peer_port in ports.items():
        proxy = f"http://127.0.0.1:{(port := free_port())}"
        env = {"OPENAI_BASE_URL": f"{proxy}/openai", "BILLING_URL": f"{proxy}/billing"}
        agent = stage.start_agent([*python, f"{package}.accountant", "--port={port}"], f"agent-{name}", env=env)
        hosts[name] = agent, stage.sidecar(
            agent, name, store=f"sqlite:///{stage.directory / name}.db", peer_port=peer_port,
            peers=",".join(f"http://127.0.0.1:{each}" for each in ports.values()), record_port=port,
            record__requests=True, record=f"openai={provider}/v1,billing={provider}",
            record__directory=stage.directory / f"record-{name}", log__level="info",
        )  # fmt: skip
    return hosts


async def play(stage: Stage) -> tuple[str, str]:
    """Runs the tasks. Returns the console's URL and the id of the task that is rescued."""
    hosts = start_hosts(stage)
    stage.ready_s = 2 * PATIENCE_S
    await stage.ready()
    agent, first = hosts.pop("host-a")
    done = [
        stage.send(each, f"Check the orders of {name}.")
        for (_, each), name in zip(hosts.values(), ("Lisbon", "Oslo"), strict=True)
    ]
    for each in done:
        await each.ended()

    seen = stage.send(first, "Check the open orders, and send the invoices that are missing.")
    await wait_for(lambda: "(2" in seen.text, deadline_s=PATIENCE_S)
    agent.kill()
    await wait_for(lambda: "(5" in seen.text, deadline_s=PATIENCE_S)
    claim = [each for each in await journal(stage, first, seen.task_id) if each.kind == "claimed"][-1]
    for process in hosts.pop(json.loads(claim.body)["owner"])[::-1]:
        process.kill()
    await wait_for(lambda: seen.completed, deadline_s=PATIENCE_S)
    await stage.restart(agent)

    running = stage.send(first, "Check the orders of Tallinn.")
    await wait_for(lambda: running.text, deadline_s=PATIENCE_S)
    return f"{first.control}/console", seen.task_id


async def main(directory: Path, everything: bool) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        async with QuietStage(Path(scratch)) as stage, chromium() as browser:
            console, task = await play(stage)
            paths = {"tasks": "", "task": f"/tasks/{task}", "hosts": "/hosts"}
            listed = (await stage.web.get(console + paths["task"], timeout=PATIENCE_S)).text
            paths["call"] = re.findall(r'href="/console([^"]+/calls/[^"]+)"', listed)[2]
            paths |= {"reviews": "/reviews", "confirm": "/confirm?action=fail"} if everything else {}
            looks = [("wide", "light"), ("narrow", "dark")]
            page = await browser.new_page()
            for (name, path), (width, scheme) in product(
                paths.items(), product(*zip(*looks, strict=True)) if everything else looks[:1]
            ):
                await page.set_viewport_size(
                    WIDE | {"height": 1400 if name == "task" else 850}
                    if width == "wide"
                    else NARROW | {"height": 1000}
                )
                await page.emulate_media(color_scheme=scheme)
                await page.goto(console + path)
                if name not in ("confirm", "call"):
                    await page.locator("#live.on").wait_for()
                file = directory / f"console-{name}-{width}{f'-{scheme}' * everything}.png"
                await page.screenshot(path=file, full_page=everything)
                if optipng := shutil.which("optipng"):
                    await (await asyncio.create_subprocess_exec(optipng, "-quiet", file)).wait()
                print(file, f"{file.stat().st_size // 1000} kB")  # noqa: T201


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", nargs="?", type=Path, default=ROOT / "docs" / "images")
    parser.add_argument("--all", action="store_true")
    args = parser.parse_args()
    asyncio.run(main(args.directory, args.all))
