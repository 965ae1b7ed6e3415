"""Which paths of real repositories are left out at the size limit."""

from __future__ import annotations

import random
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from bridge.workspace.tree import Exclusions
from sidecar.host.workspace import room
from sidecar.host.workspace.directory import Directory

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="needs git")

LIMIT = 1 << 20


def sh(directory: Path, script: str) -> None:
    prelude = f'init() {{ git init -q --template= $1; }}; big() {{ head -c {LIMIT // 2} /dev/zero > "$1"; }}'
    subprocess.run(["sh", "-ec", f"{prelude}; {script}"], cwd=directory, check=True)


def left_out(root: Path) -> list[str]:
    with closing(Directory(root, Exclusions([]))) as directory:
        return sorted(room.beyond_tree(directory, LIMIT))


def test_only_untracked_paths_that_a_rule_matches_are_left_out(tmp_path):
    sh(tmp_path, r"""
        init .; printf 'out/\nmixed/\nclone/\n*.o\n!keep.o\n' > .gitignore; mkdir out mixed objects; init clone
        big out/a; big mixed/a; big objects/a.o; big ':(odd) [name].o'; big clone/a.tmp
        echo '*.tmp' > clone/.gitignore
        for each in mixed/b clone/b keep.o; do head -c 99999 /dev/zero > $each; done
        git add -f mixed/b
    """)  # fmt: skip
    assert left_out(tmp_path) == [":(odd) [name].o", "clone/a.tmp", "mixed/a", "objects/a.o", "out"]


def test_an_outer_repository_answers_unless_it_ignores_the_whole_directory(tmp_path):
    sh(tmp_path, "init .; echo out > .gitignore; mkdir -p app/out; big app/out/a; big app/out/b")
    assert left_out(tmp_path / "app") == ["out"]
    sh(tmp_path, "echo app/ > .gitignore")
    assert left_out(tmp_path / "app") == []


def test_nothing_is_left_out_without_git(tmp_path, monkeypatch):
    sh(tmp_path, "init .; echo '*.o' > .gitignore; big a.o; big b.o")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert left_out(tmp_path) == []


def test_content_counts_for_the_snapshots_as_it_would_be_stored(tmp_path):
    sh(tmp_path, "init .; echo '*.o' > .gitignore; big zeros.o")
    with closing(Directory(tmp_path, Exclusions([]))) as directory:
        assert room.beyond_snapshots(directory, LIMIT, LIMIT / 8, ()) == []
        (tmp_path / "random.o").write_bytes(random.Random(1).randbytes(LIMIT // 8))
        assert room.beyond_snapshots(directory, LIMIT, LIMIT / 8, ()) == ["random.o"]
        assert room.beyond_snapshots(directory, LIMIT, LIMIT / 8, directory.scan()["random.o"].chunks) == []
