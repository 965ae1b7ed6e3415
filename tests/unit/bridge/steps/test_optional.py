"""Optional steps, such as MCP's lists: any run may make them or leave them out."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, Effect, describe
from bridge.steps import inputs as on
from bridge.steps.kinds import mcp
from bridge.steps.model import Outcome
from tests.unit.bridge.steps.transcripts import Task, effect, read

LIST, PAY, SHIP = read("shop", is_optional=True), effect("shop/pay"), effect("shop/ship")


def rerun_after(*steps, **facts):
    task = Task()
    for step in steps:
        assert task.make(step) == "Send"
    task.rerun(**facts)
    return task


@pytest.mark.parametrize("kind", ["tools", "prompts", "resources", "resources/templates"])
def test_a_list_is_an_optional_read_even_if_its_server_is_declared_an_effect(kind):
    def step(number, **params):
        body = json.dumps({"jsonrpc": "2.0", "id": number, "method": f"{kind}/list", "params": params})
        return mcp.describe(describe("shop", "POST", "/", {}, body.encode(), rules=CallRules(effects=["shop"])))

    first, again, second = step(1), step(7), step(2, cursor="2")
    assert (first.effect, first.is_optional, first.has_cursor) == (Effect.NONE, True, False)
    assert (second.has_cursor, first.key == again.key, first.key == second.key) == (True, True, False)


def test_a_list_that_the_rerun_has_cached_causes_no_miss():
    task = rerun_after(LIST, PAY, LIST)
    assert [task.make(each) for each in (PAY, read("shop")._replace(key="k", masked_key="k"), SHIP)] == [
        "Replay", "Send", "Send",
    ]  # fmt: skip
    assert task.end_turn() == "Close"
    assert not any("miss" in each for each in task.bodies("intent"))


def test_a_list_that_has_filled_a_cache_is_given_once_more_while_later_steps_depend_on_it():
    task = rerun_after(PAY, LIST, SHIP)
    assert [task.make(each) for each in (PAY, LIST, LIST, LIST)] == ["Replay"] * 3 + ["Send"]


def test_a_list_needs_no_review_of_a_lost_session_but_the_next_tool_does():
    task = rerun_after(PAY._replace(session="old"))
    assert task.make(PAY._replace(session="new")) == "Replay"
    verdicts = []
    for step in (LIST, SHIP):
        request = task.send(step._replace(session="new"))
        task.finish(request, (Outcome.FAILED, {"status": 404}))
        task.feed(on.SessionLost(request))
        verdicts.append(task.carry_on(request))
    assert verdicts == ["Send", "Hold"]
    assert [each["session"] for each in task.bodies("intent")[1:]] == ["old", "new", "old"]
