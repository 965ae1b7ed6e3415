"""Release 0.6.0 is killed during a task whose prompts vary between processes, and this release finishes it."""

import pytest

from sidecar.testing.processes import wait_for
from tests.hosts.support.release import release_0_6  # noqa: F401 - a fixture
from tests.integration.deploys.test_deploys import ONE, TWO, project  # noqa: F401 - a fixture
from tests.integration.local.conftest import SLOW_S
from tests.matrix import matrix

DIGESTS, MASK = ["--no-record-requests"], ["--record-masks", r"process \d+"]
STARTED = "    return PROMPT", '    return f"{PROMPT} Up since {START}."'
PID = "json.dumps(use(tool, name))", 'json.dumps(use(tool, name)) + f" in process {os.getpid()}"'
DURATION = "json.dumps(use(tool, name))", 'json.dumps(use(tool, name)) + f" 1 passed in {os.getpid() % 997}.25s"'
CASES = {
    "a deploy": (None, []),
    "a deploy, digests": (None, DIGESTS),
    "a start time": (STARTED, []),
    "a start time, digests": (STARTED, DIGESTS),
    "a mask": (PID, MASK),
    "a mask, digests": (PID, MASK + DIGESTS),
    "local output": (DURATION, []),
}


@pytest.mark.parametrize("case", matrix([*CASES], ci=["a deploy, digests", "local output"]))
async def test_the_task_ends_without_a_repeated_effect_or_call(project, release_0_6, case):  # noqa: F811
    change, options = CASES[case]
    project.edit("AMOUNT = 10", "AMOUNT, START = 10, __import__('datetime').datetime.now().isoformat()")
    project.edit(*change or (ONE, ONE))
    await project.start(*options, before=["env", "PYTHONSAFEPATH=1", f"PYTHONPATH={release_0_6}"])
    task = await project.say("running read pay read pay hold")
    await wait_for(lambda: project.noted("hold"), SLOW_S, "the task holds")
    journal = await project.stage.journal(task)
    assert any(b'"deploy":' in (entry.body or b"") for entry in journal)  # only 0.6.0 writes that
    project.sidecar.kill()  # its keeper then kills the agent
    project.gate.unlink()
    project.edit(ONE, ONE if change else TWO)
    await project.start(*options)

    await project.reaches(task)
    # Without tools, new instructions apply after the last effect, as they did in 0.6.0.
    is_paid_again = change is None
    assert (len(project.prompts("running")), project.payments("running")) == (6 + is_paid_again, 2)
