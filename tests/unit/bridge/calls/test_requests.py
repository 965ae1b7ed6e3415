"""Stored requests: what is left of credentials, how many bytes a conversation takes, and diffs."""

import json
import random
import re
from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.calls.identity.credentials import without_secrets
from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.stored.deltas import DeltaWriter, text_at
from bridge.calls.stored.requests import RequestWriter, StoredRequest, StoredRequests, diff, diff_values

JSON = {"content-type": "application/json"}


def stored(body=None, path="/pay", headers=JSON, writer=None, data=None):
    data = json.dumps(body).encode() if data is None else data
    call = describe("shop", "POST", path, headers, data, rules=CallRules())
    return (writer or RequestWriter()).redacted(call, path, headers, data)


def prose(seed, size=2000):
    words = random.Random(seed).choices(["order", "läuft", "the", "refund.", "😀", 'a "b"\n', str(seed)], k=size)
    return " ".join(words)[:size]


@pytest.mark.parametrize(
    "value",
    [
        {"password": 'a s3cr3t" s3cr3t\\'},
        {"deep": [{"client_secret": "s3cr3t", "apiKey": "s3cr3t", "X-Api-Key": "s3cr3t"}]},
        {"pin": "s3cr3t", "cvc": 5353, "token": ["s3cr3t"]},
        json.dumps({"access_token": 'a" s3cr3t', "pin": 5353}),
        json.dumps(json.dumps({"privateKey": "s3cr3t"})),
        repr({"password": "s3cr3t"}),
        'password = "s3cr3t"',
        "OPENAI_API_KEY=s3cr3t\nPassword: s3cr3t",
        "curl -H 'Authorization: Basic s3cr3t'",
        "use Bearer s3cr3t-s3cr3t-s3cr3t",
        "Authorization: Bearer s3cr3t-s3cr3t-s3cr3t",
        "<Token>s3cr3t</Token>",
        "https://files.test/a?key=s3cr3t&X-Amz-Signature=s3cr3t",
        "postgres://ann:s3cr3t@db/shop",
        "-----BEGIN PRIVATE KEY-----\ns3cr3t\ns3cr3t\n-----END PRIVATE KEY-----",
        "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.s3cr3t",
    ],
)
def test_a_secret_in_the_body_is_redacted_and_the_body_stays_json(value):
    request = stored({"value": value, "sum": 5})
    assert "s3cr3t" not in request.text
    assert "5353" not in request.text
    assert request.body["sum"] == 5


@pytest.mark.parametrize(
    "value",
    [
        "enter the token:",
        "the password",
        'my "secret"',
        {"max_tokens": 5000, "page_token": "abcdefgh", "shipping": "by sea", "spin": "upwards", "key": "name"},
        {"password": {"type": "string"}},
    ],
)
def test_other_text_is_kept(value):
    body = {"value": value, "next": "more"}
    assert stored(body).body == body


def test_the_credentials_of_a_call_are_left_out_of_it_and_of_later_prompts():
    writer, headers = RequestWriter(), JSON | {"x-auth": "first-s3cr3t", "cookie": "a=s3cr3t", "x-shop": "7"}
    path = "/hooks/T0123s3cr3t456789/orders/17?token=s3cr3t&api_key=s3cr3t&q=socks"
    request = stored({"note": "first-s3cr3t"}, path, headers, writer)
    assert request == (
        "POST shop/hooks/[redacted]/orders/17?token=[redacted]&api_key=[redacted]&q=socks",
        JSON | {"x-shop": "7"},
        '{"note":"[redacted]"}',
        "",
    )
    prompt = stored(
        {"contents": ["I used first-s3cr3t"]}, "/models/gemini-2.5-flash:generateContent", JSON, writer
    )
    assert prompt.line == "POST shop/models/gemini-2.5-flash:generateContent"
    assert prompt.body == {"contents": ["I used [redacted]"]}


def test_forms_are_stored_as_fields_and_files_and_secrets_for_a_vault_are_not():
    form = {"content-type": "application/x-www-form-urlencoded"}
    assert stored(headers=form, data=b"password=a+b&sum=5").body == {"password": "[redacted]", "sum": "5"}
    parts = b'--b\r\nContent-Disposition: form-data; name="password"\r\n\r\nx\r\n--b--'
    multipart = {"content-type": "multipart/form-data; boundary=b"}
    assert stored(headers=multipart, data=parts).body == {"password": "[redacted]"}
    assert stored(headers={}, data=b"plain").body == "plain"
    assert stored(headers={}, data=b"\xff\xfe").omitted == "it is 2 bytes that are not text"
    assert stored({"data": "x"}, "/v1/secret/db")[2:] == ("", "it goes to a store of secrets")


def conversation(count, first=0, seed=0, system=""):
    return {"system": system, "messages": [{"content": prose(seed + at)} for at in range(first, count)], "n": 1}


@pytest.mark.parametrize(
    "prompt",
    [
        conversation,
        lambda at: conversation(at, system=f"It is {at} o'clock."),
        lambda at: conversation(at, first=max(0, at - 20)),
        lambda at: conversation(at // 3, seed=1000 * (at % 3), system=prose(-1, 20_000)),
        lambda at: {"prompt": "".join(map(prose, range(at)))},
        lambda at: {"prompt": "x" * 2000 * at},
        lambda at: {"messages": [{"content": "x" * 2000}] * at},
    ],
    ids=["appended", "clock", "window", "interleaved", "one text", "one letter", "equal messages"],
)
def test_the_bytes_of_a_conversation_grow_with_what_is_new(prompt):
    writer, deltas, texts = DeltaWriter(), {}, {}
    for at in range(1, 61):
        texts[at] = json.dumps(prompt(at), ensure_ascii=False)
        deltas[at] = writer.encode(at, texts[at], 10**6)
    assert all(text_at(at, deltas) == texts[at] for at in texts)
    assert len(json.dumps(deltas, ensure_ascii=False)) < 2.5 * 60 * 2000


def test_old_texts_are_forgotten():
    writer = DeltaWriter()
    for at in range(1, 300):
        writer.encode(at, f"{at}." * 300, 10**6)
    assert writer.encode(300, "298." * 300, 10**6) == [[298, 0, 1200]]
    assert [writer.encode(at, "short", 9) for at in (302, 303)] == [["short"]] * 2
    assert writer.encode(301, "1." * 300, 10**6) == ["1." * 300]


def test_a_later_run_refers_to_the_prompts_of_the_earlier_one():
    first, second = (StoredRequest("POST llm", {}, json.dumps(conversation(count))) for count in (20, 21))
    requests, writer = StoredRequests(), RequestWriter()
    requests.apply(3, {"api": "anthropic", "request": RequestWriter().member(3, first, 10**6)})
    requests.apply(4, {"phase": "answer"})
    writer.resume(requests)
    requests.apply(9, {"request": (member := writer.member(9, second, 10**6))})
    assert len(json.dumps(member)) < len(second.text) / 5
    assert [requests.get(at) for at in (3, 4, 9)] == [first, None, second]


def test_a_request_that_is_too_large_or_damaged_says_so():
    writer, requests, request = RequestWriter(), StoredRequests(), StoredRequest("POST llm", {}, prose(1))
    requests.apply(1, {"request": writer.member(1, request, 100)})
    requests.apply(2, {"request": writer.member(2, request._replace(omitted="a reason"), 100)})
    whole = writer.member(3, request, 10**6)
    requests.apply(4, {"request": writer.member(4, request, 0)})
    requests.apply(5, {"request": whole | {"body": ["other"]}})
    requests.apply(6, {"request": whole | {"body": [[6, 0, 5]]}})
    assert [requests.get(at).omitted for at in (1, 2)] == ["it is too large for the journal", "a reason"]
    assert all("missing or damaged" in requests.get(at).omitted for at in (4, 5, 6))


def test_a_diff_names_each_place_and_shows_only_what_is_near_it():
    lines = [f"line {at}" for at in range(30)]
    changed = ["line 2!" if at == 2 else "line 20!" if at == 20 else each for at, each in enumerate(lines)]
    old = {"text": "\n".join(lines), "list": [1, 2, 3], "a b": 1, "gone": {"x": "1"}}
    new = {"text": "\n".join(changed), "list": [1, 9, 2, 3], "a b": True}
    assert diff(
        *(StoredRequest("POST a", {"x": x}, json.dumps(body)) for x, body in (("1", old), ("2", new)))
    ) == [
        *("@ (header x)", "- 1", "+ 2"),
        *("@ $.text", "  line 0", "  line 1", "- line 2", "+ line 2!", "  line 3", "  line 4", "  …"),
        *("  line 18", "  line 19", "- line 20", "+ line 20!", "  line 21", "  line 22"),
        *("@ $.list[1]", "+ 9", "@ $['a b']", "- 1", "+ true", "@ $.gone", "- {", '-   "x": "1"', "- }"),
    ]
    assert diff(StoredRequest("a", {}, "1"), StoredRequest("a", {}, omitted="large")) == []


def test_a_diff_of_long_texts_stays_short_and_quick():
    old, new = (f"{'a' * 5000}{each}{'b' * 5000}" for each in "12")
    assert [*diff_values([old], [new])][1:] == [f"{s} …{'a' * 80}{c}{'b' * 80}…" for s, c in ("-1", "+2")]
    assert len([*diff_values("a\n" * 3000, "b\n" * 3001)]) == 6004


FRAGMENTS = st.sampled_from(
    [
        '},{"',
        '},{"',
        'token":"',
        "token=",
        "abc",
        '"',
        "\\",
        "page",
        'pin": 1234',
        "bearer ",
        "x" * 16,
        "api",
        "key=",
    ]
)


@given(st.lists(st.lists(FRAGMENTS, max_size=20).map("".join), min_size=1, max_size=4))
def test_what_was_searched_before_does_not_change_a_redaction(parts):
    clean = set()
    for text in map(str.encode, (*accumulate(parts), *parts)):
        assert without_secrets(text, (), clean) == without_secrets(text, ())


def test_a_growing_conversation_is_redacted_in_every_request_and_remembered_within_bounds():
    clean, messages = {*range(10_000)}, [{"content": "hello"}]
    for turn in range(4):
        messages += [{"content": f"turn {turn}"}, {"content": f"password=hunter{turn}{turn}"}]
        text = json.dumps(messages, separators=(",", ":")).encode()
        assert without_secrets(text, (), clean) == re.sub(rb"hunter\d+", b"[redacted]", text)
    assert len(clean) == 4
