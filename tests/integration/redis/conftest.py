"""A real Redis or Valkey, and a sidecar that has started an agent whose tasks are programs."""

import shutil
import subprocess
import time

import pytest

from sidecar.testing.processes import free_port
from tests.integration.local.conftest import SLOW_S, Local
from tests.integration.support.origin import Handler, origin


class Server:
    """A server that saves nothing unless it is told to."""

    def __init__(self, name, directory):
        self._programs = [shutil.which(f"{name}-{each}") for each in ("server", "cli")]
        if not all(self._programs):
            pytest.skip(f"{name}-server is not installed; .ci/setup installs it")
        self.port, self._directory = free_port(), directory
        self.url = f"redis://127.0.0.1:{self.port}"
        self._start()

    def _command(self):
        options = ["--bind", "127.0.0.1", "--port", str(self.port), "--save", "", "--dir", self._directory]
        return [self._programs[0], *options]

    def _start(self):
        self._process = subprocess.Popen(self._command(), stdout=subprocess.DEVNULL)
        deadline = time.monotonic() + SLOW_S
        while self("PING") != "PONG":
            assert time.monotonic() < deadline
            time.sleep(0.02)

    def __call__(self, *command):
        """Sends a command, and returns the reply as text."""
        words = [self._programs[1], "-h", "127.0.0.1", "-p", str(self.port), *map(str, command)]
        return subprocess.run(words, capture_output=True, text=True, errors="replace", check=False).stdout.strip()

    def stop(self):
        self._process.kill()
        self._process.wait()

    def restart(self):
        self.stop()
        self._start()


class Shop(Handler):
    def answer(self):
        self.respond(b"paid")


@pytest.fixture
def server(request, tmp_path_factory):
    """Redis, or the server that an indirect parameter names."""
    started = Server(getattr(request, "param", "redis"), tmp_path_factory.mktemp("redis"))
    yield started
    started.stop()


@pytest.fixture
def shop():
    with origin(Shop) as started:
        yield started


@pytest.fixture
def local(stage):
    made = Local(stage)
    made.freezes_sidecar = True
    return made
