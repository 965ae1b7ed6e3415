"""The advice of ``test --kill`` for a task that the agent does not reproduce."""

from types import SimpleNamespace

import pytest

from sidecar.tools.regression.containment import Containment
from sidecar.tools.regression.kills import KillTrial, _KillTest


@pytest.mark.parametrize(("line", "is_denied"), [("+ Read-only file system", True), ("- a read-only tool", False)])
def test_only_the_new_run_can_show_a_denied_write(line, is_denied):
    control = KillTrial([SimpleNamespace(difference=["the result differs", line])], 1)
    fix = _KillTest(None, None, Containment(), [], 1)._fix(control, [])
    assert ("--allow" in fix) == is_denied
