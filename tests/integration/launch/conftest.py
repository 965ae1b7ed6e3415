"""``dhp-sidecar run -- COMMAND`` as a process of the stage."""

import json
import os
import sys
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

import psutil
import pytest

from sidecar.base.config.store_url import is_postgres
from sidecar.testing.processes import Process, free_port, shared_key_file, wait_for
from tests.integration.support import forking

AGENT = [sys.executable, "-S", str(Path(__file__).with_name("agent.py"))]
full = pytest.mark.skipif(os.environ.get("LAUNCH_CHECKS") != "full", reason="only with LAUNCH_CHECKS=full")
"""Marks variants and rare paths."""


class Launched(Process):
    """A sidecar that starts its agent, in a process group of its own and with the default store and name."""

    popen = staticmethod(partial(forking.start, start_new_session=True))

    def __init__(self, directory, name, command, options=(), before=()):
        self.port, self.control_port, self.directory = free_port(), free_port(), directory
        self.url, self.rpc_path = f"http://127.0.0.1:{self.port}", "/rpc"
        ports = ["--port", self.port, "--control-port", self.control_port, "--record-port", 0, "--grpc-port", 0]
        stores = [value for name, value in pairwise(options) if name == "--store"]
        if any(map(is_postgres, stores)) and "--secret-key-file" not in options:
            ports += ["--secret-key-file", shared_key_file(directory)]
        run = [*before, sys.executable, "-m", "sidecar.cli", "run", *ports, *options]
        run += ["--", *command] if command else []
        probe = f"http://127.0.0.1:{self.control_port}/readyz"
        super().__init__(name, map(str, run), {"XDG_STATE_HOME": str(directory)}, directory, probe)

    def notes(self, what):
        """What the agent has logged, over all of its starts."""
        log = self.directory / "notes.log"
        lines = log.read_text().rpartition("\n")[0].splitlines() if log.exists() else []
        return [note for note in map(json.loads, lines) if note["what"] == what]

    async def noted(self, what, count=1):
        """Waits for the agent's ``count``-th note of a kind, and returns it."""
        await wait_for(lambda: len(self.notes(what)) >= count, what=f"{count} notes of {what}")
        return self.notes(what)[count - 1]

    def logged(self, text):
        """The sidecar's log records whose message contains the text."""
        records = [json.loads(line) for line in self.lines() if line.startswith('{"at"')]
        return [record for record in records if text in record["message"]]

    def family(self):
        """All of the sidecar's descendants."""
        return psutil.Process(self.pid).children(recursive=True)


class Attached(Launched):
    """Like ``Launched``, but the agent runs apart, below the ``keeper`` of ``exec --attach``."""

    def __init__(self, stage, command, options=(), before=()):
        name, attach = (
            f"run{len(stage.processes)}",
            ["--attach", stage.directory / f"attach{len(stage.processes)}"],
        )
        super().__init__(stage.directory, name, (), [*attach, "--record-port", free_port(), *options])
        words = map(str, [*before, sys.executable, "-m", "sidecar.cli", "exec", *attach, "--", *command])
        variables = {"XDG_RUNTIME_DIR": str(stage.directory)}
        self.keeper = Process(f"{name}-keeper", words, variables, stage.directory, self.probe)
        stage.processes += [self.keeper, self]

    def family(self):
        """The keeper and its descendants."""
        return [keeper := psutil.Process(self.keeper.pid), *keeper.children(recursive=True)]


def running(processes):
    """Those of the processes, or process ids, that have not ended."""
    found = []
    for each in processes:
        with suppress(psutil.NoSuchProcess):
            process = psutil.Process(each) if isinstance(each, int) else each
            # A zombie's other threads keep its sockets open until they have ended too.
            if process.is_running() and (process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1):
                found.append(process)
    return found


@pytest.fixture
def agent(tmp_path):
    """The test agent's command."""
    return [*AGENT, "--log", os.fspath(tmp_path / "notes.log")]


@pytest.fixture
def launch(stage):
    """Starts ``dhp-sidecar run [options] -- COMMAND``."""
    stage.store_url = f"sqlite:///{stage.directory}/dhp-sidecar/journal.db"

    def start(command, *options, before=()):
        stage.processes.append(Launched(stage.directory, f"run{len(stage.processes)}", command, options, before))
        return stage.processes[-1]

    return start
