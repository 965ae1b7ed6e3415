"""What a command leaves outside the saved files is brought back, made again, or reviewed."""

import shutil
import sys

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.integration.commands.conftest import observed

pytestmark = observed


@pytest.mark.matrix
async def test_a_lost_package_is_installed_again_and_a_temporary_file_brought_back(bench):
    await bench.start()
    install = "mkdir -p .venv/lib; echo tool > .venv/lib/tool; date +%N | tee -a lock"
    await bench.send(
        {"sh": install, "model": bench.model}, {"sh": "date +%N | tee $TMPDIR/note", "model": bench.model},
        {"sh": "echo patched > .venv/lib/tool"}, {"sh": "echo more >> $TMPDIR/note"}, "hold",
        {"sh": "cat .venv/lib/tool lock $TMPDIR/note", "model": bench.model},
    )  # fmt: skip
    await bench.kill_everything()
    shutil.rmtree(bench.files / ".venv")
    (bench.temporary / "note").unlink()
    await bench.restart()

    installed, noted, *_, found = await bench.results()

    assert (found[1], len(bench.calls)) == (f"patched\n{installed[1]}{noted[1]}more\n", 3)


@pytest.mark.matrix
@pytest.mark.parametrize("is_removed_by_task", [False, True])
async def test_a_lost_file_of_an_effect_needs_a_review_unless_the_task_has_removed_it(bench, is_removed_by_task):
    await bench.start()
    remove = {"sh": f"rm {bench.outside}/tool" if is_removed_by_task else ":"}
    await bench.send({"sh": f"echo x > {bench.outside}/tool"}, remove, {"model": bench.model}, "hold")
    (bench.outside / "tool").unlink(missing_ok=True)
    bench.kill_agent()

    handoff = await bench.end()

    assert handoff.state == ("completed" if is_removed_by_task else "review")
    assert is_removed_by_task or "outside/tool, which no snapshot has" in handoff.review["detail"]


def server(port):
    program = "from http.server import *; H = SimpleHTTPRequestHandler; H.do_POST = H.do_GET; "
    program += f"HTTPServer(('127.0.0.1', {port}), H).serve_forever()"
    start = f'{sys.executable} -c "{program}" > /dev/null 2>&1 &'
    return {"sh": f"{start} until grep -qi ':{port:04x} 00000000:0000 0A' /proc/net/tcp; do sleep 0.02; done"}


@pytest.mark.matrix
async def test_a_background_server_is_started_again(bench):
    await bench.start()
    get = {"sh": f"curl -s -o /dev/null -w '%{{http_code}}' 127.0.0.1:{(port := free_port())}"}
    await bench.send(server(port), get, "hold", get)
    bench.kill_agent()

    assert [each[1] for each in await bench.results()] == ["", "200", "200"]


@pytest.mark.matrix
@pytest.mark.parametrize("options", ["", "--noproxy '*'"])
async def test_the_lost_state_of_a_background_server_needs_a_review(bench, options):
    await bench.start()
    await bench.send(server(port := free_port()), {"sh": f"curl -s {options} -d x 127.0.0.1:{port}"}, "hold")
    bench.kill_agent()

    assert (await bench.review())["reason"] == "unknown_effect"


async def test_nobody_is_asked_whether_a_command_with_an_exit_status_has_happened(bench):
    await bench.start()
    script = f"echo x >> {bench.outside}/log; sleep 60 > /dev/null 2>&1 & echo started; exit 3"
    await bench.send({"sh": script}, "hold")
    bench.kill_agent()

    assert "has ended with status 3" in (await bench.review())["detail"]
    await bench.resolve("--no")

    assert (await bench.results(), bench.count("log")) == ([[3, "started\n", ""]], 1)


@pytest.mark.matrix
async def test_a_command_that_has_lost_its_server_with_the_agent_runs_again(bench):
    await bench.start()
    get = f"curl -s -o /dev/null -w '%{{http_code}}' 127.0.0.1:{(port := free_port())}"
    await bench.send(server(port), {"sh": f"touch inside; until [ -e ../go ]; do sleep 0.01; done; {get}"})
    await wait_for((bench.files / "inside").exists)
    bench.kill_agent()
    await wait_for(lambda: bench.sidecar.logged("restarting it"))

    assert [each[1] for each in await bench.results()] == ["", "200"]


@pytest.mark.matrix
async def test_its_calls_that_failed_without_that_server_are_not_replayed(bench):
    await bench.start()
    get = f"curl -s -o /dev/null -w '%{{http_code}}' 127.0.0.1:{(port := free_port())}"
    await bench.send(server(port), {"sh": f"touch inside; until [ -e ../go ]; do sleep 0.01; done; {get}; {get}"})
    await wait_for((bench.files / "inside").exists)
    bench.kill_agent()
    await wait_for(lambda: bench.sidecar.logged("restarting it"))

    assert [each[1] for each in await bench.results()] == ["", "200200"]
