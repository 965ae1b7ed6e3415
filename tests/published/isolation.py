"""Runs a module in a network namespace with only loopback, so that a published agent reaches only our fakes."""

import fcntl
import json
import os
import shutil
import socket
import struct
import subprocess
import sys

from tests.overlay import ROOT

UNSHARE = ["unshare", "--map-root-user", "--net"]
_VARIABLE = "DHP_TESTS_ISOLATED"


def output_of(module, *arguments):
    """Returns the JSON that a module prints. Where namespaces are not permitted, it runs without one."""
    command, env = [sys.executable, "-m", module, *arguments], dict(os.environ)
    if (
        shutil.which("unshare")
        and not subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode
    ):
        command, env[_VARIABLE] = [*UNSHARE, *command], "1"
    done = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def enable_loopback():
    """Such a module calls this first."""
    if _VARIABLE in os.environ:
        with socket.socket() as any_socket:
            fcntl.ioctl(any_socket, 0x8914, struct.pack("16sH14x", b"lo", 0x41))  # SIOCSIFFLAGS: up and running
