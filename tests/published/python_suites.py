"""The test suites of CPython and of Python libraries, and the parts of them that call only their own servers."""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from tests.frameworks.environments import cached, install, python_of
from tests.published.pythons import PINS

VERDICTS = ("failure", "error", "skipped")
TIMED = ("test_monotonic", "test_process_time", "test_thread_time")
"""These measure time, and fail on a busy machine also alone."""
CPYTHON = {
    "clocks and ids": ["test_datetime", "test_time", "test_uuid"],
    "random": ["test_random", "test_secrets"],
    "HTTP": ["test_httplib", "test_httpservers", "test_urllib2_localnet"],
    "os": ["test_os", "test_posix"],
}
LIBRARIES = {
    "freezegun": ["tests"],
    "python-dotenv": ["tests/test_main.py", "tests/test_zip_imports.py", "tests/test_variables.py"],
    "requests": ["tests/test_lowlevel.py", "tests/test_utils.py"],
    "responses": [
        "responses/tests/test_responses.py",
        "responses/tests/test_multithreading.py",
        "-k",
        "not passthr",
    ],
    "vcrpy": ["tests/unit", "-m", "not online"],
}
LIBRARIES_IN_CI = ("vcrpy",)


def cpython_command(*names):
    """Returns the command that runs parts of CPython's suite, on this Python or else on the system's."""
    modules = [each for name in names for each in CPYTHON[name]]
    check = f"import importlib.util as u; assert all(u.find_spec('test.' + each) for each in {modules})"
    for python in filter(shutil.which, (sys.executable, "/usr/bin/python3")):
        if not subprocess.run([python, "-c", check], capture_output=True, check=False).returncode:
            return [python, "-m", "test", *(f"--ignore={each}" for each in TIMED), *modules]
    return pytest.skip("no Python here has these tests; Debian's are in libpython3-testsuite")


def library_command(name):
    """Returns the command that runs a library's suite, and its directory."""
    python = python_of("python_suites", PINS)
    return [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", *LIBRARIES[name]], source_of(name)


def source_of(name):
    """Returns the directory of a library's source distribution, at the version that is pinned."""
    pin = re.search(rf"^{name}==\S+", (PINS / "python_suites.txt").read_text(), re.MULTILINE)[0]

    def download(target):
        install(sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", name, "-d", target, pin)
        shutil.unpack_archive(next(target.glob("*.tar.gz")), target, filter="data")

    return next(each for each in cached(f"source.{name}", pin.encode(), download).iterdir() if each.is_dir())


def results_of(tools, command, directory, *, inside):
    """Runs a suite, and returns each test's name with its result. Both runners can write JUnit reports."""
    with tempfile.TemporaryDirectory() as temporary:
        report = Path(temporary, "report.xml")
        outcome = tools.run([*command, f"--junit-xml={report}"], inside=inside, cwd=directory)
        assert report.exists(), outcome.stdout[-3000:] + outcome.stderr[-3000:]
        return [
            (case.get("classname"), case.get("name"), [each.tag for each in case if each.tag in VERDICTS])
            for case in ET.parse(report).iter("testcase")
        ]
