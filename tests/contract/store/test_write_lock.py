"""The write lock is first come, first served across processes, and skips dead or stopped waiters."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from sidecar.base.util import host
from sidecar.store.sqlite import locks
from sidecar.store.sqlite.locks import RECHECK_S, STALL_TIMEOUT_S, TicketLock

HOLDER = """
import sys; from pathlib import Path; from sidecar.store.sqlite.locks import TicketLock
with TicketLock(Path(sys.argv[1])):
    print("held", flush=True); sys.stdin.readline()
print("given", flush=True); sys.stdin.readline()
"""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "turns"


def holder(path: Path) -> subprocess.Popen[str]:
    process = subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "held\n"
    return process


class SleepClock:
    """The lock's clock. Only the lock's own sleeps advance it, so the machine's load does not."""

    def __init__(self) -> None:
        self.now = 0.0
        self.on_sleep: Callable[[], object] = lambda: None

    def monotonic(self) -> float:
        return self.now

    def sleep(self, _futex: object, _seen: int, timeout_s: float) -> None:
        self.now += timeout_s
        self.on_sleep()

    def wait_s(self, turns: TicketLock) -> float:
        began = self.now
        with turns:
            return self.now - began


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SleepClock:
    clock = SleepClock()
    monkeypatch.setattr(locks, "time", clock)
    monkeypatch.setattr(host, "wait_for_change", clock.sleep)
    return clock


def test_the_turn_of_a_killed_process_is_free(path: Path, clock: SleepClock) -> None:
    process = holder(path)
    clock.on_sleep = lambda: (process.kill(), process.wait())
    turns = TicketLock(path)
    assert clock.wait_s(turns) == RECHECK_S
    turns.close()
    process.communicate()


def test_a_stopped_process_delays_others_once(path: Path, clock: SleepClock) -> None:
    process = holder(path)
    process.send_signal(signal.SIGSTOP)
    turns = TicketLock(path)
    assert STALL_TIMEOUT_S <= clock.wait_s(turns) < STALL_TIMEOUT_S + 2 * RECHECK_S
    assert clock.wait_s(turns) == 0
    process.send_signal(signal.SIGCONT)
    assert process.communicate("\n\n", timeout=30)[0] == "given\n"
    assert clock.wait_s(turns) == 0
    turns.close()
