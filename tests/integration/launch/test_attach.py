"""The ways in which an agent fails to attach, and what its user is told."""

import asyncio
import secrets
import subprocess
import sys

import httpx
import pytest

from bridge.protection import NOT_ATTACHED, Protection
from sidecar.testing.processes import Process, free_port, wait_for
from tests.integration.launch.conftest import Attached, running


async def cli(*words):
    command = [sys.executable, "-m", "sidecar.cli", *map(str, words)]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=60)
    return done.returncode, done.stdout + done.stderr


async def test_an_agent_without_a_keeper_is_served_and_named_in_the_log_doctor_and_verdict(stage, launch, agent):
    url = f"http://127.0.0.1:{(port := free_port())}"
    options = ["--attach", stage.directory / "attach", "--agent", url]
    sidecar, card = launch((), *options), f"{url}/.well-known/agent-card.json"
    stage.processes.append(Process("agent", [*agent, "--port", str(port)], {}, stage.directory, card))
    await stage.ready()
    seen = stage.send(sidecar, "hello")
    await sidecar.noted("done")
    task = await wait_for(lambda: seen.task_id)

    verdict = Protection.of(await stage.handoff(task))
    assert (verdict.verdict, verdict.as_json()["attached"]) == ("not_observed", False)
    assert NOT_ATTACHED in verdict.lines[-1]
    assert sidecar.logged(NOT_ATTACHED)
    for words in (options, ["--production", "--control-port", sidecar.control_port]):
        status, text = await cli("doctor", *words)
        assert (status, NOT_ATTACHED in text) == (1, True)


@pytest.mark.usefixtures("launch")
async def test_readiness_says_that_an_attached_agent_without_a_card_is_starting(stage):
    sidecar = Attached(stage, ["sleep", "600"])
    await wait_for(lambda: sidecar.logged("started the agent"))

    async with httpx.AsyncClient() as client:
        assert "the agent is starting" in (await client.get(sidecar.probe)).text


async def test_a_directory_that_holds_the_store_is_refused(stage, launch):
    sidecar = launch((), "--attach", stage.directory)
    assert await sidecar.exited() == 2
    assert "the agent can read" in sidecar.log.read_text()


async def test_the_default_place_of_the_cas_key_must_not_be_shared_either(stage, launch):
    sidecar = launch((), "--attach", stage.directory / "dhp-sidecar", "--store", stage.directory / "other.db")
    assert await sidecar.exited() == 2
    assert "dhp-sidecar/record" in sidecar.log.read_text()


@pytest.mark.parametrize("option", ["--record-except=sqlite:///users.db", "--record-repeatable=~/cache.db"])
async def test_a_path_that_depends_on_the_agents_directories_is_refused(stage, launch, option):
    sidecar = launch((), "--attach", stage.directory / "attach", option)
    assert await sidecar.exited() == 2
    assert "give the absolute path" in sidecar.log.read_text()


@pytest.mark.usefixtures("launch")
async def test_a_server_below_a_wrapper_ends_with_its_killed_keeper(stage, agent):
    sidecar = Attached(stage, ["sh", "-c", '"$@"; exit', "sh", *agent])
    await stage.ready()
    family = sidecar.family()
    sidecar.keeper.kill()
    await wait_for(lambda: not running(family))


@pytest.mark.usefixtures("launch")
async def test_the_proxy_does_not_lend_the_sidecars_rights_to_the_agent(stage, agent):
    (secret := stage.directory / "secret").write_text(secrets.token_hex(32))
    sidecar = Attached(stage, agent, ["--cluster-secret-file", secret])
    await stage.ready()
    url = f"http://127.0.0.1:{sidecar.control_port}/v1/handoffs/none"
    async with httpx.AsyncClient(proxy=sidecar.family()[1].environ()["DHP_PROXY"], trust_env=False) as web:
        assert (await web.get(url)).status_code == 403


async def test_a_workspace_whose_notes_cannot_be_written_is_refused_at_the_start(stage, launch, agent):
    before = ["env", "DHP_SIDECAR_WORKSPACE__STATE_DIRECTORY=/proc/notes"]
    sidecar = launch(agent, "--workspace", stage.directory / "files", before=before)
    assert await sidecar.exited() == 2
    assert "workspace.state_directory /proc/notes cannot be written" in sidecar.log.read_text()
