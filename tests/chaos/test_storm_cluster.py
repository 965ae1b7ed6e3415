"""A short chaos run on a cluster, and proof that the checker of its stores detects faults."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest

from sidecar.tools.chaos import report, rounds
from sidecar.tools.chaos.checks.databases import disagreements
from sidecar.tools.chaos.plan import Plan
from sidecar.tools.chaos.run import storm
from sidecar.tools.chaos.topology import PEERS, POSTGRES, Topology

KINDS = ["dispatched", "claimed", "event", "claimed", "event", "completed", "answered"]
FENCES = [1, 1, 1, 2, 2, 2, 2]


@pytest.mark.slow
@pytest.mark.matrix
async def test_a_short_storm_over_hosts_breaks_no_promise(tmp_path: Path) -> None:
    plan = Plan(15, 6.0, clients=6, topology=Topology(PEERS, 3, 1), pace=0.8, hold=0.3, steps=(3, 10))
    result = await storm(plan, tmp_path)
    assert rounds.clean(result), report.text(result)
    assert sum(result["faults"].values()) >= 3, "it did not blow"
    assert result["tasks"] >= 6


@pytest.mark.slow
@pytest.mark.usefixtures("postgres_binaries")
@pytest.mark.matrix
async def test_a_storm_on_postgres_survives_a_restart_and_a_failover(tmp_path: Path) -> None:
    plan = Plan(
        15, 10.0, clients=6, topology=Topology(POSTGRES, 2, 1), pace=2.0, hold=0.3, steps=(3, 10), recorded=True
    )
    result = await storm(plan, tmp_path)
    assert rounds.clean(result), report.text(result)
    assert (result["faults"]["restart database"], result["faults"]["failover database"]) == (1, 1)
    assert result["tasks"] >= 6


def written(path: Path) -> Path:
    file = sqlite3.connect(path)
    file.execute("CREATE TABLE handoffs (id INTEGER, task TEXT, committed INTEGER)")
    file.execute("CREATE TABLE entries (position INTEGER, fence_n, fence_session, kind, prev BLOB, hash BLOB)")
    file.execute("INSERT INTO handoffs VALUES (3, 't', ?)", (len(KINDS),))
    for seq, (kind, n) in enumerate(zip(KINDS, FENCES, strict=True), 1):
        row = ((3 << 32) + seq, n, f"s{n}", kind, b"%d" % (seq - 1), b"%d" % seq)
        file.execute("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)", row)
    file.commit()
    file.close()
    return path


@pytest.mark.parametrize(
    ("spoil", "found"),
    [
        ("SELECT 1", ""),
        ("UPDATE entries SET hash = x'00' WHERE position % 16 = 7", "otherwise than at another host"),
        ("UPDATE entries SET prev = x'00' WHERE position % 16 = 5", "does not follow"),
        ("DELETE FROM entries WHERE position % 16 = 3", "there are gaps"),
        ("UPDATE entries SET fence_session = 's9' WHERE position % 16 = 3", "stands after fence 1"),
        ("UPDATE entries SET kind = 'event' WHERE position % 16 = 4", "is not a claim"),
        ("UPDATE entries SET kind = 'failed' WHERE position % 16 = 5", "it has 2 ends"),
        ("UPDATE entries SET kind = 'event' WHERE position % 16 = 7", "follows the terminal entry"),
        ("UPDATE handoffs SET committed = 5", "has no end here"),
        ("DELETE FROM handoffs", "has no end here (0 entries)"),
    ],
)
def test_damage_in_a_store_file_is_detected(tmp_path: Path, spoil: str, found: str) -> None:
    stores = [written(tmp_path / name) for name in ("a.db", "b.db", "c.db")]
    file = sqlite3.connect(stores[1])
    file.execute(spoil)
    file.commit()
    file.close()
    wrong = disagreements(stores, 3)
    assert any(each.startswith("b.db: task t: ") and found in each for each in wrong) if found else wrong == []
