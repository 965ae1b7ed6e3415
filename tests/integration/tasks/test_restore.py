"""``conversation.restore`` gives a new agent process the earlier turns, and clients see none of it."""

from contextlib import closing

import pytest

from bridge.a2a.protocol.extension import FORGOTTEN, RESTORED
from sidecar.testing.processes import free_port
from tests.frameworks.fake_model import FakeModel
from tests.integration.support.llm_agent import LLM
from tests.integration.support.stage import wait_for
from tests.integration.tasks.test_lost_context import answer, say

ADA = "Your name is Ada."


@pytest.fixture
def model():
    with closing(FakeModel()) as model:
        yield model


def host(stage, model, *arguments, recorded=False, **options):
    """Starts an agent and its sidecar."""
    url = f"{model.url}/v1"
    if recorded:
        options |= {"record__port": (port := free_port()), "record__routes": f"openai={url}"}
        url = f"http://127.0.0.1:{port}/openai"
    agent = stage.start_agent([*LLM, *arguments], env={"OPENAI_BASE_URL": url})
    return agent, stage.sidecar(agent, **options)


def notice(task):
    assert FORGOTTEN not in task.get("metadata", {})
    return task.get("metadata", {}).get(RESTORED)


def obstacle(task):
    return task["metadata"][FORGOTTEN]["obstacle"]


def prompts(call):
    return [each["content"] for each in call.messages if each["role"] == "user"]


def texts(task, member):
    return [each["parts"][0]["text"] for each in task[member] if each.get("role", "ROLE_USER") == "ROLE_USER"]


async def test_a_restart_that_no_sidecar_saw_is_restored(stage, model):
    agent, sidecar = host(stage, model, conversation__restore="replay", recorded=True)
    await stage.ready()
    await say(stage, sidecar, "my name is Ada", contextId="c")
    for process in (sidecar, agent):
        process.kill()
    await stage.restart(agent)
    await stage.restart(sidecar)

    assert answer(await say(stage, sidecar, "who", contextId="c")).endswith(ADA)


async def test_an_agent_that_keeps_no_tasks_is_not_taken_for_a_restarted_one(stage, model):
    _, sidecar = host(stage, model, "--keeps-no-tasks", conversation__restore="replay", recorded=True)
    await stage.ready()
    context = (await say(stage, sidecar, "my name is Ada"))["contextId"]
    assert notice(await say(stage, sidecar, "who", contextId=context)) is None
    assert prompts(model.calls[-1]) == ["my name is Ada", "who"]


async def test_a_replay_rebuilds_the_agents_memory_or_else_flags_the_task(stage, model):
    options = {"conversation__restore": "replay", "recorded": True}
    (agent, a), (_, b) = (host(stage, model, *each, **options) for each in (["--first"], []))
    await stage.ready()
    for context, text in {"missed": "my name is Bo clock", "kept": "my name is Ada ask"}.items():
        first = await say(stage, a, text, contextId=context)
    await say(stage, a, "yes", taskId=first["id"])
    asked = await say(stage, a, "ask", contextId="kept")
    seen = stage.send(a, "hold", taskId=asked["id"])
    await wait_for(lambda: len(model.calls) == 5 and model.calls[-1].text in seen.text)
    memory, tasks = model.calls[-1].messages, await stage.task_ids()
    agent.kill()
    await seen.ended()

    task = await stage.task(a, asked["id"])
    assert (seen.completed, len(model.calls), await stage.task_ids()) == (True, 5, tasks)
    assert texts(task, "artifacts") == [call.text for call in model.calls[3:]]
    assert (notice(task)["mode"], notice(task)["turns"]) == ("replay", 2)
    assert notice(await say(stage, b, "again", contextId="kept")) is None
    assert model.calls[-1].messages[: len(memory)] == memory

    task = await say(stage, b, "who", contextId="missed")
    assert (len(model.calls), task["contextId"]) == (7, "missed")
    assert "user" in obstacle(task), "it names the JSON path that differs"
    await say(stage, b, "again", contextId="missed")
    assert prompts(model.calls[-1]) == ["who", "again"], "nothing is left of the failed replay"
    await stage.verify()


async def test_a_replay_ends_at_its_time_limit_and_never_adds_to_turns_that_the_agent_has(stage, model):
    options = {"conversation__restore": "replay", "conversation__replay_timeout_s": 2, "recorded": True}
    (_, a), (agent, b) = (host(stage, model, *each, **options) for each in (["--first"], []))
    await stage.ready()
    await say(stage, a, "my name is Bo stall", contextId="stuck")
    await say(stage, a, "my name is Ada", contextId="c")
    a.kill()
    task = await say(stage, b, "who", contextId="stuck")
    assert ("did not end within 2 s" in obstacle(task), len(model.calls)) == (True, 3)

    await say(stage, b, "second", contextId="c")
    agent.kill()
    await stage.restart(a)  # its agent has lived on, and knows only the first turn
    task = await say(stage, a, "third", contextId="c")
    assert (notice(task)["mode"], len(model.calls)) == ("replay", 5)
    assert prompts(model.calls[-1]) == ["my name is Ada", "second", "third"]


@pytest.mark.parametrize(
    ("options", "why"),
    [({}, "proxy is off"), ({"record__port": 0, "record__routes": "unused={model}"}, "no recorded calls")],
    ids=["no proxy", "bypassed"],
)
async def test_without_recordings_no_earlier_turn_is_run_again(stage, model, options, why):
    options = {name: str(value).format(model=model.url) for name, value in options.items()}
    agent, sidecar = host(stage, model, conversation__restore="replay", **options)
    await stage.ready()
    await say(stage, sidecar, "my name is Ada", contextId="c")
    agent.kill()
    await stage.restart(agent)
    await stage.ready()
    task = await say(stage, sidecar, "who", contextId="c")
    assert (len(model.calls), why in obstacle(task)) == (2, True)
