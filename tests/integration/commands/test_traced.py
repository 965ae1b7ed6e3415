"""For an ordinary user on a machine with ``sudo``, the commands that a model orders are traced."""

import os
import shutil
import subprocess
import sys

import pytest

from sidecar.proxy.commands.session import TRACED_CALLS
from sidecar.testing.processes import free_port, wait_for
from tests.integration.commands.test_killed_coding_agents import program
from tests.integration.commands.test_leftovers import server
from tests.integration.commands.test_replay import HABITS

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


@matrix
@pytest.mark.parametrize("client", ["traced", "busy", "unordered"])
async def test_a_server_whose_state_may_have_changed_needs_a_review(bench, client):
    post = f"curl -s --noproxy '*' -d x 127.0.0.1:{(port := free_port())}"
    [step] = [{"sh": post}] if client == "unordered" else ordered(bench, f"{BUSY}; " * (client == "busy") + post)
    await bench.send(*ordered(bench, server(port)["sh"]), step, "hold")
    bench.kill_agent()

    assert (await bench.review())["reason"] == "unknown_effect"


@matrix
@pytest.mark.parametrize("has_effect", [False, True])
async def test_a_lost_package_is_installed_again_unless_that_would_have_an_effect(bench, has_effect):
    install = "[ -e ../outside/log ] && echo >> ../outside/log; mkdir .venv; echo tool > .venv/tool"
    await bench.send(*ordered(bench, install, "echo >> ../outside/pushes"), "hold")
    shutil.rmtree(bench.files / ".venv")
    if has_effect:
        (bench.outside / "log").touch()
    bench.kill_agent()

    assert ((await bench.end()).state, bench.count("log")) == ("review" if has_effect else "completed", 0)
    assert (bench.files / ".venv/tool").exists() != has_effect


@matrix
async def test_commands_give_the_results_that_they_give_alone(bench):
    stop = "sleep 600 & kill -STOP $!; until grep -qi 'State:.t' /proc/$!/status; do :; done"
    steps = [each | {"model": bench.model} for each in HABITS["python"][1] if isinstance(each["sh"], str)]
    steps += ordered(
        bench,
        f"{stop}; kill $!; kill -CONT $!; wait $! 2>/dev/null",
        "strace -qfe trace=chdir sh -c 'cd /'",
        "echo 'int main() {}' | cc -fsanitize=address -xc - && ./a.out",
        f"{sys.executable} -c \"import os, threading as t; t.Timer(0, os.execvp, ('pwd', ['a'])).start()\"",
    )
    alone = bench.alone(steps)
    await bench.send(*steps)

    assert await bench.results() == alone


@matrix
@pytest.mark.parametrize("is_stopped", [True, False])
async def test_a_command_that_has_changed_a_jobs_state_is_replayed_once_that_job_is_stopped(bench, is_stopped):
    serve = f"exec {sys.executable} -um http.server -b 127.0.0.1 {(port := free_port())}"
    start, post, later = ordered(bench, serve, f"curl -s --noproxy '*' -d x 127.0.0.1:{port}", "true")
    stop = [{"sh": "", "how": "job"}] * is_stopped
    await bench.send(start | {"how": "job"}, post, *stop, later, {"model": bench.model}, "hold")
    bench.kill_agent()

    assert (await bench.end()).state == ("completed" if is_stopped else "review")
