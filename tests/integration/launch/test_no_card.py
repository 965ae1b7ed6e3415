"""An agent that serves no card, or none at a known path, is served and protected all the same."""

import os
import signal

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.integration.launch.conftest import Attached
from tests.integration.support.stage import message

CARD = "/.well-known/agent-card.json"


def send(stage, sidecar, text):
    return stage.stream(sidecar, "SendStreamingMessage", message(text))


@pytest.mark.parametrize("way", ["command", "attached", "command with URL"])
async def test_a_task_survives_a_kill(stage, launch, agent, way):
    port = free_port()
    command = [*agent, "--card", "unknown.json", "--port", str(port)]
    options = ["--agent", f"http://127.0.0.1:{port}"] if "URL" in way else []
    sidecar = Attached(stage, command) if way == "attached" else launch(command, *options)
    await stage.ready()
    assert (await stage.web.get(sidecar.url + CARD)).status_code == 404
    card = (await stage.web.get(f"{sidecar.url}/.well-known/unknown.json")).json()
    assert card["supportedInterfaces"][0]["url"] == f"{sidecar.url}/rpc"
    seen = send(stage, sidecar, "hold")
    os.kill((await sidecar.noted("run"))["pid"], signal.SIGKILL)
    await sidecar.noted("run", 2)
    stage.go()
    await seen.ended()
    assert seen.text == "light: hold"
    assert (await stage.task(sidecar, seen.task_id))["status"]["state"] == "TASK_STATE_COMPLETED"


async def test_an_agent_at_a_url_needs_no_card(stage, launch, agent):
    (stage.directory / "no card").touch()
    served = stage.start_agent([*agent, "--port", "{port}"])
    sidecar = launch([], "--agent", served.url)
    await stage.ready(sidecar)
    seen = send(stage, sidecar, "hello")
    await seen.ended()
    assert (seen.text, await stage.task_ids()) == ("light: hello", [seen.task_id])


async def test_an_open_task_goes_on_when_the_next_start_has_a_card(stage, launch, agent):
    (hidden := stage.directory / "no card").touch()
    first = launch(agent, "--name", "same")
    await stage.ready()
    send(stage, first, "hold")
    await first.noted("run")
    first.kill()
    hidden.unlink()
    stage.go()
    second = launch(agent, "--name", "same")
    await second.noted("done")
    (task,) = await stage.task_ids()

    async def has_completed():
        return "completed" in await stage.kinds(task)

    await wait_for(has_completed)
    assert (await stage.web.get(second.url + CARD)).json()["name"] == "light"


@pytest.mark.parametrize("base", ["", "/tmp/flows/7"])
async def test_a_card_on_a_later_port_replaces_a_port_without_one(stage, launch, agent, base):
    (importing := stage.directory / "importing").touch()
    sidecar = launch([*agent, "--more-ports", f"--base={base}"])
    await stage.ready()
    importing.unlink()
    await sidecar.noted("serving")
    sidecar.rpc_path = f"{base}/rpc"
    seen = send(stage, sidecar, "hello")
    await seen.ended()
    assert (seen.text, len(sidecar.logged("found the card"))) == ("light: hello", 1)
