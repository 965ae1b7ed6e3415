"""The launcher finds the agent's port and card."""

import asyncio
import json
import os
import shlex
import shutil
import signal

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.integration.launch.conftest import full
from tests.integration.support.stage import message


async def answer(stage, sidecar, text="hello"):
    await stage.ready(sidecar)
    seen = stage.send(sidecar, text)
    await seen.ended()
    assert seen.completed
    return seen.text


@pytest.mark.parametrize(
    "arguments",
    [
        ["--more-ports", "--card", "agent.json"],
        ["--base", "/a2a"],
        pytest.param(["--base", "/named/in/the/command"], marks=full),
        pytest.param(["--base=/tmp/in/the/schema", "--index", "openapi"], marks=full),
    ],
    ids=["other ports and the old path", "usual base", "base in the command", "base in the schema"],
)
async def test_the_card_is_found_without_an_option(stage, launch, agent, arguments):
    assert await answer(stage, launch([*agent, *arguments])) == "light: hello"


async def test_a_client_shows_where_the_card_is_and_the_next_sidecar_remembers_it(stage, launch, agent):
    command = [*agent, "--base=/tmp/flows/7"]  # a path of the file system is no hint
    first = launch(command, "--name", "same")
    await first.noted("serving")

    async def has_card():
        assert (await stage.web.get(f"{first.url}/tmp/flows/8/.well-known/agent-card.json")).status_code == 503
        return (await stage.web.get(f"{first.url}/tmp/flows/7/.well-known/agent-card.json", timeout=30)).is_success

    await wait_for(has_card)
    assert await answer(stage, first) == "light: hello"
    first.signal(signal.SIGTERM)
    await first.exited()
    assert await answer(stage, launch(command, "--name", "same")) == "light: hello"


@pytest.mark.parametrize("keeps_port", [True, False])
async def test_a_client_lends_its_key_for_the_card(stage, launch, agent, tmp_path, keeps_port):
    (key := tmp_path / "key").write_text("first")
    command = [*agent, "--key", str(key), "--port", str(free_port() if keeps_port else 0)]
    sidecar = launch(command, "--name", "same")

    async def reads_card():
        card = f"{sidecar.url}/.well-known/agent-card.json"
        return (await stage.web.get(card, headers={"x-api-key": key.read_text()}, timeout=30)).is_success

    async def works():
        await stage.ready(sidecar)
        task = (await stage.rpc(sidecar, "SendMessage", message("hello")))["task"]
        assert task["status"]["state"] == "TASK_STATE_COMPLETED"

    served = await sidecar.noted("serving")
    await wait_for(reads_card)
    if keeps_port:  # then nothing depends on a key that is still valid
        key.write_text("second")
    os.kill(served["pid"], signal.SIGKILL)
    await sidecar.noted("serving", 2)
    await works()
    sidecar.signal(signal.SIGTERM)
    await sidecar.exited()
    sidecar = launch(command, "--name", "same")
    await sidecar.noted("serving", 3)
    if not keeps_port:
        await wait_for(reads_card)
    await works()


@pytest.mark.parametrize("wrapper", [pytest.param("sh", marks=full), "npm", pytest.param("uv", marks=full)])
async def test_a_wrapped_agent_is_restarted_on_its_new_port(stage, launch, agent, tmp_path, wrapper):
    if not shutil.which(wrapper):
        pytest.skip(f"{wrapper} is not installed")
    (tmp_path / "package.json").write_text(json.dumps({"scripts": {"start": shlex.join(agent)}}))
    npm = ["npm", "--offline", "--no-update-notifier", "--logs-max=0", "--prefix", tmp_path, "start"]
    uv = ["uv", "run", "--offline", "--no-project", "--no-cache", "--python", agent[0], *agent]
    sidecar = launch({"sh": ["sh", "-c", f"{shlex.join(agent)}; exit $?"], "npm": npm, "uv": uv}[wrapper])
    await stage.ready()
    seen = stage.send(sidecar, "hold")
    os.kill((await sidecar.noted("run"))["pid"], signal.SIGKILL)
    await sidecar.noted("run", 2)
    stage.go()
    await seen.ended()
    assert seen.text == "light: hold"
    assert [each["agent_url"] for each in sidecar.logged("the agent answers")] == [
        f"http://127.0.0.1:{each['port']}" for each in sidecar.notes("serving")
    ]


@pytest.mark.matrix
async def test_an_agent_that_takes_another_port_after_a_kill_is_followed_there(stage, launch, agent, tmp_path):
    port, mark = free_port(), tmp_path / "started"
    script = f'if [ -e {mark} ]; then exec "$@"; fi; touch {mark}; exec "$@" --port {port}'
    sidecar = launch(["sh", "-c", script, "start", *agent], "--agent", f"http://127.0.0.1:{port}")
    await stage.ready()
    seen = stage.send(sidecar, "hold")
    os.kill((await sidecar.noted("run"))["pid"], signal.SIGKILL)
    await sidecar.noted("run", 2)
    stage.go()
    await seen.ended()
    assert (seen.text, sidecar.notes("serving")[1]["port"] != port) == ("light: hold", True)


@full
async def test_a_question_about_an_unknown_task_waits_for_an_agent_that_blocks(stage, launch, agent):
    sidecar = launch([*agent, "--blocks"])
    await stage.ready()
    stage.send(sidecar, "hold")
    await sidecar.noted("run")
    asking = asyncio.ensure_future(stage.task(sidecar, "unknown"))
    assert not (await asyncio.wait([asking], timeout=6))[0]
    stage.go()
    assert (await asking)["error"]["code"] == -32001


async def test_another_agent_on_the_port_is_never_served(stage, launch, agent):
    other = stage.start_agent([*agent, "--name", "other", "--port", "{port}"])
    await stage.ready()
    command = [*agent, "--port", other.url.rpartition(":")[2]]
    found, given = launch(command), launch(command, "--agent", other.url)
    assert await found.exited() == 1
    assert any("Address already in use" in line for line in found.lines())
    assert await given.exited() == 2
    assert "an agent already answers" in given.lines()[-2]
