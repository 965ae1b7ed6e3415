"""The arguments of ``dhp-sidecar chaos``, and that a seed determines the schedule."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

pytestmark = pytest.mark.usefixtures("no_variables")


@pytest.fixture
def no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody's own settings count."""
    monkeypatch.setattr("os.environ", {})


def _interruptible() -> None:
    """What a shell has started in the background ignores the signal, and so does everything below it."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


@pytest.mark.matrix
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_storm_reports_only_the_interruption(tmp_path: Path, number: int) -> None:
    command = [sys.executable, "-m", "sidecar.cli", "chaos", "--shared", "--seconds", "60", "--directory"]
    storm = subprocess.Popen(
        [*command, str(tmp_path)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        preexec_fn=_interruptible,  # noqa: PLW1509 - no thread of this process holds a lock
    )  # fmt: skip
    deadline = time.monotonic() + 60
    while not any(path.read_text().count('"begin"') > 5 for path in tmp_path.glob("*/history.jsonl")):
        assert time.monotonic() < deadline, "no client has begun anything"
        time.sleep(0.1)
    storm.send_signal(number)
    out, err = storm.communicate(timeout=60)
    assert storm.returncode == 130
    assert "interrupted; all started processes were stopped" in out
    assert err == ""
