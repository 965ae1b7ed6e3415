"""The write lock is first come, first served across processes, and skips dead or stopped waiters."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from sidecar.store.sqlite.locks import STALL_TIMEOUT_S, TicketLock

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


def wait_s(turns: TicketLock) -> float:
    began = time.monotonic()
    with turns:
        return time.monotonic() - began


def test_alone_a_turn_costs_almost_nothing(path: Path) -> None:
    turns = TicketLock(path)
    began = time.process_time()
    for _ in range(1000):
        assert wait_s(turns) < STALL_TIMEOUT_S
    assert time.process_time() - began < 0.2
    turns.close()


def test_turns_come_in_the_order_of_asking(path: Path) -> None:
    queues = [TicketLock(path) for _ in range(5)]
    order: list[int] = []
    queues[0].__enter__()

    def wait(index: int) -> None:
        with queues[index]:
            order.append(index)

    threads = []
    for index in range(1, 5):
        threads.append(threading.Thread(target=wait, args=(index,)))
        threads[-1].start()
        time.sleep(0.02)  # so that they ask in this order
    assert order == []
    queues[0].__exit__()
    for thread in threads:
        thread.join()
    assert order == [1, 2, 3, 4]
    for queue in queues:
        queue.close()


def test_the_turn_of_a_killed_process_is_free(path: Path) -> None:
    process = holder(path)
    threading.Timer(0.1, process.kill).start()
    turns = TicketLock(path)
    assert wait_s(turns) < STALL_TIMEOUT_S
    turns.close()
    process.communicate()


def test_a_stopped_process_delays_others_once(path: Path) -> None:
    process = holder(path)
    process.send_signal(signal.SIGSTOP)
    turns = TicketLock(path)
    assert STALL_TIMEOUT_S <= wait_s(turns) < STALL_TIMEOUT_S + 1
    assert wait_s(turns) < STALL_TIMEOUT_S / 4
    process.send_signal(signal.SIGCONT)
    assert process.communicate("\n\n", timeout=10)[0] == "given\n"
    assert wait_s(turns) < STALL_TIMEOUT_S / 4
    turns.close()
