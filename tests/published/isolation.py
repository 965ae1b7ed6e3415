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

# Postgres does not run as root, so no other user may be mapped to root.
UNSHARE = (["unshare", "--net"], ["unshare", "--map-current-user", "--keep-caps", "--net"])
_VARIABLE = "DHP_TESTS_ISOLATED"


def output_of(module, *arguments):
    """Returns the JSON that a module prints."""
    command = [sys.executable, "-m", module, *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def enter():
    """Starts this program again in a namespace, unless it is in one or the system permits none."""
    if _VARIABLE in os.environ:
        with socket.socket() as any_socket:
            fcntl.ioctl(any_socket, 0x8914, struct.pack("16sH14x", b"lo", 0x41))  # SIOCSIFFLAGS: up and running
        return
    for command in UNSHARE if shutil.which("unshare") else ():
        if not subprocess.run([*command, "true"], capture_output=True, check=False).returncode:
            os.execvpe(command[0], [*command, sys.executable, *sys.orig_argv[1:]], {**os.environ, _VARIABLE: "1"})
