"""A real agent is deployed with another system prompt, or restarted with one that drifts."""

import json
import os
import shutil
import signal
import sys
from pathlib import Path

import pytest

from bridge.a2a.protocol.extension import RESTORED
from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Launched
from tests.integration.local.conftest import SLOW_S, Local
from tests.integration.support import commands
from tests.integration.support.origin import Handler, origin
from tests.integration.support.stage import message
from tests.matrix import matrix

ONE, TWO, THREE = (f"You are version {each}." for each in ("one", "two", "three"))


class World(Handler):
    """A shop, and a model that says the words of the last user message in turn. No two answers are equal."""

    def answer(self):
        number = len(self.server.seen)
        if "chat" not in self.path:
            self.respond(b"%d" % number, content_type="application/json")
            return
        messages = json.loads(self.body)["messages"]
        last = max(at for at, each in enumerate(messages) if each["role"] == "user")
        words = [*messages[last]["content"].split()[1:], "done"]
        text = f"{words[(len(messages) - last) // 2]} {number} {messages[0]['content']} {len(messages)}"
        answer = {"choices": [{"message": {"role": "assistant", "content": text}, "finish_reason": "stop"}]}
        self.respond(json.dumps(answer).encode(), content_type="application/json")


class Project(Local):
    def __init__(self, stage, world):
        super().__init__(stage)
        self.world, self.file, self.gate = world, stage.directory / "agent.py", stage.directory / "hold"
        shutil.copy(Path(__file__).with_name("agent.py"), self.file)
        self.gate.touch()
        self.program = [sys.executable, self.file, stage.directory, world.url]

    async def start(self, *options, before=()):
        stage = self.stage
        options = ["--store", stage.store_url, *options]
        self.sidecar = Launched(stage.directory, "launched", self.program, options, before)
        stage.processes.append(self.sidecar)
        stage.ready_s = SLOW_S
        await stage.ready(self.sidecar)

    def edit(self, old, new):
        assert old in self.file.read_text()
        self.file.write_text(self.file.read_text().replace(old, new))

    async def restart(self, holds, how="kill", *, goes_on=True):
        await wait_for(lambda: len(self.noted("hold")) >= holds, SLOW_S, "the tasks hold")
        self.gate.unlink() if goes_on else None
        starts = self.sidecar.notes("start")
        if how == "kill":
            os.kill(starts[-1]["pid"], signal.SIGKILL)
        else:
            os.kill(self.sidecar.pid, signal.SIGTERM)
            await wait_for(lambda: not self.sidecar.alive, SLOW_S, "the sidecar has drained")
            await self.stage.restart(self.sidecar)
        await wait_for(lambda: len(self.sidecar.logged("the agent answers")) > len(starts), SLOW_S)

    async def say(self, text, **fields):
        """Sends a message, and returns its task's id."""
        seen = self.stage.stream(self.sidecar, "SendStreamingMessage", message(text, **fields))
        return await wait_for(lambda: seen.task_id, SLOW_S)

    async def reaches(self, task, state="COMPLETED", text=""):
        async def found():
            assert (await self.stage.handoff(task)).review is None
            view = await self.stage.task(self.sidecar, task)
            assert view["status"]["state"] != "TASK_STATE_FAILED", view
            return view["status"]["state"] == f"TASK_STATE_{state}" and text in json.dumps(view["status"]) and view

        return await wait_for(found, SLOW_S, f"{task} is {state}")

    async def review(self, task):
        async def review():
            return (await self.stage.handoff(task)).review

        return (await wait_for(review, SLOW_S, "the task is in review"))["effects"][0]

    def prompts(self, name):
        """Returns the system prompts of the model calls that a conversation has paid for."""
        sent = [json.loads(body)["messages"] for _, path, *_, body in self.world.seen if "chat" in path]
        return [each[0]["content"] for each in sent if each[1]["content"].split()[0] == name]

    def payments(self, name):
        return sum(json.loads(body)["name"] == name for _, path, *_, body in self.world.seen if path == "/pay")


@pytest.fixture
def project(stage):
    with origin(World) as world:
        yield Project(stage, world)


@pytest.mark.parametrize("options", [[], ["--no-record-requests"]], ids=["requests", "digests"])
@pytest.mark.parametrize("how", matrix(["kill", "term"]))
async def test_steps_that_are_done_stay_done_and_later_ones_use_the_new_instructions(project, how, options):
    await project.start(*options)
    await project.reaches(await project.say("talker pay", contextId="talk"))
    await project.reaches(waiting := await project.say("waiting pay ask"), "INPUT_REQUIRED")
    await project.reaches(answered := await project.say("answered ask"), "INPUT_REQUIRED")
    await project.say("yes hold pay", taskId=answered)
    running, fresh = await project.say("running pay read hold pay"), await project.say("fresh read hold pay")
    project.edit(ONE, TWO)
    await project.restart(3, how)

    await project.say("yes pay", taskId=waiting)
    later = await project.say("again", contextId="talk")
    views = [await project.reaches(each, text=TWO) for each in (running, waiting, answered, later, fresh)]
    assert views[3]["metadata"][RESTORED]["mode"] == "replay"
    assert {name: (project.prompts(name), project.payments(name)) for name in EXPECTED} == EXPECTED


EXPECTED = {
    "running": ([ONE] * 3 + [TWO] * 4, 2),
    "waiting": ([ONE] * 2 + [TWO] * 2, 2),
    "answered": ([ONE] * 2 + [TWO] * 3, 1),
    "talker": ([ONE] * 2 + [TWO], 1),
    "fresh": ([ONE] * 2 + [TWO] * 4, 1),
}


@pytest.mark.parametrize("last", matrix([ONE, TWO, THREE], ci=[TWO]))
async def test_a_task_outlives_a_further_kill_deploy_or_rollback(project, last):
    project.edit('    if (DIRECTORY / "hold").exists():', "    if (DIRECTORY / tool).exists():")
    (project.stage.directory / "stay").touch()
    await project.start()
    task = await project.say("running pay read hold pay read stay pay")
    project.edit(ONE, TWO)
    await project.restart(1)
    project.gate = project.stage.directory / "stay"
    project.edit(TWO, last)
    await project.restart(2)

    await project.reaches(task, text=last)
    later = [last] * (2 if last == TWO else 4)
    assert (project.prompts("running"), project.payments("running")) == ([ONE] * 3 + [TWO] * 5 + later, 3)


@pytest.mark.matrix
async def test_new_code_gets_no_old_approval_and_makes_no_other_effect(project):
    await project.start()
    await project.reaches(waiting := await project.say("waiting ask"), "INPUT_REQUIRED")
    running = await project.say("running pay hold")
    for old, new in ((ONE, TWO), ("May I pay?", "May I pay twice as much?"), ("AMOUNT = 10", "AMOUNT = 20")):
        project.edit(old, new)
    await project.restart(1)

    await project.say("yes pay", taskId=waiting)
    await project.reaches(waiting, "INPUT_REQUIRED", "twice as much")
    [because] = (await project.review(running))["because"]
    assert because.endswith("amount has 20 where it had 10")
    assert (project.payments("waiting"), project.payments("running")) == (0, 1)


@pytest.mark.matrix
async def test_a_fork_and_a_test_see_the_changed_instructions(project, monkeypatch):
    await project.start()
    await project.reaches(task := await project.say("done pay"))
    (file := project.stage.directory / "task.jsonl").write_text(await project.command("export", task))
    project.edit(ONE, TWO)
    await project.restart(0)

    fork = (await project.command("fork", task, f"--control-port={project.sidecar.control_port}")).strip()
    await project.reaches(fork, text=TWO)
    assert (project.prompts("done"), project.payments("done")) == ([ONE, ONE, TWO, TWO], 1)
    monkeypatch.setattr(commands, "ROOT", project.stage.directory)  # the directory that the test copies
    done = await commands.command("test", file, "--", *project.program)
    assert (done.status, f"+ {TWO}" in done.out) == (1, True), done
