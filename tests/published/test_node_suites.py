"""The test suites of Node libraries give the same output inside a task as alone."""

import pytest

from tests import runtimes
from tests.matrix import matrix
from tests.published.harness import Tools
from tests.published.node_suites import SUITES, command_of, results_of


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    with Tools(tmp_path_factory.mktemp("tools")) as started:
        yield started


@pytest.mark.parametrize(
    ("name", "major"), matrix([*zip(SUITES, reversed(runtimes.NODE_MAJORS), strict=True)], ci=["qs"])
)
def test_a_librarys_suite_passes_inside_a_task_as_it_does_alone(tools, name, major):
    command, directory = command_of(name, runtimes.node(major))
    alone, inside = tools.both(command, cwd=directory)

    assert alone.status == 0, alone.stdout[-3000:]
    assert results_of(inside) == results_of(alone)
    assert not inside.calls
