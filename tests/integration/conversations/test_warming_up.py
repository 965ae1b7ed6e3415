"""A new process may do its first task's work in any turn, unless that could see what the lost one did later."""

import pytest

from tests.frameworks.environments import node_modules
from tests.integration.conversations.conftest import AGENTS, notices, said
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


@pytest.mark.matrix
@pytest.mark.parametrize("word", ["load:tool.mts", "require:tool.cts"])
async def test_tsx_may_compile_a_module_during_a_task(talk, tmp_path, word):
    (tmp_path / word.partition(":")[2]).write_text("export const price: number = 7;")
    program = AGENTS["node"][1]
    await talk.start([node_modules(program.with_name("tsx")) / ".bin/tsx", program], "--unrecorded", "review")
    for context in ("other", "c"):
        first = await talk.say(f"one {word} {talk.url}/pay", context)
        assert "verdict: protected\n" in await talk.command("show", first["id"])
    await talk.kill_agent(seen := talk.stage.send(talk.sidecar, f"two {word} {talk.url}/pay hold", contextId="c"))
    await talk.result(seen)
    assert (seen.said, said(await talk.say("two", "other")), len(talk.calls)) == (["one two"], "one two", 3)


@pytest.mark.matrix
@pytest.mark.parametrize("word", ["cached", "recorded"])
async def test_a_restored_turn_leaves_no_old_price_in_a_cache(talk, word):
    async with RawAgent(lambda exchange: exchange.answer(b"%d" % len(files.requests))) as files:
        await talk.begin()
        await talk.say(f"one {word}:{files.url}/price")
        await talk.kill()
        assert said(await talk.say("two")) == "one two"
        assert said(await talk.say(f"new {word}:{files.url}/price", "other")) == "new 2"


@pytest.mark.matrix
async def test_a_turn_is_not_restored_with_a_newer_price_from_a_cache(talk):
    async with RawAgent(lambda exchange: exchange.answer(b"%d" % len(files.requests))) as files:
        await talk.begin()
        await talk.say(f"one cached:{files.url}/price")
        await talk.kill()
        await talk.say(f"new cached:{files.url}/price", "other")
        assert "another answer" in notices(await talk.say("two"))[1]["obstacle"]
