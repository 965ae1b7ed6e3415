"""What of an answer is encrypted, and how it is given to a new request."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.stored.ledger import content_of
from bridge.calls.stored.storage import echoed_content, echoed_headers, stored_answer

JSON = ("content-type", "application/json")
CHAT = "/chat/completions", {"messages": []}


def call(path="/pay", body=None, sent=None, method="POST"):
    return describe("shop", method, path, sent or {}, json.dumps(body).encode(), rules=CallRules())


def store(content, headers=(JSON,), path="/pay", body=None, sent=None, method="POST"):
    return stored_answer(call(path, body, sent, method), path, sent or {}, headers, content, content)


@pytest.mark.parametrize(
    ("content", "request_parts"),
    [
        (b"Ask me anything", {"sent": {"authorization": "Bearer anything"}, "path": CHAT[0], "body": CHAT[1]}),
        (b"long-cookie-value", {"sent": {"cookie": "a=long-cookie-value; b=1"}}),
        (b"a+b-456789", {"path": "/?token=a%2Bb-456789"}),
        (b"a\\/b-456789", {"body": {"password": "a/b-456789"}}),
        (b"T0XXXXXXXXXXXXXXXXXXXXXX", {"path": "/hooks/T0XXXXXXXXXXXXXXXXXXXXXX"}),
        (b'{"client_secret": "a"}', {}),
        (b'{"text": "{\\"accessToken\\":\\"a\\"}"}', {}),
        (b"<SecretAccessKey>a<", {}),
        (b'{"SecretString": "a"}', {}),
        (b'{"value": "a"}', {"path": "/secrets/db"}),
        (b"https://files.example/a?X-Amz-Signature=1", {}),
    ],
)
def test_a_body_with_a_secret_is_encrypted_whole(content, request_parts):
    public, private = store(content, **request_parts)
    assert ("text" in public, content_of(private)) == (False, content)


def test_headers_with_secrets_are_encrypted_apart_from_the_body():
    headers = [JSON, ("set-cookie", "s=1; Path=/"), ("location", "/?t=sk-0123456789"), ("content-length", "2")]
    public, private = store(b"{}", headers, sent={"authorization": "sk-0123456789"})
    assert (public["headers"], public["text"]) == ([[*JSON]], "{}")
    assert private == {"headers": [[*each] for each in headers[:3]]}
    assert store(b"", headers[3:], method="HEAD")[0]["headers"] == [["content-length", "2"]]


@pytest.mark.parametrize("content_type", ["application/json", "application/x-protobuf"])
def test_echoed_ids_become_those_of_the_new_request_unless_the_body_is_binary(content_type):
    def request(name):
        return {"body": {"jsonrpc": "2.0", "id": name, "method": "m"}, "sent": {"x-request-id": f"request-{name}"}}

    content = b'{"id":"old","result":"request-old"}'
    answer, _ = store(content, [("content-type", content_type), ("request-id", "request-old")], **request("old"))
    new = request("new")
    assert echoed_headers(answer, new["sent"])[1] == ("request-id", "request-new")
    replayed = json.loads(echoed_content(call(**new), answer, new["sent"], content))
    assert replayed == {"id": "new", "result": "request-new" if "json" in content_type else "request-old"}
    assert echoed_content(call(), store(content)[0], {}, content) == content
