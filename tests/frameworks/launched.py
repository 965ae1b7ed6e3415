"""A framework's agent under ``dhp-sidecar run -- COMMAND``, with no option but its ports."""

from __future__ import annotations

import asyncio
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil

from sidecar.base.net.certs import Authority
from sidecar.testing.processes import free_port, wait_for
from tests.frameworks.catalog import AGENTS, NO_TELEMETRY
from tests.frameworks.environments import node_modules, python_of
from tests.frameworks.wire import TIMEOUT_S

KILLS = int(os.environ.get("FRAMEWORK_KILLS", "1"))
SEED = os.environ.get("FRAMEWORK_SEED") or str(random.randrange(10**6))


def command_of(framework, port, directory):
    """The command that starts an agent, as its user would type it in ``directory``."""
    arguments = [each.format(port=port) for each in framework.arguments]
    if framework.environment == "node":
        (directory / "node_modules").symlink_to(node_modules())
        return [shutil.which("node"), shutil.copy(arguments[0], directory), *arguments[1:]]
    python = python_of(framework.environment)
    return [*[str(python.with_name("opentelemetry-instrument"))] * framework.traced, str(python), *arguments]


def variables_of(model_url, directory):
    """An agent's whole environment. Its HTTPS proxy is the fake model, which refuses what is meant for outside."""
    if not (directory / "ca.pem").exists():
        (directory / "ca.pem").write_bytes(Authority.create("unused").pair.cert)
    return NO_TELEMETRY | {
        "HOME": str(directory),
        "PYTHONPATH": str(AGENTS),
        "HTTPS_PROXY": model_url,
        "SSL_CERT_FILE": str(directory / "ca.pem"),  # loading the usual ones slows every new HTTP client down
        "OPENAI_API_KEY": "key",
        "OPENAI_BASE_URL": f"{model_url}/v1",
        "INVOICE_URL": f"{model_url}/invoices",
        "FRESH": "1",
    }


class Launched:
    """The sidecar, which can be killed and started again with the same command."""

    def __init__(self, framework, model, stage, name="run", **variables):
        self._stage, self._directory = stage, stage.directory / name  # another directory makes it another agent
        self._directory.mkdir()
        self._log = self._directory / "run.log"
        port, control_port = free_port(), free_port()
        self.url, self.control = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{control_port}"
        ports = ["--port", port, "--control-port", control_port, "--record-port", free_port(), "--grpc-port", 0]
        agent_port = free_port()
        if framework.base_path:  # the server has many assistants
            ports += ["--agent", f"http://127.0.0.1:{agent_port}{framework.base_path}"]
        sidecar = [Path(sys.executable).with_name("dhp-sidecar"), "run", *ports]
        self._command = [*map(str, sidecar), "--", *command_of(framework, agent_port, self._directory)]
        self._variables = variables_of(model.url, stage.directory) | variables
        stage.store_url = f"sqlite:///{stage.directory}/.local/state/dhp-sidecar/journal.db"
        self._starts, self._read_bytes, self._records = 0, 0, []
        self._start()

    def _start(self):
        with self._log.open("a") as log:
            self._process = subprocess.Popen(
                self._command, env=self._variables, cwd=self._directory, stdout=log, stderr=log
            )

    def logged(self, text):
        """The sidecar's log records whose message contains the text."""
        with self._log.open("rb") as log:
            log.seek(self._read_bytes)
            lines = [line for line in log if line.endswith(b"\n")]
        self._read_bytes += sum(map(len, lines))
        self._records += [json.loads(found[0]) for line in lines if (found := re.search(rb'\{"at":.*', line))]
        return [record for record in self._records if text in record["message"]]

    async def ready(self):
        """Wait until an agent serves that has not been killed."""

        async def serves():
            assert self._process.poll() is None, "the sidecar has ended"
            if len(self.logged("the agent answers at")) > self._starts:
                return (await self._stage.web.get(f"{self.control}/readyz")).status_code == 200
            await asyncio.sleep(0.1)  # a framework takes seconds to start, and needs the processor for that
            return False

        await wait_for(serves, TIMEOUT_S, "the agent serves")
        self._agent = psutil.Process(self.logged("the agent answers at")[-1]["agent_pid"])

    def kill(self, *, whole, by=signal.SIGKILL):
        """Kill the agent. With ``whole``, the sidecar goes first, and is started again."""
        self._starts += 1
        if whole:
            self._process.kill()
            self._process.wait()
        try:
            self._agent.send_signal(by)
        except psutil.NoSuchProcess:  # its keeper was quicker
            assert whole
        if whole:
            self._start()

    def close(self):
        self._process.kill()
        self._process.wait()
        sys.stderr.write(f"the log is in {self._log}\n")  # shown if the test fails
        sys.stderr.writelines(f"{each['message']}\n" for each in self.logged("") if each["level"] != "info")
