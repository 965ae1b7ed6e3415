"""``dhp-sidecar drain``, and an agent that exits just before its sidecar is stopped."""

from __future__ import annotations

import signal

import pytest

from sidecar.ops.cluster import awaited_voters
from tests.integration.support.stage import wait_for
from tests.integration.support.tls import command


async def test_only_an_operator_can_order_the_drain(stage):
    (token := stage.directory / "token").write_text("t" * 32)
    sidecar = stage.sidecar(stage.agent("long"), operator_token_file=token)
    await stage.ready()
    order = ("drain", "--control-port", sidecar.control.rpartition(":")[2])
    status, output = await command(*order)
    assert (status, "--operator-token-file" in output) == (1, True), output
    assert await stage.reasons(sidecar) == []

    assert (await command(*order, "--operator-token-file", token))[0] == 0
    assert await stage.reasons(sidecar) == ["draining"]
    assert (await stage.web.get(f"{sidecar.control}/drained")).json() == {"status": "drained"}
    sidecar.signal(signal.SIGTERM)
    await sidecar.exited()


@pytest.mark.parametrize(
    ("stopped", "wait_s", "outcome"), [(True, 60, "TASK_STATE_COMPLETED"), (False, 0.2, "TASK_STATE_FAILED")]
)
async def test_an_agent_s_exit_uses_an_attempt_unless_its_sidecar_is_stopped_too(stage, stopped, wait_s, outcome):
    agents = [stage.agent("long"), stage.agent("long")]
    first, _ = (stage.sidecar(each, agent__exit_wait_s=wait_s, takeover__attempts_max=1) for each in agents)
    await stage.ready()
    seen = stage.send(first, "steps=4 pace=0 hold=3")
    await seen.at_least(2)
    agents[0].kill()
    stage.go()
    if stopped:
        await wait_for(lambda: stage.reasons(first))
        first.signal(signal.SIGTERM)
    await seen.ended()
    assert seen.state == outcome


@pytest.mark.parametrize(
    ("me", "states", "awaited"),
    [
        ("c", "up up stopping", []),
        ("c", "down up stopping", ["a"]),
        ("c", "up stopping stopping", []),
        ("b", "up stopping stopping", ["c"]),
        ("a", "stopping stopping down", []),
        ("c", "down down stopping", []),
        ("c", "down up removed", []),
        ("c", "up up stopping removed", []),
        ("c", "down up stopping up up", ["a"]),
    ],
)
def test_a_voter_waits_for_the_others_unless_the_whole_cluster_stops(me, states, awaited):
    named = dict(zip("abcde", states.split(), strict=False))
    members = [
        {"name": name, "itself": name == me, "member": state != "removed", "reached": state in ("up", "stopping")}
        for name, state in named.items()
    ]
    sessions = [{"name": name, "lives": True, "draining": state == "stopping"} for name, state in named.items()]
    assert awaited_voters({"sidecar": me, "members": members, "sessions": sessions}) == awaited
