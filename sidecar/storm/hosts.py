"""Simulated hosts on one machine: a network namespace and an address for each, joined by a switch.

The calling process must first move into its own namespaces (``enter``), so the machine's network is never touched.
Root is not needed where user namespaces are allowed.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from sidecar.storm.switch import Switch

HERE = "here"
"""The switch port of the test process itself, from which clients reach the hosts."""

TRY = "ip tuntap add dev try0 mode tap && mount --make-rprivate / && mount -t tmpfs tmpfs /run && mkdir /run/netns"


def permitted() -> str:
    """Returns why this machine cannot simulate hosts, or "" if it can."""
    if shutil.which("ip") is None or shutil.which("unshare") is None:
        return "ip and unshare (iproute2, util-linux) are not installed"
    if not Path("/dev/net/tun").exists():
        return "there is no /dev/net/tun"
    tried = subprocess.run([*_unshare(), "sh", "-c", TRY], capture_output=True, check=False)
    said = tried.stderr.decode("utf-8", "replace").strip().splitlines()
    return "" if tried.returncode == 0 else (said or ["namespaces are not permitted"])[-1]


def enter(module: str, arguments: Sequence[str]) -> None:
    """Replaces this process with ``python -m module …`` in new network and mount namespaces."""
    command = [*_unshare(), sys.executable, "-m", module, *arguments]
    os.execvp("unshare", command)  # noqa: S606 - a shell would have nothing to do


def entered() -> None:
    """Prepares the new namespaces: brings up loopback and creates a private ``/run/netns``."""
    for command in (
        ["ip", "link", "set", "lo", "up"], ["mount", "--make-rprivate", "/"],
        ["mount", "-t", "tmpfs", "tmpfs", "/run"], ["mkdir", "/run/netns"],
    ):  # fmt: skip
        subprocess.run(command, check=True, capture_output=True)


def _unshare() -> list[str]:
    return ["unshare", *(["--user", "--map-root-user"] if os.geteuid() else []), "--net", "--mount"]


class Hosts:
    """The simulated hosts and the switch between them.

    Args:
        names: the hosts' names.
        seed: see ``Switch``.

    Attributes:
        switch: the switch that connects them.
        addresses: IP addresses, by host name.
        namespaces: namespace names, by host name.
    """

    def __init__(self, names: Sequence[str], seed: int) -> None:
        self.switch = Switch(seed)
        self.addresses = {name: f"10.77.0.{number}" for number, name in enumerate(names, 1)}
        self.namespaces = {name: f"dhp-{os.getpid()}-{number}" for number, name in enumerate(names, 1)}
        for name, namespace in self.namespaces.items():
            interface = f"h{self.addresses[name].rpartition('.')[2]}"
            _ip("netns", "add", namespace)
            self.switch.plug_in(name, interface)
            _ip("link", "set", interface, "netns", namespace, "name", "eth0")
            _ip("-n", namespace, "addr", "add", f"{self.addresses[name]}/24", "dev", "eth0")
            for each in ("eth0", "lo"):
                _ip("-n", namespace, "link", "set", each, "up")
        self.switch.plug_in(HERE, HERE)
        _ip("addr", "add", "10.77.0.254/24", "dev", HERE)
        _ip("link", "set", HERE, "up")

    def popen(self, command: list[str], *, stdout: Any, **how: Any) -> subprocess.Popen[bytes]:
        """Runs ``subprocess.Popen`` on the host that the log file is named after. The pid is the program's own."""
        namespace = self.namespaces[Path(stdout.name).stem]
        return subprocess.Popen(["ip", "netns", "exec", namespace, *command], stdout=stdout, **how)

    def close(self) -> None:
        """Removes the switch and the namespaces. Their processes must have ended."""
        self.switch.close()
        for namespace in self.namespaces.values():
            with suppress(subprocess.CalledProcessError):
                _ip("netns", "del", namespace)


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True)
