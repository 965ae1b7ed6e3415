"""``tests/ci.txt`` names only tests that exist, and has some of every suite."""

from tests.suites import ROOT, SUITES, ci_set, in_ci


def exists(entry: str) -> bool:
    path, _, test = entry.partition("::")
    return (ROOT / path).exists() and (not test or f"def {test}(" in (ROOT / path).read_text(encoding="utf-8"))


def test_every_entry_exists() -> None:
    entries = [*ci_set(), *(entry for suite in SUITES for entry in suite.tests)]
    assert not [entry for entry in entries if not exists(entry)]


def test_ci_runs_every_entry_and_a_part_of_every_suite() -> None:
    assert {entry for suite in SUITES for entry in in_ci(suite)} == {*ci_set()}
    assert not [suite.name for suite in SUITES if not (suite.quick or suite.on_request or in_ci(suite))]
