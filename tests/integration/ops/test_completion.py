"""Real shells complete commands, flags and values, and ``--help`` lists every command."""

from __future__ import annotations

import os
import pty
import select
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from sidecar.cli import main

SHELLS = {
    "bash": (["--norc", "+m", "-i"], "source ./script"),
    "zsh": (
        ["-f", "+m", "-i"],
        "autoload -U compinit; fpath=($PWD $fpath); cp script _dhp-sidecar; compinit -u -D",
    ),
}
COMPLETED = {
    "doc": "doctor",
    "run --control-p": "run --control-port",
    "run --port 1 --auth-mode jw": "run --port 1 --auth-mode jwt",
    "run --config sett": "run --config settings.toml",
    "run --workspace proj": "run --workspace project",
    "tasks --store sett": "tasks --store settings.toml",
    "review reso": "review resolve",
    "cluster force --lo": "cluster force --lost",
    "backup sett": "backup settings.toml",
    "completion fi": "completion fish",
}


@contextmanager
def terminal(command: list[str], home: Path) -> Iterator[int]:
    ours, theirs = pty.openpty()
    env = {"PATH": f"{home}/bin:{os.environ['PATH']}", "HOME": str(home), "TERM": "dumb"}
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, cwd=home, env=env) as shell:
        try:
            yield ours
        finally:
            shell.kill()
            os.close(ours)
            os.close(theirs)


def enter(screen: int, keys: str, awaited: bytes) -> None:
    os.write(screen, f"{keys}\n".encode())
    shown = b""
    while awaited not in shown:
        assert select.select([screen], [], [], 30)[0], shown
        shown += os.read(screen, 4096)


@pytest.fixture
def script(shell: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    if not shutil.which(shell):
        pytest.skip(f"{shell} is not installed")
    assert main(["completion", shell]) == 0
    (tmp_path / "script").write_text(capsys.readouterr().out)
    (tmp_path / "settings.toml").touch()
    (tmp_path / "project").mkdir()


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.usefixtures("script")
def test_tab_completes_on_a_terminal(shell: str, tmp_path: Path) -> None:
    (program := tmp_path / "bin" / "dhp-sidecar").parent.mkdir()
    program.write_text('#!/bin/sh\necho "$@" >> typed; echo RECORDED\n')
    program.chmod(0o755)

    options, load = SHELLS[shell]
    with terminal([shell, *options], tmp_path) as screen:
        enter(screen, f"{load}; echo LOAD''ED", b"LOADED")
        for start in COMPLETED:
            enter(screen, f"dhp-sidecar {start}\t", b"RECORDED")
    typed = (tmp_path / "typed").read_text().splitlines()
    assert [line.rstrip("/") for line in typed] == [*COMPLETED.values()]
