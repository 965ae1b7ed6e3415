"""One of this benchmark's agents, alone or under a checkout's ``run --``, with a provider of its own."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import psutil

from benchmarks.rows.rig import ROOT, Rig
from benchmarks.waits.provider import Provider, Stage
from sidecar.ops.readonly import open_journals
from sidecar.testing.processes import CARD_PATH, free_port
from sidecar.testing.recording import Recording, from_raw
from sidecar.testing.stage import V1, message
from tests.frameworks.catalog import NO_TELEMETRY
from tests.frameworks.environments import node_modules, python_of


def agent_commands(directory: Path, dbos: str | None) -> dict[str, list[str]]:
    """Returns each agent's command, without its port. Installs the agents' packages if need be."""
    script = shutil.copy(Path(__file__).with_name("agent.mjs"), directory)
    (directory / "node_modules").symlink_to(node_modules())
    commands = {"Python": [str(python_of("openai_agents")), "-m", "benchmarks.waits.agent"]}
    commands["Node"] = ["node", str(script)]
    return commands | ({"DBOS": [dbos, "-m", "benchmarks.waits.agent_dbos"]} if dbos else {})


class AgentRig(Rig):
    """Without a checkout, the agent runs alone."""

    def __init__(self, command: Sequence[str], checkout: Path | None, plan: Sequence[Stage]) -> None:
        super().__init__()
        self.provider, self.checkout = Provider(plan), checkout
        self._command = [*command, str(free_port() if checkout else self._port)]
        self._store = f"sqlite:///{self._directory}/journal.db"

    @asynccontextmanager
    async def running(self) -> AsyncIterator[AgentRig]:
        with self:
            async with self.provider.serving():
                url = f"http://127.0.0.1:{self.provider.port}/v1"
                await self.start({**NO_TELEMETRY, "OPENAI_API_KEY": "key", "OPENAI_BASE_URL": url})
                yield self

    def send(self, work: str, **arguments: object) -> Recording:
        """Has the agent call one of its functions."""
        order = json.dumps({"work": f"__main__:{work}", "arguments": arguments})
        return from_raw(self.url, "SendStreamingMessage", message(order), V1)

    def find_agent(self) -> psutil.Process | None:
        for each in self.processes():
            with suppress(psutil.NoSuchProcess):
                if each.cmdline()[1:] == self._command[1:]:
                    return each
        return None

    def journal_bytes(self, task_id: str) -> int:
        with open_journals(self._store) as reader:
            return sum(len(each.body or b"") for each in reader.entries(reader.journal_of(task_id)))

    async def _create(self, env: dict[str, str], options: Sequence[str]) -> None:
        if self.checkout:
            arguments, probe = self._sidecar([f"--store={self._store}", *options])
            env |= {"PYTHONPATH": f"{self.checkout}{os.pathsep}{ROOT}", "XDG_STATE_HOME": str(self._directory)}
            self.parts.append(self.spawn("sidecar.cli", *arguments, "--", *self._command, probe=probe, env=env))
        else:
            probe = f"http://127.0.0.1:{self._port}{CARD_PATH}"
            self.parts.append(self.launch("agent", self._command, probe, env))
