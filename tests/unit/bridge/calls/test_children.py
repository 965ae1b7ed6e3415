"""How messages to other agents are recognised, matched, read and cancelled."""

import base64
import json
import uuid

import pytest

from bridge.a2a.protocol import legacy
from bridge.a2a.protocol.faults import error_object, status_object
from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.keys import CallRules, Effect, describe
from bridge.calls.services.apis import Api
from bridge.calls.services.children import (
    CHILD_HIDDEN,
    ChildMessage,
    OpenChildren,
    Parent,
    Progress,
    asks_for_resend,
    child_alias,
    depth_of,
    hides_child,
    parse_child_alias,
    subscribed_task,
    task_with_message,
)
from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Kind
from bridge.lifecycle.push import Outbox, children_body
from bridge.steps.history import History

A, B, C = (str(uuid.uuid4()) for _ in range(3))
WIRES = {
    "rpc": ("/a2a", "SendStreamingMessage"),
    "old rpc": ("/a2a", "message/stream"),
    "rest": ("/a2a/message:stream", ""),
    "old rest": ("/a2a/v1/message:stream", ""),
}


def send(message_id="m", context="", wire="rpc", fresh=None, **params):
    path, method = WIRES[wire]
    params["message"] = {"messageId": message_id, "contextId": context, "parts": [{"text": "go"}]}
    body = {"jsonrpc": "2.0", "id": message_id, "method": method, "params": params} if method else params
    headers = (
        {"dhp-fresh": base64.urlsafe_b64encode(json.dumps({"varying": fresh}).encode()).decode()} if fresh else {}
    )
    return describe("child", "POST", path, headers, json.dumps(body).encode(), rules=CallRules())


def rerun_after(*calls):
    first, playback = History(1), History(2)
    for position, call in enumerate(calls, 1):
        playback.apply(position, Kind.CALL, first.intent("t", position, call, "", None))
    return playback


def take(playback, call):
    if found := playback.take(call):
        playback.inherit(found, "", "", call.message_ids)
    return found and found.call


@pytest.mark.parametrize("wire", WIRES)
def test_fresh_ids_do_not_make_a_message_another_one(wire):
    playback = rerun_after(first := send("m1", A, wire))
    assert (first.api, first.effect) == (Api.A2A_MESSAGE, Effect.IDEMPOTENT)
    assert take(playback, send("m2", B, wire)) == 1
    assert playback.intent("t", 9, send("m3", B, wire), "", None)["message_ids"] == ["m3", A]
    assert json.dumps(first.child.with_ids(first.body, "x", "y")).count('"x"') == 1


def test_one_conversation_is_never_taken_for_another():
    assert take(rerun_after(send("m1", "ann")), send("m2", "bob")) is None
    assert take(rerun_after(send("m1", A), send("m2", B)), send("m3", B)) == 2
    assert take(rerun_after(send("m1", A)), send("m-22", B, fresh=["m-22"])) is None
    assert take(rerun_after(send("m1", A)), send("m-22", B, fresh=["m-22", B])) == 1
    playback = rerun_after(send("m1", A), send("m2", B), send("m3", A))
    assert [take(playback, send(str(number), C)) for number in range(3)] == [1, 3, None]
    playback = rerun_after(send("m1", A))
    playback.apply(2, Kind.CALL, {"phase": "child", "call": 1, "context": B})
    assert take(playback, send("m2", B)) is None


def test_a_subscription_is_a_read():
    call = describe("child", "POST", "/a2a/tasks/1:subscribe", {}, b"", rules=CallRules())
    assert (call.is_subscription, call.may_be_a2a, call.effect) == (True, True, Effect.NONE)


def test_a_parent_is_named_by_a_header_and_its_child_by_an_alias():
    parent = Parent("a task & more", 7, 2, is_resent=True)
    assert Parent.of({"dhp-parent": parent.header()}) == parent
    assert [Parent.of(each) for each in ({}, {"dhp-parent": "task=a&call=x&depth=1"})] == [None, None]
    found, message_id = parse_child_alias(child_alias(parent, "m"))
    assert (found.began_task({"parent": parent.stored()}), found.began_task({}), message_id) == (True, False, "m")
    assert (depth_of({"parent": parent.stored()}), depth_of({})) == (parent.depth, 0)
    assert [parse_child_alias(each) for each in ("task", "dhp-child-x", "dhp-child-MQ")] == [None] * 3


def test_requests_about_a_child_use_the_binding_and_version_of_its_message():
    def request(wire, operation, task=""):
        method, url, body = send("m", "c", wire, tenant="t").child.request(
            WIRES[wire][0] + "?k=1", operation, task
        )
        return method, url, json.loads(body or "{}").get("method")

    assert request("rpc", "CancelTask", "a") == ("POST", "/a2a?k=1", "CancelTask")
    assert request("old rpc", "GetTask", "a") == ("POST", "/a2a?k=1", "tasks/get")
    assert request("rest", "GetTask", "a/b") == ("GET", "/a2a/tasks/a%2Fb?k=1", None)
    assert request("old rest", "CancelTask", "a") == ("POST", "/a2a/v1/tasks/a:cancel?k=1", None)
    assert request("rest", "ListTasks") == ("GET", "/a2a/tasks?pageSize=100&contextId=c&k=1", None)
    listing = {"tasks": [{"id": "x"}, {"id": "y", "history": [{"messageId": "m"}]}]}
    assert [task_with_message(listing, each) for each in "mn"] == ["y", ""]


def task(state, *texts):
    artifacts = [{"artifactId": "a", "parts": [{"text": each} for each in texts]}]
    return {"id": "t", "contextId": "c", "status": {"state": state}, "artifacts": artifacts}


def test_events_are_made_from_the_changes_of_a_task():
    child, working = send().child, "TASK_STATE_WORKING"
    assert [kind for kind, _ in child.changes(None, task(working, "1"))] == ["task", "artifactUpdate"]
    assert [*child.changes(task(working, "1"), task(working, "1"))] == []
    (_, appended), (_, ended) = child.changes(task(working, "1"), task("TASK_STATE_COMPLETED", "1", "2"))
    assert (appended["artifact"]["parts"], appended["append"], "final" in ended) == ([{"text": "2"}], True, False)
    [(_, replaced)] = child.changes(task(working, "1"), task(working, "2"))
    assert not replaced["append"]


@pytest.mark.parametrize("wire", WIRES)
@pytest.mark.parametrize("result", ["paid", task("completed")])
def test_an_operators_result_is_an_answer_of_the_child(wire, result):
    reader = AnswerReader(Api.A2A_MESSAGE, None, "text/event-stream")
    reader.feed(send(wire=wire).child.operator_answer(1, result)["text"].encode())
    reader.finish()
    assert (reader.complete, reader.child.state) == (True, "completed")


@pytest.mark.parametrize(
    ("events", "is_complete"),
    [
        ([{"task": task("TASK_STATE_INPUT_REQUIRED")}], False),
        ([{"statusUpdate": {"taskId": "t", "status": {"state": "TASK_STATE_INPUT_REQUIRED"}}}], True),
        ([{"jsonrpc": "2.0", "result": task("completed")}], True),
        ([{"task": task("completed")}, {"error": {}}], False),
    ],
)
def test_a_stream_is_complete_when_its_child_ends_or_asks(events, is_complete):
    reader = AnswerReader(Api.A2A_MESSAGE, None, "text/event-stream")
    reader.feed(b"".join(b"data: %b\n\n" % json.dumps(each).encode() for each in events))
    assert (reader.complete, reader.child.task) == (is_complete, "t")
    assert Progress.of({"error": {"message": {}}}) == Progress()
    assert ChildMessage.of("/messages:send", {}, {"message": {"messageId": "m"}}) is None


def test_the_ledger_knows_which_children_are_at_work():
    ledger = CallLedger()
    for number in (1, 2, 3):
        ledger.apply({"phase": "intent", "call": number, "label": "l", "target": "x", "child": {"group": "g"}})
    ledger.apply({"phase": "failed", "call": 3, "status": 429})
    ledger.apply({"phase": "child", "call": 1, "task": "t", "state": "input_required"})
    assert (ledger.waits_for("g"), ledger.waits_for("other")) == (True, False)
    assert (ledger.waits_beyond("g"), ledger.waits_beyond("other")) == (False, True)
    ledger.apply({"phase": "child", "call": 2, "task": "t", "state": "completed"})
    assert not ledger.waits_for("g")
    assert ledger.child_tasks() == [{"step": "call-1", "call": "l", "task": "t", "state": "completed"}]


@pytest.mark.parametrize(("end", "cancels"), [(Kind.CANCELED, True), (Kind.FAILED, True), (Kind.COMPLETED, False)])
def test_cancelling_children_is_due_after_a_bad_end_until_it_is_recorded(end, cancels):
    outbox = Outbox().after_push_entry(1, Kind.PUSHED, children_body(open_=True)).after_entry(2, end)
    assert (outbox.draft(3, {}).kind is Kind.PUSH) is cancels
    assert outbox.draft(3, children_body(open_=False)).kind is Kind.PUSHED


def test_a_message_that_was_turned_away_is_sent_again_with_its_new_ids():
    playback = rerun_after(send("m1", A))
    playback.apply(2, Kind.CALL, {"phase": "failed", "call": 1, "status": 429})
    assert (take(playback, send("m2", B)), playback.aliases) == (1, {})


def test_only_an_error_that_a_sidecar_calls_retryable_asks_for_a_resend():
    for retryable in ("true", "false"):
        error = error_object("Internal", "draining", {"retryable": retryable})
        forms = ({"error": error}, {"error": legacy.error_of(error)}, status_object(error))
        assert [asks_for_resend(each) for each in forms] == [retryable == "true"] * 3
    assert not any(map(asks_for_resend, (None, {"error": {"code": -32603}}, {"result": {"retryable": "true"}})))


def test_a_subscription_names_its_task_in_both_bindings():
    assert subscribed_task("/rpc", {"method": "tasks/resubscribe", "params": {"id": "a"}}) == "a"
    assert subscribed_task("/v1/tasks/a%20b:subscribe", None) == "a b"
    assert subscribed_task("/tasks/a", None) is None


def test_a_hidden_child_is_distinguished_from_other_missing_tasks():
    for code in (CHILD_HIDDEN, "other"):
        error = error_object("TaskNotFound", "not found", {"code": code})
        forms = ({"error": error}, {"error": legacy.error_of(error)}, status_object(error))
        assert [hides_child(each) for each in forms] == [code == CHILD_HIDDEN] * 3


def test_each_open_child_is_canceled_once_also_if_two_agents_use_the_same_id():
    children, ledger = OpenChildren(), CallLedger()
    turns = [("a", "1", "input_required"), ("a", "1", "completed"), ("b", "1", "input_required")]
    for call, (target, task, state) in enumerate([*turns, ("b", "1", "working"), ("b", "", "")], 1):
        child = {"address": f"at {call}", "group": ""}
        bodies = [{"phase": "intent", "call": call, "target": target, "label": target, "child": child}]
        bodies += [{"phase": "child", "call": call, "task": task, "state": state}] if task else []
        for body in (*bodies, {"phase": "delivered", "call": call}):
            children.apply(body)
            ledger.apply(body)
    assert children.to_cancel() == [("at 4", "1"), ("at 5", "")]
    assert [each["state"] for each in ledger.child_tasks()] == ["completed", "working", ""]
    assert (ledger.has_child_at_work, CallLedger().has_child_at_work) == (True, False)
