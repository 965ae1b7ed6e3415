"""A coding agent's earlier turns are replayed on their own files, and leave today's as they are."""

import sys

import pytest

from bridge.a2a.protocol.extension import DISPLACED_FILES, RESTORED
from bridge.protection import Protection
from tests.integration.commands.conftest import NODE, PYTHON

CLI = """\
#!/bin/sh
# @anthropic-ai/claude-code
cat notes readme; echo "$1" >> notes
"""
PROMPTER = """\
import json, sys, urllib.request
body = {"model": "m", "messages": [{"role": "system", "content": f"Your session is {sys.argv[2]}."}]}
urllib.request.urlopen(urllib.request.Request(sys.argv[1], json.dumps(body).encode(), {"X-Request-Id": "0"}))
"""
pytestmark = pytest.mark.matrix


async def converse(bench, *first, needs_review=False):
    """Kills the third turn, after a person's edits. Returns the first turn's verdict and the third's notices."""
    (cli := bench.stage.directory / "claude").write_text(CLI)
    for name in ("notes", "readme"):
        (bench.files / name).touch()
    await bench.start()
    verdicts = []
    for number in "123":
        step = {"sh": [str(cli), number, *first]}
        command = {"sh": f"echo c >> notes; echo x >> {bench.outside}/pushed", "model": bench.model}
        await bench.send(command, step, {"model": bench.model}, *["hold"] * (number == "3"), contextId="one")
        if number == "3":
            bench.kill_agent()
            if needs_review:
                steps = [question["step"] for question in (await bench.review())["effects"]]
                assert sorted(steps) == ["stored_session", "unrecorded-repeat"]
                await bench.resolve(*(word for step in steps for word in ("--yes", step)))
        await bench.results()
        verdicts.append(Protection.of(await bench.end()).verdict)
        with (bench.files / "readme").open("a") as file:
            file.write(number)
    files = ["".join((bench.files / each).read_text().split()) for each in ("notes", "readme")]
    assert (files, len(bench.calls), bench.count("pushed")) == (["c1c2c3", "123"], 6, 3)
    return verdicts[0], (await bench.stage.task(bench.sidecar, bench.task))["metadata"]


async def test_earlier_turns_read_their_old_files(bench):
    verdict, notices = await converse(bench)

    assert (verdict, notices[RESTORED]["turns"], DISPLACED_FILES in notices) == ("protected", 2, False)


async def test_no_turn_is_added_again_to_a_saved_session(bench):
    verdict, notices = await converse(bench, "--continue")

    assert (verdict, RESTORED in notices) == ("protected_except", False)


@pytest.mark.matrix
async def test_a_turn_is_not_replayed_if_its_cli_has_hooks(bench):
    (bench.files / ".claude").mkdir()
    (bench.files / ".claude/settings.json").write_text('{"hooks": {"Stop": [{"hooks": [{"command": "notify"}]}]}}')
    verdict, notices = await converse(bench, needs_review=True)

    assert (verdict, RESTORED in notices) == ("protected_except", False)


def cli_of(bench, text):
    (cli := bench.stage.directory / "claude").write_text(text)
    return str(cli)


async def kill_second_turn(bench, step):
    """Returns the notices of that turn."""
    await bench.send(step, contextId="one")
    await bench.results()
    await bench.send(step, "hold", contextId="one")
    bench.kill_agent()
    await bench.results()
    return (await bench.stage.task(bench.sidecar, bench.task))["metadata"]


@pytest.mark.parametrize(("agent", "how"), [(PYTHON, "piped"), (NODE, "spawn")], ids=["python", "node"])
async def test_a_cli_may_show_its_model_the_task_id_from_its_arguments(bench, agent, how):
    cli = cli_of(bench, f"#!{sys.executable} -I\n# @anthropic-ai/claude-code\n{PROMPTER}")
    await bench.start("--record-repeatable", bench.stage.directory / "notes.log", agent=agent)
    notices = await kill_second_turn(bench, {"sh": [cli, bench.model, "{task}"], "how": how})

    assert (RESTORED in notices, len(bench.calls)) == (True, 2)


async def test_a_cli_that_outlives_its_replayed_turn_is_not_the_lost_runs(bench):
    cli = cli_of(
        bench, f"#!/bin/sh\n# @anthropic-ai/claude-code\ncd {bench.files}; while read a; do echo $a; done\n"
    )
    bench.before = ["DHP_SIDECAR_WORKSPACE__WAIT_S=3"]
    await bench.start()

    assert RESTORED in await kill_second_turn(bench, {"sh": cli, "how": "kept", "line": "hello"})
