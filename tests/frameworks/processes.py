"""Starts agents and clients in their frameworks' environments, cut off from the network."""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
from pathlib import Path

from tests.frameworks.catalog import AGENTS, NO_TELEMETRY, PRELOADED
from tests.frameworks.environments import python_of
from tests.pidfd import pidfd_open


class Launcher:
    """A process of ``launcher.py`` for one environment.

    It has none of the developer's variables, so none of their API keys. Its HTTPS proxy is the fake model, which
    refuses and records whatever is meant for the outside. With ``traced``, it runs under
    ``opentelemetry-instrument``, with no exporter. ``under`` is any other command that starts it, and ``more``
    are variables for that.
    """

    def __init__(self, environment, directory, model, *, traced=False, under=(), **more):
        self._log = directory / "launcher.log"
        script = Path(__file__).with_name("launcher.py")
        command = [python_of(environment), "-P", "-u", script, *PRELOADED[environment]]
        if traced:
            command.insert(0, command[0].with_name("opentelemetry-instrument"))
        variables = NO_TELEMETRY | {
            "HOME": str(directory),
            "PYTHONPATH": str(AGENTS),
            "HTTPS_PROXY": model.url,
            "SSL_CERT_DIR": str(directory),  # has none: loading the usual ones slows every new HTTP client down
            "OPENAI_BASE_URL": f"{model.url}/v1",
            "OTEL_ENABLED": str(traced),  # LangGraph's server then carries a trace through its queue of runs
            "INVOICE_URL": f"{model.url}/invoices",
        }
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                [*under, *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=variables | more,
                text=True,
            )

    def start(self, name, arguments, directory, **variables):
        """Run ``python ARGUMENTS`` in the new directory ``name`` below ``directory``."""
        (home := directory / name).mkdir()
        log = home / "output.log"
        log.touch()
        order = {"arguments": arguments, "variables": variables, "directory": str(home), "log": str(log)}
        self._process.stdin.write(json.dumps(order) + "\n")
        self._process.stdin.flush()
        pid = self._process.stdout.readline()
        assert pid, self._log.read_text()
        return Forked(name, int(pid), log)

    def close(self):
        with self._process:
            self._process.kill()


class Forked:
    """A process that a launcher started."""

    def __init__(self, name, pid, log):
        self.name, self._pid, self._log = name, pid, log

    @property
    def alive(self):
        return not self._ends_within(0)

    @property
    def output(self):
        return self._log.read_text("utf-8", "replace")

    def kill(self):
        """SIGKILL, and wait for the end."""
        os.kill(self._pid, signal.SIGKILL)
        self._ends_within(None)

    def _ends_within(self, seconds):
        handle = pidfd_open(self._pid)
        try:
            return bool(select.select([handle], [], [], seconds)[0])
        finally:
            os.close(handle)
