"""An agent under ``exec --attach``: either side may die alone."""

import signal
import subprocess

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.commands.conftest import NODE, PYTHON, observed
from tests.integration.launch.conftest import running

pytestmark = observed
languages = pytest.mark.parametrize("agent", [PYTHON, NODE], ids=["python", "node"])


def append(bench, name):
    return {"sh": f"echo >> {bench.outside}/{name}", "model": bench.model}


@languages
async def test_a_command_finishes_once_if_only_the_agents_process_dies(bench, agent):
    await bench.start(agent=agent, attached=True)
    wait = f"until [ -e {bench.stage.directory}/go ]; do sleep 0.01; done"
    await bench.send({"sh": f"echo >> {bench.outside}/a; {wait}; echo done", "model": bench.model})
    await wait_for(lambda: bench.count("a"))

    bench.kill_agent()
    await wait_for(lambda: bench.sidecar.logged("restarting it"))

    assert (await bench.results())[0][:2] == [0, "done\n"]
    assert (bench.count("a"), len(bench.calls), bench.sidecar.keeper.alive) == (1, 1, True)


async def test_a_command_with_an_effect_needs_a_review_if_it_dies_with_the_keeper(bench):
    await bench.start(attached=True)
    await bench.send({"sh": f"echo >> {bench.outside}/a; sleep 600"})
    await wait_for(lambda: bench.count("a"))
    family = bench.sidecar.family()

    bench.sidecar.keeper.kill()
    bench.sidecar.keeper.start()

    await bench.review()
    await wait_for(lambda: not running(family))
    assert bench.count("a") == 1


@languages
@pytest.mark.parametrize("kind", ["command", "call"])
async def test_no_step_goes_out_while_the_sidecar_is_down_and_the_task_then_completes(bench, agent, kind):
    await bench.start(agent=agent, attached=True, workspace=False)
    late = append(bench, "b") if kind == "call" else {"sh": f"echo >> {bench.outside}/b"}
    await bench.send(append(bench, "a"), "hold", late)
    await bench.seen.close()

    bench.sidecar.kill()
    bench.stage.go()
    await wait_for(lambda: bench.sidecar.notes("results") or "Error" in bench.sidecar.keeper.log.read_text())
    assert (bench.count("b"), len(bench.calls)) == (0, 1)
    await bench.restart()

    assert [each[0] for each in await bench.results()] == [0, 0]
    assert (bench.count("a"), bench.count("b"), len(bench.calls)) == (1, 1, 1 + (kind == "call"))


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
async def test_an_idle_agent_outlives_its_sidecar_and_is_not_given_its_conversation_again(bench, number):
    await bench.start(attached=True, workspace=False)
    await bench.send(append(bench, "a"), contextId="c")
    await bench.end()
    await bench.stage.task(bench.sidecar, bench.task)

    bench.sidecar.signal(number)
    await bench.sidecar.exited()
    await bench.restart()
    await bench.send(append(bench, "b"), "hold", contextId="c")
    assert (len(bench.sidecar.notes("start")), len(bench.sidecar.notes("results"))) == (1, 1)
    assert "forgotten" not in str(await bench.stage.task(bench.sidecar, bench.task))

    bench.kill_agent()
    await bench.results()
    assert (bench.count("a"), bench.count("b"), len(bench.calls)) == (1, 1, 2)


async def test_a_keeper_that_is_told_to_stop_lets_the_task_finish(bench):
    await bench.start(attached=True)
    await bench.send("hold", append(bench, "a"))

    bench.sidecar.keeper.signal(signal.SIGTERM)

    assert (await bench.end()).attempts == 1
    assert await bench.sidecar.keeper.exited() == 0
    assert not running([bench.sidecar.notes("start")[0]["pid"]])


@pytest.mark.parametrize("victim", ["keeper", "sidecar"])
async def test_the_workspace_and_its_outer_repository_are_restored(bench, victim):
    commit = "git add -A; git -c user.name=A -c user.email=a@example.com commit -q --allow-empty -m One"
    subprocess.run(f"git init -q; mkdir app; {commit}", shell=True, cwd=bench.files, check=True)
    await bench.start(
        "--record-commands=off", "--record-repeatable=sh", attached=True, directory=bench.files / "app"
    )
    await bench.send({"sh": f"echo line >> notes; {commit}"}, "hold")
    await bench.seen.close()

    process = bench.sidecar.keeper if victim == "keeper" else bench.sidecar
    process.kill()
    await wait_for(lambda: not running([bench.sidecar.notes("start")[0]["pid"]]))
    process.start()

    await bench.results()
    assert (bench.files / "app/notes").read_text() == "line\n"
    assert subprocess.check_output(["git", "rev-list", "--count", "HEAD"], cwd=bench.files) == b"2\n"


async def test_a_finished_tasks_background_work_goes_on_under_the_next_sidecar(bench):
    await bench.start(attached=True, workspace=False)
    await bench.send({"sh": f"{bench.url}/late", "how": "later"})
    await bench.end()
    bench.sidecar.signal(signal.SIGTERM)
    await bench.sidecar.exited()
    await bench.restart()

    (bench.stage.directory / "late").touch()

    await wait_for(lambda: bench.calls == ["/late"])
