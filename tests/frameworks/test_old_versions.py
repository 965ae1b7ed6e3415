"""Kills agents of year-old frameworks and A2A SDKs, whose sessions a re-run must set back."""

from contextlib import ExitStack, closing

import pytest

from bridge.protection import Protection
from sidecar.testing.postgres import PostgresServer
from sidecar.testing.stage import Stage
from tests.frameworks.lasting.shops import MESSAGES, Conversation, Shop
from tests.frameworks.lasting.world import World
from tests.frameworks.test_lasting import lose_at_each_write
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(600)

STORES = (
    *(f"old_lasting {each}" for each in ("langgraph", "langgraph-subgraph", "langgraph-blocking", "adk")),
    *(
        "old_lasting openai_agents",
        "old_lasting openai_agents-encrypted",
        "old_strands strands-files",
        "old_adk adk",
    ),
    *(f"old_lasting {each} postgres" for each in ("langgraph", "adk", "openai_agents")),
    "old_adk adk postgres",
)
AGENTS = (
    *("old_lasting adk postgres", "old_adk adk postgres", "old_lasting langgraph postgres tasks"),
    *("old_lasting openai_agents", "old_strands strands"),
)


@pytest.mark.parametrize("case", matrix(STORES, ci=["old_lasting adk"]))
def test_a_session_ends_as_after_a_clean_run_wherever_runs_are_lost(case, tmp_path):
    environment, name, *options = case.split()
    with ExitStack() as stack:
        databases = [stack.enter_context(PostgresServer({"fsync": "off"})).create_database() for _ in options]
        lose_at_each_write(environment, name, tmp_path, *databases)


async def converse(shop, world, *, kills):
    """Returns a conversation's outcome. With ``kills``, the agent dies after each tool and in a question."""
    conversation = Conversation("yes")

    def on_call(kind):
        if kills and kind == "model" and world.calls[conversation.order, kind] % 2 == 0:
            shop.launched.kill(whole=False)

    world.hook = on_call
    for number in range(MESSAGES):
        await shop.ready()
        assert await shop.say(conversation), conversation.review
        if kills and number == 1:
            await shop.ready()
            shop.launched.kill(whole=False)
    counts = [world.calls[conversation.order, kind] for kind in ("model", "payment", "mail")]
    return repr(conversation.replies).replace(conversation.order, ""), *counts, shop.rows(conversation)


@pytest.mark.matrix
@pytest.mark.parametrize("case", AGENTS)
async def test_kills_change_nothing(case, tmp_path):
    environment, name, *options = case.split()
    with ExitStack() as stack:
        postgres = stack.enter_context(PostgresServer()) if "postgres" in options else None
        world, variables = (
            stack.enter_context(closing(World())),
            {"STORED_TASKS": "1"} if "tasks" in options else {},
        )
        async with Stage(tmp_path) as stage:
            with closing(Shop(name, environment, world, stage, postgres, **variables)) as shop:
                clean = await converse(shop, world, kills=False)
                assert clean[1:] == (6, 1, 1, 1)
                assert await converse(shop, world, kills=True) == clean
                assert len(shop.launched.logged("the agent answers at")) == 5
                assert not shop.launched.logged("is not supported") + shop.launched.logged("will need a review")
            await stage.verify()
    assert not world.outside


@pytest.mark.matrix
async def test_the_verdict_warns_of_a_store_that_cannot_be_set_back(tmp_path):
    with closing(World()) as world:
        async with Stage(tmp_path) as stage:
            with closing(Shop("langgraph", "old_lasting", world, stage, WITHOUT_LIST="1")) as shop:
                await shop.ready()
                conversation = Conversation("yes")
                assert await shop.say(conversation)
                task = conversation.last["id"]
                verdict = Protection.of(await stage.handoff(task))
                assert (verdict.verdict, verdict.uses) == (
                    "protected_except",
                    [("used", "the driver PartialSaver")],
                )
                assert shop.launched.logged("PartialSaver has no alist")
