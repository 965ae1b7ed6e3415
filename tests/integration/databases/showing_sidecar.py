"""Runs a sidecar, as in ``FILE PYTHON -m MODULE``. On SIGUSR2 it saves ``own_writes`` in that file."""

import json
import runpy
import signal
import sys
from pathlib import Path

from sidecar.runtime.agent_state.local_agent import LocalAgent

FILE = Path(sys.argv[1])


def keeping(agent, *arguments, construct=LocalAgent.__init__):
    def show(*_):
        (partial := FILE.with_suffix(".partial")).write_text(json.dumps(agent.process.own_writes, default=sorted))
        partial.rename(FILE)

    construct(agent, *arguments)
    signal.signal(signal.SIGUSR2, show)


LocalAgent.__init__ = keeping
del sys.argv[:4]
runpy.run_module(sys.argv[0], run_name="__main__")
