"""Which prompts of a later process match the recording of an earlier one."""

import json
from base64 import urlsafe_b64encode
from datetime import datetime

import pytest

from bridge.calls.identity.fresh import FRESH_HEADER
from bridge.calls.identity.keys import CallRules, describe
from bridge.steps.history import History
from bridge.steps.kinds import model
from tests.unit.bridge.forks.test_copies import Task

OLD, NEW, NEWEST = map(
    datetime.fromisoformat, ("2026-12-31T23:59:58", "2027-01-01T09:05:00", "2027-05-10T13:00:07")
)


def ask(start, *texts, path="/v1/chat/completions", **fresh):
    """Returns the call of a process that has started at a time. The texts are formats for that time."""
    header = urlsafe_b64encode(json.dumps({"start_readings": [start.isoformat()], **fresh}).encode()).decode()
    body = {"model": "m", "n": 1, "messages": [{"content": each.format(start)} for each in texts]}
    return describe("llm", "POST", path, {FRESH_HEADER: header}, json.dumps(body).encode(), rules=CallRules())


def recorded(*runs):
    """Returns the history after runs that have each made a list of calls."""
    task = Task()
    for run, calls in enumerate(runs, 1):
        history = History(run)
        for each in calls:
            task.made(each, run=run, **model.start_members(history, each))
    history = History(len(runs) + 1)
    for position, (kind, body) in enumerate(task.drafts, 1):
        history.apply(position, kind, json.loads(body))
    return history


def matches(history, call):
    return history.find(model.describe(call)) is not None


@pytest.mark.parametrize(
    "text",
    [
        "{0:%F}", "{0:%FT%T}.123Z", "{0:%Y%m%d}", "{0:%d.%m.%y}", "{0.month}/{0.day}/{0.year}", "{0:%A}", "{0:%Y}",
        "{0:%A, %B} {0.day}, {0:%Y} at {0:%I:%M %p}", "{0.day} of {0:%b}", "{0.year}年{0.month}月{0.day}日",
        "{0:%F}, as I said: {0:%F}",
    ],
)  # fmt: skip
def test_only_the_start_may_differ(text):
    history = recorded([ask(OLD, f"It is {text}. Buy 2.")])
    assert matches(history, ask(NEW, f"It is {text}. Buy 2."))
    for other in (f"It is {text}. Buy 3.", f"It was {text}. Buy 2.", "It is 2001-02-03. Buy 2."):
        assert not matches(history, ask(NEW, other))


def test_a_rendering_that_the_hook_saw_may_be_in_any_language():
    history = recorded([ask(OLD, "Heute ist 31. Dezember.", start_texts=["31. Dezember"])])
    assert matches(history, ask(NEW, "Heute ist 1. Januar.", start_texts=["1. Januar"]))
    assert not matches(history, ask(NEW, "Heute ist 1. Januar."))


@pytest.mark.parametrize("data", ["2026-12-31", "2027-01-01", "Friday, January 1", "31 December 2026, 2027"])
def test_data_that_happens_to_show_either_start_stays_as_it_is(data):
    history = recorded([ask(OLD, "It is {0:%F}.", f"Book {data}.")])
    assert matches(history, ask(NEW, "It is {0:%F}.", f"Book {data}."))


@pytest.mark.parametrize(
    ("old", "new"), [("2001-02-03", "2027-01-01"), ("2026-12-31", "2001-02-03"), (12.31, 1.1)]
)
def test_data_that_has_changed_counts(old, new):
    history = recorded([ask(OLD, "It is {0:%F}.", f"Book {old}.")])
    assert not matches(history, ask(NEW, "It is {0:%F}.", f"Book {new}."))


def test_an_id_before_the_start_may_differ_too():
    old, new = "0a6b3c1e-5d4f-4a7b-9c8d-1e2f3a4b5c6d", "f1e2d3c4-b5a6-4978-8a9b-0c1d2e3f4a5b"
    history = recorded([ask(OLD, f"Task {old} of {{0:%F}}", varying=[old])])
    assert matches(history, ask(NEW, f"Task {new} of {{0:%F}}", varying=[new]))


def test_the_calls_of_each_earlier_process_match():
    prompts = [("It is {0:%F}.", *["Now {0:%R}."] * count) for count in range(4)]
    history = recorded([ask(OLD, *each) for each in prompts[:2]], [ask(NEW, *each) for each in prompts[2:]])
    assert all(matches(history, ask(NEWEST, *each)) for each in prompts)


def test_an_encoded_file_is_not_searched():
    assert not model.start_members(History(1), ask(OLD, "ab/2026/" * 1000))


def test_a_place_is_journalled_once_and_an_effect_has_none():
    history, call = History(1), ask(OLD, "It is {0:%F}.")
    assert [*model.start_members(history, call)["started"].values()] == ["2026-12-31"]
    assert not model.start_members(history, call)
    history = recorded([call, ask(OLD, "It is {0:%F}.", path="/pay")])
    assert not matches(history, ask(NEW, "It is {0:%F}.", path="/pay"))
