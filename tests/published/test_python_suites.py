"""The test suites of CPython and of Python libraries give the same results inside a task as alone."""

import pytest

from tests.matrix import matrix
from tests.published.harness import Tools
from tests.published.python_suites import (
    CPYTHON,
    LIBRARIES,
    LIBRARIES_IN_CI,
    cpython_command,
    library_command,
    results_of,
)


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    with Tools(tmp_path_factory.mktemp("tools")) as started:
        yield started


def check(tools, command, directory=None):
    alone, inside = (results_of(tools, command, directory, inside=each) for each in (False, True))
    assert sum(not verdicts for _, _, verdicts in alone) > 20, alone
    assert inside == alone
    assert "the hook raised" not in tools.protected.log()


@pytest.mark.matrix
@pytest.mark.parametrize("name", CPYTHON)
def test_cpythons_suite_has_the_same_results(tools, name):
    check(tools, cpython_command(name))


@pytest.mark.parametrize("name", matrix(LIBRARIES, ci=LIBRARIES_IN_CI))
def test_a_librarys_suite_has_the_same_results(tools, name):
    check(tools, *library_command(name))
