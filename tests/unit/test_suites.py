"""The end of a run of all suites says why it failed."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.suites import failures


def test_a_failure_is_told_again_with_its_place_and_its_error(tmp_path: Path) -> None:
    (tmp_path / "test_two.py").write_text("def test_good(): pass\ndef test_bad(): raise OSError('no disk')\n")
    report = tmp_path / "report.xml"
    assert failures(report) == []
    command = [sys.executable, "-m", "pytest", f"--junitxml={report}"]
    subprocess.run(command, cwd=tmp_path, capture_output=True, check=False)
    told = "\n".join(failures(report))
    assert all(words in told for words in ("test_two::test_bad", "OSError: no disk", "test_two.py:2"))
    assert "test_good" not in told
