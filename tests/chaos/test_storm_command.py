"""The arguments of ``dhp-sidecar chaos``, and that a seed determines the schedule."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from sidecar.cli import main

pytestmark = pytest.mark.usefixtures("no_variables")


@pytest.fixture
def no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody's own settings count."""
    monkeypatch.setattr("os.environ", {})


@pytest.mark.parametrize(
    "wrong",
    [
        "--rounds 0", "--rounds x", "--seed -1", "--seconds 0", "--minutes nan", "--hosts 4", "--gateways 3",
        "--seconds 5 --minutes 1", "--hosts 3 --pair", "--shared --pair", "--pair --gateways 1", "--shared --net",
        "--shared --host-kills 3", "--surprise", "--clients 0",
        "--directory /no/such", "--json /no/such/report.json", "--json /",
    ],
)  # fmt: skip
def test_invalid_arguments_are_usage_errors(wrong: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["chaos", "--schedule", *wrong.split()]) == 2
    output = capsys.readouterr()
    assert output.out == ""
    assert output.err.startswith("dhp-sidecar: ")


def schedule(capsys: pytest.CaptureFixture[str], *arguments: str) -> list[str]:
    assert main(["chaos", "--schedule", *arguments]) == 0
    return capsys.readouterr().out.splitlines()


def test_a_seed_is_a_schedule_and_a_round_is_a_seed(capsys: pytest.CaptureFixture[str]) -> None:
    one = schedule(capsys, "--seed", "5", "--seconds", "90")
    assert one == schedule(capsys, "--seed", "5", "--minutes", "1.5")
    assert len(one) > 20
    assert schedule(capsys, "--seed", "4", "--seconds", "90", "--rounds", "2")[-len(one) :] == one


def test_so_many_hosts_are_killed_and_the_time_follows(capsys: pytest.CaptureFixture[str]) -> None:
    head, *lines = schedule(capsys, "--seed", "1", "--host-kills", "300")
    assert head.endswith(" faults in 1200 s")
    kinds = [line.split()[1:4] for line in lines]
    assert sum(kind[0] == "kill" and kind[1][:5] == "agent" and kind[2][:7] == "sidecar" for kind in kinds) >= 300


def test_help_teaches(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["chaos", "--help"])
    assert ended.value.code == 0
    output = capsys.readouterr().out
    assert all(word in output for word in ("--host-kills", "lost", "repeated", "forked", "exit codes"))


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
