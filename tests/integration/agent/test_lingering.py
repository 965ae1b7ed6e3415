"""The connection that has carried a question is left for the agent to close."""

import pytest

from tests.integration.support.agent_link import PARAMS, Linked, drain, until
from tests.integration.support.raw_scripts import COMPLETED

QUESTION = {"statusUpdate": COMPLETED["statusUpdate"] | {"status": {"state": "TASK_STATE_INPUT_REQUIRED"}}}
ANNOUNCED = {"Keep_Alive": "timeout=5"}


@pytest.mark.parametrize(
    ("last", "headers", "connections"), [(QUESTION, ANNOUNCED, 3), (COMPLETED, ANNOUNCED, 1), (QUESTION, {}, 1)]
)
async def test_only_a_questions_connection_is_not_used_again(last, headers, connections):
    async def script(exchange):
        await exchange.head(**headers)
        await exchange.event(last)
        await exchange.end()

    async with Linked(script) as (link, agent):
        for _ in range(3):
            assert await drain(await link.start(PARAMS, {})) == [last]
        assert len({each.writer for each in agent.messages}) == connections


@pytest.mark.parametrize("has_ended", [True, False])
async def test_it_outlasts_the_idle_connections_but_not_the_link(has_ended):
    async def script(exchange):
        await exchange.head(**ANNOUNCED)
        await exchange.event(COMPLETED if exchange.number else QUESTION)
        await until(lambda: has_ended or len(agent.messages) == 2)
        await exchange.end()

    async with Linked(script, keepalive_s=0.1) as (link, agent):
        run = await link.start(PARAMS, {})
        async for _ in run.batches():
            await run.close()
        await drain(await link.start(PARAMS, {}))
        asking, other = (each.writer for each in agent.messages)

        await until(other.is_closing)
        assert not asking.is_closing()
        await link.close()
        await until(asking.is_closing)
