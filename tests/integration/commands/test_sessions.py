"""What whole sessions have: commands that are not observed, that start late, that are held or that stay open."""

import pytest

from bridge.protection import Protection
from tests.integration.commands.conftest import observed

UNOBSERVED = ("--record-commands", "record")  # as for an ordinary user on a machine with sudo


def push(bench):
    return {"sh": f"echo x >> {bench.outside}/pushed"}


async def costs(bench):
    return " ".join(Protection.of(await bench.end()).warnings)


async def test_an_unobserved_push_is_replayed_without_a_workspace(bench):
    await bench.start(*UNOBSERVED, workspace=False)
    await bench.send({"sh": "echo a >> f"}, push(bench), "hold", {"sh": "cat f"})
    bench.kill_agent()

    assert ((await bench.results())[-1][1], bench.count("pushed")) == ("a\n", 1)
    assert "not observed" in await costs(bench)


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
