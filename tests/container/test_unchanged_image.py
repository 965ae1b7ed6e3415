"""Images attach as they are, and get none of the sidecar's secrets or rights.

Every container here has a read-only root without ``/tmp``. ``test_faults.py`` runs the plain images.
"""

import json
import shutil
import signal
from contextlib import closing

import pytest

from bridge.protection import NOT_ATTACHED
from tests.container.conversation import TURN_S, Conversation
from tests.container.engine import run_command
from tests.container.images import SOURCES, UID
from tests.container.shapes import RESTRICTED, ContainerPair, get
from tests.integration.support.processes import wait_for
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
async def test_a_health_check_runs_as_usual_in_an_image_without_python(pairs):
    pair = await pairs("node")
    agent = await attach(pair, [*RESTRICTED, "--init"])
    before = await pair.about()
    assert status_in(agent, f"{pair.agent_url}/about") == "200"
    assert agent.run("bash", "-c", "command -v python python3; exit 7") == (7, "")
    assert await pair.about() == before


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


@pytest.mark.matrix
@pytest.mark.skipif(not shutil.which("gcc"), reason="needs gcc")
async def test_a_static_program_is_named_as_not_attached_until_a_shell_starts_it(engine, agents, world, logs):
    run_command("gcc", "-static", "-o", str(logs / "static"), str(SOURCES / "static.c"))
    options = [*RESTRICTED, "-v", f"{logs}/static:/bin/node:ro"]
    with closing(ContainerPair(engine, agents("node"), world, logs)) as pair:
        pair.options.append(f"--agent={pair.agent_url}")
        await pair.create_sidecar()
        await attach(pair, options)
        sidecar = pair.parts[0]
        assert NOT_ATTACHED in (await get(sidecar.probe)).text
        await wait_for(lambda: f"{NOT_ATTACHED}, so nothing" in sidecar.log.read_text())
        status, text = sidecar.run("dhp-sidecar", "doctor", "--production", f"--control-port={pair.control_port}")
        assert (status, NOT_ATTACHED in text) == (1, True)

        async def has_attached():
            answer = await get(sidecar.probe)
            return answer.is_success and NOT_ATTACHED not in answer.text

        pair.create_agent(options, ["sh", "-c", "exec node"])
        await wait_for(has_attached)
