"""Runs a module in a network namespace without a way out, so that a published agent reaches only our fakes."""

import ctypes
import fcntl
import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from functools import cache

import pytest

from tests.overlay import ROOT

# Postgres does not run as root, so no other user may be mapped to root.
UNSHARE = (["unshare", "--net", "--mount"], ["unshare", "--map-current-user", "--keep-caps", "--net", "--mount"])
ADDRESS = "192.0.2.1"
"""Reserved for documentation. Clients and the sidecar treat a loopback address differently."""
_VARIABLE = "DHP_TESTS_ISOLATED"
_NO_NAMESPACE = 77


def output_of(module, *arguments):
    """Returns the JSON that a module prints."""
    return json.loads(run(module, *arguments))


def run(module, *arguments):
    """Returns the output of a module that must succeed. Skips the test if the module can have no namespace."""
    command = [sys.executable, "-m", module, *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode == _NO_NAMESPACE:
        pytest.skip(done.stderr.strip())
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr
    return done.stdout


def has_entered():
    return _VARIABLE in os.environ


def enter():
    """Starts this program again in a namespace, unless it is in one. Exits if the system permits none."""
    if has_entered():
        _configure(0x8914, struct.pack("16sH22x", b"lo", 0x41))  # SIOCSIFFLAGS: up and running
        return
    for command in UNSHARE if shutil.which("unshare") else ():
        if not subprocess.run([*command, "true"], capture_output=True, check=False).returncode:
            os.execvpe(command[0], [*command, sys.executable, *sys.orig_argv[1:]], {**os.environ, _VARIABLE: "1"})
    sys.stderr.write("this test needs a network namespace, and the system permits none\n")
    sys.exit(_NO_NAMESPACE)


@cache
def resolve(hosts):
    """Makes these names lead to ``ADDRESS``, which becomes an address of the namespace. It works once."""
    assert has_entered(), "call enter() first"
    _configure(
        0x8916, struct.pack("16sH2x4s16x", b"lo:1", socket.AF_INET, socket.inet_aton(ADDRESS))
    )  # SIOCSIFADDR
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(f"127.0.0.1 localhost {socket.gethostname()}\n")
        file.writelines(f"{ADDRESS} {each}\n" for each in hosts)
        file.flush()
        os.fchmod(file.fileno(), 0o644)
        # mount(8) refuses an ordinary user, even one who has the capability.
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.mount(file.name.encode(), b"/etc/hosts", None, ctypes.c_ulong(0x1000), None):  # MS_BIND
            raise OSError(ctypes.get_errno(), "cannot replace /etc/hosts in the namespace")


def _configure(request, interface):
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, request, interface)
