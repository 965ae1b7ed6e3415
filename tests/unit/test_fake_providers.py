"""The fake providers answer a correct tool loop in every API, and refuse what the real ones refuse."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from tests.providers import Call, Provider, Refusal, Reply
from tests.providers.messages import BINDING_BETA

SCHEMA = {"type": "object"}
USER = {"role": "user", "content": "tea"}
CLAUDE = {"system": "Sell.", "tools": [{"name": "pay", "input_schema": SCHEMA}], "messages": [USER]}
FIRST = {
    "chat": (
        "/v1/chat/completions",
        {
            "tools": [{"type": "function", "function": {"name": "pay", "parameters": SCHEMA}}],
            "messages": [{"role": "system", "content": "Sell."}, USER],
        },
    ),
    "responses": (
        "/v1/responses",
        {
            "instructions": "Sell.",
            "tools": [{"type": "function", "name": "pay", "parameters": SCHEMA}],
            "input": [USER],
        },
    ),
    "anthropic": ("/v1/messages", CLAUDE),
    "invoke": ("/model/m/invoke", CLAUDE),
    "gemini": (
        "/v1beta/models/m:generateContent",
        {
            "systemInstruction": {"parts": [{"text": "Sell."}]},
            "tools": [{"functionDeclarations": [{"name": "pay", "parameters": SCHEMA}]}],
            "contents": [{"role": "user", "parts": [{"text": "tea"}]}],
        },
    ),
    "converse": (
        "/model/m/converse",
        {
            "system": [{"text": "Sell."}],
            "toolConfig": {"tools": [{"toolSpec": {"name": "pay", "inputSchema": {"json": SCHEMA}}}]},
            "messages": [{"role": "user", "content": [{"text": "tea"}]}],
        },
    ),
}


def script(transcript):
    return Reply(transcript.results[-1].text) if transcript.results else Reply(calls=[Call("pay", {"amount": 3})])


@pytest.fixture(scope="module")
def provider():
    with Provider(script, reasoning=True) as provider, httpx.Client(base_url=provider.url) as provider.client:
        yield provider


def post(provider, api, body, **options):
    return provider.client.post(FIRST[api][0], json=body, **options)


def second_request(provider, api):
    """Makes the first call, and returns the request that continues it, and that request's list of messages."""
    body = json.loads(json.dumps(FIRST[api][1]))
    answer = post(provider, api, body).json()
    call = provider.log[-1].reply.calls[0].id
    items = body.get("messages") or body.get("input") or body["contents"]
    if api == "chat":
        items += [answer["choices"][0]["message"], {"role": "tool", "tool_call_id": call, "content": "paid"}]
    elif api == "responses":
        items += [*answer["output"], {"type": "function_call_output", "call_id": call, "output": "paid"}]
    elif api == "gemini":
        result = {"functionResponse": {"id": call, "name": "pay", "response": {"output": "paid"}}}
        items += [answer["candidates"][0]["content"], {"role": "user", "parts": [result]}]
    elif api == "converse":
        result = {"toolResult": {"toolUseId": call, "content": [{"text": "paid"}]}}
        items += [answer["output"]["message"], {"role": "user", "content": [result]}]
    else:
        result = {"type": "tool_result", "tool_use_id": call, "content": "paid"}
        items += [{"role": "assistant", "content": answer["content"]}, {"role": "user", "content": [result]}]
    return body, items


@pytest.mark.parametrize("api", FIRST)
def test_a_tool_loop_has_the_same_transcript_in_every_api(provider, api):
    assert post(provider, api, second_request(provider, api)[0]).status_code == 200
    first, second = provider.log[-2:]
    transcript = second.transcript
    assert (second.api, transcript.system, transcript.tools) == (api, "Sell.", {"pay": SCHEMA})
    assert [message.role for message in transcript.messages] == ["user", "assistant", "tool"]
    assert transcript.calls == first.reply.calls == [transcript.results[0].call]
    assert second.reply.text == "paid"


@pytest.mark.parametrize("api", FIRST)
@pytest.mark.parametrize("fault", ["no result", "no call", "two results", "two rounds"])
def test_unpaired_and_doubled_calls_are_refused(provider, api, fault):
    body, items = second_request(provider, api)
    *start, call, result = items
    items[:] = {
        "no result": [*start, call, start[0]],
        "no call": [*start, result],
        "two results": [*items, result],
        "two rounds": [*items, call, result],
    }[fault]
    assert post(provider, api, body).status_code == 400
    assert "malformed" not in provider.log[-1].refusal.message


@pytest.mark.parametrize("api", ["anthropic", "invoke", "converse"])
@pytest.mark.parametrize(("old", "new"), [("Sell.", "Buy."), ('"object"', '"array"'), ('"tea"', '"cake"')])
def test_thinking_is_bound_to_its_prefix(provider, api, old, new):
    body = json.loads(json.dumps(second_request(provider, api)[0]).replace(old, new))
    assert "bound to a different conversation" in post(provider, api, body).text


def test_a_mismatched_block_is_dropped_only_with_the_beta_header(provider):
    body = second_request(provider, "anthropic")[0] | {"system": "Buy."}
    body["thinking"] = {"type": "adaptive", "block_binding": {"prefix_mismatch_behavior": "drop_block"}}
    assert post(provider, "anthropic", body).status_code == 400
    answer = post(provider, "anthropic", body, headers={"anthropic-beta": BINDING_BETA}).json()
    assert len(answer["input_transformations"]) == 1


@pytest.mark.parametrize(("markers", "status"), [(4, 200), (5, 400)])
def test_cache_markers_are_no_part_of_the_prefix_but_are_counted(provider, markers, status):
    body, items = second_request(provider, "anthropic")
    marked = {"type": "text", "text": "tea", "cache_control": {"type": "ephemeral"}}
    items[0]["content"] = [marked]
    items[-1]["content"] += [marked] * (markers - 1)
    assert post(provider, "anthropic", body).status_code == status


@pytest.mark.parametrize(("signature", "cause"), [(None, "missing a thought_signature"), ("AAAA", "Corrupted")])
def test_gemini_needs_the_unchanged_signature(provider, signature, cause):
    body, items = second_request(provider, "gemini")
    items[1]["parts"][0]["thoughtSignature"] = signature
    assert cause in post(provider, "gemini", body).text


def test_a_reasoning_item_needs_its_following_item(provider):
    body, items = second_request(provider, "responses")
    items[2:] = [USER]
    assert "without its required following item" in post(provider, "responses", body).text


def test_a_previous_response_supplies_the_transcript(provider):
    _, items = second_request(provider, "responses")
    body = {"previous_response_id": provider.log[-1].response["id"], "input": items[-1:]}
    assert post(provider, "responses", body).status_code == 200
    assert [message.role for message in provider.log[-1].transcript.messages] == ["user", "assistant", "tool"]
    assert "No tool output found" in post(provider, "responses", body | {"input": "more"}).text
    assert "not found" in post(provider, "responses", body | {"previous_response_id": "resp_1"}).text


def test_a_stream_can_be_held_midway_while_other_calls_go_on():
    held, released = threading.Event(), threading.Event()

    def holding(transcript):
        if transcript.model != "slow":
            raise Refusal("Slow down.", 429)
        return Reply("one two", midway=lambda: (held.set(), released.wait()))

    with Provider(holding) as provider, ThreadPoolExecutor() as pool:
        url, body = provider.url + FIRST["chat"][0], FIRST["chat"][1]
        slow = pool.submit(httpx.post, url, json=body | {"model": "slow", "stream": True})
        assert held.wait(30)
        other, was_done = httpx.post(url, json=body), slow.done()
        released.set()
        assert (other.status_code, was_done) == (429, False)
        assert slow.result().text.endswith("data: [DONE]\n\n")
