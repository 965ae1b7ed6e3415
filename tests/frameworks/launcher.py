"""Imports a framework once, then forks a process for each order. Runs in the framework's environment.

Importing a framework takes up to ten seconds, and each test needs two new agents. A forked process runs its script
or module as ``python`` would, and can be killed like any other.

    python launcher.py MODULE ...      reads one order per line (JSON) and writes one process id per line
"""

import gc
import importlib
import json
import os
import runpy
import signal
import sys
from pathlib import Path


def serve():
    """Fork for each order. Returns the order in the child, and None in the launcher once its input ends."""
    replies = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # frameworks print
    for module in sys.argv[1:]:
        importlib.import_module(module)
    gc.freeze()
    children = []
    while line := sys.stdin.readline():
        # Children are not reaped, so their ids are not reused while a test may still signal them.
        if not (pid := os.fork()):
            replies.close()
            return json.loads(line)
        children.append(pid)
        replies.write(f"{pid}\n")
        replies.flush()
    for pid in children:  # left over only if the tests were killed
        os.kill(pid, signal.SIGKILL)
    return None


def run(arguments, variables, directory, log):
    with Path(os.devnull).open() as nothing, Path(log).open("a") as output:
        os.dup2(nothing.fileno(), 0)
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
    os.chdir(directory)
    os.environ.update(variables)
    if arguments[0] == "-m":
        sys.argv = arguments[1:]
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv = arguments
        runpy.run_path(arguments[0], run_name="__main__")


if __name__ == "__main__" and (order := serve()):
    run(**order)
