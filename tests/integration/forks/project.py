"""A user's project with ``agent.py``, and the commands that are given in it."""

from __future__ import annotations

import json
import os
import shutil
import sys
from pathlib import Path

from sidecar.testing import SidecarProcess, free_port
from sidecar.testing.nursery import ForkServer
from tests.integration.support import commands, forking
from tests.integration.support.stage import message, wait_for

AGENT = [sys.executable, "agent.py"]


class Project:
    """A user's directory, with a sidecar that runs the agent in it."""

    def __init__(self, stage, upstream, url, command=AGENT, variables=(), *, has_workspace=True):
        self.stage, self.upstream, self.directory = stage, upstream, stage.directory / "project"
        self.notes, self.mailbox = self.directory / "repo" / "notes.txt", stage.directory / "mailbox"
        self.notes.parent.mkdir(parents=True)
        self.command = command
        shutil.copy(Path(__file__).with_name(command[1]), self.directory)
        self.env = {
            "UPSTREAM": url,
            "MAILBOX": str(self.mailbox),
            "XDG_STATE_HOME": str(stage.directory / "state"),
            **dict(variables),
        }
        self.control_port = str(free_port())
        options = {"port": str(free_port()), "control_port": self.control_port, "store": stage.store_url}
        options |= {"record_port": "0", "grpc_port": "0"} | ({"workspace": "repo"} if has_workspace else {})
        self.forks = ForkServer(forking.PRELOADED["sidecar.cli"], cwd=self.directory)
        launched = type("Launched", (SidecarProcess,), {"popen": self.forks.popen})
        env = self.env | {"OPENAI_API_KEY": "the-real-key"}
        self.sidecar = launched("run", options, stage.directory, env=env, command=command)
        stage.processes.append(self.sidecar)

    def edit(self, **behaviour):
        (self.directory / "behaviour.json").write_text(json.dumps(behaviour))

    def copy(self, directory):
        """Makes another checkout, in which an edit has moved the agent's lines."""
        shutil.copytree(self.directory, directory, dirs_exist_ok=True)
        source = (directory / "agent.py").read_text()
        (directory / "agent.py").write_text(source.replace("def work(text):", "\ndef work(text):\n    len(text)"))
        return directory

    async def task(self, text, fields=None, **behaviour):
        self.edit(**behaviour)
        self.notes.write_text("start\n")
        task = (await self.stage.rpc(self.sidecar, "SendMessage", message(text, **fields or {}), 60))["task"]["id"]
        self.sent()
        return task

    def sent(self):
        """Returns the calls and mails since the last time."""
        mails = self.mailbox.read_text().split() if self.mailbox.exists() else []
        paths = [each.path for each in self.upstream.calls]
        self.upstream.calls.clear()
        self.mailbox.unlink(missing_ok=True)
        return [*paths, *mails]

    async def run(self, *arguments):
        env = {name: value for name, value in os.environ.items() if not name.startswith(("DHP_", "OPENAI_"))}
        return await commands.run(self.forks.popen, arguments, env | self.env)

    async def export(self, task, *options):
        (file := self.stage.directory / f"{task}.jsonl").write_text(
            (await self.run("export", task, *options, "--store", self.stage.store_url)).out
        )
        return file

    async def completes(self, task):
        async def state():
            found = (await self.stage.task(self.sidecar, task))["status"]["state"]
            return found not in ("TASK_STATE_SUBMITTED", "TASK_STATE_WORKING") and found

        assert await wait_for(state, 60) == "TASK_STATE_COMPLETED"
