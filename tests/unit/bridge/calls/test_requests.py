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
from bridge.calls.stored.requests import RequestWriter, StoredRequest, StoredRequests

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
