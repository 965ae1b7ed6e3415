"""``dhp-conform`` passes: the five guarantees, and each of the 24 kinds of fault."""

from __future__ import annotations

from pathlib import Path

import pytest

from sidecar.tools.conform.catalog import KINDS
from sidecar.tools.conform.runner import run_checks

pytestmark = pytest.mark.chaos


@pytest.mark.parametrize("number", KINDS)
@pytest.mark.sampled
def test_each_guarantee_holds(tmp_path: Path, number: str) -> None:
    (verdict,) = run_checks(str(tmp_path), [number])
    assert (verdict.result, verdict.reason) == ("passed", "")
    assert not [*tmp_path.iterdir()], "it has left something behind"
