"""The container engine of this machine, if there is one, and the project's containers in it.

The engine is Docker with its compose plugin, or podman with buildah (``.ci/setup`` installs them). Images are
always built from the working tree, and containers and volumes are removed after the tests.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from sidecar.base.errors import ConfigError
from sidecar.testing.postgres import find_binaries
from tests.overlay import overlay
from tests.pidfd import pidfd_open

ROOT = Path(__file__).resolve().parents[2]
COMPOSE = Path(__file__).with_name("podman_compose.txt")
STAND_IN = Path(__file__).with_name("postgres_stand_in.yml")
#: The Dockerfile's default, and the image that .ci/setup makes without a registry.
BASES = ("python:3.13-slim", "dhp-python-base")
IMAGES = {
    "sidecar": "dhp-sidecar-under-test",
    "examples": "dhp-sidecar-examples-under-test",
    "agent": "dhp-example-agent-under-test",
}
PROBE = ("python", "-m", "sidecar.ops.probe", "http://127.0.0.1:8472/readyz")
PROFILES = ("--profile", "client", "--profile", "shared", "--profile", "postgres", "--profile", "single")
BUILD_S, COMMAND_S = 600, 60


class NoEngine(Exception):
    """Containers cannot be run here; says why."""


def run_command(*command: str, timeout_s: float = COMMAND_S, **env: str) -> str:
    """Run a command; its standard output.

    Raises:
        AssertionError: it failed; the message is what it said.
    """
    done = subprocess.run(
        command, cwd=ROOT, env=os.environ | env, capture_output=True, text=True, timeout=timeout_s, check=False
    )
    assert done.returncode == 0, f"{' '.join(command)}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stdout


class Engine:
    """Docker or podman.

    Args:
        cli: the command that talks to it.
        compose: the command that reads compose files.
    """

    def __init__(self, cli: str, compose: list[str]) -> None:
        self.cli, self.compose = cli, compose

    def base(self) -> str:
        """The image to build on: the default where it is, else what is there.

        Raises:
            NoEngine: there is none, and none can be had.
        """
        for image in BASES:
            if _works(self.cli, "image", "inspect", image):
                return image
        pulled = subprocess.run([self.cli, "pull", BASES[0]], capture_output=True, text=True, check=False)
        if pulled.returncode:
            raise NoEngine(f"no base image is here: {pulled.stderr.strip()[-400:]}")
        return BASES[0]

    def build(self) -> None:
        """Build the Dockerfile's images from the working tree."""
        for target, tag in IMAGES.items():
            self.build_image(tag, ROOT, "--target", target, "--build-arg", f"BASE={self.base()}")

    def build_image(self, tag: str, context: Path, *arguments: str) -> None:
        """Build one image."""
        if self.cli == "docker":
            command = ["docker", "build", *arguments]
        else:
            # Without a systemd or nested cgroups a build step runs in a chroot; HEALTHCHECK is docker's format.
            command = [
                "buildah",
                "bud",
                "--format",
                "docker",
                "--isolation",
                "chroot",
                "--network",
                "host",
                "--layers",
            ]
            for path in ("/etc/ssl/certs", "/etc/xdg/pip", "/etc/pip.conf"):
                command += ["-v", f"{path}:{path}:ro"] if Path(path).exists() else []
            command += arguments
        run_command(*command, "-t", tag, str(context), timeout_s=BUILD_S)


def find() -> Engine:
    """The engine of this machine, tried out.

    Raises:
        NoEngine: none is there, or it cannot run a container.
    """
    if shutil.which("docker") and _works("docker", "info") and _works("docker", "compose", "version"):
        return Engine("docker", ["docker", "compose"])
    if not (shutil.which("podman") and shutil.which("buildah")):
        raise NoEngine("neither a Docker daemon nor podman with buildah is here; .ci/setup installs podman")
    engine = Engine("podman", ["env", f"PYTHONPATH={overlay(COMPOSE)}", sys.executable, "-m", "podman_compose"])
    tried = subprocess.run(
        ["podman", "run", "--rm", "--network", "none", engine.base(), "true"],
        capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    if tried.returncode:
        raise NoEngine(f"containers are not permitted here: {tried.stderr.strip()[-400:]}")
    return engine


def _works(*command: str) -> bool:
    try:
        return subprocess.run(command, capture_output=True, timeout=20, check=False).returncode == 0
    except subprocess.TimeoutExpired:
        return False


def _postgres_binaries() -> str:
    try:
        found = find_binaries()
    except ConfigError as error:
        raise NoEngine(str(error)) from error
    if not found.is_relative_to("/usr"):
        raise NoEngine(f"the stand-in for Postgres mounts only /usr, but the server is in {found}")
    return str(found)


class Stack(NamedTuple):
    """One of the three ways in which docker-compose.yml runs the walk, by the names of its services.

    Attributes:
        name: for the tests' ids; also the profile, if anything has to be named to start it.
        gateway, client: theirs.
        sidecar: of a sidecar, before its letter.
        started: what has to be named to start it.
        standalone: a service that keeps running and depends on no other.
        prefix: of its agents.
        file: the compose file.
    """

    name: str
    gateway: str
    client: str
    sidecar: str
    started: tuple[str, ...] = ()
    standalone: str = "pages"
    prefix: str = ""
    file: str = "docker-compose.yml"

    @property
    def sidecars(self) -> tuple[str, ...]:
        """The services that run ``dhp-sidecar``."""
        return f"{self.sidecar}b", f"{self.sidecar}c", self.gateway


PEERS = Stack("peers", "gateway", "client", "sidecar-", standalone="provider")
SHARED = Stack(
    "shared", "shared-gateway", "shared-client", "shared-", ("shared-gateway", "pages"), prefix="shared-"
)
POSTGRES = Stack(
    "postgres",
    "postgres-gateway",
    "postgres-client",
    "postgres-",
    ("postgres-gateway", "pages"),
    prefix="postgres-",
)


class Project:
    """The containers of docker-compose.yml under a project name of their own.

    Args:
        engine: builds and runs them.
        stack: which of them.
        port: of this host, for the gateway.
        pace: seconds of rest a page.
        name: begins the project's name.

    Raises:
        NoEngine: the stack needs Postgres, and there is neither a registry nor a server to stand in.
    """

    def __init__(self, engine: Engine, stack: Stack, port: int, pace: float, name: str = "dhp-walk-test") -> None:
        self.engine, self.stack = engine, stack
        self._name = f"{name}-{os.getpid()}"
        self._env = {
            "GATEWAY_PORT": str(port), "SHARED_PORT": str(port), "POSTGRES_GATEWAY_PORT": str(port),
            "SINGLE_PORT": str(port), "MODEL_PACE": str(2 * pace), "AGENT_IMAGE": IMAGES["agent"],
            "CENSUS_PACE": str(pace), "SIDECAR_IMAGE": IMAGES["sidecar"], "EXAMPLES_IMAGE": IMAGES["examples"],
        }  # fmt: skip
        self._files = ["-f", stack.file]
        if stack is POSTGRES and engine.base() != BASES[0]:
            self._files += ["-f", str(STAND_IN)]
            self._env["POSTGRES_BINARIES"] = _postgres_binaries()

    def compose(self, *arguments: str) -> str:
        """A compose command on this project."""
        return run_command(*self._composed(*arguments), timeout_s=120, **self._env)

    def up(self) -> None:
        """Start everything but the client."""
        profile = ("--profile", self.stack.name) if self.stack.started else ()
        up = (*profile, "up", "-d", "--no-build", "--no-recreate")
        if self.engine.cli == "podman":
            # The bridge exists only once a container runs, and must be steady before "secret" exits.
            self.compose(*up, self.stack.standalone)
            self._steady_bridge()
        self.compose(*up, *self.stack.started)

    def _steady_bridge(self) -> None:
        """Let the bridge keep its hardware address when a container goes.

        Podman leaves it to the kernel, which takes that of some port: whenever that one goes, nobody finds the
        name server for up to a minute. Docker sets it itself.
        """
        found = json.loads(run_command("podman", "network", "inspect", f"{self._name}_default"))
        bridge = found[0].get("network_interface", "")
        address = Path("/sys/class/net") / bridge / "address"
        if bridge and address.exists() and os.geteuid() == 0 and shutil.which("ip"):
            run_command("ip", "link", "set", "dev", bridge, "address", address.read_text().strip())

    def client(self, out: Path) -> subprocess.Popen[bytes]:
        """Start the client of the walk; its output goes to a file."""
        command = self._composed(*PROFILES, "run", "--rm", "--no-deps", "-T", self.stack.client)
        with out.open("wb") as file:
            return subprocess.Popen(
                command, cwd=ROOT, env=os.environ | self._env, stdout=file, stderr=subprocess.STDOUT
            )

    def container(self, service: str) -> str:
        """The container of a service, whichever separator the engine puts into names."""
        wanted = [f"{self._name}{mark}{service}{mark}1" for mark in "-_"]
        names = run_command(self.engine.cli, "ps", "-a", "--format", "{{.Names}}").split()
        found = next((name for name in names if name in wanted), None)
        assert found, f"{service} has no container among {names}"
        return found

    def inspect(self, service: str) -> dict[str, Any]:
        """What the engine knows of a container."""
        found: list[dict[str, Any]] = json.loads(run_command(self.engine.cli, "inspect", self.container(service)))
        return found[0]

    def run_in(self, service: str, *command: str, timeout_s: float = COMMAND_S) -> str:
        """Run a command in a service's container."""
        return run_command(self.engine.cli, "exec", self.container(service), *command, timeout_s=timeout_s)

    def ready(self, service: str) -> bool:
        """Whether a sidecar or gateway says so itself."""
        command = [self.engine.cli, "exec", self.container(service), *PROBE]
        return subprocess.run(command, capture_output=True, timeout=COMMAND_S, check=False).returncode == 0

    def logs(self, service: str) -> list[str]:
        """Everything a service has written."""
        command = [self.engine.cli, "logs", self.container(service)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_S, check=False)
        return (done.stdout + done.stderr).splitlines()

    def kill(self, service: str) -> tuple[float, float]:
        """``docker kill``; monotonic seconds of the command and of the process's death."""
        process = pidfd_open(self.inspect(service)["State"]["Pid"])
        try:
            said = time.monotonic()
            command = subprocess.Popen(
                [self.engine.cli, "kill", self.container(service)], stdout=subprocess.DEVNULL
            )
            assert select.select([process], [], [], 20)[0], f"{service} still lives"
            died = time.monotonic()
            assert command.wait(20) == 0
        finally:
            os.close(process)
        return said, died

    def start(self, service: str) -> None:
        """Start a container that has ended."""
        run_command(self.engine.cli, "start", self.container(service))

    def down(self) -> None:
        """Remove everything, the journals too; so nothing needs time to stop."""
        self.compose(*PROFILES, "down", "-v", "-t", "0")

    def _composed(self, *arguments: str) -> list[str]:
        return [*self.engine.compose, "-p", self._name, *self._files, *arguments]


def monotonic_lines(lines: list[str]) -> Iterator[tuple[float, str]]:
    """The client's lines: monotonic seconds, and what it said."""
    for line in lines:
        stamp, _, said = line.strip().partition("  ")
        if said and stamp.replace(".", "", 1).isdigit():
            yield float(stamp), said
