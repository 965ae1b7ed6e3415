"""Scans and restores of real directories. ``WORKSPACE_SEEDS=1000`` runs the property test for longer."""

from __future__ import annotations

import errno
import os
import random
import stat
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from bridge.workspace.tree import Exclusions
from sidecar.base.config import load, validate_for_run
from sidecar.base.errors import ConfigError, WorkspaceError
from sidecar.host.agent_side import writers
from sidecar.host.workspace import directory as engine
from sidecar.host.workspace.directory import Directory
from sidecar.host.workspace.marker import Marker, Notes

NAMES = ["a", "b", ".git", "-rf", "with space", "line\nbreak", "100%", "é", "..."]
NAMES += ["\udcff"] if sys.platform == "linux" else []
EXCLUDED = Exclusions(["node_modules"])
STEPS = ("open", "mkdir", "rename", "symlink", "unlink", "rmdir", "fchmod", "chmod", "utime", "pread", "fsync")


def state(root: Path) -> dict[str, tuple]:
    """Reads a directory without the code under test."""
    found = {}
    for above, directories, files in os.walk(root):
        for path in (Path(above, each) for each in (*directories, *files)):
            info = path.lstat()
            if stat.S_ISREG(info.st_mode):
                found[str(path.relative_to(root))] = (info.st_mode, path.read_bytes(), info.st_mtime_ns)
            else:
                found[str(path.relative_to(root))] = (path.readlink(),) if path.is_symlink() else (info.st_mode,)
    return found


def contents(root: Path) -> Counter:
    return Counter(each[1] for each in state(root).values() if len(each) == 3)


def edit(chance: random.Random, root: Path, outside: Path, count: int) -> None:
    """Makes random changes, among them of a path's type."""
    for _ in range(count):
        known = state(root)
        parents = [root, *(root / each for each, node in known.items() if node[0] in (0o40755, 0o40700))]
        path, action = chance.choice(parents) / chance.choice(NAMES), chance.random()
        if path.is_symlink() or path.is_file():
            if action < 0.4 and not path.is_symlink():
                path.chmod(0o600)
                path.write_bytes(path.read_bytes() + chance.randbytes(8))
                continue
            path.unlink()
        elif path.is_dir():
            path.chmod(chance.choice([0o755, 0o700, 0o555]) if action < 0.5 else 0o755)
            if action < 0.5:
                continue
            path.rename(outside.with_name(f"removed-{chance.getrandbits(64)}"))
        kind = chance.choice(["file", "file", "directory", "directory", "link", "nothing"])
        if kind == "file":
            path.write_bytes(chance.randbytes(chance.choice([0, 9, 200])))
            path.chmod(chance.choice([0o644, 0o755, 0o400]))
        elif kind == "directory":
            path.mkdir()
            path.chmod(0o755)
        elif kind == "link":
            path.symlink_to(chance.choice([outside, outside / "a", "..", "a", "missing"]))


def killed_at(step: int, work) -> bool:
    """Runs a function in a process that dies before its n-th operation on files. Returns whether it died."""
    if pid := os.fork():
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert status in (0, 9)
        return status == 9
    left, status = iter(range(step, -1, -1)), 1
    try:
        for name in STEPS:
            real = getattr(os, name)
            setattr(os, name, lambda *a, real=real, **k: real(*a, **k) if next(left) else os._exit(9))
        work()
        status = 0
    finally:
        os._exit(status)


def restore(root: Path, target, chunks, aside: Path) -> None:
    directory = Directory(root, EXCLUDED)
    try:
        directory.restore(directory.scan(), target, chunks.__getitem__, aside, lambda: None)
    finally:
        directory.close()


@pytest.fixture
def opened(tmp_path):
    directory = Directory(tmp_path / "root", EXCLUDED)
    yield directory
    directory.close()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("seed", range(int(os.environ.get("WORKSPACE_SEEDS", "12"))))
def test_any_tree_comes_back_after_any_edits_and_kills_and_nothing_is_lost(opened, tmp_path, monkeypatch, seed):
    def rename_to_another_disk(*_, **options):
        if "src_dir_fd" in options:
            raise OSError(errno.EXDEV, "another file system")
        return rename(*_)

    chance, root, chunks, rename = random.Random(seed), opened.root, {}, os.rename
    monkeypatch.setattr(engine, "CHUNK_BYTES", 64)
    if seed % 2:
        monkeypatch.setattr(os, "rename", rename_to_another_disk)
    (outside := tmp_path / "outside").mkdir()
    (outside / "a").write_text("not the workspace's")
    untouched, snapshots = state(outside), []
    for _ in range(3):
        edit(chance, root, outside, 25)
        before = state(root)
        killed_at(chance.randrange(40), lambda: Directory(root, EXCLUDED).scan(lambda *_: None))
        snapshots.append((opened.scan(chunks.__setitem__), before))
        assert state(root) == before
    edit(chance, root, outside, 15)

    unsaved, (target, expected), aside = contents(root), chance.choice(snapshots), tmp_path / "aside"
    for number in range(3):
        killed_at(chance.randrange(120), lambda number=number: restore(root, target, chunks, aside / str(number)))
    restore(root, target, chunks, aside / "last")
    assert state(root) == expected
    assert not unsaved - (contents(root) + contents(aside))
    assert state(outside) == untouched
    restore(tmp_path / "standby", target, chunks, aside / "none")
    assert state(tmp_path / "standby") == expected
    assert opened.scan() == target


def test_a_directory_that_becomes_a_link_during_a_restore_is_not_followed(opened, tmp_path):
    chunks, inner = {}, opened.root / "inner"
    inner.mkdir()
    (inner / "a").write_text("saved")
    target = opened.scan(chunks.__setitem__)
    (inner / "a").write_text("changed")
    current = opened.scan()
    inner.rename(tmp_path / "outside")
    inner.symlink_to(tmp_path / "outside")
    with pytest.raises(WorkspaceError):
        opened.restore(current, target, chunks.__getitem__, tmp_path / "aside", lambda: None)
    assert (tmp_path / "outside" / "a").read_text() == "changed"


def test_a_marker_is_synced_with_each_directory_that_leads_to_it(tmp_path, monkeypatch):
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    Notes(tmp_path / "state", tmp_path / "root").write(Marker(7))
    assert synced == {path.stat().st_ino for path in (tmp_path, *tmp_path.rglob("*"))}


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_writers_are_found_by_their_files_and_by_their_runs_token(tmp_path):
    env = {**os.environ, writers.RUN: "token-of-this-test.0.scope."}
    (tmp_path / "read").touch()
    with (
        (tmp_path / "read").open(),
        (tmp_path / "written").open("w"),
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env, bufsize=0) as program,
    ):
        program.stdin.write(b".")
        program.stdout.read(1)  # until its exec has ended, /proc shows no environment
        assert writers.open_for_writing(tmp_path) == {"written": os.getpid()}
        assert writers.leftovers(tmp_path, None, {"token-of-this-test"}) == [program.pid]


@pytest.mark.parametrize(
    ("path", "reason"),
    [("/", "cannot be /"), ("home", "home directory"), ("store", "store"), ("link", "store"), ("", "contains")],
)
def test_a_directory_that_is_not_the_agents_own_is_refused(tmp_path, monkeypatch, path, reason):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "link").symlink_to("store")
    flags = {"agent.url": "http://127.0.0.1:9", "store.url": f"{tmp_path}/store/journal.db"}
    with pytest.raises(ConfigError, match=reason):
        validate_for_run(load(flags | {"workspace.directory": str(tmp_path / path)}, {"HOME": f"{tmp_path}/home"}))


@pytest.mark.parametrize("context", ["..", ".", "a/b", "", ".git", "link", "a" * 300])
def test_a_context_cannot_lead_elsewhere(tmp_path, context):
    (tmp_path / "link").symlink_to(tmp_path.parent)
    config = load({"workspace.directory": f"{tmp_path}/{{context}}"}, {"HOME": f"{tmp_path}/home"})
    assert config.workspace_for("plain-1") == tmp_path.resolve() / "plain-1"
    with pytest.raises(ConfigError):
        config.workspace_for(context)
