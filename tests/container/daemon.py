"""Container engines of the tests' own, which they can restart and kill, as a host does.

Each has its own processes, mounts and network. A pair of links joins that network to this machine, so that a
``World`` at ``host`` and a relay at ``address`` outlast each restart.
"""

import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from tests.container.engine import COMPOSE, ROOT, NoEngine, run_command
from tests.container.walk import until
from tests.overlay import overlay

#: Where .ci/setup unpacks the engine, so that no service starts.
PREFIX = Path("/opt/dhp-docker")
STOP_S = 90
LEAD_S = 2
#: Docker starts its containers at once. This runtime holds one back until another has run for a while.
RUNC = """#!/bin/sh
for id; do :; done
read -r early late < {state}/order
case "$*" in
  *" start $id") touch "{state}/started/$id";;
  *" create "*" ${{late:-none}}") until [ -e "{state}/started/$early" ]; do sleep 0.1; done; sleep {lead};;
esac
exec {runc} "$@"
"""
PODMAN = """#!/bin/sh
exec nsenter --net --mount --pid --target={pid} --wd="$PWD" {podman} --root={state}/data \\
  --network-config-dir={state}/networks "$@"
"""
_numbers = itertools.count()


class Host:
    """A machine for one engine. Raises ``NoEngine`` if this one cannot run it."""

    cli, programs = "", ()

    def __init__(self):
        path = os.pathsep.join(
            [*(str(PREFIX / each) for each in ("usr/sbin", "usr/bin", "bin")), os.environ["PATH"]]
        )
        programs = (*self.programs, "ip", "nsenter", "unshare", "runc", "docker-init")
        if missing := [each for each in programs if not shutil.which(each, path=path)]:
            raise NoEngine(f"{', '.join(missing)} not found; .ci/setup installs them")
        if os.geteuid():
            raise NoEngine("only root can start an engine of its own")
        self._state = Path(tempfile.mkdtemp(prefix="dhp-", dir="/var/tmp"))  # short, because it holds sockets
        number = next(_numbers)
        self._name, subnet = f"dhpd{os.getpid()}-{number}", f"10.{213 + number}.{os.getpid() % 256}"
        self.host, self.address, self.log = f"{subnet}.1", f"{subnet}.2", self._state / "log"
        self.env = {"PATH": f"{self._state}{os.pathsep}{path}"}
        self.env |= {"DOCKER_HOST": f"unix://{self._state}/sock", "DOCKER_CONFIG": str(self._state)}
        self._machine = None
        self.log.touch()
        inside = f"ip -n {self._name}"
        for line in (
            f"ip netns add {self._name}",
            f"ip link add {self._name} type veth peer name out netns {self._name}",
            f"ip addr add {self.host}/30 dev {self._name}",
            f"ip link set {self._name} up",
            f"{inside} addr add {self.address}/30 dev out",
            f"{inside} link set out up",
            f"{inside} link set lo up",
        ):
            run_command(*line.split())

    def run(self, *words, timeout_s=120):
        """Runs the engine's command."""
        return run_command(self.cli, *words, timeout_s=timeout_s, **self.env)

    def run_on_host(self, *command):
        """Runs a program in the machine's network."""
        return run_command("nsenter", f"--net=/run/netns/{self._name}", *command)

    @contextmanager
    def relaying(self, port, published):
        """Joins a port at ``address`` to one on the machine's loopback, so that a test calls as a local client."""
        command = [sys.executable, "-m", "tests.container.relay", self.address, str(port), str(published)]
        with subprocess.Popen(["nsenter", f"--net=/run/netns/{self._name}", *command], cwd=ROOT) as relay:
            try:
                yield
            finally:
                relay.kill()

    def load(self, engine, *images):
        """Copies images from the engine that has built them."""
        for image in images:
            with subprocess.Popen(
                [engine.cli, "save", image], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
            ) as saved:
                loaded = subprocess.check_output(
                    [self.cli, "load", "-q"], stdin=saved.stdout, env=self.env, text=True
                )
            self.run("tag", loaded.split()[-1], image)

    def cut_power(self):
        """Kills the engine and every container at once."""
        with suppress(psutil.Error, IndexError):
            self._first().kill()
        self._machine.communicate(timeout=STOP_S)
        self._machine = None

    def close(self):
        if self._machine is not None:
            self.cut_power()
        run_command("ip", "link", "delete", self._name)
        run_command("ip", "netns", "delete", self._name)
        shutil.rmtree(self._state)

    def _power_on(self):
        if self._machine is None:
            mounts = "".join(f"mount -t tmpfs none {each} && " for each in ("/run", "/dev/shm", "/etc/docker"))
            Path("/etc/docker").mkdir(exist_ok=True)
            self._machine = subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{self._name}", "unshare", "--pid", "--kill-child", "--mount-proc",
                 "sh", "-c", f"{mounts}echo && exec docker-init sleep infinity"],
                env=self.env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            )  # fmt: skip
            assert (said := self._machine.stdout.readline()) == b"\n", said

    def _first(self):
        return psutil.Process(self._machine.pid).children()[0]

    def _write_program(self, name, text, **values):
        (self._state / name).write_text(text.format(state=self._state, **values))
        (self._state / name).chmod(0o755)


class Docker(Host):
    cli, programs, compose = "docker", ("dockerd", "docker", "docker-compose"), ("docker-compose",)

    def start(self, order=()):
        """Starts the daemon, and first its machine if that has lost power. ``order`` has two containers' ids."""
        self._power_on()
        shutil.rmtree(self._state / "started", ignore_errors=True)
        (self._state / "started").mkdir()
        (self._state / "daemon.json").write_text("{}")
        (self._state / "order").write_text(" ".join(order) + "\n")
        self._write_program("runc", RUNC, runc=shutil.which("runc"), lead=LEAD_S)
        enter = ["nsenter", "--net", "--mount", "--pid", f"--target={self._first().pid}"]
        options = [f"--config-file={self._state}/daemon.json", f"--data-root={self._state}/data"]
        with self.log.open("ab") as log:
            self._daemon = subprocess.Popen(
                [*enter, "dockerd", *options, f"--host={self.env['DOCKER_HOST']}"],
                env=self.env, stdout=log, stderr=log,
            )  # fmt: skip

        def answers():
            assert self._daemon.poll() is None, self.log.read_text()[-2000:]
            return not subprocess.run(
                ["docker", "info"], env=self.env, capture_output=True, check=False
            ).returncode

        until(answers, STOP_S, "the daemon has started")
        (self._state / "order").write_text("\n")

    def stop(self, number=signal.SIGTERM):
        """Signals the daemon alone, and waits for its end."""
        [daemon] = psutil.Process(self._daemon.pid).children()
        daemon.send_signal(number)
        self._daemon.wait(STOP_S)

    def cut_power(self):
        super().cut_power()
        self._daemon.wait(STOP_S)


class Podman(Host):
    """It has no daemon. At a shutdown and at a boot, this does what ``podman-restart.service`` does."""

    cli, programs = "podman", ("podman",)

    @property
    def compose(self):
        return "env", f"PYTHONPATH={overlay(COMPOSE)}", sys.executable, "-m", "podman_compose"

    def start(self, order=()):
        self._power_on()
        self._write_program("podman", PODMAN, pid=self._first().pid, podman=shutil.which("podman"))
        for container in order[:1]:
            self.run("start", container)
            self.run_on_host("sleep", str(LEAD_S))
        self.run("start", "--all", "--filter=restart-policy=always")

    def stop(self):
        self.run("stop", *self.run("ps", "--quiet", "--filter=restart-policy=always").split())
        self.cut_power()

    def cut_power(self):
        """The machine's network outlasts it, so this removes what a boot would."""
        super().cut_power()
        for link in self.run_on_host("ip", "-brief", "link", "show", "type", "bridge").splitlines():
            self.run_on_host("ip", "link", "delete", link.split()[0])
        for table in ("filter", "nat"):
            self.run_on_host("sh", "-c", f"iptables -t {table} -F && iptables -t {table} -X")
