"""Which of a conversation's MCP sessions a new client continues."""

import pytest

from bridge.journal import Kind
from bridge.steps import inputs as on
from bridge.steps.model import Outcome
from bridge.steps.sessions import UNKNOWN, Sessions, TaskUses, Use
from tests.unit.bridge.steps.transcripts import CUT, TURNED_AWAY, Task, effect, read


def add(session, item="tea", **more):
    return effect(f"shop/{item}", session=session, server="a")._replace(**more)


def look(session, **more):
    return read("shop", session=session, server="a", **more)


def sessions_after(*tasks, is_orphaned=True, **options):
    sessions = Sessions(**options)
    for task in tasks:
        found = TaskUses()
        for position, (kind, body, _) in enumerate(task.entries, 1):
            found.apply(position, body if kind is Kind.CALL else {})
        sessions.closed |= found.closed
        for use in found.uses:
            sessions.add(use._replace(is_orphaned=is_orphaned))
    return sessions


def task_with(*steps, after=(), **made):
    task = Task()
    task.history.conversation = sessions_after(*after)
    for step in steps:
        task.make(step, **made)
    return task


def lose(task, step):
    request = task.send(step)
    task.feed(on.Finished(request, Outcome.FAILED, {"status": 404}))
    task.feed(on.SessionLost(request))
    return task.carry_on(request)


def test_a_session_passes_from_client_to_client():
    first = task_with(add("one"))
    second = task_with(look("two", is_optional=True), look("two"), after=[first])
    assert [each["session"] for each in second.bodies("intent")] == ["one", "one"]
    assert sessions_after(first, second, is_orphaned=False).find(add("two"), ()) == "one"
    assert sessions_after(first, second).find(add("three"), ()) == "one"


@pytest.mark.parametrize(
    ("earlier", "options", "step", "found"),
    [
        (task_with(add("one")), {}, add("one"), ""),
        (task_with(add("one")), {"is_orphaned": False}, add("new"), ""),
        (task_with(look("one")), {}, add("new"), ""),
        (task_with(add("one"), outcome=TURNED_AWAY), {}, add("new"), ""),
        (task_with(add("one"), outcome=CUT), {}, add("new"), "one"),
        (task_with(add("one")), {}, add("new", server="b"), ""),
        (task_with(add("one", server="")), {}, add("new"), "one"),
        (task_with(add("one")), {}, add("new", caller_keys=["bob"]), UNKNOWN),
        (task_with(add("one"), add("two", "rum", caller_keys=["bob"])), {}, add("new"), "one"),
        (task_with(add("one"), add("two", "rum")), {}, add("new"), UNKNOWN),
        (task_with(add("one")), {"may_continue": False}, add("new"), UNKNOWN),
    ],
)
def test_a_new_client_continues_only_the_one_session_that_a_dead_client_has_left(earlier, options, step, found):
    assert sessions_after(earlier, **options).find(step, ()) == found


def test_a_session_that_may_have_been_one_tasks_own_is_not_continued_unasked():
    task = task_with()
    task.history.own_clients.add(("shop", "one"))
    task.make(add("one"))
    assert sessions_after(task).find(add("new"), ()) == UNKNOWN


def test_a_session_that_is_closed_or_taken_over_is_not_continued():
    task = task_with(add("one"))
    assert sessions_after(task).find(add("new"), ["one"]) == ""
    rehearsed = sessions_after(task)
    rehearsed.add(Use("shop", "two", "one"))
    assert [rehearsed.find(add(each), ()) for each in ("two", "new")] == ["one", ""]
    task.append({"phase": "closed", "call": 0, "target": "shop", "session": "one"})
    assert sessions_after(task).find(add("new"), ()) == ""


@pytest.mark.parametrize("is_certain", [True, False])
def test_after_one_answer_the_conversation_goes_on_in_the_new_session(is_certain):
    first = task_with(add("one"), *[add("other", "rum")] * (not is_certain))
    task, milk = task_with(after=[first]), add("two", "milk")
    assert (lose(task, milk) if is_certain else task.make(milk)) == "Hold"
    assert task.review()["reason"] == "session_lost"
    task.resolve("not_done")
    task.history.conversation = sessions_after(first)
    assert task.make(milk) == "Send"
    assert sessions_after(first, task).find(add("three"), ()) == "two"

    task.rerun()
    assert [task.make(each) for each in (add("three", "milk"), add("three", "pay"))] == ["Replay", "Send"]
    assert [each["session"] for each in task.bodies("intent")[-2:]] == ["two", "two"]
