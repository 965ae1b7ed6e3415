"""Restarts, stops and kills of a launched agent, and the processes that they leave."""

import os
import shutil
import signal
import subprocess

import psutil
import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import full, running


async def test_an_agent_that_cannot_start_ends_the_command_with_its_output_and_status(launch, agent, tmp_path):
    (tmp_path / "broken").touch()
    sidecar = launch([*agent, "--children"])
    assert await sidecar.exited() == 7
    assert {"loading", "KeyError: 'API_KEY'"} <= set(sidecar.lines()[-6:])
    assert "the agent exited with status 7" in sidecar.lines()[-2]
    assert len(sidecar.notes("start")) == 1
    assert not running(each["child"] for each in sidecar.notes("child"))


@pytest.mark.matrix
async def test_a_crash_loop_backs_off_and_then_ends_the_command(stage, launch, agent, tmp_path):
    sidecar = launch(agent)
    await stage.ready()
    (tmp_path / "broken").touch()
    os.kill((await sidecar.noted("serving"))["pid"], signal.SIGKILL)
    assert await sidecar.exited() == 7
    assert [each["delay_s"] for each in sidecar.logged("restarting it")] == [0, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2]


@pytest.mark.parametrize("kill", [pytest.param(os.kill, marks=full), os.killpg])
async def test_a_killed_sidecar_leaves_no_process(stage, launch, agent, kill):
    sidecar = launch([*agent, "--children", "--deaf"])
    await stage.ready()
    family = sidecar.family()
    assert {each["child"] for each in sidecar.notes("child")} < {each.pid for each in family}
    kill(sidecar.pid, signal.SIGKILL)
    await wait_for(lambda: not running(family))


@full
async def test_a_hung_agent_is_replaced(stage, launch, agent):
    limits = ["DHP_SIDECAR_AGENT__HANG_LIMIT_S=0.5", "DHP_SIDECAR_AGENT__PROBE_TIMEOUT_S=0.5"]
    sidecar = launch(agent, before=["env", *limits])
    await stage.ready()
    seen = stage.send(sidecar, "hold")
    await wait_for(lambda: seen.text)
    os.kill(hung := (await sidecar.noted("run"))["pid"], signal.SIGSTOP)
    await sidecar.noted("run", 2)
    stage.go()
    await seen.ended()
    assert seen.completed
    assert not running([hung])


@full
async def test_a_killed_keeper_is_replaced_and_its_leftovers_are_found_by_their_mark(stage, launch, agent):
    sidecar = launch([*agent, "--children"])
    await stage.ready()
    [keeper] = psutil.Process(sidecar.pid).children()
    [bare] = running(each["child"] for each in sidecar.notes("child") if each["kind"] == "bare")
    bare.kill()  # it has no mark
    before = [each["child"] for each in sidecar.notes("child") if each["kind"] != "relay"]
    keeper.kill()
    await sidecar.noted("serving", 2)
    assert not running([*before, sidecar.notes("serving")[0]["pid"]])

    [bare] = running(each["child"] for each in sidecar.notes("child") if each["kind"] == "bare")
    bare.kill()
    everything = [each["child"] for each in sidecar.notes("child")]
    [keeper] = psutil.Process(sidecar.pid).children()
    keeper.suspend()
    sidecar.kill()
    keeper.kill()
    await stage.restart(sidecar)
    assert not running(everything)


async def test_ctrl_c_reaches_the_agent_only_after_the_drain(stage, launch, agent):
    sidecar = launch(agent)
    await stage.ready()
    seen = stage.send(sidecar, "hold")
    await sidecar.noted("run")
    os.killpg(sidecar.pid, signal.SIGINT)  # as a terminal does
    await wait_for(lambda: sidecar.logged("stopping: 1 running"))
    assert not sidecar.notes("signal")
    stage.go()
    await seen.ended()
    assert seen.completed
    assert await sidecar.exited() == 0
    assert [each["name"] for each in sidecar.notes("signal")] == ["SIGTERM"]


@full
async def test_a_second_signal_stops_at_once_and_the_next_start_continues(stage, launch, agent):
    sidecar = launch([*agent, "--deaf"])
    await stage.ready()
    seen = stage.send(sidecar, "hold")
    await wait_for(lambda: seen.text)
    family = sidecar.family()
    sidecar.signal(signal.SIGTERM)
    await wait_for(lambda: sidecar.logged("stopping"))
    sidecar.signal(signal.SIGTERM)
    assert await sidecar.exited() == 0
    assert not running(family)
    stage.go()
    await stage.restart(sidecar)
    await sidecar.noted("done")


async def test_an_agent_at_the_ipv6_wildcard_is_found_in_a_container_without_ipv6(launch, agent):
    script = 'ip link set lo up && echo 1 > /proc/sys/net/ipv6/conf/lo/disable_ipv6 && exec "$@"'
    unshare = ["unshare", "--map-root-user", "--net", "sh", "-c", script, "sh"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("cannot create a network namespace")
    sidecar = launch([*agent, "--host", "::"], before=unshare)
    await wait_for(lambda: sidecar.logged("the agent answers at http://127.0.0.1:"))


async def test_as_process_1_it_reaps_orphans_and_stops_on_sigterm(stage, launch, agent):
    unshare = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("cannot create a PID namespace")
    # Process 1 inherits a child that it did not start, as it inherits the orphans of a container's exec.
    sidecar = launch([*agent, "--children"], before=[*unshare, "sh", "-c", 'sleep 601 & exec "$@"', "sh"])
    await stage.ready()
    [init] = psutil.Process(sidecar.pid).children()
    [orphan] = (each for each in init.children() if each.cmdline() == ["sleep", "601"])
    orphan.kill()
    await wait_for(lambda: not orphan.is_running())
    [first] = (each for each in sidecar.family() if each.cmdline()[: len(agent)] == agent)
    first.kill()
    await sidecar.noted("serving", 2)
    assert all(each.status() != psutil.STATUS_ZOMBIE for each in sidecar.family())
    init.terminate()
    assert await sidecar.exited() == 0
