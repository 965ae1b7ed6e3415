"""An earlier message is never sent where the agent may take it for an answer."""

import asyncio

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.conversations.conftest import notices, said
from tests.integration.local.conftest import SLOW_S
from tests.matrix import matrix


@pytest.mark.parametrize(
    ("agent", "store"),
    matrix(
        [("python", each) for each in ("server", "journal", "file")] + [("node", "file"), ("node", "journal")],
        ci=[("python", "server"), ("python", "journal")],
    ),
)
async def test_a_question_that_may_have_outlived_the_agent_needs_a_review(talk, agent, store):
    await talk.begin(*["--unrecorded=rerun"] * (store == "journal"), agent=agent, store=store)
    asked = await talk.say("buy ask")
    await talk.kill()
    seen = talk.stage.send(talk.sidecar, "no", taskId=asked["id"])
    assert (await talk.in_review(asked["id"]))["reason"] == "open_question"
    assert "May it go on as it is?" in await talk.command("review", "show", asked["id"])

    await talk.decide(asked["id"], "--done")
    await talk.result(seen)
    assert (seen.said[-1].endswith("no (kept)"), talk.sidecar.notes("paid")) == (True, [])
    assert notices(await talk.stage.task(talk.sidecar, asked["id"]))[1]["reason"] == "agent_restarted"
    await talk.stage.verify()


@pytest.mark.parametrize("method", matrix(["SendMessage", "SendStreamingMessage"]))
async def test_an_answer_that_arrives_during_a_restart_waits_for_the_agent(talk, tmp_path, method):
    await talk.begin()
    asked = await talk.say("buy ask")
    (tmp_path / "importing").touch()
    await talk.kill()
    if method == "SendMessage":
        answer = asyncio.ensure_future(talk.say("no", taskId=asked["id"]))
    else:
        seen = talk.stage.send(talk.sidecar, "no", taskId=asked["id"])

    async def is_journalled():
        return any(each.kind == "input" for each in await talk.stage.journal(asked["id"]))

    await wait_for(is_journalled)
    (tmp_path / "importing").unlink()
    if method == "SendMessage":
        assert said(await answer) == "buy no (kept)"
    else:
        await talk.result(seen)
        assert seen.said[-1] == "buy no (kept)"


@pytest.mark.parametrize("is_erased", matrix([False, True], [False]))
async def test_only_an_erasure_removes_an_earlier_task_while_an_approval_is_due(talk, is_erased):
    async def is_gone(task):
        return task["id"] not in await talk.stage.task_ids()

    (config := talk.stage.directory / "sidecar.toml").touch()
    await talk.begin("--config", config)
    first, asked = await talk.say("tea"), await talk.say("buy ask")
    unrelated = await talk.say("cake", context="other")
    talk.sidecar.kill()
    config.write_text("journal.retention_days = 1e-6")
    await talk.stage.restart(talk.sidecar)
    await wait_for(lambda: is_gone(unrelated), SLOW_S)
    if is_erased:
        await talk.command("erase", first["id"], "--yes", "--control-port", str(talk.sidecar.control_port))

    seen = talk.stage.send(talk.sidecar, "no", taskId=asked["id"])
    await seen.ended(SLOW_S)
    assert (seen.completed, talk.heard()[0]) == ((False, "buy") if is_erased else (True, "tea"))
    if not is_erased:
        await wait_for(lambda: is_gone(first), SLOW_S)
