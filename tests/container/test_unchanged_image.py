"""Images attach as they are, and get none of the sidecar's secrets or rights.

Every container here has a read-only root without ``/tmp``. ``test_faults.py`` runs the plain images.
"""

import json
import signal

import pytest

from tests.container.conversation import TURN_S, Conversation
from tests.container.images import UID
from tests.container.shapes import RESTRICTED, ContainerPair
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(900)

STATE = "/var/lib/dhp-sidecar"
#: The container's options and its command.
ENTRYPOINTS = {
    "script": (RESTRICTED, ["./entrypoint.sh"]),
    "init": ([*RESTRICTED, "--init"], []),
    "drops_root": (
        ["--user=0:0"],
        ["setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups", "./entrypoint.sh"],
    ),
}


@pytest.fixture(scope="module")
def pairs(engine, agents, world, pairs_directory):
    """Returns a language's pair. Its sidecar serves one test's agent after another."""
    made = {}

    async def pair(language):
        if language not in made:
            made[language] = ContainerPair(engine, agents(language), world, pairs_directory, ["--insecure"])
            await made[language].create_sidecar()
        return made[language]

    yield pair
    for each in made.values():
        each.close()


async def attach(pair, options, command=()):
    agent = pair.create_agent(options, command)
    await pair.start()
    return agent


def status_in(container, url, **request):
    """Makes a request as a health check does, and returns its output."""
    script = f"fetch({url!r}, {json.dumps(request)}).then((answer) => console.log(answer.status))"
    return container.run("node", "-e", script)[1].strip()


@pytest.mark.usefixtures("logs")
@pytest.mark.parametrize("entrypoint", matrix(ENTRYPOINTS, ["drops_root"]))
@pytest.mark.parametrize("language", matrix(["node", "python"]))
async def test_an_entrypoint_is_protected_and_stops_cleanly(pairs, world, language, entrypoint):
    pair = await pairs(language)
    agent = await attach(pair, *ENTRYPOINTS[entrypoint])
    assert (await pair.about())["uid"] == UID
    await (talk := Conversation(world, pair.url)).send_until("payment")
    await pair.kill_agent()
    world.release()
    await talk.seen.ended(TURN_S)
    assert talk.cost() == []

    agent.signal(signal.SIGTERM)
    assert await agent.exited() == 0


@pytest.mark.usefixtures("logs")
@pytest.mark.parametrize("uid", matrix([10001, 0, UID]))
async def test_keys_the_store_and_the_operators_rights_stay_with_the_sidecar(pairs, uid):
    pair = await pairs("node")
    sidecar, agent = pair.parts[0], await attach(pair, [f"--user={uid}:{uid}"])

    for pattern in ("^-----BEGIN.*PRIVATE KEY", "^SQLite format 3"):
        assert sidecar.run("grep", "-rla", pattern, STATE)[0] == 0
        assert agent.run("grep", "-rla", pattern, "/dhp", "/dev/shm") == (1, "")
    assert agent.run("sh", "-c", f"test -e {STATE} || test -w /dhp") == (1, "")
    environment = f"/proc/{(await pair.about())['pid']}/environ"
    assert agent.run("grep", "-aE", "journal.db|PRIVATE KEY", environment) == (1, "")

    assert sidecar.run("python", "-m", "sidecar.ops.probe", f"{pair.control}/reviews")[0] == 0
    assert status_in(agent, f"{pair.control}/reviews") == "401"
    order = {"method": "POST", "headers": {"content-type": "application/json"}, "body": "{}"}
    for path in ("tasks", "drain"):
        assert status_in(agent, f"{pair.control}/{path}", **order) == "401"
