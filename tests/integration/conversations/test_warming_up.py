"""A new process may do its first task's work in any turn, unless that could see what the lost one did later."""

import pytest

from tests.integration.conversations.conftest import notices, said
from tests.integration.support.raw_agent import RawAgent
from tests.matrix import matrix

both = pytest.mark.parametrize("agent", matrix(["python", "node"]))


@both
@pytest.mark.parametrize("first", matrix(["other", "c"]))
async def test_a_warm_up_may_move_to_another_conversation(talk, agent, first):
    async with RawAgent(lambda exchange: exchange.answer(b"7")) as files:
        work = f"warm cached:{files.url}/prices cached:{talk.url}/v1/models {talk.url}/pay"
        expected = await talk.control(f"one {work}", f"two {work}", agent=agent)
        await talk.begin(agent=agent)
        for context in dict.fromkeys([first, "c", "other"]):
            await talk.say(f"one {work}", context)
        await talk.kill_agent(seen := talk.stage.send(talk.sidecar, f"two {work} hold", contextId="c"))
        await talk.result(seen)
        assert [*seen.said, said(await talk.say(f"two {work}", "other"))] == [expected] * 2
        assert [each.path for each in talk.calls].count("/pay") == 4


@both
async def test_a_warm_up_sees_no_later_write_and_changes_no_earlier_answer(talk, agent):
    async with RawAgent(lambda exchange: exchange.answer(b"%d" % len(files.requests))) as files:
        price, balance = f"cached:{files.url}/price", f"cached:{talk.url}/balance"
        await talk.begin(agent=agent)
        await talk.say(f"first {price} {balance}", "first")
        await talk.say(f"one {price}", "quoted")
        await talk.say(f"one {balance}", "paid")
        await talk.say(f"two {talk.url}/pay", "paid")
        await talk.kill_agent(
            seen := talk.stage.send(talk.sidecar, f"one {balance} {talk.url}/pay hold", contextId="c")
        )
        assert "could see an effect" in (await talk.review(seen))["because"][-1]
        assert "another answer" in notices(await talk.say("two", "quoted"))[1]["obstacle"]
        assert "has no recording" in notices(await talk.say("three", "paid"))[1]["obstacle"]
        assert [each.path for each in talk.calls] == ["/balance", "/pay", "/pay"]
