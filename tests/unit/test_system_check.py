"""A local server's file is not charged to an agent only because that is committing to its own database."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from bridge.admission import Fact
from bridge.step_kinds import StepKind
from sidecar.agent_side.footprint import Evidence, Findings, Write
from sidecar.proxy.admission.system_check import SystemCheck


@pytest.mark.parametrize(
    ("effects", "evidence", "is_charged"),
    [(1, Evidence.COUNTERS, False), (1, Evidence.LIBRARY, True), (0, Evidence.COUNTERS, True)],
)
def test_a_closed_file_beside_an_open_database(effects, evidence, is_charged):
    check = SystemCheck(SimpleNamespace(config=SimpleNamespace(store_path=Path("/state/journal.db"))), None)
    check.note_claim("/app/tasks.db")
    check._running[StepKind.HTTP] = effects
    found = Findings([Write("/app/shop.db", False, False, False, evidence)], [], "/app", 0, ("/app/tasks.db",))
    [use] = check._unexplained(found)
    assert (Fact.UNCOUNTED not in use.facts) == is_charged
