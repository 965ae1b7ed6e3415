"""Runs a sidecar with small caches, as in ``FILE PYTHON -m MODULE``. SIGUSR2 adds its live blocks to that file."""

import gc
import runpy
import signal
import sys
from pathlib import Path

from sidecar.base.util.caches import BoundedDict

FILE, CACHED_MAX = Path(sys.argv[1]), 20


def small(cache, size, construct=BoundedDict.__init__):
    construct(cache, min(size, CACHED_MAX))


def count(*_):
    gc.collect()
    with FILE.open("a") as counts:
        counts.write(
            f"{sys.getallocatedblocks()} {sum(type(o).__name__ == 'RunCommands' for o in gc.get_objects())}\n"
        )


BoundedDict.__init__ = small
signal.signal(signal.SIGUSR2, count)
del sys.argv[:4]
runpy.run_module(sys.argv[0], run_name="__main__")
