"""No kind of fault is without a test that names it."""

from __future__ import annotations

from sidecar.tools.conform.catalog import KINDS
from tests.architecture.guarantees_table import kinds_in, shown


def test_every_kind_is_shown_by_a_test_of_its_own() -> None:
    assert {*KINDS} == {*shown()}


def test_kinds_are_read_as_people_write_them() -> None:
    assert kinds_in("Kinds 1 to 3 and 7: so; kind 9.") == ["1", "2", "3", "7", "9"]
    assert kinds_in("a kind of 5") == []
