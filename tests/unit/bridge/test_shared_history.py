"""Which prompts show a shared history, and which tasks rebuild it."""

import pytest

from bridge.a2a.turns import shared_history as shared
from bridge.a2a.turns.shared_history import Sample, Served
from bridge.calls.stored.ledger import CallLedger

OLD, NEW = "Pay the invoice.", "Order some tea."


def message(text):
    return {"parts": [{"data": {"n": 1}}, {"text": text}]}


@pytest.mark.parametrize(
    ("old", "old_prompt", "new", "new_prompt", "is_shared"),
    [
        (OLD, [OLD], NEW, [OLD, "Paid.", NEW], True),
        (OLD, [OLD], NEW, [f"user: {OLD} agent: Paid. user: {NEW}"], True),
        (OLD, [OLD], OLD, [OLD, "Paid.", OLD], True),
        (OLD, [OLD], NEW, [NEW], False),
        (OLD, [OLD, OLD], OLD, [OLD, OLD], False),
        (OLD, [f"Example: {OLD}", OLD], NEW, [f"Example: {OLD}", NEW], False),
        (OLD, [OLD, OLD], OLD * 2, [OLD * 2, OLD * 2], False),
        ("12", ["12"], NEW, ["It is 12:00.", NEW], False),
    ],
)
def test_only_a_remembered_message_is_evidence(old, old_prompt, new, new_prompt, is_shared):
    sample = Sample.of(message(old), {"messages": old_prompt})
    assert sample.is_remembered(message(new), {"messages": new_prompt}) == is_shared


def test_a_run_needs_the_tasks_up_to_its_conversations_last():
    served = Served.parse(Served([*"abcd"]).written())
    assert served.split("c", "a") == (["a", "b"], [])
    assert served.split("new", "b") == (["a", "b"], ["c", "d"])


def test_a_history_is_rebuilt_only_whole_and_in_order():
    served = Served()
    for task in "aaba":
        served.add(task)
    assert not served.obstacle(["a", "b"], ["a"])
    assert "alternate" in served.obstacle(served.tasks, ())
    assert "other tasks" in served.obstacle(["a"], ["x"])
    for number in range(shared.TASKS_MAX):
        served.add(str(number))
    assert (len(served.tasks), "more than" in served.obstacle(["0"], ())) == (shared.TASKS_MAX, True)


def test_the_search_is_short_but_reaches_the_tasks_own_process():
    names = [shared.name_of(f"p{at}", at) for at in range(100)]
    assert shared.to_search(names, "p98") == [names[99], names[98]]
    assert shared.to_search(names, "p3") == [*shared.to_search(names, ""), names[3]]


def test_the_review_gives_the_obstacle():
    (ledger := CallLedger()).apply(shared.doubt_entry("it rains"))
    assert "restarted, and the history that the agent shares" in ledger.review()["detail"]
