"""Selects the cases of a parametrised test that ``make test`` and CI may run. ``make test-all`` runs all."""

import pytest


def matrix(cases, ci=None):
    """Returns the cases for ``parametrize``, with the mark ``matrix`` on those that CI leaves out.

    Args:
        cases: values, or tuples if the test has several parameters.
        ci: the cases that CI runs, by default the first. Its first value suffices to name a tuple.
    """
    rows = [each if isinstance(each, tuple) else (each,) for each in cases]
    kept = rows[:1] if ci is None else [row for row in rows if row in ci or row[0] in ci]
    assert len(kept) >= len(ci or ()), f"not all of {ci} are among the cases"
    return [pytest.param(*row, marks=() if row in kept else pytest.mark.matrix) for row in rows]


def both_loops(ci=("asyncio",)):
    """Runs a test with its Python agent on asyncio's loop and on uvloop. ``ci`` names those that CI runs."""
    return pytest.mark.parametrize("agent_loop", matrix(["asyncio", "uvloop"], ci), indirect=True)
