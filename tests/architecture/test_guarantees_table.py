"""No kind of fault is without a test that names it."""

from __future__ import annotations

from sidecar.tools.conform.catalog import KINDS
from tests.architecture.guarantees_table import shown


def test_every_kind_is_shown_by_a_test_of_its_own() -> None:
    assert {*KINDS} == {*shown()}
