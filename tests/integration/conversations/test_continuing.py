"""Under ``run --``, a restarted agent is sent the earlier turns again if, and only if, that repeats nothing."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from tests.integration.conversations.conftest import notices, said
from tests.integration.local.conftest import SLOW_S
from tests.matrix import matrix


async def test_conversations_continue_and_no_call_is_repeated(talk):
    await talk.begin()
    calls = f"{talk.url}/v1/chat/completions {talk.url}/pay"
    first = await talk.say(f"one {calls}")
    await talk.say(f"two reply {calls}")
    opened = (await talk.say("hello reply", context=""))["contextId"]
    elsewhere = await talk.say("far", context="other")
    await talk.kill()

    third = await talk.say(f"three {calls}", referenceTaskIds=[first["id"], elsewhere["id"]])
    restored, forgotten = notices(third)
    assert (said(third), len(talk.calls)) == ("one two three | one | far", 6)
    assert (restored["mode"], restored["turns"], forgotten) == ("replay", 3, None)
    fourth = await talk.say("four", referenceTaskIds=[first["id"]])
    assert (said(fourth), notices(fourth)) == ("one two three four | one", (None, None))
    assert said(await talk.say("near", context="other")) == "far near"
    await asyncio.gather(*(talk.say("again reply", context=opened) for _ in range(3)))
    assert talk.heard() == ["far", "one", "two", "three", "four", "near", "hello", "again", "again", "again"]

    talk.sidecar.kill()
    await talk.stage.restart(talk.sidecar)
    assert (said(await talk.say("five")), len(talk.calls)) == ("one two three four five", 6)
    await talk.stage.verify()


async def test_a_turn_is_replayed_with_the_kind_of_call_that_it_had(talk):
    await talk.begin(agent="node", store="unary")
    await talk.say(f"one {talk.url}/pay")
    await talk.kill()
    assert (said(await talk.say("two")), len(talk.calls)) == ("one two", 1)


@pytest.mark.parametrize("mode", matrix(["auto", "replay"]))
async def test_no_row_is_inserted_again_and_a_lasting_session_gets_no_turn_twice(talk, tmp_path, mode):
    with closing(sqlite3.connect(tmp_path / "orders.db", isolation_level=None)) as database:
        database.execute("CREATE TABLE orders (context)")
        await talk.begin("--conversation-restore", mode)
        await talk.say("one insert")
        await talk.say("first lasting", context="stored")
        await talk.kill()
        assert notices(await talk.say("second", context="stored")) == (None, None)
        assert (said(await talk.say("two")), talk.heard()) == ("one two", ["second", "one", "two"])
        assert database.execute("SELECT * FROM orders").fetchall() == [("c",)]


@pytest.mark.parametrize("agent", matrix(["python", "node"]))
async def test_a_turn_that_is_killed_goes_on_with_its_conversation(talk, agent):
    await talk.begin(agent=agent)
    await talk.say(f"one stamped {talk.url}/v1/chat/completions stamped")
    seen = talk.stage.send(talk.sidecar, f"two {talk.url}/v1/chat/completions hold", contextId="c")
    await talk.kill_agent(seen)
    await talk.result(seen)
    assert (seen.said, len(talk.calls)) == (["one two"], 2)


@pytest.mark.parametrize("mode", matrix(["auto", "replay"], ci=["auto", "replay"]))
@pytest.mark.parametrize("agent", matrix(["python", "node"]))
async def test_a_turn_with_an_unrecorded_effect_is_not_sent_again(talk, tmp_path, agent, mode):
    await talk.begin("--conversation-restore", mode, agent=agent)
    words = ["write:a", f"mail:{talk.port}", "rewrite:b", f"remail:{talk.port}"]
    for word in (*words, "clean"):
        await talk.say(f"one {word}", context=word)
    await talk.kill()
    why = "that is not recorded"
    for word in words:
        answer = await talk.say("two", context=word)
        restored, forgotten = notices(answer)
        assert (said(answer), restored, why in forgotten["obstacle"]) == ("two", None, True)
    assert said(await talk.say("two", context="clean")) == "one two"
    assert (talk.mails, (tmp_path / "a").read_text(), (tmp_path / "b").exists()) == (1, "line\n", False)
    assert notices(await talk.say("three", context="write:a"))[1]
    assert "They were not replayed: task" in await talk.command("show", answer["id"])


async def test_an_effect_after_the_end_of_its_task_is_not_repeated(talk, tmp_path):
    await talk.begin()
    first = await talk.say(f"one late:{talk.port}")
    (tmp_path / "go").touch()
    await talk.sidecar.noted("late")
    shown = await talk.command("show", first["id"])
    assert "protected, except" in shown
    assert "an effect after the end of a task" in shown
    await talk.kill()
    assert "after it ended" in notices(await talk.say("two"))[1]["obstacle"]
    assert (talk.heard(), talk.mails) == (["two"], 1)


@pytest.mark.parametrize(
    ("agent", "effect"), matrix([("python", "mail"), ("python", ""), ("no hook", "")], ci=["python"])
)
async def test_a_task_whose_agent_dies_after_completing_it_runs_again_only_if_that_repeats_nothing(
    talk, agent, effect
):
    await talk.begin(agent=agent)
    seen = talk.stage.send(talk.sidecar, f"one die {talk.url}/pay {effect}:{talk.port}")
    if agent == "python" and not effect:
        await talk.result(seen)
        assert (seen.said, talk.heard()) == (["one"], ["one"])
    else:
        await talk.sidecar.noted("start", 2)
        assert ((await talk.in_review(seen.task_id))["reason"], talk.heard()) == ("unread_result", [])
    assert (len(talk.calls), talk.mails) == (1, bool(effect))


async def test_a_turn_that_is_erased_while_the_one_before_it_is_replayed_does_not_reach_the_agent(talk):
    await talk.begin()
    await talk.say("tea pause")
    erased = await talk.say("cake")
    await talk.kill()
    seen = talk.stage.send(talk.sidecar, "bill", contextId="c")
    await talk.sidecar.noted("pause")
    await talk.command("erase", erased["id"], "--yes", "--control-port", str(talk.sidecar.control_port))
    talk.stage.go()
    await seen.ended(SLOW_S)
    assert talk.heard() == ["tea", "bill"]
