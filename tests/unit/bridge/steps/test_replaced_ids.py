"""A re-run whose task has another id than its replayed effects."""

import json
from base64 import urlsafe_b64encode
from uuid import uuid4

import pytest

from bridge.calls.identity.keys import CallRules, describe
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.machine import REPLACED_ID
from tests.unit.bridge.steps.transcripts import TURNED_AWAY, Task

OLD, NEW = str(uuid4()), str(uuid4())


def step(cart, name="add", method="POST", body=b"{}", **rules):
    fresh = {"varying": [cart], "server_ids": {"a2a:task": cart}}
    headers = {"dhp-fresh": urlsafe_b64encode(json.dumps(fresh).encode()).decode()}
    call = describe("shop", method, f"/{cart}/{name}", headers, body, rules=CallRules(**rules))
    return rules_of(call).describe(call)


@pytest.fixture
def task():
    task = Task()
    task.make(step(OLD))
    task.rerun()
    return task


@pytest.mark.parametrize("reloads", [False, True])
@pytest.mark.parametrize("live", [step(NEW, "buy"), step(NEW.upper().replace("-", ""), "items", "GET")])
def test_a_live_step_with_the_new_id_waits_for_an_operator(task, live, reloads):
    assert task.make(step(NEW)) == "Replay"
    assert task.make(step(NEW, "chat/completions", body=b'{"messages": []}')) == "Send"
    if reloads:
        task.reload()
    assert task.make(live) == "Hold"
    assert task.review()["effects"][0]["because"] == [REPLACED_ID]
    task.resolve("not_done")
    assert (task.make(step(NEW)), task.make(live)) == ("Replay", "Send")


def test_a_run_that_has_the_old_id_goes_on(task):
    assert task.history.server_ids == {"a2a:task": OLD}
    assert (task.make(step(OLD)), task.make(step(OLD, "buy"))) == ("Replay", "Send")


def test_an_effect_that_did_not_happen_leaves_no_id_behind():
    task = Task()
    task.make(step(OLD), TURNED_AWAY)
    task.rerun()
    assert (task.make(step(NEW)), task.make(step(NEW, "buy"))) == ("Send", "Send")


def test_an_idempotent_effect_is_finished_but_its_first_try_may_have_left_the_old_id():
    task = Task()
    task.send(step(OLD, idempotent=["shop"]))
    task.rerun()
    assert task.make(step(NEW, idempotent=["shop"])) == "Send"
    task.reload()
    assert task.make(step(NEW, "buy")) == "Hold"
