"""A scan that skips directories without events finds what a whole scan finds."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from sidecar.host.workspace import directory as engine
from sidecar.host.workspace.directory import Directory
from sidecar.host.workspace.watcher import Watcher
from tests.unit.workspace.test_directory import EXCLUDED, edit

EAGER = {"WATCHED_MIN": 0, "SETTLED_MIN": 0, "CLOCK_TICK_NS": -(10**9), "COARSE_TICK_NS": -(10**9)}
MAPPER = """
import ctypes, mmap, os, sys
libc, fd = ctypes.CDLL(None), os.open(sys.argv[1], os.O_RDWR)
libc.mmap.restype = ctypes.c_void_p
address = libc.mmap(None, 3, mmap.PROT_WRITE | mmap.PROT_READ, mmap.MAP_SHARED, fd, 0)
os.close(fd)
input("mapped\\n")
ctypes.memmove(address, b"new", 3)
input("written\\n")
"""


@pytest.fixture
def watched(tmp_path, monkeypatch):
    if (probe := Watcher.start(tmp_path, tmp_path.stat().st_dev, 1)) is None:
        pytest.skip("inotify cannot watch this file system")
    probe.close()
    for name, value in EAGER.items():
        monkeypatch.setattr(engine, name, value)
    with closing(Directory(tmp_path / "root", EXCLUDED)) as directory:
        for name in ("one/deep/file", "two/file"):
            (directory.root / name).parent.mkdir(parents=True)
            (directory.root / name).write_text("old")
            os.utime(directory.root / name, (1, 1))  # so that any write changes its time
        yield directory


def check(directory: Directory) -> None:
    """Compares several scans with a new object's, which leaves every directory settled."""
    found = [(directory.scan(), directory.times, directory.excluded) for _ in range(3)]
    with closing(Directory(directory.root, EXCLUDED)) as other:
        assert found == [(other.scan(), other.times, other.excluded)] * 3
    directory.scan()


@pytest.mark.parametrize("seed", range(int(os.environ.get("WORKSPACE_SEEDS", "4"))))
@pytest.mark.matrix
def test_random_edits_and_renames_are_seen(watched, tmp_path, seed):
    chance, outside = random.Random(seed), tmp_path / "outside"
    for _ in range(8):
        edit(chance, watched.root, outside, chance.choice([1, 2, 10]))
        directories = [Path(each) for each, _, _ in os.walk(watched.root) if os.access(each, os.W_OK)]
        old, new = chance.choice(directories), chance.choice(directories) / chance.choice(["x", "node_modules"])
        if not (new.is_relative_to(old) or os.path.lexists(new)):
            old.rename(new)
        check(watched)


def test_a_write_through_a_new_hard_link_outside_is_seen(watched, tmp_path):
    check(watched)
    (tmp_path / "link").hardlink_to(watched.root / "two/file")
    check(watched)
    (tmp_path / "link").write_text("newer")
    check(watched)


@pytest.mark.parametrize("is_watched_first", [False, True])
def test_a_write_through_a_map_is_seen_before_the_file_is_closed(watched, is_watched_first):
    if is_watched_first:
        check(watched)
    command = [sys.executable, "-S", "-c", MAPPER, watched.root / "two/file"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as mapper:
        for _ in range(2):
            mapper.stdout.readline()
            check(watched)
            mapper.stdin.write(b"\n")


def test_a_change_is_seen_after_events_were_lost(watched):
    check(watched)
    for _ in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) // 2 + 1):
        os.close(os.open(watched.root / "one/deep/file", os.O_RDONLY))
    (watched.root / "two/file").write_text("newer")
    check(watched)
