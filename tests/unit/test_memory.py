"""Memory of large bodies is returned to the system once they are freed."""

from __future__ import annotations

import subprocess
import sys

import psutil

from sidecar.main import trim

ASKED = """
import ctypes, sys
from sidecar.main import tune_memory


class Info(ctypes.Structure):
    _fields_ = [(name, ctypes.c_size_t) for name in "arena ordblks smblks hblks mapped".split()] + [
        ("rest", ctypes.c_size_t * 5)
    ]


mallinfo = ctypes.CDLL(None).mallinfo2
mallinfo.restype = Info
if sys.argv[1:]:
    tune_memory()
large = bytearray(8 << 20)
del large
before = mallinfo().mapped
kept = bytearray(4 << 20)
print(mallinfo().mapped - before >= 4 << 20)
"""


def _mapped(*settled: str) -> str:
    return subprocess.run(
        (sys.executable, "-c", ASKED, *settled), check=True, capture_output=True, text=True
    ).stdout.strip()


def test_after_a_large_block_the_next_one_is_the_systems_own_again() -> None:
    assert (_mapped(), _mapped("settled")) == ("False", "True")


def test_free_pages_between_blocks_in_use_go_back() -> None:
    blocks = [b"x" * (60_000 + each) for each in range(1000)]
    del blocks[::2]
    before = psutil.Process().memory_info().rss
    trim()
    assert before - psutil.Process().memory_info().rss > 15 << 20
