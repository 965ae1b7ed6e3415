"""Agents under gunicorn, uvicorn and Node's cluster, whose masters replace a worker while the port stays open."""

import asyncio
import os
import shutil
import signal
import sys
from pathlib import Path

import pytest

from bridge.a2a.protocol.extension import FORGOTTEN
from sidecar.testing.processes import free_port, wait_for
from tests.integration.commands.conftest import observed
from tests.integration.launch.conftest import Attached, Launched, running
from tests.matrix import matrix
from tests.overlay import overlay

HERE, SLOW_S = Path(__file__).parent, 60
UVICORN_WORKER = "gunicorn -k uvicorn.workers.UvicornWorker"
SEVERAL = ["gunicorn --workers 2", "uvicorn --workers 2", "node 2"]


class Served:
    """A server with the test agent, and its sidecar."""

    def __init__(self, stage):
        self.stage, self.port = stage, free_port()
        self.code, self.files, self.temporary = (stage.directory / each for each in ("code", "files", "tmp"))
        for each in (self.code, self.files, self.temporary):
            each.mkdir()
        shutil.copy(HERE / "app.py", self.code)

    def command(self, server):
        """Returns the words that set a server's variables, and its command."""
        name, *options = server.split()
        if name == "node" and not shutil.which("node"):
            pytest.skip("Node.js is not installed")
        app = "app:asgi" if "uvicorn" in server else "app:wsgi"
        command = {
            "gunicorn": [sys.executable, "-m", "gunicorn", app, "--bind", f"127.0.0.1:{self.port}"],
            "uvicorn": [sys.executable, "-m", "uvicorn", app, "--port", str(self.port)],
            "node": ["node", HERE / "cluster.cjs"],
        }[name]
        variables = {
            "NOTES": self.stage.directory / "notes.log", "PORT": self.port, "WORK": self.files,
            "TMPDIR": self.temporary, "XDG_RUNTIME_DIR": self.temporary,
            "PYTHONPATH": overlay(HERE / "gunicorn.txt"),
        }  # fmt: skip
        before = ["env", "-C", str(self.code), *(f"{name}={value}" for name, value in variables.items())]
        return before, [*command, *options]

    async def start(self, server, *options):
        stage, options = self.stage, ["--store", self.stage.store_url, *options]
        before, command = self.command(server.removeprefix("attached "))
        if server.startswith("attached"):
            self.sidecar = Attached(stage, command, options, before)
        else:
            self.sidecar = Launched(stage.directory, "run", command, options, before)
            stage.processes.append(self.sidecar)
        stage.ready_s = SLOW_S
        await stage.ready()
        await self.sidecar.noted("start", 2 if server.endswith(" 2") else 1)

    def send(self, text, context="c"):
        return self.stage.send(self.sidecar, text, contextId=context)

    async def result(self, seen):
        """Returns a turn's answer, and whether its conversation is flagged as forgotten."""
        await seen.ended(SLOW_S)
        assert seen.completed, seen
        return seen.text, FORGOTTEN in (await self.stage.task(self.sidecar, seen.task_id)).get("metadata", {})

    async def say(self, text):
        return await self.result(self.send(text))

    @property
    def worker(self):
        """The process that had the last turn."""
        return self.sidecar.notes("turn")[-1]["pid"]

    def noted(self, what):
        return [each.get("value") for each in self.sidecar.notes(what)]

    async def begin_command(self, name):
        """Sends a command that appends to a file outside the workspace and to one in it, and then waits."""
        directory = self.stage.directory
        wait = f"until [ -e {directory}/go ]; do sleep 0.05; done"
        seen = self.send(f"$echo >> {name}; echo >> {directory}/{name}; {wait}", name)
        await wait_for((directory / name).exists, SLOW_S)
        return seen

    async def attempts(self, seen):
        return (await self.stage.handoff(seen.task_id)).attempts


@pytest.fixture
def served(stage):
    return Served(stage)


@pytest.mark.parametrize(
    "server",
    matrix(
        ["gunicorn", "attached gunicorn --threads 4", "node 1", "attached node 1", "uvicorn --reload"],
        ci=["node 1"],
    ),
)
async def test_the_next_worker_is_given_the_conversation_once(served, server):
    await served.start(server)
    await served.say("a")
    for expected in ("a b", "a b c"):
        os.kill(served.worker, signal.SIGKILL)
        assert await served.say(expected[-1]) == (expected, False)
    assert await served.say("d") == ("a b c d", False)


@pytest.mark.parametrize("server", matrix(["gunicorn", UVICORN_WORKER], ci=["gunicorn"]))
async def test_a_message_that_waits_at_the_port_when_its_worker_dies_does_not_reach_the_next(served, server):
    await served.start(server)
    await served.say("a")
    os.kill(served.worker, signal.SIGSTOP)
    seen = served.stage.send(served.sidecar, "b", contextId="c", metadata={"padding": "x" * 2000})

    def is_waiting():  # the read of the previous Task is shorter
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        queues = [row[4] for row in rows if row[1].endswith(f":{served.port:04X}") and row[3] == "01"]
        return any(int(each.partition(":")[2], 16) > 2000 for each in queues)

    await wait_for(is_waiting, SLOW_S)
    os.kill(served.worker, signal.SIGKILL)

    assert await served.result(seen) == ("a b", False)
    assert served.noted("turn") == [["a"], ["a"], ["a", "b"]]
    assert (len({*served.noted("start")}), await served.attempts(seen)) == (1, 1)


@observed
@pytest.mark.parametrize(
    ("server", "name"),
    matrix(
        [
            ("gunicorn", "x"),
            ("gunicorn", "unnamed"),
            ("attached gunicorn", "x"),
            ("node 1", "x"),
            ("uvicorn --reload", "x"),
        ],
        ci=[("gunicorn", "x")],
    ),
)
async def test_the_death_of_the_only_worker_spares_its_command_and_restores_its_files(served, server, name):
    await served.start(server, "--workspace", served.files)
    seen = await served.begin_command(name)

    os.kill(served.worker, signal.SIGKILL)
    await wait_for(lambda: served.sidecar.logged("restarting it"), SLOW_S)
    served.stage.go()

    await served.result(seen)
    assert [(each / name).read_text() for each in (served.files, served.stage.directory)] == ["\n", "\n"]
    assert await served.attempts(seen) == 2


@pytest.mark.parametrize(
    "server",
    matrix(
        ["gunicorn --max-requests 10", f"{UVICORN_WORKER} --max-requests 10"],
        ci=["gunicorn --max-requests 10"],
    ),
)
async def test_a_conversation_outlasts_a_limit_of_requests(served, server):
    await served.start(server)
    turns = [*map(str, range(14))]
    for count, text in enumerate(turns, start=1):
        assert await served.say(text) == (" ".join(turns[:count]), False)
    assert len(served.noted("start")) == 2


@observed
@pytest.mark.parametrize("server", matrix([*SEVERAL, "attached gunicorn --workers 2"], ci=["node 2"]))
async def test_the_death_of_one_worker_costs_the_others_task_nothing(served, server):
    await served.start(server)
    lost, victim = await served.begin_command("lost"), served.worker
    names = (f"other{number}" for number in range(30))
    while served.worker == victim:
        other = await served.begin_command(next(names))

    os.kill(victim, signal.SIGKILL)
    await served.sidecar.noted("start", 3)
    served.stage.go()

    for each in (lost, other):
        await served.result(each)
    assert (await served.attempts(lost), await served.attempts(other)) == (2, 1)
    assert ((served.stage.directory / "lost").read_text(), len({*served.noted("start")})) == ("\n", 1)


@pytest.mark.parametrize("server", matrix(SEVERAL, ci=["gunicorn --workers 2"]))
async def test_with_several_workers_a_lost_conversation_is_flagged_and_never_replayed(served, server):
    await served.start(server)
    turns = "abcdefg"
    for count, text in enumerate(turns, start=1):
        answer, is_flagged = await served.say(text)
        assert is_flagged == (answer != " ".join(turns[:count]))
        if count == 4:
            os.kill(served.worker, signal.SIGKILL)
            await served.sidecar.noted("start", 3)
    assert is_flagged
    assert "".join(each[-1] for each in served.noted("turn")) == turns


@pytest.mark.matrix
async def test_a_conversation_outlasts_a_reload(served):
    await served.start("uvicorn --reload")
    await served.say("a")

    def has_reloaded():  # the reloader misses a change before its first scan
        if is_running := running([served.worker]):
            (served.code / "app.py").touch()
        return not is_running

    await wait_for(has_reloaded, SLOW_S)
    assert await served.say("b") == ("a b", False)
    assert len({*served.noted("start")}) == 1


@pytest.mark.matrix
@pytest.mark.parametrize("server", ["gunicorn", "node 1", "attached gunicorn --workers 2"])
@pytest.mark.parametrize("name", ["x", "unnamed"])
async def test_a_model_call_is_paid_once_if_its_worker_dies(served, server, name):
    calls = []

    async def answer(reader, writer):
        calls.append(await reader.readuntil(b"}"))
        await wait_for((served.stage.directory / "go").exists, SLOW_S)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as model:
        await served.start(server)
        seen = served.send(f"http://127.0.0.1:{model.sockets[0].getsockname()[1]}/{name}/chat/completions")
        await wait_for(lambda: calls, SLOW_S)
        starts = len(served.noted("start"))
        os.kill(served.worker, signal.SIGKILL)
        await served.sidecar.noted("start", starts + 1)
        await asyncio.sleep(1)  # the model takes longer than a call that its agent has closed is kept
        served.stage.go()

        await served.result(seen)
        assert (len(calls), await served.attempts(seen), len({*served.noted("start")})) == (1, 2, 1)
