"""A command is a step: it behaves as it does alone, and a re-run gets its result without running it."""

import shutil

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.commands.conftest import NODE, PYTHON, observed
from tests.integration.conversations.test_show import in_terminal
from tests.integration.support import commands
from tests.integration.support.puppet import command
from tests.integration.support.users import needs_curl

TRAPS = "trap 'echo caught; exit 7' TERM; echo ready; while :; do sleep 0.02; done 2>/dev/null"
HABITS = {
    "python": (PYTHON, [
        {"sh": "echo out; echo err >&2; printf '\\377\\0'; exit 3"},
        {"sh": ["printf", "%s", "a b"]},
        {"sh": ["no-such-program"]},
        {"sh": "env", "env": {}},
        {"sh": "tr a b", "input": "banana" * 50_000},
        {"sh": "kill -SEGV $$"},
        {"sh": "yes | head -1; grep -E 'Sig(Ign|Blk)' /proc/self/status; ls /dev/fd"},
        {"sh": "echo ready; exec sleep 600", "how": "signalled", "name": "SIGKILL"},
        {"sh": TRAPS, "how": "signalled", "name": "SIGTERM"},
        {"sh": TRAPS, "how": "signalled", "name": "SIGTERM", "group": True},
        {"sh": "echo ready; sleep 600; echo never", "how": "signalled", "name": "SIGKILL", "group": True},
        {"sh": "pwd; exit 4", "how": "with_asyncio"},
        {"sh": "exit 5", "how": "system"},
        {"sh": "test -t 0 && test -t 1 && echo terminal > /dev/tty; exit 6", "how": "terminal"},
        {"sh": "cat", "how": "terminal", "typed": "hi\n\x04"},
        {"sh": ["pgrep", "-fc", "in no other command line"]},
    ]),
    "node": (NODE, [
        {"sh": "echo out; echo err >&2; exit 3", "how": "exec"},
        {"sh": "exit 4", "how": "execSync"},
        {"sh": ["env"], "how": "spawnSync", "env": {}},
        {"sh": ["no-such-program"], "how": "spawnSync"},
        {"sh": ["tr", "a", "b"], "how": "spawn", "input": "banana"},
        {"sh": ["pwd"], "how": "spawn"},
    ]),
}  # fmt: skip


@pytest.mark.parametrize("language", HABITS)
async def test_commands_give_the_results_that_they_give_alone_both_live_and_replayed(bench, language):
    agent, steps = HABITS[language]
    if not shutil.which(agent[0]):
        pytest.skip("needs Node")
    alone = bench.alone(steps, agent)
    await bench.start(agent=agent)
    await bench.send(*steps)
    assert await bench.results() == alone

    await bench.send(*steps, "hold")
    bench.kill_agent()

    assert await bench.results() == alone
    totals = (await bench.end()).calls
    assert totals.sent == totals.replayed == len(steps) - 1


async def test_an_effect_happens_once_however_its_command_is_started(bench):
    ways = [
        {},
        {"env": {}},
        *({"how": each} for each in ("in_session", "with_asyncio", "system", "terminal", "native")),
    ]
    script = f"echo x >> {bench.outside}/pushed; date +%N | tee -a notes; mkdir -p sub; cd sub; : "
    await bench.start()
    await bench.send(
        *({"sh": f"{script}{at}", "model": bench.model, **way} for at, way in enumerate(ways)), "hold"
    )
    notes = (bench.files / "notes").read_text()
    bench.kill_agent()

    results = await bench.results()

    assert bench.count("pushed") == len(bench.calls) == len(ways)
    assert (bench.files / "notes").read_text() == notes
    assert results[0][1] == notes.splitlines(keepends=True)[0]
    assert results[-1][-1] == f"{bench.files}/sub\n"  # the shell's last directory


@pytest.mark.matrix
@observed
async def test_without_a_workspace_finished_commands_are_replayed(bench):
    scripts = "rm -f f", "echo a >> f", "echo b >> f"
    await bench.start(workspace=False)
    await bench.send(*({"sh": each} for each in (f"echo x >> {bench.outside}/pushed", *scripts)), "hold")
    bench.kill_agent()

    await bench.results()

    totals = (await bench.end()).calls
    assert (bench.count("pushed"), (bench.files / "f").read_text(), totals.replayed) == (1, "a\nb\n", 4)


def waiting(bench, before=":", after=":"):
    """Returns a command that stops between two scripts until the task may go on."""
    return {"sh": f"{before}; touch inside; until [ -e {bench.stage.directory}/go ]; do sleep 0.01; done; {after}"}


async def inside(bench, *steps):
    await bench.send(*steps)
    await wait_for((bench.files / "inside").exists)


async def test_a_command_whose_agent_dies_is_finished_for_the_rerun(bench):
    await bench.start()
    after = f"echo y >> {bench.outside}/log; curl -s -d x {bench.url}/issues; echo done >> notes"
    await inside(bench, waiting(bench, f"echo x >> {bench.outside}/log", after))
    bench.kill_agent()
    await wait_for(lambda: bench.sidecar.logged("restarting it"))

    assert await bench.results() == [[0, "1", ""]]
    assert (bench.count("log"), bench.calls, (bench.files / "notes").read_text()) == (2, ["/issues"], "done\n")


@observed
@pytest.mark.parametrize(
    ("script", "use"),
    [
        ("curl -s --noproxy '*' -d x {bench.url}/issues", "it connects to 127.0.0.1:"),
        pytest.param("echo x >> {bench.outside}/log", "it writes ", marks=pytest.mark.matrix),
        pytest.param("sed -i s/x/xx/ $TMPDIR/old", "which no snapshot has", marks=pytest.mark.matrix),
        pytest.param("echo x >> $TMPDIR/log", "which no snapshot has", marks=pytest.mark.matrix),
    ],
)
async def test_an_interrupted_command_that_has_used_more_needs_a_review(bench, script, use):
    await bench.start()
    (bench.temporary / "old").write_text("x")
    await inside(bench, waiting(bench, script.format(bench=bench)))
    await bench.kill_everything()
    await bench.restart()

    review = await bench.review()

    assert (review["reason"], use in review["detail"]) == ("unknown_effect", True)
    await bench.resolve("--not-done", review["effects"][0]["step"])
    await bench.sidecar.noted("results")


@pytest.mark.matrix
@observed
async def test_an_export_tests_the_agent_without_running_its_commands(bench):
    await bench.start()
    await bench.send({"sh": f"echo x >> {bench.outside}/pushed; date +%N > notes", "model": bench.model})
    await bench.results()
    export = bench.stage.directory / "task.jsonl"
    export.write_text(await command(bench.stage, "export", bench.task))
    listed = [await command(bench.stage, each, bench.task) for each in ("calls", "show")]

    agent = ["env", f"WORK={bench.files}", *PYTHON, bench.stage.directory]
    report = (await commands.command("test", str(export), "--", *map(str, agent))).out

    assert ("1 passed" in report, bench.count("pushed"), len(bench.calls)) == (True, 1, 1), report
    assert all("exit 0" in each and "echo x >>" in each for each in listed)


@pytest.mark.matrix
async def test_an_earlier_turn_is_restored_without_running_its_commands(bench):
    await bench.start("--conversation-restore", "replay")
    await bench.send({"sh": f"echo x >> {bench.outside}/pushed; date +%N", "model": bench.model}, contextId="one")
    first = await bench.results()
    await bench.send("hold", contextId="one")
    bench.kill_agent()

    await bench.results()

    assert [each["results"] for each in bench.sidecar.notes("results")] == [first, first, []]
    assert bench.count("pushed") == 1


@pytest.mark.matrix
async def test_a_canceled_task_may_still_clean_up(bench):
    await bench.start()
    await bench.send("hold", {"sh": f"echo x >> {bench.outside}/cleaned"})
    await command(bench.stage, "cancel", bench.task, "--control-port", bench.sidecar.control_port)
    await bench.seen.ended()
    bench.stage.go()

    assert (await bench.sidecar.noted("results"))["results"] == [[0, "", ""]]


@pytest.mark.matrix
async def test_an_ordered_command_that_cannot_be_recorded_is_not_run_again_unasked(bench):
    await bench.start()
    script = f"echo x >> {bench.outside}/pushed"
    await bench.send({"sh": script, "model": bench.model, "how": "with_descriptor"}, "hold")
    bench.kill_agent()

    assert "that the sidecar has not seen" in (await bench.review())["detail"]
    assert bench.count("pushed") == 1


@needs_curl
async def test_show_counts_a_commands_request_as_one_effect(bench):
    await bench.start(workspace=False)
    await bench.send({"sh": f"curl -sd x {bench.url}/issues"})
    await bench.results()
    assert "1 command, 1 effect\n" in await in_terminal("show", bench.task, "--store", bench.stage.store_url)
