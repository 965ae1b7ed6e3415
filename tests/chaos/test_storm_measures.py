"""A chaos run's measurements and host faults: growth, damage, clocks and full disks are each detected."""

from __future__ import annotations

import itertools
import os
import resource
import subprocess
import sys
import time
from pathlib import Path

import pytest

from sidecar.runtime.journals.notices import NOT_BEGUN
from sidecar.tools.chaos import clocks
from sidecar.tools.chaos.checks import checker
from sidecar.tools.chaos.checks.checker import damaged_tasks, effects_count_once
from sidecar.tools.chaos.checks.leaks import THIRD_S, Sample, Samples
from sidecar.tools.chaos.history import Record
from sidecar.tools.chaos.report import host_kills as kills_of
from sidecar.tools.chaos.schedule import clock_jumps, host_kills, schedule
from sidecar.tools.chaos.script import Script, outcome, pay, payments, was_paid
from sidecar.tools.chaos.topology import PEERS, Topology
from tests.chaos.test_storm import TASK, begin_twice, drop, end_twice, forget, history, renumber, repeat, stay

THREE = Topology(PEERS, 3, 1)


@pytest.mark.parametrize(
    ("spoil", "harm"),
    [
        (stay, "lost"), (repeat, "repeated"), (end_twice, "repeated"), (renumber, ""), (drop, ""), (forget, ""),
        (begin_twice, ""),
    ],
)  # fmt: skip
def test_harm_is_counted_by_task(spoil: object, harm: str) -> None:
    assert callable(spoil)
    spoil(lines := history())
    found = damaged_tasks(Record(lines), [])
    assert found == {each: [TASK] if each == harm else [] for each in ("lost", "repeated", "forked")}


def test_differing_copies_count_as_forked_and_a_missing_copy_is_not_a_loss() -> None:
    text = ["b.db: task x: committed otherwise than at another host", "b.db: task y: has no end here (3 entries)"]
    assert damaged_tasks(Record(history()), text) == {"lost": [], "repeated": [], "forked": ["x"]}


@pytest.mark.parametrize(
    ("more", "found"),
    [
        ((0, 0, 0), 0), ((60_000, 0, 0), 1), ((0, 60, 0), 1), ((0, 0, 9), 1), ((60_000, 60, 9), 3),
    ],
)  # fmt: skip
def test_growth_across_many_short_lived_processes_is_detected(more: tuple[int, int, int], found: int) -> None:
    samples = Samples()
    for second in range(int(4 * THIRD_S)):
        part = second / (4 * THIRD_S)
        sample = Sample(
            second, *(round(base + part * each) for base, each in zip((50_000, 40, 9), more, strict=True))
        )
        samples.by_process.setdefault(("sidecar-a", second // 30), []).append(sample)
    assert len(samples.problems()) == found, samples.problems()
    assert set(samples.figures()["thirds"]) == {"sidecar-a"}


@pytest.mark.parametrize(("files", "found"), [((48, 47, 55, 68), 0), ((48, 47, 70, 90), 1)])
def test_the_streams_of_all_clients_at_one_host_are_no_leak(files: tuple[int, ...], found: int) -> None:
    samples = Samples()
    samples.by_process["sidecar-a", 1] = [Sample(second, 80_000, files[second // 16], 9) for second in range(64)]
    assert len(samples.problems(clients=20)) == found


def test_bytes_a_task_are_compared_where_there_are_enough_tasks() -> None:
    samples = Samples()
    samples.disk = [(float(second), second * 1000) for second in range(301)]
    assert samples.bytes_a_task([second / 2 for second in range(600)]) == [500, 500]
    assert samples.swollen([second / 2 for second in range(600)]) == []
    fewer_in_the_end = [*(second / 2 for second in range(200)), *(200.5 + second / 2 for second in range(120))]
    (text,) = samples.swollen(fewer_in_the_end)
    assert text.startswith("the hosts' files grow: [500, ")
    assert samples.bytes_a_task([1.0, 2.0]) == []


@pytest.mark.parametrize(
    ("keys", "promise", "harm"), [((1, 1), "", ""), ((2, 1), "paid", "repeated"), ((1, 0), "paid", "")]
)
def test_duplicate_and_missing_payments_are_detected(
    keys: tuple[int, int], promise: str, harm: str, tmp_path: Path
) -> None:
    script = Script("paid", "n1", steps=2)
    for step, count in enumerate(keys, 1):
        for again in range(count):
            for _ in range(3):  # under one key it is one payment
                assert pay(tmp_path, f"{TASK}/pay {step} {again}", script, step) == f"n1-{step}"
            assert was_paid(tmp_path, f"{TASK}/pay {step} {again}")
    text = "".join(outcome(script, []).artifacts.values())
    task = {"id": TASK, "status": {"state": "TASK_STATE_COMPLETED"}, "artifacts": [
        {"artifactId": "a", "name": "result", "parts": [{"text": text}]}]}  # fmt: skip
    send = {
        "op": 1,
        "client": "c",
        "gate": "g",
        "method": "SendMessage",
        "message": "m",
        "to": "",
        "text": script.text,
    }
    lines: list[dict[str, object]] = [
        {"t": 1.0, "what": "begin", **send},
        {"t": 2.0, "what": "end", "op": 1, "ok": True, "answer": {"task": task}},
        {"t": 3.0, "what": "begin", "op": 2, "client": "final", "gate": "g", "method": "GetTask", "task": TASK},
        {"t": 4.0, "what": "end", "op": 2, "ok": True, "answer": task},
    ]
    lines += [
        {"t": 5.0, "what": "paid", "key": key, "nonce": nonce, "step": step}
        for key, nonce, step in payments(tmp_path)
    ]
    record = Record(lines)
    assert bool(effects_count_once(record)) == bool(promise)
    assert damaged_tasks(record, []) == {
        each: [TASK] if each == harm else [] for each in ("lost", "repeated", "forked")
    }


ALONE = [("kill", ["sidecar-a", "sidecar-b"])]


@pytest.mark.parametrize(
    ("text", "faults", "kind"),
    [
        ("task t: no majority of its voters answers", ALONE, "no_majority"),
        ("task t: no majority of its voters answers", [("kill", ["sidecar-a"])], checker.UNFORESEEN),
        ("the list cannot be read: no voter is reachable", ALONE, "no_majority"),
        ("task t cannot be read: none of its voters is reachable", ALONE, "no_majority"),
        ("writing to x.db: disk I/O error", [("full", ["sidecar-c"])], "disk_full"),
        ("writing to x.db: disk I/O error", ALONE, checker.UNFORESEEN),
        (NOT_BEGUN["unacknowledged"], ALONE, checker.UNFORESEEN),
        (NOT_BEGUN["no_agent"], ALONE, checker.UNFORESEEN),
        (NOT_BEGUN["no_agent"], [("kill", [*THREE.agents])], "no_agent"),
        ("something else", ALONE, checker.UNFORESEEN),
    ],
)
def test_an_error_is_foreseen_at_its_moment_only(
    text: str, faults: list[tuple[str, list[str]]], kind: str
) -> None:
    assert _kind(text, faults, 7.0) == kind


def test_a_message_may_be_too_old_after_a_minute() -> None:
    assert _kind(NOT_BEGUN["unacknowledged"], ALONE, 70.0) == "too_old"


def _kind(text: str, faults: list[tuple[str, list[str]]], at: float) -> str:
    lines: list[dict[str, object]] = [{"t": 0.0, "what": "topology", "kind": PEERS, "size": 3, "gateways": 1}]
    for action, targets in faults:
        lines.append({"t": 5.0, "what": "fault", "action": action, "targets": targets, "hold": 3.0})
        lines += [{"t": 9.0, "what": "ready", "target": target} for target in targets]
    begun = {
        "op": 1,
        "client": "c",
        "gate": "gate-1",
        "method": "SendMessage",
        "message": "m",
        "to": "",
        "text": "x",
    }
    lines.append({"t": 6.0, "what": "begin", **begun})
    lines.append({"t": at, "what": "end", "op": 1, "ok": False, "error": "-32603", "said": text})
    record = Record(lines)
    return checker.kind(record, record.ops[0])


def test_so_many_hosts_are_killed_never_one_twice_in_a_row() -> None:
    faults = host_kills(7, 900, 300, THREE)
    assert len(faults) == 300
    assert {fault.targets for fault in faults} == set(THREE.pairs)
    assert all(a.targets != b.targets and a.at < b.at for a, b in itertools.pairwise(faults))
    assert kills_of({"kill agent-a sidecar-a": 2, "kill agent-a sidecar-b": 1, "stop agent-a sidecar-a": 1}) == 2
    assert kills_of({"kill agent-a agent-b agent-c sidecar-a sidecar-b sidecar-c": 1}) == 3


def test_clocks_jump_both_ways_and_other_faults_stay_as_they_were() -> None:
    jumps = clock_jumps(7, 300, 3.0, THREE)
    assert {jump.by for jump in jumps} >= {-3600.0, 3600.0}
    assert {jump.targets[0] for jump in jumps} == set(THREE.sidecars)
    assert not any(fault.by for fault in schedule(7, 300, topology=THREE))


def test_a_moved_clock_is_the_wall_clock_alone(tmp_path: Path) -> None:
    library = clocks.library()
    if not library:
        pytest.skip("libfaketime is not installed")
    variables = clocks.variables(library, tmp_path, ["a"])["a"]
    clocks.move(tmp_path, "a", -3600)
    code = "import time; print(time.time(), time.monotonic(), time.clock_gettime(time.CLOCK_BOOTTIME))"
    began = time.time() - 3600, time.monotonic(), time.clock_gettime(time.CLOCK_BOOTTIME)
    text = subprocess.run(
        [sys.executable, "-c", code], env={**os.environ, **variables}, capture_output=True, check=True
    )
    readings = [float(each) for each in text.stdout.split()]
    assert all(0 <= b - a < 30 for a, b in zip(began, readings, strict=True)), (began, readings)


def test_a_full_disk_makes_the_processs_writes_fail(tmp_path: Path) -> None:
    """The limit is set from outside while it runs, and taken away again: its writes fail, and go on."""
    code = (
        "import sys\n"
        "file = open(sys.argv[1], 'ab', buffering=0)\n"
        "for line in sys.stdin:\n"
        "    try: print(file.write(b'x' * 5000), flush=True)\n"
        "    except OSError as error: print(error.strerror, flush=True)\n"
    )
    command = [sys.executable, "-c", code, str(tmp_path / "file")]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def write() -> str:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write("\n")
        process.stdin.flush()
        return process.stdout.readline().strip()

    try:
        assert write() == "5000"
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (4096, resource.RLIM_INFINITY))
        assert write() == "File too large"
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
        assert write() == "5000"
    finally:
        process.communicate()


@pytest.mark.parametrize(
    ("reason", "killed", "is_right"),
    [
        ("unread_result", "agent-a", True),
        ("released", "agent-a", True),
        ("unread_result", "agent-b", False),
        ("unread_result", "sidecar-a", False),
        ("unproven_end", "agent-a", False),
    ],
)
def test_the_only_right_review_is_of_a_task_that_died_with_its_agent(reason, killed, is_right):
    lines = [
        {"t": 5.0, "what": "fault", "action": "kill", "targets": [killed], "hold": 3.0},
        {"t": 20.0, "what": "held", "task": "t", "owner": "sidecar-a", "reason": reason},
    ]
    assert bool(checker.reviews_follow_an_agents_fault(Record(lines))) is not is_right
