"""What whole sessions have: commands that are not observed, that start late, that are held or that stay open."""

import shutil

import pytest

from bridge.protection import Protection
from tests.integration.commands.conftest import observed

UNOBSERVED = ("--record-commands", "record")  # as for an ordinary user on a machine with sudo


def push(bench):
    return {"sh": f"echo x >> {bench.outside}/pushed"}


async def costs(bench):
    return " ".join(Protection.of(await bench.end(), "").warnings)


async def test_an_unobserved_push_is_replayed_without_a_workspace(bench):
    await bench.start(*UNOBSERVED, workspace=False)
    await bench.send({"sh": "echo a >> f"}, push(bench), "hold", {"sh": "cat f"})
    bench.kill_agent()

    assert ((await bench.results())[-1][1], bench.count("pushed")) == ("a\n", 1)
    assert "not observed" in await costs(bench)


@pytest.mark.matrix
async def test_it_needs_a_review_if_the_agent_writes_files_itself(bench):
    await bench.start(*UNOBSERVED, workspace=False)
    await bench.send(push(bench), {"sh": "a", "how": "written"}, {"sh": "echo b >> written"}, "hold")
    bench.kill_agent()

    assert ((await bench.review())["reason"], bench.count("pushed")) == ("unknown_effect", 1)


@pytest.mark.parametrize("starts", [True, pytest.param(False, marks=pytest.mark.matrix)])
async def test_a_command_that_the_next_model_call_overtakes_is_unseen_only_until_it_starts(bench, starts):
    await bench.start()
    await bench.send(push(bench) | {"how": "overtaken", "url": bench.model, "starts": starts}, "hold")
    bench.kill_agent()

    assert ((await bench.end()).state, bench.count("pushed")) == (("completed", 1) if starts else ("review", 0))
    assert ("has not seen" in await costs(bench)) != starts


@observed
@pytest.mark.parametrize("options", ["", pytest.param("-m 1", marks=pytest.mark.matrix)])
async def test_a_held_call_ends_its_command_and_no_other_begins(bench, options):
    await bench.start()
    (amount := bench.outside / "amount").write_text("1")
    pay = f"seq 2000000; curl -s {options} -d @{amount} {bench.url}/pay"  # its output is too large for a replay
    await bench.send({"sh": pay}, "hold", push(bench))
    amount.write_text("2")
    bench.kill_agent()

    review = await bench.review()

    await bench.sidecar.noted("results")
    assert (review["reason"], bench.calls, bench.count("pushed")) == ("diverged", ["/pay"], 0)


@pytest.mark.matrix
async def test_the_verdict_names_a_shell_that_stays_open_on_a_pipe(bench):
    await bench.start()
    lines = [{"sh": "sh", "how": "kept", "line": each} for each in (f"{push(bench)['sh']}; echo", "exit")]
    await bench.send(lines[0], {"model": bench.model}, lines[1])

    assert "may need a review" in await costs(bench)


@pytest.mark.matrix
@pytest.mark.skipif(not shutil.which("tmux"), reason="needs tmux")
@pytest.mark.parametrize("options", [(), UNOBSERVED])
async def test_the_verdict_names_a_shell_in_tmux_and_a_kill_needs_that_review(bench, options):
    await bench.start(*options)
    tmux = f"tmux -f /dev/null -S {bench.temporary}/t"
    await bench.send({"sh": f"{tmux} new -d sh"}, {"sh": f"{tmux} send-keys 'cd /' Enter"}, "hold")
    bench.kill_agent()

    assert (await bench.review())["reason"] == "unknown_effect"
    assert "may need a review" in await costs(bench)
