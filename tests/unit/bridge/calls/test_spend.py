"""Meters, list prices, a task's spend, and the list of its calls."""

import json

import pytest

from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.keys import CallContext, CallRules, describe
from bridge.calls.spend import (
    Cost,
    Spend,
    cost_of,
    is_paid_for,
    leads_to_model,
    meter_of,
    unmetered,
)
from bridge.journal import NO_FENCE, Entry, Kind
from sidecar.base.telemetry.prices import list_price

JUNE_2025 = 1_750_000_000_000
METER = {"model": "m", "host": "", "cached": [0, 0]}


def a_cent_a_token(call, _):
    return (call.input + call.output + 30 * call.is_pending) / 100 if call.model == "m" else None


def journal(*bodies):
    entries = [
        Entry(seq, NO_FENCE, Kind.CALL, seq * 10, "", "", "", json.dumps(body).encode())
        for seq, body in enumerate(bodies, 1)
    ]
    return [*entries, Entry(len(entries) + 1, NO_FENCE, Kind.EVENT, 0, "", "", "", b"{}")]


def spend_of(*bodies):
    (spend := Spend(a_cent_a_token)).apply_entries(journal(*({"phase": "answer", "call": 1} | b for b in bodies)))
    return spend


def call_to(url, body):
    method, text = ("GET", b"") if body is None else ("POST", json.dumps(body).encode())
    return describe("t", method, "/", {}, text, rules=CallRules(), context=CallContext(url))


def outcome(url, body, answer):
    """Returns the members that the journal has about the cost of a call."""
    call = call_to(url, body)
    reader = AnswerReader.of_whole(call.api, body, "application/json", json.dumps(answer).encode())
    return {"usage": reader.usage, **meter_of(call, reader.meter)}


OPENAI, ANTHROPIC = "https://api.openai.com/v1", "https://api.anthropic.com/v1/messages"
CHAT = {"messages": []}
REASONED = {
    "prompt_tokens": 1000,
    "completion_tokens": 100,
    "completion_tokens_details": {"reasoning_tokens": 10_000},
}
CACHED_1H = {
    "input_tokens": 0, "output_tokens": 0, "cache_creation_input_tokens": 100_000, "inference_geo": "nowhere",
    "cache_creation": {"ephemeral_5m_input_tokens": 0, "ephemeral_1h_input_tokens": 100_000},
}  # fmt: skip


@pytest.mark.parametrize(
    ("url", "model", "usage", "usd"),
    [
        ("https://api.x.ai/v1/chat/completions", "grok-4", REASONED, 0.1545),
        ("https://gateway.test/v1/chat/completions", "grok-4", REASONED | {"total_tokens": 11_100}, 0.1545),
        (ANTHROPIC, "claude-sonnet-4-5", CACHED_1H, 0.6),
        ("https://gateway.test/v1/messages", "claude-sonnet-4-5", CACHED_1H, 0.6),
        ("https://generativelanguage.googleapis.com/v1beta/openai/chat/completions", "gemini-2.5-pro",
         {"prompt_tokens": 1000, "completion_tokens": 100, "total_tokens": 11_100}, 0.10225),
        ("https://api.together.xyz/v1/chat/completions", "mistralai/Mixtral-8x7B-Instruct-v0.1",
         {"prompt_tokens": 1000, "completion_tokens": 0, "queued": 3}, 0.0009),
    ],
)  # fmt: skip
def test_a_price_covers_all_that_the_provider_reports(url, model, usage, usd):
    body = outcome(url, CHAT | {"model": model}, {"usage": usage})
    assert cost_of(body, JUNE_2025, list_price) == (pytest.approx(usd), 0)


def test_work_that_is_billed_later_or_goes_round_the_recording_has_an_unknown_cost():
    assert is_paid_for(call_to(f"{OPENAI}/batches", {"input_file_id": "f"}))
    paths = ("/v1/realtime", "/v1/responses", "/ws/a.BidiGenerateContent", "/realtime/v1/websocket", "/chat")
    assert [leads_to_model("h.test", each) for each in paths] == [True, True, True, False, False]
    assert [leads_to_model(each) for each in ("API.openai.com", "firestore.googleapis.com")] == [True, False]
    assert "'h.test' reported no usage" in spend_of({"phase": "unrecorded", **unmetered("h.test")}).refusal(9)


def test_after_an_answer_that_ended_early_only_its_repeat_is_allowed_and_prices_it():
    sent = {"phase": "intent", "model": "m", "key": "k"}
    cut, whole = {"phase": "failed", "meter": METER | {"cut": "call"}}, {"usage": [7, 3], "meter": METER}
    assert [bool(spend_of(sent, cut).refusal(9, key)) for key in ("k", "other")] == [False, True]
    assert [bool(spend_of(*[sent, cut] * tries).refusal(9, "k")) for tries in (2, 3)] == [False, True]
    repeated = spend_of(sent, cut | {"usage": [7, 0]}, sent, whole)
    assert (repeated.spent, repeated.refusal(0.28), bool(repeated.refusal(0.27))) == (Cost(0.17, 1), "", True)


def test_calls_that_end_early_together_may_each_be_repeated_and_hold_up_no_other_meanwhile():
    sent = [{"phase": "intent", "model": "m", "key": key, "call": call} for call, key in ((1, "a"), (2, "b"))]
    cut = [{"phase": "failed", "meter": METER | {"cut": "call"}, "call": call} for call in (1, 2)]
    assert [bool(spend_of(*sent, *cut).refusal(9, key)) for key in "abc"] == [False, False, True]
    assert spend_of(*sent, *cut, *sent).refusal(9, "c", streaming=[1, 2]) == ""


def test_a_kill_between_an_answer_and_its_usage_stops_nothing():
    early = {"meter": METER | {"open": True}}
    assert spend_of(early, early | {"phase": "replayed"}).refusal(9) == ""


def test_a_try_that_is_lost_with_its_run_stops_nothing_but_counts():
    sent = {"phase": "intent", "model": "m", "key": "k"}
    lost = [sent, sent, {"phase": "failed", "meter": METER | {"cut": "run"}}]
    assert spend_of(*lost).refusal(0.01, "other") == ""
    assert "has spent $0.3000" in spend_of(*lost, sent, {"usage": [7, 3], "meter": METER}).refusal(0.3)


def test_an_unknown_cost_is_never_shown_as_zero():
    costs = [Cost(), Cost(0, 1), Cost(1e-6), Cost(0.25, 2), Cost(1234.5)]
    assert [*map(str, costs)] == ["$0.00", "unknown", "<$0.0001", "$0.2500 + unknown", "$1,234.50"]


def test_a_stream_that_is_stored_again_counts_once_and_a_retry_counts_twice():
    early = {"meter": METER | {"open": True}}
    assert (spend_of(early).spent, spend_of(early).refusal(1, streaming=[1])) == (Cost(0, 1), "")
    assert "ended before it had reported its usage" in spend_of(early).refusal(1)
    assert spend_of(early, {"usage": [7, 3], "again": [0, 0], "meter": METER}).spent == Cost(0.1)
    assert spend_of(early | {"usage": [7, 3]}, {"usage": [7, 3], "meter": METER}).spent == Cost(0.2)
    replay = spend_of({"phase": "replayed", "usage": [7, 3], "meter": METER}, {})
    assert (replay.spent, replay.saved, replay.position) == (Cost(), Cost(0.1), 3)


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ({"usage": [90, 10], "meter": METER}, "has spent $1.00"),
        ({"usage": [1, 1], "meter": METER | {"model": "x"}}, "'x' has no known price"),
        ({"usage": [1, 1]}, "no known price"),
        ({"meter": METER}, "reported no usage"),
    ],
)
def test_a_cap_refuses_a_task_that_has_reached_it_or_may_have(body, reason):
    assert reason in spend_of(body).refusal(1)
