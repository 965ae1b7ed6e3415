"""Meters, list prices, a task's spend, and the list of its calls."""

import json
from datetime import UTC, datetime

import pytest
from genai_prices import Usage, calc_price, extract_usage

from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.keys import CallContext, CallRules, describe
from bridge.calls.log import CallLog
from bridge.calls.spend import (
    Cost,
    Metered,
    Spend,
    cost_of,
    is_paid_for,
    job_of,
    leads_to_model,
    meter_of,
    unmetered,
    usage_reader,
)
from bridge.calls.stored.requests import RequestWriter, StoredRequest
from bridge.journal import NO_FENCE, Entry, Kind
from sidecar.telemetry.prices import list_price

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


@pytest.mark.parametrize(
    ("url", "body", "answer", "model", "cached"),
    [
        ("https://x.openai.azure.com/openai/deployments/mine/chat/completions", {"messages": []},
         {"model": "gpt-4o", "usage": {"prompt_tokens_details": {"cached_tokens": 4}}}, "gpt-4o", [4, 0]),
        ("https://api.anthropic.com/v1/messages", {"model": "claude", "messages": []},
         {"usage": {"cache_read_input_tokens": 4, "cache_creation_input_tokens": 5}}, "claude", [4, 5]),
        ("https://g.test/v1/models/gemini-2.5-pro:generateContent", {"contents": []},
         {"usageMetadata": {"cachedContentTokenCount": 4}}, "gemini-2.5-pro", [4, 0]),
        ("https://bedrock-runtime.us-east-1.amazonaws.com/model/us.claude-v1%3A0/converse", {"messages": []},
         {"model": "claude"}, "us.claude-v1:0", [0, 0]),
        ("https://g.test/chat/completions", {"messages": []}, {}, "", [0, 0]),
        ("https://g.test/v1/models/m:countTokens", {}, {}, None, None),
        ("https://shop.test/pay", {"model": "T"}, {}, None, None),
    ],
)  # fmt: skip
def test_a_paid_call_has_a_meter(url, body, answer, model, cached):
    meter = outcome(url, body, answer)["meter"] if is_paid_for(call_to(url, body)) else {}
    assert (meter.get("model"), meter.get("cached")) == (model, cached)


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


@pytest.mark.parametrize(
    ("url", "flavour", "answer"),
    [
        (ANTHROPIC, "default", {"model": "claude-sonnet-4-5", "usage": {
            "input_tokens": 9, "output_tokens": 5, "server_tool_use": {"web_search_requests": 7}}}),
        (f"{OPENAI}/chat/completions", "chat", {"model": "gpt-4o-audio-preview", "usage": {
            "prompt_tokens": 900, "completion_tokens": 50, "prompt_tokens_details": {"audio_tokens": 800}}}),
        (f"{OPENAI}/responses", "responses", {"model": "gpt-5", "service_tier": "priority", "usage": {
            "input_tokens": 900, "output_tokens": 50, "output_tokens_details": {"reasoning_tokens": 40}}}),
        ("https://generativelanguage.googleapis.com/v1/models/m:generateContent", "default", {
            "modelVersion": "gemini-2.5-flash", "usageMetadata": {
                "promptTokenCount": 900, "candidatesTokenCount": 5, "thoughtsTokenCount": 70,
                "promptTokensDetails": [{"modality": "AUDIO", "tokenCount": 800}]}}),
        ("https://api.perplexity.ai/chat/completions", "default", {"model": "sonar-deep-research", "usage": {
            "prompt_tokens": 9, "completion_tokens": 50, "reasoning_tokens": 9000, "citation_tokens": 300}}),
    ],
)  # fmt: skip
def test_a_price_is_that_of_the_librarys_extractor(url, flavour, answer):
    now, terms = datetime.now(UTC), {name: answer[name] for name in answer.keys() & {"service_tier"}}
    usage = extract_usage(answer, provider_api_url=url, api_flavor=flavour)
    price = usage.calc_price(genai_request_timestamp=now, price_context=terms).total_price
    body = outcome(url, CHAT | {"model": "m", "contents": []}, answer)
    assert cost_of(body, int(now.timestamp() * 1000), list_price) == (pytest.approx(float(price)), 0)


def test_a_meter_is_small_and_holds_no_text():
    usage = REASONED | {"note": "private", "é": 1, "steps": [{"text": "private" * 9} | REASONED] * 99}
    meter = outcome(f"{OPENAI}/chat/completions", CHAT, {"usage": usage, "service_tier": "default"})["meter"]
    assert meter == {"model": "", "host": "api.openai.com", "details": REASONED, "cached": [0, 0]}


def test_a_background_answer_costs_what_its_poll_reports_once():
    begun = outcome(f"{OPENAI}/responses", {"model": "m", "background": True}, {"id": "r/1", "usage": None})
    poll = call_to(f"{OPENAI}/responses/r%2F1", None)
    reader = AnswerReader(poll.api, None, "application/json", usage_reader(poll, is_of_job=True, has_cap=False))
    reader.feed(b'{"id":"r/1","model":"m","usage":{"input_tokens":7,"output_tokens":3}}')
    reader.finish()
    fetched = {"usage": reader.usage, **meter_of(poll, reader.meter)}
    assert (job_of(poll), spend_of(begun).spent, spend_of(begun).refusal(1)) == ("r/1", Cost(0, 1), "")
    assert "have not been fetched" in spend_of(begun).refusal(0.3)
    assert (spend_of(begun, fetched, fetched).spent, spend_of(fetched).spent) == (Cost(0.1), Cost())


@pytest.mark.parametrize(
    ("model", "usd"), [("gpt-4o", 1.6), ("text-embedding-ada-002-v9", None), ("gpt-3.5-0301", None)]
)
def test_a_pending_answer_is_priced_at_its_models_limit(model, usd):
    assert list_price(Metered(model, "api.openai.com", 0, 0, 0, 0, is_pending=True), JUNE_2025) == usd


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


@pytest.mark.parametrize(
    ("call", "usd"),
    [
        (Metered("gpt-4o-2024-08-06", "api.openai.com", 1000, 100, 400, 0), 0.003),
        (Metered("claude-sonnet-4-20250514", "gateway.test", 1000, 100, 0, 1000), 0.00525),
        (Metered("gemini-2.5-pro", "generativelanguage.googleapis.com", 1_000_000, 0, 0, 0), 2.5),  # a higher tier
        (Metered("homemade", "api.openai.com", 1000, 100, 0, 0), None),
        (Metered("whisper-1", "api.openai.com", 1000, 100, 0, 0), None),
        (Metered("gpt-4o", "api.openai.com", 10, 10, 4000, 0), None),
        (Metered("", "", 10, 10, 0, 0), None),
    ],
)
def test_a_list_price_is_known_or_none(call, usd):
    assert list_price(call, JUNE_2025) == usd


@pytest.mark.parametrize("model", ["gpt-4o", "claude-sonnet-4-5", "gemini-2.5-pro", "deepseek-chat", "sonar"])
@pytest.mark.parametrize("tokens", [900, 200_000, 200_001, 900_000])
def test_the_cached_rates_give_the_librarys_price(model, tokens):
    host = "api.perplexity.ai" if model == "sonar" else ""
    usage = Usage(input_tokens=tokens, output_tokens=77, cache_read_tokens=500, cache_write_tokens=30)
    moment = datetime.fromtimestamp(JUNE_2025 / 1000, UTC)
    price = calc_price(
        usage, model, provider_api_url=f"https://{host}" if host else None, genai_request_timestamp=moment
    )
    assert list_price(Metered(model, host, tokens, 77, 500, 30), JUNE_2025) == float(price.total_price)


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


def test_each_try_and_each_replay_is_a_row():
    def intent(call, text=None, **more):
        request = {"request": RequestWriter().member(call, StoredRequest("POST t", {}, text), 99)} if text else {}
        return {"phase": "intent", "call": call, "run": 1, "label": "POST t", "target": "t"} | request | more

    miss = {"nearest": 1, "paths": ["$.a"]}
    log = CallLog(
        journal(
            intent(1), {"phase": "failed", "call": 1, "status": 429}, intent(1, '{"a":1}', api="anthropic"),
            {"phase": "answer", "call": 1, "status": 200, "usage": [7, 3], "meter": METER, "text": "hi"},
            {"phase": "replayed", "call": 1, "run": 2, "label": "POST t", "usage": [7, 3], "meter": METER},
            intent(6, '{"a":2}', miss=miss), intent(7, miss=miss, phase="held", reason="diverged"),
            {"phase": "replayed", "call": 7, "run": 3, "label": "POST t"}, {"phase": "delivered", "call": 7},
            {"phase": "answer", "call": 99}, intent(11, request={}),
        ),
        a_cent_a_token,
    )  # fmt: skip
    shown = [
        [row.as_json()[name] for name in ("step", "source", "status", "duration_ms", "usd")] for row in log.rows
    ]
    assert shown[:6] == [
        ["call-1", "live", 429, 10, None], ["call-1", "live", 200, 10, 0.1],
        ["call-1", "replayed", 200, None, 0.1],
        ["call-6", "missed", None, None, None], ["call-7", "held", None, None, None],
        ["call-7", "replayed", None, None, None],
    ]  # fmt: skip
    assert [row.has_failed for row in log.rows[:4]] == [True, False, False, False]
    assert [row.was_sent for row in log.rows[:5]] == [True, True, False, True, False]
    assert [log.find("call-1"), log.find("1", 5), log.find("call-2")] == [log.rows[1], log.rows[2], None]
    assert [log.answer(row).get("text") for row in log.rows[:3]] == [None, "hi", "hi"]
    assert [log.difference(row) for row in log.rows[2:5]] == [[], ["@ $.a", "- 1", "+ 2"], ["@ $.a"]]
    assert (log.rows[5].problem, log.request(log.rows[6])) == ("answered by an operator", None)
