"""MCP over stdio with the real Python and TypeScript clients: recorded, replayed, and continued after a kill."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
from pathlib import Path

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.integration.launch.conftest import Launched, running
from tests.integration.support import commands
from tests.integration.support.commands import command
from tests.integration.support.origin import Handler, origin
from tests.integration.support.typescript import installed
from tests.matrix import matrix

PROGRAMS = Path(__file__).with_name("stdio")
SERVER = [sys.executable, "-S", str(PROGRAMS / "server.py")]
SLOW_S = 90


@pytest.fixture(params=["python", "node"])
def program(request, tmp_path):
    if request.param == "python":
        return [sys.executable, PROGRAMS / "agent.py"]
    if not (shutil.which("node") and shutil.which("npm")):
        pytest.skip("Node.js and npm are not installed")
    (tmp_path / "node_modules").symlink_to(installed(PROGRAMS))
    return ["node", shutil.copy(PROGRAMS / "agent.mjs", tmp_path)]


async def launch(stage, program, server=SERVER, options=()):
    agent = [*program, stage.directory, free_port(), *server]
    sidecar = Launched(stage.directory, "launched", agent, ["--store", stage.store_url, *options])
    stage.processes.append(sidecar)
    stage.ready_s = SLOW_S
    await stage.ready()
    return sidecar


async def noted(sidecar, what, count):
    await wait_for(lambda: len(sidecar.notes(what)) >= count, SLOW_S, f"{count} notes of {what}")
    return sidecar.notes(what)


async def kill_and_go_on(sidecar):
    os.kill(sidecar.notes("agent")[-1]["pid"], signal.SIGKILL)
    await noted(sidecar, "agent", len(sidecar.notes("agent")) + 1)
    (sidecar.directory / "go").touch()


async def result(seen):
    await seen.ended(SLOW_S)
    assert seen.completed, seen
    return seen.text


async def intents(stage, task):
    calls = [json.loads(each.body) for each in await stage.journal(task) if each.kind == "call"]
    return [each for each in calls if each["phase"] == "intent"]


async def ended(notes):
    await wait_for(lambda: not running(each["pid"] for each in notes), SLOW_S, "the servers have ended")


@pytest.mark.sampled
async def test_after_a_kill_each_task_continues_with_its_old_server(stage, program):
    sidecar = await launch(stage, program)
    shared = stage.send(sidecar, "add=a hold add=b ask=")
    await noted(sidecar, "hold", 1)
    own = stage.send(sidecar, "own add=uuid add=slow add=z")
    reference = (await noted(sidecar, "add", 3))[1]["item"]
    old = sidecar.notes("server")
    await kill_and_go_on(sidecar)

    assert await result(shared) == "a|a,b|file:///home"
    assert await result(own) == f"{reference}|{reference},slow|{reference},slow,z"
    assert sorted(each["item"] for each in sidecar.notes("add")) == sorted(["a", "b", reference, "slow", "z"])
    assert not any("dhp" in name for each in sidecar.notes("meta") for name in each["meta"])
    servers = await noted(sidecar, "server", 4)
    await ended([old[1], servers[3]])
    assert await result(stage.send(sidecar, "look=new")) == "0 items"

    os.kill(sidecar.notes("agent")[-1]["pid"], signal.SIGKILL)
    await ended(servers[1:])  # the third has no state
    assert running([old[0]["pid"]]), "a later task of the first conversation may need it"


@pytest.mark.sampled
async def test_a_call_that_only_reads_is_made_again_and_an_unknown_effect_is_reviewed(stage, program):
    sidecar = await launch(stage, program)
    reading, paying = stage.send(sidecar, "look=slow"), stage.send(sidecar, "own add=slow")
    await noted(sidecar, "look", 1)
    await noted(sidecar, "add", 1)
    for pid in {each["pid"] for each in (*sidecar.notes("agent"), *sidecar.notes("server"))}:
        os.kill(pid, signal.SIGSTOP)  # so that the agent does not see its servers die first
    for each in (*sidecar.notes("agent"), *sidecar.notes("server")):
        os.kill(each["pid"], signal.SIGKILL)
    (stage.directory / "go").touch()

    async def in_review():
        return (await stage.handoff(paying.task_id)).state == "review"

    assert await result(reading) == "0 items"
    await wait_for(in_review, SLOW_S, "the task is in review")
    assert len(sidecar.notes("add")) == 1


@pytest.mark.sampled
async def test_the_server_starts_as_the_agent_asked_and_its_own_calls_are_not_recorded(stage, program):
    class Tool(Handler):
        def answer(self):
            self.respond(b"{}")

    sidecar = await launch(stage, program, [*SERVER, "a b", ""])
    [first] = sidecar.notes("server")
    assert (first["arguments"], first["env"]["ACCOUNT"]) == (["a b", ""], "ann")
    assert not [name for name in first["env"] if name.startswith("DHP_")]
    (stage.directory / "inherit").touch()
    with origin(Tool) as tool:
        assert await result(stage.send(sidecar, f"own add={tool.url}")) == tool.url
    assert len(tool.seen) == 1
    assert "HTTP_PROXY" in sidecar.notes("server")[1]["env"]
    [task] = await stage.task_ids()
    assert [each["target"] for each in await intents(stage, task)] == ["stdio:the-shop"] * 2
    await ended(sidecar.notes("server")[1:])


@pytest.mark.sampled
async def test_after_a_kill_each_task_gets_the_lists_that_it_saw(stage, program):
    sidecar = await launch(stage, program)
    tasks = [stage.send(sidecar, "hold")]  # so that only the hook's tag tells whose a list is
    await noted(sidecar, "hold", 1)
    tasks.append(stage.send(sidecar, "lists hold look=a lists"))
    await noted(sidecar, "hold", 2)
    await kill_and_go_on(sidecar)

    def listed(server):
        return ",".join(["add,look,ask,of-{0}", *["first-{0},next-{0}"] * 3]).format(server["pid"])

    texts = [await result(each) for each in tasks]
    old, new = sidecar.notes("server")
    assert texts == ["", f"{listed(old)}|0 items|{listed(new)}"]
    assert len(sidecar.notes("list")) == 12
    assert await intents(stage, tasks[0].task_id) == []


@pytest.mark.matrix
@pytest.mark.parametrize("lists", matrix(["both times", "only at first", "only later"]))
async def test_a_fork_and_a_test_replay_the_tool_calls(stage, monkeypatch, lists):
    program = [sys.executable, PROGRAMS / "agent.py"]
    sidecar = await launch(stage, program)
    flag = stage.directory / "uncached"
    if lists == "only at first":
        flag.touch()
    await result(
        seen := stage.send(sidecar, "add=a lists add=uuid" if lists == "both times" else "add=a add=uuid")
    )
    flag.touch() if lists == "only later" else flag.unlink(missing_ok=True)
    store = ["--store", stage.store_url]
    fork = (await command("fork", seen.task_id, *store, f"--control-port={sidecar.control_port}")).out.strip()

    async def has_completed():
        return "completed" in await stage.kinds(fork)

    await wait_for(has_completed, SLOW_S)
    (file := stage.directory / "task.jsonl").write_text((await command("export", fork, *store)).out)
    monkeypatch.setattr(commands, "ROOT", stage.directory)  # the directory that the test copies
    done = await command("test", file, "--", *program, stage.directory, str(free_port()), *SERVER)
    assert "2 calls, the same result" in done.out, done
    assert len(sidecar.notes("add")) == 2
