"""A difference between two requests, in words."""

import json

import pytest

from bridge.calls.drift import in_words
from bridge.calls.stored.ledger import CallLedger
from bridge.calls.stored.requests import StoredRequest


def request(body, line="POST shop/pay"):
    return StoredRequest(line, {}, json.dumps(body))


def chat(*texts, role="system", **more):
    return request({"messages": [{"role": role, "content": each} for each in texts], **more})


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (chat("Be brief. You have had 7 requests so far today."),
         chat("Be brief. You have had 0 requests so far today."),
         'the system prompt has "You have had 0 requests so far" where it had "You have had 7 requests so far"'),
        (chat("hit", role="tool"), chat("miss", role="tool"),
         """a tool's result has "miss" where it had "hit\""""),
        (chat("a", "b"), chat("a"), "the conversation has 1 messages where it had 2"),
        (chat("a", "b", "c", role="user"), chat("c", role="user"),
         "the prompt lacks the 2 earlier messages that it had: the agent has lost earlier turns"),
        (chat("c", role="user"), chat("b", "c", role="user"),
         "the prompt begins with the earlier message of a conversation that it did not have"),
        (chat("a", "b", role="user"), chat("c", role="user"), "the conversation has 1 messages where it had 2"),
        (chat("a", "b", role="user"), chat("a", role="user"), "the conversation has 1 messages where it had 2"),
        (chat("a at 12:30"), chat("b at 12:31"), 'the system prompt has "b at …" where it had "a at …"'),
        (chat(tools=[1]), chat(tools=[1, "x" * 99]), f'tools[1] has "{"x" * 59}… where it had nothing'),
        (request(1, "GET a"), request(2, "GET b"), 'its address has "GET b" where it had "GET a"'),
        (chat("a"), chat("a"), "it differs at (header x)"),
        (None, chat("a"), "it differs at (header x)"),
    ],
)  # fmt: skip
def test_a_difference_in_a_prompt_is_quoted(old, new, words):
    assert in_words(old, new, "openai_chat", ["(header x)"], ["12:30", "12:31"]) == words


def test_a_member_of_an_effect_is_named():
    assert in_words(request({"a": {"n": 1}}), request({"a": {"n": 2}}), "http", []) == "a.n has 2 where it had 1"
    assert in_words(request(1), request(1), "http", []) == "it is the same request"


def test_a_review_names_the_first_miss_of_its_own_run_and_that_of_the_held_call():
    ledger = CallLedger()
    for number, (run, phase) in enumerate([(2, "intent"), (3, "intent"), (3, "intent"), (3, "held")], 1):
        miss = {"nearest": 1, "paths": [], "words": f"miss {number}"}
        held = {"reason": "diverged"} if phase == "held" else {}
        ledger.apply({"phase": phase, "call": number, "run": run, "label": "POST a", "miss": miss, **held})
    assert ledger.review()["effects"][0]["because"] == ["miss 2", "miss 4"]
