"""The catalogue of rules covers every kind of step."""

from __future__ import annotations

from bridge.step_kinds import StepKind
from bridge.steps.kinds.catalog import KINDS


def test_every_kind_has_its_rules() -> None:
    assert {*KINDS} == {*StepKind}
