"""For an ordinary user on a machine with ``sudo``, the commands that a model orders are traced."""

import os
import shutil
import subprocess
import sys

import pytest

from sidecar.recorder.proxy.commands.session import TRACED_CALLS
from sidecar.testing.processes import free_port, wait_for
from tests.integration.commands.test_killed_coding_agents import program
from tests.integration.commands.test_leftovers import server

matrix = pytest.mark.matrix
ORDINARY_USER = [] if os.geteuid() else ["unshare", "--map-user=1000", "--map-group=1000"]
IS_FREE = "-cE '^(TracerPid|NoNewPrivs):.0$' /proc/self/status"
BUSY = f"dd if=/dev/zero of=/dev/null bs=1 count={TRACED_CALLS} status=none"


@pytest.fixture(autouse=True)
async def laptop(bench):
    probe = subprocess.run(
        f"{' '.join(ORDINARY_USER)} grep {IS_FREE}", shell=True, capture_output=True, check=False
    )
    if probe.stdout != b"2\n":
        pytest.skip("needs an ordinary user on Linux who may gain rights")
    program(bench, "doas", "#!/bin/sh\n")
    bench.before = [f"PATH={os.environ['PATH']}:{bench.stage.directory}", *ORDINARY_USER]
    await bench.start()


def ordered(bench, *scripts):
    return [{"sh": each, "model": bench.model} for each in scripts]


async def test_a_background_server_is_started_again(bench):
    get = f"curl -s -o /dev/null -w '%{{http_code}}' 127.0.0.1:{(port := free_port())}"
    await bench.send(*ordered(bench, server(port)["sh"], get), "hold", *ordered(bench, get))
    bench.kill_agent()

    assert [each[1] for each in await bench.results()] == ["", "200", "200"]


async def test_the_trace_ends_before_a_program_that_gains_rights_and_in_a_busy_command(bench):
    shutil.copy(shutil.which("grep"), privileged := bench.outside / "grep")
    privileged.chmod(0o4700)
    script = program(bench, "script", f"#!{privileged} -hc\n")
    starts = ("grep", privileged, "../outside/grep", f"{script} /dev/null >&2; grep", f"{BUSY}; grep")
    await bench.send(*ordered(bench, *(f"{each} {IS_FREE}" for each in starts)))

    assert [int(each[1]) for each in await bench.results()] == [1, 2, 2, 2, 2]


@matrix
@pytest.mark.parametrize(("script", "state"), [
    ("echo >> notes; kill -0 1", "completed"),
    ("node -e 'setTimeout(() => {}, 1)'", "completed"),
    ("(echo >> ../outside/log)", "review"),
    (f"{sys.executable} -c \"import threading as t; t.Timer(0, open, ('../log', 'a')).start()\"", "review"),
    (BUSY, "review"),
])  # fmt: skip
async def test_an_interrupted_command_runs_again_only_if_all_of_it_was_seen_to_be_harmless(bench, script, state):
    await bench.send(*ordered(bench, f"{script}; touch inside; until [ -e ../go ]; do sleep 0.1; done"))
    await wait_for((bench.files / "inside").exists)
    await bench.kill_everything()
    await bench.restart()

    assert (await bench.end()).state == state
