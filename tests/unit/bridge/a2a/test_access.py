"""The agent decides about access when it can, and the journal when it cannot."""

from __future__ import annotations

from dataclasses import replace
from uuid import uuid4

import pytest

from bridge.a2a.auth import access
from bridge.a2a.auth.access import OPEN, AgentTask, Answer, CallerRelation, TaskAccess, Verdict
from bridge.a2a.auth.credentials import Credentials
from bridge.a2a.task.fold import TaskFold
from bridge.a2a.task.journal_fold import advance
from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle.answered import GRANT
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State

NONE = Credentials()


def holding(*exact, subjects=None):
    return Credentials(frozenset(exact), frozenset(subjects or exact))


def folded(*entries, owner="alice"):
    def credentials_in(body):
        return {"": NONE, "?": None}.get(name := body.get("headers", "?"), holding(name))

    first = {"key": {"tenant": "t", "principal": "p"}, "intent": {"inputs": {"message": {"messageId": "m"}}}}
    fold = TaskAccess()
    for kind, body in ((Kind.DISPATCHED, first | ({} if owner is None else {"headers": owner})), *entries):
        fold = access.advance(fold, kind, body, credentials_in)
    return fold


def grant(name, at=0):
    return Kind.ANSWERED, {"messageId": GRANT, "headers": name, "at": at}


def test_the_run_belongs_to_the_sidecar_that_bound_it():
    bound = (Kind.BOUND, {"endpoint": "e", "task": "r", "context": "c"})
    fold = folded((Kind.CLAIMED, {"owner": "a"}), bound, (Kind.CLAIMED, {"owner": "b"}))
    assert (fold.host, fold.endpoint, fold.agent_task, fold.tenant) == ("a", "e", "r", "t")
    assert not replace(fold, state=State.RUNNING).between_runs
    assert replace(fold, state=State.RUNNING, agent_task="").between_runs
    assert replace(fold, state=State.ORPHANED).between_runs


@pytest.mark.parametrize(
    ("fold", "given", "standing"),
    [
        (folded(), holding("alice", "more"), CallerRelation.OWNER),
        (folded(), holding("bob"), CallerRelation.UNRELATED),
        (folded(), NONE, CallerRelation.UNRELATED),
        (folded(), holding("new", subjects=["alice"]), CallerRelation.SAME_SUBJECT),
        (folded(), holding("forged", "bob", subjects=["alice", "bob"]), CallerRelation.UNRELATED),
        (folded(grant("new")), holding("new"), CallerRelation.GRANTED),
        (folded(grant(""), grant("?"), (Kind.ANSWERED, {"messageId": "m"})), NONE, CallerRelation.UNRELATED),
        (folded((Kind.ANSWERED, OPEN)), holding("bob"), CallerRelation.UNRESTRICTED),
        (TaskAccess(owner=holding("alice").salted("s")), holding("alice"), CallerRelation.OWNER),
        (TaskAccess(owner=holding("alice").salted("s")), holding("alice").salted("s"), CallerRelation.UNRELATED),
        (folded(owner=""), NONE, CallerRelation.OWNER),
        (folded(owner=""), holding("bob"), CallerRelation.UNRESTRICTED),
        (folded(owner=None), holding("bob"), CallerRelation.UNRESTRICTED),
        (folded(owner="?"), NONE, CallerRelation.UNRELATED),
    ],
)
def test_standing(fold, given, standing):
    assert access.caller_relation(fold, given) is standing


def test_many_grants_are_bounded_and_slow_down():
    fold = folded(*(grant(str(n), at=5) for n in range(access.GRANTS_MAX + 1)))
    assert access.caller_relation(fold, holding("0")) is CallerRelation.UNRELATED
    assert [fold.takes_grant(at) for at in (6, 5 + access.GRANT_EVERY_MS)] == [False, True]
    assert folded(*[grant("new")] * 20).takes_grant(0)


@pytest.mark.parametrize(
    ("standing", "if_missing", "if_silent"),
    [
        (CallerRelation.OWNER, Verdict.ALLOW, Verdict.ALLOW),
        (CallerRelation.GRANTED, Verdict.ALLOW, Verdict.ALLOW),
        (CallerRelation.UNRESTRICTED, Verdict.ALLOW, Verdict.ALLOW),
        (CallerRelation.SAME_SUBJECT, Verdict.IF_VERIFIED, Verdict.UNKNOWN),
        (CallerRelation.UNRELATED, Verdict.HIDE, Verdict.UNKNOWN),
    ],
)
def test_verdicts(standing, if_missing, if_silent):
    verdicts = [access.decide(folded(), standing, answer) for answer in Answer]
    assert verdicts == [Verdict.ALLOW, if_missing, Verdict.REFUSE, if_silent]


def test_an_agent_may_hide_an_anonymous_task_from_a_known_caller():
    assert access.decide(folded(owner=""), CallerRelation.UNRESTRICTED, Answer.MISSING) is Verdict.IF_FORGOTTEN


def test_an_older_task_stays_with_its_maker_when_the_sidecar_authenticates():
    new = holding("new", subjects=["alice"])
    assert access.is_creator(folded(), holding("alice"), NONE)
    assert access.is_creator(folded(), new, new)
    assert not access.is_creator(folded(), new, NONE)
    assert [access.is_creator(folded(owner=each), new, NONE) for each in ("", None, "?")] == [True, True, False]


@pytest.mark.parametrize(
    ("status", "code", "text", "answer"),
    [
        (401, None, "", Answer.REFUSED),
        (403, -32001, "Task not found", Answer.REFUSED),
        (200, -32001, "Unauthorized", Answer.REFUSED),
        (200, 401, "no", Answer.REFUSED),
        (200, -32001, "Task not found or access denied", Answer.MISSING),
        (200, -32601, "Method not allowed", Answer.MISSING),
        (200, -32603, "oops", Answer.MISSING),
        (404, None, "", Answer.MISSING),
        (429, -32001, "token limit", Answer.SILENT),
        (500, None, "", Answer.SILENT),
        (0, None, "", Answer.SILENT),
    ],
)
def test_failures(status, code, text, answer):
    assert access.answer_of_failure(status, code and {"code": code, "message": text}) is answer


def test_a_reused_task_id_does_not_name_the_run():
    fold = folded((Kind.BOUND, {"task": "1", "context": "c"}))
    history = [{"role": "ROLE_USER", "messageId": "m"}, {"role": "ROLE_AGENT"}, 5]
    found = access.tasks_in({"id": "1", "contextId": "c", "history": history})["1"]
    others = (None, AgentTask("d", ("m",)), AgentTask("c", ("n",)))
    assert (fold.is_run(found), fold.is_run(AgentTask("", ())), any(map(fold.is_run, others))) == (
        True,
        True,
        False,
    )
    assert replace(fold, agent_task=str(uuid4())).is_run(AgentTask("c", ("n",)))
    assert access.tasks_in({"tasks": None}) == {}


@pytest.mark.parametrize(
    ("message_id", "same_content", "identified", "durable", "repeats"),
    [
        ("m-57", True, False, True, True),
        ("m-57", False, False, True, False),
        ("m-57", False, True, True, True),
        ("m-57", True, True, False, False),
        (str(uuid4()), True, False, False, True),
        (str(uuid4()), False, True, False, False),
    ],
    ids=range(6),
)
def test_repeats(message_id, same_content, identified, durable, repeats):
    assert (
        access.may_repeat(message_id, same_content=same_content, identified=identified, durable=durable) is repeats
    )


def test_a_handoff_distinguishes_a_refused_input_from_its_retry():
    bodies = [
        (Kind.DISPATCHED, {"handoff": "h", "task": "t"}),
        (Kind.INPUT, {"id": "m"}),
        (Kind.ANSWERED, {"messageId": "m", "error": {}}),
        (Kind.INPUT, {"id": "m"}),
        (Kind.ANSWERED, OPEN),
    ]
    handoff = Handoff.fold("t", chain(genesis("t"), Fence(1, "s"), 1, [Draft(k, write(b)) for k, b in bodies]))
    assert ([*map(handoff.was_refused, handoff.inputs)], handoff.grants) == ([True, False], [OPEN])


def test_a_withdrawn_message_leaves_the_task_as_it_was():
    asks = {"state": "TASK_STATE_INPUT_REQUIRED", "message": {"messageId": "q"}}
    fold = TaskFold.from_task({"id": "t", "status": asks, "history": [{"messageId": "first"}]})
    before = fold.task()
    for id_ in ("new", "first"):
        advance(fold, Kind.INPUT, {"message": {"messageId": id_}})
        advance(fold, Kind.ANSWERED, {"messageId": id_, "error": {"code": 1}, "withdrawn": True})
        assert fold.task() == before
    fold.add_message({"messageId": "late"})
    fold.apply({"statusUpdate": {"status": {"state": "TASK_STATE_WORKING"}}})
    fold.withdraw_message("late")
    assert (fold.state, [each["messageId"] for each in fold.task()["history"]]) == (
        "TASK_STATE_WORKING",
        ["first", "q"],
    )
