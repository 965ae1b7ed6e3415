"""A message is sent again only if the journal shows that this repeats nothing, and that it is no answer."""

import pytest

from bridge.a2a.protocol.dialect import AUTH_REQUIRED, INPUT_REQUIRED
from bridge.a2a.turns import repeats
from bridge.a2a.turns.repeats import (
    APPENDED,
    UNRECORDED,
    TaskRecord,
    question_doubt,
    question_uses,
    replay_obstacle,
)
from bridge.a2a.turns.resume import as_opening
from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from tests.unit.bridge.a2a.support.reconcile_events import status

FRESH = Kind.BOUND, {"fresh": True}
HOOKED = Kind.BOUND, {"task": "t", "hooked": True, "process": "p"}
UNHOOKED = Kind.BOUND, {"task": "t"}
ASKS, ANSWER = (Kind.SUSPENDED, {"state": INPUT_REQUIRED}), (Kind.INPUT, {"message": {}})
WORKS, DONE = (Kind.EVENT, {"event": status("WORKING")}), (Kind.COMPLETED, {})
CANCEL = Kind.CANCEL, {}


def call(phase, **members):
    return Kind.CALL, {"phase": phase, "call": 0, **members}


REDIS, PROGRAM = (call("unrecorded", address=each) for each in ("cache:6379", "the program 'x'"))
WROTE, OLD_WRITE = call("outside", use=["wrote", "/a/b"], may_store=True), call("local", change="wrote /a")
LOGGED = call("outside", use=[APPENDED, "/a/log"])


def record(*entries, at=10, later=10, **dispatched):
    first = {"intent": {"inputs": {"message": {"referenceTaskIds": ["R"]}}}, **dispatched}
    made = TaskRecord(f"T{at}", "ctx")
    for (kind, body), moment in zip([(Kind.DISPATCHED, first), *entries], [at, *[later] * 99], strict=False):
        made.apply(chain(genesis("T"), Fence(1, "s"), moment, [Draft(kind, write(body))])[0])
    return made


def doubt(task, previous=None, *, is_same_process=False):
    entry = question_doubt(task, question_uses(task, previous, ()), is_same_process=is_same_process)
    return entry and entry["label"]


@pytest.mark.parametrize(
    ("entries", "why"),
    [
        ([HOOKED, DONE], ""),
        ([HOOKED, OLD_WRITE, DONE], ""),  # inside a recorded function
        ([HOOKED, ASKS, CANCEL, (Kind.CANCELED, {"reason": "asked for"})], ""),
        ([HOOKED, (Kind.FAILED, {})], ""),
        ([HOOKED, REDIS], UNRECORDED),
        ([HOOKED, call("outside", use=["started", "claude"], rule="replayed-agent")], ""),
        ([HOOKED, call("outside", use=["started", "claude"], rule="coding-agent")], UNRECORDED),
        ([HOOKED, call("failed", reason="not recorded")], "has not seen"),
        ([HOOKED, call("failed", reason="not recorded"), call("failed", reason="recorded later")], ""),
        ([HOOKED, LOGGED], UNRECORDED),
        ([HOOKED, call("resume", run=2)], "has resumed"),
        ([UNHOOKED, OLD_WRITE], UNRECORDED),
        ([UNHOOKED, DONE], "not watched"),
        ([HOOKED, FRESH, UNHOOKED], "not watched"),
        ([HOOKED, ASKS, ANSWER, WORKS, CANCEL], "was stopped"),
        ([HOOKED, (Kind.FAILED, {"reason": "given up"})], "was stopped"),
        ([HOOKED, call("format", format=99)], "newer release"),
    ],
)
def test_obstacles_to_a_replay(entries, why):
    found = replay_obstacle([record(HOOKED, DONE), record(FRESH, *entries)], (), 0, needs_hook=True)
    assert why in found if why else not found


def test_a_declared_driver_is_still_an_obstacle():
    driver = (Kind.CALL, {"phase": "outside", "call": 0, "use": ["used", "the driver lmdb"]})
    assert "twice" in replay_obstacle([record(HOOKED, driver)], ["the driver lmdb"], 0, needs_hook=True)


def test_a_late_effect_may_be_that_of_any_task_before_it():
    assert [bool(replay_obstacle([record(HOOKED)], (), at, needs_hook=True)) for at in (9, 10)] == [False, True]


def test_a_context_is_shared_if_an_effect_or_a_database_may_have_its_id():
    def effect(text):
        return call("intent", label="POST", effect="once", target="shop", request=text)

    shared = [effect("/sessions/ctx"), effect("a\nctx"), call("reads")]
    assert [record(each).may_share_context for each in shared] == [True] * 3
    assert not record(effect("ctxs"), (Kind.CLAIMED, {})).may_share_context
    assert not record(*shared, call("memory")).may_share_context


@pytest.mark.parametrize(
    ("entries", "why"),
    [
        ([REDIS, ASKS, ANSWER], "it used cache:6379"),
        ([ASKS, WROTE, ANSWER, WORKS], "it wrote /a/b"),
        ([call("outside", use=[APPENDED, "/a/ctx.jsonl"]), ASKS, ANSWER], "it appended to /a/ctx.jsonl"),
        ([ASKS, ANSWER, WORKS, REDIS, ASKS, ANSWER], "it used cache:6379"),
        ([ASKS, ANSWER, REDIS], None),
        ([LOGGED, PROGRAM, ASKS, ANSWER], None),
        ([REDIS, (Kind.SUSPENDED, {"state": AUTH_REQUIRED}), ANSWER], None),
        ([REDIS, call("mark"), ASKS, ANSWER], None),
        ([REDIS, call("memory"), ASKS, ANSWER], None),
    ],
)
def test_a_question_may_outlive_the_agent_in_what_it_has_used_before_the_answer(entries, why):
    assert doubt(record(HOOKED, *entries)) == why


def test_a_first_message_may_be_the_answer_to_an_earlier_tasks_question():
    asker, answering = record(HOOKED, REDIS, ASKS), record(HOOKED, REDIS)
    assert doubt(answering, asker) == "it used cache:6379"
    assert not doubt(record(HOOKED), asker)
    assert not doubt(answering, record(HOOKED, ASKS))
    assert not doubt(answering, record(HOOKED, REDIS, ASKS, ANSWER, WORKS, DONE))


def test_a_process_that_has_lived_on_may_hold_an_unanswered_question():
    assert "same process" in doubt(record(HOOKED, ASKS, ANSWER), is_same_process=True)
    assert not doubt(record(HOOKED, ASKS, ANSWER, WORKS), is_same_process=True)


@pytest.mark.parametrize(
    ("verb", "declared", "stops"), [("wrote", [], True), ("wrote", ["/a"], False), ("created", [], False)]
)
def test_a_secret_is_not_restored_before_a_later_unrecorded_use(verb, declared, stops):
    tasks, later = [repeats.TaskRecord("t", has_secrets=True)], CallLedger(outside={(verb, "/a"): True})
    assert bool(repeats.secret_obstacle(tasks, [None, later], declared)) is stops


ROW = call("reads", transaction={}, rows=[["key", "ctx"]])


@pytest.mark.parametrize(
    ("entries", "dispatched", "opened"),
    [
        ([ROW], {}, "ctx"),
        ([call("reads", transaction={}, ids={"site": "ctx"})], {}, "ctx"),
        ([call("reads", rows=[["key", "ctx"]]), call("reads", transaction={}, rows=[])], {}, ""),
        ([call("reads", server_ids={"a2a:1": "ctx"}), ROW], {}, ""),
        ([call("reads", varying=["ctx"]), ROW], {}, ""),
        ([ROW], {"fork": {}}, ""),
        ([ROW], {"intent": {"kind": "a2a.message", "inputs": {"message": {"contextId": "ctx"}}}}, ""),
    ],
)
def test_a_first_message_is_sent_without_its_context_only_if_a_replay_makes_that_id(entries, dispatched, opened):
    task = record(*entries, **dispatched)
    sent = as_opening({"message": {"contextId": "ctx"}}, task.opened_context)
    assert (task.opened_context, "contextId" in sent["message"]) == (opened, not opened)


def test_an_obstacle_names_a_task_by_its_public_id():
    task = repeats.TaskRecord("journal", bound={"public": "named", "forgotten": {}})
    assert repeats.memory_obstacle([task]).startswith("task named ")


@pytest.mark.parametrize(
    ("text", "is_named"),
    [("ctx", True), ("a_ctx_b", True), ("line\nctx", True), ("actx ctx", True), ("actx", False), ("ctx1", False)],
)
def test_a_call_names_the_context_only_as_a_whole_word(text, is_named):
    assert record(call("content", text=text)).names_context == is_named
