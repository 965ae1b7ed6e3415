"""The smallest story of a worker's death, told by real processes: one receipt, and evidence that says so."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent


def test_a_worker_killed_after_its_receipt_leaves_one_and_the_evidence_names_the_finisher(tmp_path: Path) -> None:
    file = tmp_path / "evidence.json"
    command = [sys.executable, "-m", "examples.handoff_kit", "--evidence", str(file)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=110, check=False)
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "HANDOFF KIT: GREEN"), done.stdout + done.stderr
    assert "FAIL" not in done.stdout
    evidence = json.loads(file.read_text())
    assert [each["says"].partition(":")[0] for each in evidence["owners"]] == ["by worker A", "by worker B"]
    assert (evidence["state"], evidence["attempts"], evidence["receipts_in_shop"]) == ("completed", 2, 1)
    assert evidence["result"] == {"receipt": 1, "order": "A-17"}
    assert [each["phase"] for each in evidence["receipts"]] == ["intended", "done"]
    assert evidence["journal"]["entries"] == len(evidence["history"]) == 8
