"""The demo itself, as ``make demo`` runs it: green, with evidence that holds what it claims."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent.parent
COMMAND = [sys.executable, "-m", "examples.demo"]


PAGES = 24
"""A census of 60 shows nothing more here, and each page costs time."""

ACTS = ("0", "2", "3", "4", "5", "6", "7")
"""Act 1 has nothing of its own: the agent alone is killed in act 2, the census struck in the others."""


@pytest.mark.slow
def test_the_demo_is_green_and_its_evidence_says_why(tmp_path: Path) -> None:
    file = tmp_path / "evidence.json"
    acts = [word for act in ACTS for word in ("--act", act)]
    command = [*COMMAND, *acts, "--pages", str(PAGES), "--json", str(file)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=290, check=False)
    assert done.stdout.splitlines()[-1] == "BRIDGE DEMO: GREEN", done.stdout + done.stderr
    assert done.returncode == 0
    evidence = json.loads(file.read_text())
    blows = "kill", "kill", "kill", "kill", "sigterm", "kill", "kill", "kill"
    for act, blow in zip(evidence["acts"], blows, strict=True):
        assert act["green"]
        assert all(check["kept"] for check in act["checks"])
        fences = [fence["n"] for fence in act["journal"]["fences"]]
        assert fences == sorted(set(fences))
        assert len(fences) == 2
        assert len(act["journal"]["hash"]) == 64
        facts = act["facts"]
        assert 0 < facts[f"{blow}_to_standby_ms"] <= facts[f"{blow}_to_next_event_ms"]
    unrecorded, recorded, writer, together, drained, apart, paired, tree = (
        act["facts"] for act in evidence["acts"]
    )
    assert (tree["children"], tree["calls"], tree["invoices"]) == (3, 18, 3)
    assert (unrecorded["invoices"], recorded["invoices"]) == (2, 1)
    assert recorded["calls"] <= 7
    assert unrecorded["calls"] >= 11
    table = [line.rsplit(None, 2) for line in done.stdout.partition("invoices sent\n")[2].splitlines()[:3]]
    assert table == [
        ["  not killed", "6", "1"],
        ["  killed, without the proxy", str(unrecorded["calls"]), "2"],
        ["  killed, with the proxy", str(recorded["calls"]), "1"],
    ]
    for census in (together, drained, apart, paired):
        assert census["pages"] == PAGES
        assert census["fetches"]["covered_and_fetched_again"] == []
        assert PAGES // 3 <= census["fetches"]["covered_by_checkpoint_at_takeover"] < PAGES
        assert census["fetches"]["total"] == PAGES + len(census["fetches"]["in_flight_and_fetched_again"])
    assert writer["sha256"] == writer["sha256_uninterrupted"]
    assert drained["exit_status"] == 0
    assert {"sigterm_to_exit_ms", "sigterm_to_run_stopped_ms"} <= drained.keys()
    hosts = evidence["acts"][5]["journal"]["hosts"]
    assert len(hosts) == 2
    assert set(hosts.values()) == {evidence["acts"][5]["journal"]["hash"]}
    assert evidence["acts"][6]["journal"]["ended"]
    struck = [note["what"] for note in evidence["timeline"] if note["who"] == "demo"]
    assert [what.split()[0] for what in struck] == ["SIGKILL"] * 4 + ["SIGTERM"] + ["SIGKILL"] * 4
    assert ["deleted" in what for what in struck] == [False] * 5 + [True, False, True, False]


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("git"), reason="the coding agent needs git")
@pytest.mark.matrix
def test_the_coding_agent_makes_one_commit_and_pays_no_call_twice(tmp_path: Path) -> None:
    command = [*COMMAND, "--act", "8", "--json", str(file := tmp_path / "evidence.json")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=170, check=False)
    assert done.stdout.splitlines()[-1] == "BRIDGE DEMO: GREEN", done.stdout + done.stderr
    [act] = json.loads(file.read_text())["acts"]
    assert (act["facts"]["calls"], act["facts"]["commits"]) == (9, 1)
