"""A re-run begins from the stored session as it was when its task began. See ``lasting`` for random kills."""

import asyncio
import json
import subprocess
import sys
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from sidecar.testing.postgres import PostgresServer
from sidecar.testing.processes import wait_for
from sidecar.testing.stage import Stage
from tests.frameworks import wire
from tests.frameworks.catalog import HERE, NO_TELEMETRY, frameworks
from tests.frameworks.environments import python_of
from tests.frameworks.fake_model import REPORT, TOOLS, Moment
from tests.frameworks.lasting.shops import Conversation, Shop
from tests.frameworks.lasting.world import World
from tests.frameworks.launched import Launched
from tests.frameworks.wire import TIMEOUT_S
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(600)

ON_SQLITE = (
    *("langgraph", "langgraph-subgraph", "langgraph-delta", "langgraph-exit", "langgraph-blocking"),
    *("langgraph-memory", "adk", "adk-memory", "openai_agents", "openai_agents-encrypted", "openai_agents-memory"),
    *("strands", "strands-files", "strands-memory"),
)
ON_POSTGRES = ("langgraph", "langgraph-delta", "langgraph-blocking", "adk", "openai_agents")


def lose_at_each_write(environment, case, directory, *database):
    command = [python_of(environment), "-P", HERE / "lasting" / "stores.py", case, directory, *database]
    variables = NO_TELEMETRY | {"HOME": str(directory)}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]


@pytest.mark.matrix
@pytest.mark.parametrize("case", matrix(ON_SQLITE, ci=["openai_agents"]))
def test_a_session_ends_as_after_a_clean_run_wherever_runs_are_lost(case, tmp_path):
    lose_at_each_write(case.partition("-")[0], case, tmp_path)


@pytest.mark.matrix
@pytest.mark.parametrize("case", ON_POSTGRES)
def test_the_same_on_postgres(case, tmp_path):
    with PostgresServer({"fsync": "off"}) as server:
        lose_at_each_write("lasting", case, tmp_path, server.create_database())


@asynccontextmanager
async def langgraph_shop(directory):
    with closing(World()) as world:
        async with Stage(directory) as stage:
            with closing(Shop("langgraph", "langgraph", world, stage)) as shop:
                await shop.ready()
                yield shop, world, stage
            await stage.verify()
        assert not world.outside


async def asked(shop, approval):
    """Returns a conversation in which the agent has asked whether to pay."""
    conversation = Conversation(approval)
    assert await shop.say(conversation)
    assert await shop.say(conversation)
    assert conversation.replies[-1] == ["input_required", [f"Pay for {conversation.order}?"]]
    return conversation


def refusal_in_new_task(conversation):
    return replace(conversation, approval="no", in_new_task=True, replies=[*conversation.replies])


async def command(stage, shop, *words):
    program = Path(sys.executable).with_name("dhp-sidecar")
    arguments = [program, *words, "--control-port", shop.launched.control.rpartition(":")[2]]
    variables = {"HOME": str(stage.directory)}
    done = await asyncio.to_thread(subprocess.run, arguments, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


async def test_a_no_never_pays_and_another_tasks_turn_is_never_undone(tmp_path):
    async with langgraph_shop(tmp_path) as (shop, world, stage):
        refusing, overtaken = await asked(shop, "no"), await asked(shop, "yes")
        bodies = [each.body or b"" for each in await stage.journal(refusing.last["id"])]
        question = next(at for at, each in enumerate(bodies) if b"INPUT_REQUIRED" in each)
        assert not any(b'"mark"' in each for each in bodies[question:]), (
            "the question went out before it was saved"
        )
        other = refusal_in_new_task(overtaken)
        assert await shop.say(other)

        shop.launched.kill(whole=False)
        assert await shop.say(refusing)
        assert not await shop.say(overtaken)

        said = f"record {refusing.order} | ... | recorded | ... | pay {refusing.order} | ... | refused"
        assert refusing.replies[-1] == ["completed", said]
        assert overtaken.review.startswith("stored_session: the LangGraph session has been changed by another")
        assert [world.calls[each.order, "model"] for each in (refusing, overtaken)] == [4, 4]
        assert [world.calls[each.order, "payment"] for each in (refusing, overtaken)] == [0, 0]
        entries = [each for each in await stage.journal(refusing.last["id"]) if b'"mark"' in (each.body or b"")]
        assert {name for each in entries for name in json.loads(each.body)} == {
            "phase",
            "call",
            "run",
            "turn",
            "sealed",
        }


@pytest.mark.matrix
async def test_a_fork_does_not_answer_the_question_of_its_original(tmp_path):
    async with langgraph_shop(tmp_path) as (shop, world, stage):
        original = await asked(shop, "no")

        await command(stage, shop, "fork", original.last["id"])

        async def in_review():
            return shop.launched.logged("needs review")

        (review,) = await wait_for(in_review, TIMEOUT_S)
        assert [each["task"] for each in shop.launched.logged("is a fork of")] == [review["task"]]
        assert await shop.say(original)
        assert (original.replies[-1][0], world.calls[original.order, "payment"]) == ("completed", 0)


@pytest.mark.matrix
async def test_an_operator_can_accept_a_session_as_it_is(tmp_path):
    async with langgraph_shop(tmp_path) as (shop, world, stage):
        first = await asked(shop, "no")
        assert await shop.say(refusal_in_new_task(first))
        shop.launched.kill(whole=False)
        assert not await shop.say(first)
        task = first.last["id"]

        await command(stage, shop, "review", "resolve", task, "--done", "stored_session")

        async def goes_on():
            return world.calls[first.order, "model"] > 4 or len(shop.launched.logged("needs review")) > 1

        await wait_for(goes_on, TIMEOUT_S)
        assert len(shop.launched.logged("the LangGraph session")) == 1


@pytest.mark.matrix
async def test_a_retry_begins_from_the_session_before_its_dead_letter(tmp_path):
    async with langgraph_shop(tmp_path) as (shop, world, stage):
        conversation = await asked(shop, "no")
        await command(stage, shop, "fail", conversation.last["id"], "--why", "to retry it")
        known = {*await stage.task_ids()}

        await command(stage, shop, "dlq", "retry", conversation.last["id"])

        async def asks_again():
            new = {*await stage.task_ids()} - known
            return new and "suspended" in await stage.kinds(task := new.pop()) and task

        conversation.last["id"] = await wait_for(asks_again, TIMEOUT_S)
        assert await shop.say(conversation)
        assert conversation.replies[-1][1].endswith(f"recorded | ... | pay {conversation.order} | ... | refused")
        assert world.calls[conversation.order, "payment"] == 0


@frameworks("adk", "langgraph", "strands", ci=())
async def test_an_agent_that_sets_its_session_back_by_itself_keeps_working(framework, model, tmp_path):
    async with Stage(tmp_path) as stage:
        with closing(Launched(framework, model, stage, SESSIONS=str(tmp_path))) as launched:
            await launched.ready()
            say = partial(wire.converse, launched.url, framework.version, "stream")
            context = (await say("my name is Ada")).result["contextId"]
            model.reset()
            model.hook = lambda moment, call: moment == Moment(4, 2) and launched.kill(whole=False)

            turn = await say(REPORT, contextId=context)

    assert "Your name is Ada." in wire.answer(turn.result)
    assert (len(model.calls), len(model.invoices)) == (len(TOOLS), 1)
