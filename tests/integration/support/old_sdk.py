"""Subprocesses that run on the A2A SDK before 1.0.

That SDK is installed once as an overlay, which shadows the newer one and shares all other packages.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

from sidecar.testing.nursery import ForkServer
from tests.integration.support.forking import SUPPORT
from tests.integration.support.overlays import server_on
from tests.integration.support.processes import wait_for
from tests.overlay import overlay, python_path

HERE = Path(__file__).parent
REQUIREMENTS = HERE / "old_sdk.txt"
CLIENT = f"{SUPPORT}.old_client"

#: By which its agents are asked: gRPC of 0.3 is not among them.
BINDINGS = ("JSONRPC", "HTTP+JSON")


def environment() -> dict[str, str]:
    """Variables for a process that is to find the old SDK. Skips the test where it cannot be had."""
    return {**os.environ, "PYTHONPATH": python_path(REQUIREMENTS)}


def packages() -> Path:
    """Where the old SDK is, with what nobody else here needs. Skips the test where it cannot be had."""
    return overlay(REQUIREMENTS)


def client_server() -> ForkServer:
    """The fork server of ``OldClient``. The first call blocks until it has imported the old SDK."""
    return server_on(REQUIREMENTS, (CLIENT,))


class OldClient:
    """A process of ``tests.integration.support.old_client`` and what it has written.

    Args:
        directory: for its output.
        url: of a sidecar.
        binding: JSONRPC, HTTP+JSON or GRPC.
        asked: what it is to do, and with what.
    """

    def __init__(self, directory: Path, url: str, binding: str, *asked: str) -> None:
        command = [sys.executable, "-m", CLIENT, url, binding, *asked]
        with tempfile.NamedTemporaryFile(dir=directory, suffix=".old-client", delete=False) as said:
            self._said, self._errors = Path(said.name), Path(f"{said.name}.log")
            with self._errors.open("ab") as errors:
                self._process = client_server().popen(command, stdout=said, stderr=errors, env=environment())

    @property
    def lines(self) -> list[dict[str, Any]]:
        """Everything that it has seen."""
        whole, _, _ = self._said.read_text("utf-8").rpartition("\n")
        return [json.loads(line) for line in whole.splitlines()]

    async def at_least(self, count: int) -> None:
        """Wait until it has seen so much."""
        await wait_for(lambda: len(self.lines) >= count or self._process.poll() is not None)
        assert len(self.lines) >= count, (self.lines, self._errors.read_text())

    async def ended(self) -> list[dict[str, Any]]:
        """Wait until it is done, and well so."""
        await wait_for(lambda: self._process.poll() is not None)
        assert self._process.returncode == 0, (self.lines, self._errors.read_text())
        return self.lines

    def kill(self) -> None:
        """End it, whatever it does."""
        if self._process.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, signal.SIGKILL)
        self._process.wait()
