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


@pytest.mark.matrix
@pytest.mark.parametrize("asker", ["this task", "the task before"])
@pytest.mark.parametrize("answer", ["--done", "--not-done"])
async def test_a_question_that_a_lost_run_has_used_up_has_true_answers(talk, tmp_path, asker, answer):
    await talk.begin(store="file")
    asked = await talk.say("buy ask")
    ids = {"taskId": asked["id"]} if asker == "this task" else {"contextId": "c"}
    seen = talk.stage.send(talk.sidecar, "no hold", **ids)
    await talk.kill_agent(seen)
    await talk.in_review(seen.task_id)
    begins_again = (asker, answer) == ("this task", "--not-done")
    if not begins_again:
        (tmp_path / "question").touch()  # as the answer's condition says
    await talk.decide(seen.task_id, answer)
    await talk.result(seen)
    done = await talk.stage.task(talk.sidecar, seen.task_id)
    assert (said(done), bool(notices(done)[1])) == (
        ("buy no (kept)", False) if begins_again else ("no (kept)", True)
    )


@pytest.mark.matrix
async def test_an_operator_who_has_cleared_the_question_lets_the_task_begin_again(talk, tmp_path):
    await talk.begin(store="file")
    asked = await talk.say("buy ask")
    await talk.kill()
    seen = talk.stage.send(talk.sidecar, "no", taskId=asked["id"])
    await talk.in_review(asked["id"])
    (tmp_path / "question").unlink()
    await talk.decide(asked["id"], "--not-done")
    await talk.result(seen)
    assert seen.said[-1] == "buy no (kept)"


@pytest.mark.parametrize(("agent", "store"), matrix([("python", "log"), ("python", "memory"), ("node", "log")]))
async def test_a_log_or_an_effect_after_the_answer_is_no_open_question(talk, agent, store):
    await talk.begin("--unrecorded=rerun", agent=agent, store=store)
    asked = await talk.say("buy ask")
    seen = (
        talk.stage.send(talk.sidecar, f"no mail:{talk.port} hold", taskId=asked["id"])
        if agent == "python"
        else None
    )
    await (talk.kill_agent(seen) if seen else talk.kill())
    seen = seen or talk.stage.send(talk.sidecar, "no", taskId=asked["id"])
    await talk.result(seen)
    assert (seen.said[-1], talk.sidecar.notes("paid")) == ("buy no (kept)", [])


@pytest.mark.parametrize("store", matrix(["server", "memory"]))
async def test_a_task_whose_first_message_answers_an_earlier_tasks_question(talk, store):
    await talk.begin(store=store)
    await talk.say("buy ask")
    seen = talk.stage.send(talk.sidecar, "no hold", contextId="c")
    await talk.kill_agent(seen)
    if store == "memory":
        await talk.result(seen)
        assert seen.said == ["buy no (kept)"]
    else:
        assert ((await talk.in_review(seen.task_id))["reason"], talk.heard()) == ("open_question", [])


async def test_a_waiting_task_that_was_replayed_for_a_later_one_goes_on_from_there(talk):
    await talk.begin()
    asked = await talk.say("buy ask")
    await talk.kill()
    assert said(await talk.say("hello", context="other", referenceTaskIds=[asked["id"]])) == "hello | buy"
    done = await talk.say("no", taskId=asked["id"])
    assert (said(done), notices(done), talk.heard()) == ("buy no (kept)", (None, None), ["buy", "hello", "no"])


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
