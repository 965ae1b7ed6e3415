"""The README's lines for a compose file protect an image, and either container restarts alone."""

import asyncio
import json
import re

import httpx
import pytest

from sidecar.testing.processes import free_port, wait_for
from sidecar.testing.recording import from_sdk
from sidecar.testing.stage import message
from tests.container.engine import IMAGES, Project, Stack
from tests.container.recipe import compose_lines
from tests.container.walk import until

pytestmark = pytest.mark.timeout(900)


def test_a_user_adds_eleven_lines_at_most():
    assert compose_lines("README.md") == compose_lines("docs/containers.md")
    assert len(compose_lines("README.md").partition("my-agent")[2].splitlines()[1:]) <= 11


@pytest.fixture
def ports():
    """Of the sidecar and of the provider."""
    return free_port(), free_port()


@pytest.fixture
def users_project(engine, tmp_path, ports):
    """Those lines with this test's images and port, and what a user's file has anyway."""
    text = compose_lines("README.md").replace("127.0.0.1:8470", f"127.0.0.1:{ports[0]}")
    text = text.replace("image: dhp-sidecar", f"image: {IMAGES['sidecar']}")
    text = text.replace("my-agent", f"{IMAGES['agent']}\n    env_file: agent.env")
    provider = {
        "image": IMAGES["examples"],
        "command": "python -m examples.provider --host 0.0.0.0 --pace 0.1",
        "ports": [f"127.0.0.1:{ports[1]}:9190"],
    }
    (tmp_path / "agent.env").write_text(
        "OPENAI_BASE_URL=http://provider:9190/v1\nBILLING_URL=http://provider:9190\n"
    )
    file = tmp_path / "compose.yml"
    file.write_text(text.replace("services:\n", f"services:\n  provider: {json.dumps(provider)}\n"))
    stack = Stack("readme", "", "", "", standalone="provider", file=str(file))
    project = Project(engine, stack, ports[0], 0, name="dhp-readme-test")
    try:
        project.up()
        yield project
    finally:
        project.down()


async def test_either_container_restarts_alone_and_there_is_one_invoice(users_project, ports):
    project, (url, provider) = users_project, (f"http://127.0.0.1:{each}" for each in ports)

    def restart(service, other):
        before = project.inspect(other)["State"]["Pid"]
        project.kill(service)
        project.start(service)
        until(lambda: project.ready("sidecar"), 60, "the agent has attached again")
        assert project.inspect(other)["State"]["Pid"] == before

    until(lambda: project.ready("sidecar"), 60, "the agent has attached")
    restart("sidecar", "agent")
    seen = from_sdk(url, message("Check the open orders."))
    await wait_for(lambda: "(4)" in seen.text, 60)
    await asyncio.to_thread(restart, "agent", "sidecar")
    await seen.ended()

    assert (seen.completed, seen.replaced, re.findall(r"\((\d)\)", seen.text)) == (True, 0, [*"123456"])
    async with httpx.AsyncClient(trust_env=False) as web:
        assert (await web.get(f"{provider}/counts")).json() == {"calls": 6, "invoices": 1}
    assert any("taken over as run 2" in line for line in project.logs("sidecar"))
