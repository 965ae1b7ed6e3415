"""An approval request keeps its requester, deadline and answer across agent and sidecar crashes."""

from __future__ import annotations

import sys

from tests.integration.support.stage import Recording, SidecarProcess, Stage

COMMAND = [sys.executable, "-m", "tests.integration.support.approval_agent", "--port", "{port}"]


def request_in(turn: Recording, why: str = "") -> str:
    assert turn.state == "TASK_STATE_INPUT_REQUIRED"
    assert why in turn.said[-1]
    return turn.said[-1].split()[-1].strip('".')


async def test_requests_and_answers_outlive_a_takeover(stage: Stage) -> None:
    agents = [stage.start_agent(COMMAND, rpc_path="/a2a") for _ in range(2)]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()

    async def say(at: SidecarProcess, who: str, text: str, to: Recording | None = None) -> Recording:
        turn = stage.send(at, text, metadata={"who": who}, **({"taskId": to.task_id} if to else {}))
        await turn.ended()
        return turn

    wanted, unwanted, late = [await say(a, "bob", wait_s) for wait_s in ("3600", "3600", "0")]
    first = request_in(wanted, 'drop "t"')
    assert request_in(await say(a, "bob", f"approve {first}", wanted), "who asks cannot") == first
    second = request_in(await say(a, "ada", f"approve {first}", wanted), 'drop "u"')
    a.kill()
    agents[0].kill()
    for who, text, why in (
        ("bob", f"approve {second}", "who asks cannot"),
        ("bob", f"approve {second}", "who asks cannot"),
        ("", f"approve {second}", "the sender is unknown"),
        ("ada", f"approve {first}", "another request"),
        ("ada", "yes", "not an answer"),
    ):
        assert request_in(await say(b, who, text, wanted), why) == second
    for task, text, outcome in (
        (wanted, f"approve {second}", "dropped"),
        (unwanted, f"deny {request_in(unwanted)}", "drop: denied by ada"),
        (late, f"approve {request_in(late)}", "drop: denied by nobody (no answer in time)"),
    ):
        end = await say(b, "ada", text, task)
        assert (end.completed, end.text) == (True, outcome)
    await stage.verify()
