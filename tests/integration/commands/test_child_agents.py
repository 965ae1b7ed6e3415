"""A child that calls a model is part of the agent, although no list names it."""

import json
import os
import re
import shlex
import signal
import sys

import psutil
import pytest

from bridge.protection import Protection
from sidecar.testing.processes import wait_for
from tests.integration.commands.conftest import HERE, NODE, PYTHON, observed
from tests.integration.commands.test_killed_coding_agents import program, reasons

pytestmark, matrix = observed, pytest.mark.matrix
HAS_EXIT_INFO = [*map(int, re.findall(r"\d+", os.uname().release)[:2])] >= [6, 15]


class Scribe:
    """``cli.py`` under a name, with a home of its own, and some steps for it."""

    def __init__(self, bench):
        (home := bench.stage.directory / "home").mkdir()
        bench.before = [f"HOME={home}"]
        self.bench, self.home = bench, home / ".scribe"
        self.path = program(bench, "scribe", f"#!{sys.executable}\n{(HERE / 'cli.py').read_text()}")
        self.wait, self.edit = f"@{bench.stage.directory}/go", "echo x >> notes; date +%N"
        self.push = f"echo >> {bench.outside}/pushes; curl -sd x {bench.url}/issues"

    def line(self, *steps):
        return [self.path, self.bench.model, *steps]

    def engine(self):
        """Returns one without the hook, which reads its steps from its input."""
        line = shlex.join([sys.executable, "-I", *self.line()])
        return program(self.bench, "engine", f"#!/bin/sh\ncd $WORK\nexec {line}\n")

    async def waiting(self):
        file = self.home / "pids.log"
        return int(await wait_for(lambda: file.exists() and file.read_text()))

    def counts(self):
        """Returns those of model calls, pushes and edits."""
        bench = self.bench
        assert bench.calls.count("/issues") == bench.count("pushes")
        edits = (bench.files / "notes").read_text().count("x")
        return bench.calls.count("/chat/completions"), bench.count("pushes"), edits


@pytest.fixture
def scribe(bench):
    return Scribe(bench)


@pytest.mark.parametrize(
    ("agent", "how", "wrapper"),
    [
        (PYTHON, "run", "exec {}"),
        pytest.param(NODE, "spawn", "exec {}", marks=matrix),
        pytest.param(PYTHON, "with_loop", "true; {}; exit $?", marks=matrix),
        pytest.param(
            PYTHON, "run", "{} | cat", marks=[matrix, pytest.mark.skipif(not HAS_EXIT_INFO, reason="6.15")]
        ),
    ],
)
async def test_its_death_loses_the_run_and_its_steps_are_replayed(bench, scribe, agent, how, wrapper):
    await bench.start(agent=agent)
    script = wrapper.format(shlex.join(scribe.line(scribe.edit, scribe.push, scribe.wait, "")))
    await bench.send({"sh": ["sh", "-c", script], "how": how})

    os.kill(await scribe.waiting(), signal.SIGKILL)

    assert "5 messages\n" in (await bench.results())[0]
    assert (await reasons(bench), scribe.counts()) == (["cli_killed"], (3, 1, 1))
    assert Protection.of(await bench.end()).warnings == []


@pytest.mark.parametrize("victim", ["cli", pytest.param("agent", marks=matrix)])
async def test_its_command_is_finished_for_the_rerun(bench, scribe, victim):
    await bench.start()
    wait = f"echo >> {bench.outside}/began; until [ -e {scribe.wait[1:]} ]; do sleep 0.01; done"
    await bench.send({"sh": scribe.line("@/", f"{wait}; {scribe.push}", scribe.edit)})
    await wait_for(lambda: bench.count("began"))

    os.kill(await scribe.waiting(), signal.SIGKILL) if victim == "cli" else bench.kill_agent()

    assert (await bench.results())[0][:2] == [0, "4 messages\n"]
    assert (scribe.counts(), bench.count("began")) == ((2, 1, 1), 1)


@matrix
async def test_its_steps_are_replayed_after_the_sidecar_has_died_too(bench, scribe):
    await bench.start()
    await bench.send({"sh": scribe.line(scribe.edit, scribe.push, scribe.wait, "")})
    await scribe.waiting()

    await bench.kill_everything()
    await bench.restart()

    assert ((await bench.results())[0][1], scribe.counts()) == ("5 messages\n", (3, 1, 1))


@matrix
async def test_one_that_has_finished_with_an_effect_of_its_own_is_replayed_whole(bench, scribe):
    await bench.start()
    await bench.send({"sh": scribe.line(scribe.edit, f"!echo >> {bench.outside}/own", scribe.push)}, "hold")

    bench.kill_agent()

    assert ((await bench.results())[0][1], scribe.counts(), bench.count("own")) == ("4 messages\n", (2, 1, 1), 1)
    assert "its death needs a review" in str(Protection.of(await bench.end()).warnings)


@pytest.mark.parametrize(
    "steps",
    [
        ["", "!echo >> ~/ledger"],
        pytest.param(["!echo >> ~/ledger", ""], marks=matrix),
        pytest.param(["", "!mkdir ~/.other"], marks=matrix),
        pytest.param(["--plain", ""], marks=matrix),  # without tools, its hidden directory may hold anything
    ],
)
async def test_one_that_is_killed_after_an_effect_of_its_own_needs_a_review(bench, scribe, steps):
    await bench.start()
    await bench.send({"sh": scribe.line(*steps, scribe.wait)})

    os.kill(await scribe.waiting(), signal.SIGKILL)

    review = await bench.review()
    assert (review["reason"], (scribe.home / "history").read_text()) == ("unknown_effect", "started\n")
    await bench.resolve("--not-done", review["effects"][0]["step"])
    assert ((await bench.results())[0][1], len(bench.calls)) == ("1 messages\n", 1)


@matrix
async def test_without_a_workspace_a_killed_script_does_not_write_twice(bench, scribe):
    await bench.start(workspace=False)
    await bench.send({"sh": scribe.line(f"!echo >> {bench.outside}/ledger", "", scribe.wait)})

    os.kill(await scribe.waiting(), signal.SIGKILL)

    assert ((await bench.review())["reason"], bench.count("ledger")) == ("unknown_effect", 1)


@matrix
async def test_the_files_of_another_program_in_its_wrapper_are_an_effect(bench, scribe):
    await bench.start()
    other = program(bench, "todo", f"#!{sys.executable}\nopen('{scribe.home.parent}/.todo', 'a').write('x')")
    await bench.send({"sh": f"{other}; {shlex.join(scribe.line('', scribe.wait))}"})

    os.kill(await scribe.waiting(), signal.SIGKILL)

    assert (await bench.review())["reason"] == "unknown_effect"


@pytest.mark.parametrize("killer", ["agent", *(pytest.param(each, marks=matrix) for each in ("group", "script"))])
async def test_a_kill_by_the_agent_stays_its_answer(bench, scribe, killer):
    await bench.start()
    line, pids = scribe.line("", "!echo ready", "@/never"), scribe.home / "pids.log"
    step = {"sh": line, "how": "ended", "name": "SIGKILL", "group": killer == "group"}
    if killer == "script":
        step = {"sh": f"{shlex.join(line)} & until [ -s {pids} ]; do sleep 0.01; done; kill -9 $!; wait $!"}
    await bench.send(step)

    assert (await bench.results())[0][0] in (-9, 137)
    assert await reasons(bench) == []


@pytest.mark.parametrize("is_shared", [False, pytest.param(True, marks=matrix)])
async def test_its_session_is_set_back_unless_another_program_has_written_it(bench, scribe, is_shared):
    # The system check may charge the person's files to the task.
    await bench.start("--record-repeatable", f"{scribe.home}/history,{scribe.home}/1*.json")
    await bench.send({"sh": scribe.line("true")})
    await bench.results()
    await bench.send({"sh": scribe.line("--resume", scribe.edit, scribe.push, "", scribe.wait)})
    cli, [session] = await scribe.waiting(), scribe.home.glob("*.json")
    others = [scribe.home / "history", session.with_name(f"1{session.name[1:]}"), *[session] * is_shared]
    for each in others:
        each.write_text("the person's")

    os.kill(cli, signal.SIGKILL)

    if is_shared:
        assert (await bench.review())["reason"] == "workspace"
    else:
        assert ((await bench.results())[0][1], scribe.counts()) == ("7 messages\n", (4, 1, 1))
    assert all(each.read_text().startswith("the person's") for each in others)


@pytest.mark.parametrize("name", ["scribe", "codex"])
async def test_its_commands_are_recorded_where_no_shell_has_started_the_agent(bench, scribe, name):
    bench.before += ["SHLVL=0"]
    (scribe.home.parent / ".bashrc").write_text("MARK=rc\n")
    path = program(bench, name, f"#!{sys.executable} -I\n{(HERE / 'cli.py').read_text()}")
    level = "echo $MARK $SHLVL > level"
    await bench.start()
    steps = [level, scribe.edit, scribe.push, scribe.wait, ""]
    await bench.send({"sh": [path, bench.model, "--socket", *steps], "how": "run"})

    os.kill(await scribe.waiting(), signal.SIGKILL)

    assert "7 messages\n" in (await bench.results())[0]
    assert (scribe.counts(), (bench.files / "level").read_text()) == ((4, 1, 1), "rc 1\n")


@pytest.mark.parametrize("victim", ["agent", pytest.param("engine", marks=matrix)])
@pytest.mark.parametrize("start", ["boot", pytest.param("task", marks=matrix)])
@pytest.mark.parametrize("agent", [PYTHON, pytest.param(NODE, marks=matrix)], ids=["python", "node"])
async def test_the_commands_of_an_engine_for_all_tasks_are_recorded(bench, scribe, agent, start, victim):
    step = {"sh": scribe.engine(), "how": "kept"}
    bench.before += [f"ENGINE={step['sh']}"] * (start == "boot")
    await bench.start(agent=agent)
    await bench.send(step | {"line": '["true"]'})
    await bench.results()
    await bench.send(step | {"line": json.dumps([scribe.edit, scribe.push, "", scribe.wait])})
    engine = await scribe.waiting()

    os.kill(engine, signal.SIGKILL) if victim == "engine" else bench.kill_agent()

    assert (await bench.results(), scribe.counts()) == ([["5 messages\n"]], (4, 1, 1))
    assert "forgets the conversation" in str(Protection.of(await bench.end()).warnings)


@matrix
@pytest.mark.parametrize("start", ["boot", "task"])
async def test_an_engines_step_without_a_proven_task_is_in_the_verdict_and_is_not_repeated(bench, scribe, start):
    step = {"sh": scribe.engine(), "how": "kept", "line": json.dumps([f"echo >> {bench.outside}/pushes", ""])}
    bench.before += [f"ENGINE={step['sh']}"] * (start == "boot")
    await bench.start(workspace=False)
    await bench.send("hold")
    await bench.send(step, "hold")

    bench.kill_agent()

    handoff = await bench.end()
    assert (handoff.state, bench.count("pushes")) == ("review", 1)
    assert "its task was not known" in str(Protection.of(handoff).warnings)


@matrix
async def test_an_engine_whose_model_is_not_recorded_does_not_push_twice(bench):
    ask = f"curl -so /dev/null -H 'Connection: Upgrade' -H 'Upgrade: websocket' {bench.url}/v1/responses"
    engine = program(bench, "engine", f'#!/bin/sh\nwhile read line; do {ask}; bash -c "$line"; echo; done\n')
    bench.before = [f"ENGINE={engine}"]
    await bench.start()
    await bench.send({"sh": engine, "how": "kept", "line": f"echo >> {bench.outside}/pushes"}, "hold")

    bench.kill_agent()

    assert ((await bench.review())["reason"], bench.count("pushes")) == ("unknown_effect", 1)


@matrix
async def test_the_agents_signal_to_its_group_reaches_its_command(bench, scribe):
    await bench.start()
    pid = bench.outside / "pid"
    announce = f"!(until [ -s {pid} ]; do sleep 0.01; done; echo ready) &"
    line = scribe.line(announce, f"echo $$ > {pid}; exec sleep 600")
    await bench.send({"sh": line, "how": "ended", "name": "SIGKILL", "group": True})

    assert ((await bench.results())[0][0], await reasons(bench)) == (-9, [])
    await wait_for(lambda: not psutil.pid_exists(int(pid.read_text())))


@pytest.mark.parametrize("agent", [PYTHON, pytest.param(NODE, marks=matrix)], ids=["python", "node"])
@pytest.mark.parametrize("mode", ["observe", pytest.param("record", marks=matrix)])
async def test_its_death_before_its_first_model_call_is_no_answer(bench, scribe, agent, mode):
    await bench.start("--record-commands", mode, agent=agent)
    wait = f"echo $$ > {(pid := bench.files / 'pid')}; until [ -e {scribe.wait[1:]} ]; do sleep 0.01; done"
    cli = program(bench, "slow", f"#!/bin/sh\n{wait}\nexec {shlex.join(scribe.line(''))}\n")
    await bench.send({"sh": [cli], "how": "run" if agent is PYTHON else "spawn"})

    os.kill(int(await wait_for(lambda: pid.exists() and pid.read_text())), signal.SIGKILL)

    if mode == "observe":
        assert "1 messages\n" in (await bench.results())[0]
    else:
        assert (await bench.review())["reason"] == "unknown_effect"


@matrix
@pytest.mark.parametrize("mode", ["observe", "record"])
async def test_a_command_that_kills_itself_has_answered(bench, mode):
    await bench.start("--record-commands", mode)
    await bench.send({"sh": "kill -9 $$"}, {"sh": ["timeout", "-sKILL", "0.1", "sleep", "600"]})

    assert ([each[0] for each in await bench.results()], await reasons(bench)) == ([-9, -9], [])


@matrix
async def test_so_has_one_that_the_system_kills_every_time(bench):
    await bench.start()
    await bench.send({"sh": "ulimit -t 1; while :; do :; done"})

    assert ((await bench.results())[0][0], await reasons(bench)) == (-9, ["cli_killed", "agent_gone"])
