"""How messages to other agents are recognised, matched, read and cancelled."""

import base64
import json
import uuid

import pytest

from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.keys import CallRules, Effect, describe
from bridge.calls.services.apis import Api
from bridge.calls.services.children import (
    ChildMessage,
    OpenChildren,
    Progress,
)
from bridge.calls.stored.ledger import CallLedger
from bridge.entries import PushBody
from bridge.journal import Kind
from bridge.lifecycle.push import Outbox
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


def task(state, *texts):
    artifacts = [{"artifactId": "a", "parts": [{"text": each} for each in texts]}]
    return {"id": "t", "contextId": "c", "status": {"state": state}, "artifacts": artifacts}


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


@pytest.mark.parametrize(("end", "cancels"), [(Kind.CANCELED, True), (Kind.FAILED, True), (Kind.COMPLETED, False)])
def test_cancelling_children_is_due_after_a_bad_end_until_it_is_recorded(end, cancels):
    outbox = Outbox().after_push_entry(1, Kind.PUSHED, PushBody(children=True)).after_entry(2, end)
    assert (outbox.draft(3, {}).kind is Kind.PUSH) is cancels
    assert outbox.draft(3, PushBody(children=False)).kind is Kind.PUSHED


def test_a_message_that_was_turned_away_is_sent_again_with_its_new_ids():
    playback = rerun_after(send("m1", A))
    playback.apply(2, Kind.CALL, {"phase": "failed", "call": 1, "status": 429})
    assert (take(playback, send("m2", B)), playback.aliases) == (1, {})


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
