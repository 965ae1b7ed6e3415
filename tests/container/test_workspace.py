"""``--workspace`` on a volume that the agent's container shares with the sidecar's."""

from contextlib import closing

import pytest

from tests.container.conversation import TURN_S, Conversation
from tests.container.images import UID
from tests.container.shapes import RESTRICTED, ContainerPair
from tests.integration.support.processes import wait_for
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def volume(tmp_path):
    tmp_path.chmod(0o777)
    return ["-v", f"{tmp_path}:/files"]


@pytest.fixture
async def pair(engine, agents, world, logs, volume, language):
    with closing(ContainerPair(engine, agents(language), world, logs, ["--workspace=/files"])) as pair:
        await pair.create_sidecar([f"--user={UID}:10001", *volume])
        yield pair


@pytest.mark.parametrize("language", matrix(["node", "python"], ["python"]))
async def test_a_command_edits_its_file_once_when_the_container_is_killed(pair, world, volume, tmp_path):
    ship = f'echo "$0" >> /files/shipped && {world.env["SHIP"]}'
    agent = pair.create_agent([*RESTRICTED, *volume, f"--env=SHIP={ship}"])
    await pair.start()
    await (talk := Conversation(world, pair.url)).send_until("payment")
    agent.kill()
    world.release()
    await pair.start()
    await talk.seen.ended(TURN_S)
    assert talk.cost() == []
    assert (tmp_path / "shipped").read_text() == f"{talk.order}\n"


@pytest.mark.parametrize("language", ["node"])
async def test_an_agent_that_could_not_use_restored_files_is_refused(pair, volume):
    agent = pair.create_agent([*RESTRICTED, "--tmpfs=/files:mode=1777"])
    await wait_for(lambda: "do not share the workspace /files" in agent.log.read_text())
    agent = pair.create_agent([*RESTRICTED, *volume, f"--user={UID + 1}"])
    await wait_for(lambda: f"user {UID + 1}" in agent.log.read_text())
