"""A container with the agent's settings may run a shell, a job, a start script or an agent that crashes."""

import asyncio
import fcntl
import os
import pty
import secrets
import select
import signal
import struct
import subprocess
import termios
from contextlib import closing

import pytest

from bridge.protection import NOT_ATTACHED
from tests.container.conversation import TURN_S, Conversation
from tests.container.engine import COMMAND_S, run_command
from tests.container.images import UID
from tests.container.shapes import READY_S, RESTRICTED, Container, ContainerPair, get
from tests.integration.support.processes import wait_for
from tests.matrix import matrix

pytestmark = [pytest.mark.timeout(900), pytest.mark.usefixtures("logs")]

SCRIPTS = {
    "node": "NODE_OPTIONS='--max-old-space-size=2048 --require=/shop/settings' node agent.mjs; exit",
    "python": "export PYTHONPATH=/shop/settings; python agent.py; exit",
}
#: Serves the agent until the sidecar has read its card, and exits.
FOR_A_WHILE = 'node agent.mjs & echo started; node -e "{wait}"; kill $!; exit {status}'
UNTIL_READY = (
    "(async () => {{ while (!(await fetch('{probe}')).ok) await new Promise((go) => setTimeout(go, 100)) }})()"
)


@pytest.fixture
def language():
    return "node"


@pytest.fixture
async def pair(engine, agents, world, logs, language):
    with closing(ContainerPair(engine, agents(language), world, logs, ["--insecure"])) as pair:
        await pair.create_sidecar()
        yield pair


def run_words(pair, engine, options, command):
    """The command line of another container with the agent's settings."""
    variables = [f"--env={name}={value}" for name, value in pair.agent_env.items()]
    place = ["--rm", "--network=host", "-v", f"{pair.name}:/dhp:ro", *RESTRICTED]
    return [engine.cli, "run", *place, *variables, *options, pair.image, *command]


async def run_once(pair, engine, options, *command):
    words = run_words(pair, engine, options, command)
    done = await asyncio.to_thread(
        subprocess.run, words, input="", capture_output=True, text=True, timeout=READY_S
    )
    return done.returncode, done.stdout, done.stderr


def serving_for_a_while(pair, status):
    return ["sh", "-c", FOR_A_WHILE.format(wait=UNTIL_READY.format(probe=f"{pair.control}/readyz"), status=status)]


async def survives_a_kill(pair, world):
    await (talk := Conversation(world, pair.url)).send_until("summary")
    await pair.kill_agent()
    world.release()
    await talk.seen.ended(TURN_S)
    return talk.cost() == []


def use_a_shell(words):
    """Types into a shell at a terminal, and returns its exit status."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
    shown = b""

    def after(text, keys):
        nonlocal shown
        while text not in shown:
            assert select.select([ours], [], [], COMMAND_S)[0], shown
            shown += os.read(ours, 4096)
        assert b"no job control" not in shown
        shown = shown.partition(text)[2]
        os.write(ours, keys)

    with subprocess.Popen(["setsid", "--ctty", *words], stdin=theirs, stdout=theirs, stderr=theirs) as client:
        try:
            after(b"$ ", b"node -e 'console.log(6 * 7); setInterval(Object, 1000)'\n")
            after(b"42", b"\x03")
            after(b"$ ", b"exit $(($? - 100))\n")
            return client.wait(COMMAND_S)
        finally:
            client.kill()
            os.close(ours)
            os.close(theirs)


@pytest.mark.parametrize("language", matrix(SCRIPTS))
async def test_a_start_script_that_replaces_the_variables_keeps_the_hook(pair, world, language):
    ship = f'test -z "$LD_PRELOAD" && {world.env["SHIP"]}'
    pair.create_agent([*RESTRICTED, f"--env=SHIP={ship}"], ["sh", "-c", SCRIPTS[language]])
    await pair.start()
    assert await survives_a_kill(pair, world)
    assert "hook" not in pair.parts[0].log.read_text()


@pytest.mark.parametrize("beside", matrix(["an agent", "a sidecar", "nothing"]))
async def test_a_shell_and_a_job_run_as_they_do_alone(pair, engine, beside):
    if beside == "an agent":
        pair.create_agent(RESTRICTED)
        await pair.start()
    elif beside == "nothing":
        pair.parts[0].kill()
    assert await asyncio.to_thread(use_a_shell, run_words(pair, engine, ["-it"], ["bash", "--norc"])) == 30
    assert await run_once(pair, engine, ["-i"], "sh", "-c", "echo once; exit 3") == (3, "once\n", "")
    assert (await run_once(pair, engine, [], "sh", "-c", "echo once; kill $$"))[:2] == (143, "once\n")


@pytest.mark.matrix
async def test_a_test_goes_on_after_it_has_closed_its_server(pair, engine):
    *shell, script = serving_for_a_while(pair, 0)
    script = script.replace("exit 0", "node -e 'setTimeout(Object, 20_000)'; echo done")
    assert (await run_once(pair, engine, [], *shell, script))[:2] == (0, "started\ndone\n")


@pytest.mark.parametrize("has_url", matrix([True, False]))
async def test_an_agent_attaches_when_a_job_that_came_first_has_ended(engine, agents, world, logs, has_url):
    with closing(ContainerPair(engine, agents("node"), world, logs, ["--insecure"])) as pair:
        pair.options += [f"--agent={pair.agent_url}"] * has_url
        await pair.create_sidecar()
        arguments = [
            *RESTRICTED,
            "-v",
            f"{pair.name}:/dhp:ro",
            pair.image,
            "node",
            "-e",
            "setInterval(Object, 1e3)",
        ]
        job = Container(engine, f"dhp-job-{secrets.token_hex(4)}", arguments, pair.agent_env, logs)
        try:
            await wait_for(lambda: "started the agent" in pair.parts[0].log.read_text(), READY_S)
            agent = pair.create_agent(RESTRICTED)
            await wait_for(pair.about, READY_S)
            await wait_for(lambda: "still waiting for the agent's card" in pair.parts[0].log.read_text(), READY_S)
            assert not (await get(f"{pair.control}/readyz")).is_success
            job.signal(signal.SIGTERM)
            assert await job.exited() == 128 + signal.SIGTERM
        finally:
            job.remove()
        await pair.start()
        assert await survives_a_kill(pair, world)

        for each in pair.parts:  # now it is known, so it waits for its sidecar
            each.kill()
        agent.start()
        await wait_for(lambda: "waiting for a sidecar" in agent.log.read_text(), READY_S)
        await pair.start()
        assert agent.log.read_text().count("with protection") == 1


async def test_an_agent_that_keeps_crashing_ends_its_container(pair):
    agent = pair.create_agent(RESTRICTED, serving_for_a_while(pair, 5))
    assert (await agent.exited(READY_S), agent.log.read_text().count("started\n")) == (5, 3)
    said = (await get(f"{pair.control}/readyz")).text + pair.parts[0].run(
        "dhp-sidecar", "doctor", "--attach=/dhp"
    )[1]
    assert (said.count("exited with status 5"), NOT_ATTACHED in said) == (2, False)


@pytest.mark.matrix
@pytest.mark.parametrize("language", ["python"])
async def test_any_stop_signal_ends_the_container_and_no_task(pair, engine, world):
    agent = pair.create_agent([*RESTRICTED, "--stop-signal=SIGUSR1"])
    await pair.start()
    await (talk := Conversation(world, pair.url)).send_until("summary")
    await asyncio.to_thread(run_command, engine.cli, "stop", "-t", "35", agent.name)
    assert await agent.exited() == 0
    world.release()
    await pair.start()
    await talk.seen.ended(TURN_S)
    assert talk.cost() == []


@pytest.mark.matrix
async def test_root_without_the_right_to_kill_restarts_and_stops_its_agent(pair, world):
    options = ["--user=0:0", *RESTRICTED, "--cap-add=SETUID", "--cap-add=SETGID"]
    as_user = ["setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups"]
    agent = pair.create_agent(options, [*as_user, "node", "agent.mjs"])
    await pair.start()
    assert await survives_a_kill(pair, world)
    agent.signal(signal.SIGTERM)
    assert (await agent.exited(), "dhp-sidecar" in agent.log.read_text()) == (0, False)
