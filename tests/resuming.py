"""A pytest plugin that lists each passed test in a file, and leaves out the tests that the file already has."""

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--passed", type=Path, required=True, help="the list of passed tests")


def pytest_configure(config):
    config.pluginmanager.register(PassedTests(config))


class PassedTests:
    def __init__(self, config):
        self._file, self._is_worker = config.getoption("passed"), hasattr(config, "workerinput")
        self._unproven = set()
        if self._is_worker:  # one that replaces a crashed worker must collect the same tests
            self._earlier = config.workerinput["passed"]
        else:
            self._earlier = self._file.read_text().split("\n")[:-1] if self._file.exists() else []

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        node.workerinput["passed"] = self._earlier

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        earlier = set(self._earlier)
        items[:] = [each for each in items if each.nodeid not in earlier]

    def pytest_runtest_logreport(self, report):
        if not (report.passed or hasattr(report, "wasxfail")):
            self._unproven.add(report.nodeid)
        if report.when == "teardown" and report.nodeid not in self._unproven and not self._is_worker:
            with self._file.open("a") as file:
                file.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session):
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
