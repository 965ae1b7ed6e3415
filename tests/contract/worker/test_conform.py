"""``dhp-conform`` tells a correct store from a faulty one, in readable and in machine-readable output.

``tests/chaos`` runs it against this package's own store.
"""

from __future__ import annotations

import json

import pytest

from sidecar.cli import conform
from sidecar.tools.conform.command import carry_out

CAREFUL, CARELESS = (f"tests.contract.worker.support.voters:{name}" for name in ("careful", "careless"))


def test_a_voter_of_ones_own_is_tried(capsys: pytest.CaptureFixture[str]) -> None:
    assert carry_out([CAREFUL, "--only", "1,3,4,6,7,8,G5", "--json"], {}) == 0
    summary = json.loads(capsys.readouterr().out)
    assert (summary["passed"], summary["failed"], summary["not_here"]) == (7, 0, 0)
    assert [each["kind"] for each in summary["kinds"]] == ["G5", "1", "3", "4", "6", "7", "8"]


def test_a_failed_guarantee_is_reported_with_its_cause(capsys: pytest.CaptureFixture[str]) -> None:
    assert carry_out([CARELESS, "--only", "20,2,6"], {}) == 1
    output = capsys.readouterr().out
    assert "20  failed" in output
    assert "a non-owner took the handoff from a live worker" in output
    assert " 2  not here  A crash" in output, "its handoffs are in the memory of this process"
    assert output.endswith("1 passed, 1 failed, 1 cannot be shown here\n")


def test_a_file_that_is_no_store_is_not_tried(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["dhp-conform", __file__, "--only", "G3"])
    assert conform() == 3
    assert capsys.readouterr().out == ""
