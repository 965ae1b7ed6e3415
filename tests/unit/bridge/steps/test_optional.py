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


def replayed(task):
    return [each["call"] for each in task.bodies("replayed")]


def calls(task):
    return [each["call"] for each in task.bodies("intent")]


@pytest.mark.parametrize("kind", ["tools", "prompts", "resources", "resources/templates"])
def test_a_list_is_an_optional_read_even_if_its_server_is_declared_an_effect(kind):
    def step(number, **params):
        body = json.dumps({"jsonrpc": "2.0", "id": number, "method": f"{kind}/list", "params": params})
        return mcp.describe(describe("shop", "POST", "/", {}, body.encode(), rules=CallRules(effects=["shop"])))

    first, again, second = step(1), step(7), step(2, cursor="2")
    assert (first.effect, first.is_optional, first.has_cursor) == (Effect.NONE, True, False)
    assert (second.has_cursor, first.key == again.key, first.key == second.key) == (True, True, False)


def test_equal_lists_replay_in_order_and_a_further_one_is_sent():
    task = rerun_after(LIST, PAY, LIST)
    assert [task.make(each) for each in (LIST, PAY, LIST, LIST)] == ["Replay"] * 3 + ["Send"]
    assert replayed(task) == calls(task)[:3]


def test_a_list_that_the_rerun_has_cached_causes_no_miss():
    task = rerun_after(LIST, PAY, LIST)
    assert [task.make(each) for each in (PAY, read("shop")._replace(key="k", masked_key="k"), SHIP)] == [
        "Replay", "Send", "Send",
    ]  # fmt: skip
    assert task.end_turn() == "Close"
    assert not any("miss" in each for each in task.bodies("intent"))


def test_a_list_that_the_rerun_has_left_out_does_not_answer_a_later_one():
    task = rerun_after(LIST, PAY, LIST)
    assert [task.make(each) for each in (PAY, LIST)] == ["Replay"] * 2
    assert replayed(task) == calls(task)[1:]


def test_a_list_that_the_earlier_run_had_cached_is_no_miss():
    stock = read("shop")._replace(key="stock", masked_key="stock")
    task = rerun_after(PAY, stock)
    assert [task.make(each) for each in (PAY, LIST, stock, SHIP)] == ["Replay", "Send", "Replay", "Send"]
    assert not any("miss" in each for each in task.bodies("intent"))


def test_a_list_that_has_filled_a_cache_is_given_once_more_while_later_steps_depend_on_it():
    task = rerun_after(PAY, LIST, SHIP)
    assert [task.make(each) for each in (PAY, LIST, LIST, LIST)] == ["Replay"] * 3 + ["Send"]


def test_a_list_is_not_given_again_after_a_later_step():
    task = rerun_after(LIST, PAY, SHIP)
    assert [task.make(each) for each in (LIST, PAY, LIST)] == ["Replay", "Replay", "Send"]


@pytest.mark.parametrize("facts", [{"policy": on.Policy(sends=False)}, {"is_halting": True}])
def test_a_run_that_sends_nothing_has_not_missed_if_it_lacks_a_list(facts):
    assert rerun_after(PAY, **facts).make(LIST) == "optional"


def test_only_a_later_page_goes_to_the_session_of_a_replayed_list():
    task = rerun_after(LIST._replace(session="old"))
    first = LIST._replace(session="new")
    page = first._replace(key="2", masked_key="2", has_cursor=True)
    steps = (first, page, PAY._replace(session="new"), first, page)
    assert [task.make(each) for each in steps] == ["Replay"] + ["Send"] * 4
    assert [each["session"] for each in task.bodies("intent")[1:]] == ["old", "new", "new", "new"]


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
