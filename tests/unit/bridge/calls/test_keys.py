"""Which requests are the same call, which are effects, and what is stored about them."""

import base64
import json

import jwt
import pytest

from bridge.calls.identity.credentials import identity_of, issued_identities
from bridge.calls.identity.headers import own_key
from bridge.calls.identity.keys import CallContext, CallRules, Effect, describe, differences, outline
from bridge.calls.stored.bodies import Intent
from bridge.jsontext import DEPTH_MAX, parse_stored, write
from bridge.steps.history import History
from bridge.steps.records import Recording

FORM = {"content-type": "application/x-www-form-urlencoded"}
PLAIN = CallRules()


def call(path="/pay", body=b"", method="POST", headers=None, target="shop", rules=PLAIN, **context):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return describe(target, method, path, headers or {}, data, rules=rules, context=CallContext(**context))


def chat(text, **more):
    return call("/chat/completions", {"messages": [{"content": text}], "n": 1}, **more)


def tool(name, number=1, **more):
    return call("/mcp", {"jsonrpc": "2.0", "id": number, "method": "tools/call", "params": {"name": name}}, **more)


def upload(boundary):
    return call(
        body=b"--%b\r\nx" % boundary, headers={"content-type": f"multipart/mixed; boundary={boundary.decode()}"}
    )


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (call(body=b'{"a":1,"b":[2.0]}'), call(body=b'\xef\xbb\xbf{ "b": [2], "a": 1 }\r\n')),
        (call("/a?x=1&y=%20&api_key=1"), call("/a?y=+&x=1&API-KEY=2")),
        (call(body={"api_key": "1"}, headers={"authorization": "1"}), call(body={"api_key": "2"})),
        (call("/m:countTokens?key=1", {}), call("/m:countTokens?key=2", {})),
        (call(body=b"a=1&b=2&b=3", headers=FORM), call(body=b"b=2&b=3&a=1", headers=FORM)),
        (upload(b"one"), upload(b"two")),
        (tool("pay", 1), tool("pay", 2)),
    ],
)
def test_the_same_call_has_the_same_key(one, other):
    assert one.key == other.key


def test_different_calls_have_different_keys():
    calls = [
        call(), call(method="PUT"), call(target="bank"), call("/refund"), call("/pay?key=a"), call("/pay?key=b"),
        call("/pay?a=%fe"), call("/pay?a=%ff"), call(body=b"\xff"), call(body=[1, 2]), call(body=[2, 1]),
        call(headers={"range": "bytes=1-"}), call(body={"password": "a"}), call(body={"password": "b"}),
    ]  # fmt: skip
    assert len({each.key for each in calls}) == len(calls)


def test_a_call_is_an_effect_unless_it_is_safe_or_declared():
    rules = CallRules(idempotent=["bank", "*.example.com"], repeatable=["bank/search", "shop#get_*"])
    effects = {
        Effect.NONE: [chat("x"), call(method="GET")],
        Effect.ONCE: [call(method="DELETE"), tool("pay", rules=rules), call(target="banker", rules=rules)],
        Effect.IDEMPOTENT: [
            call("/searches", target="bank", rules=rules),
            call(target="a.example.com:81", rules=rules),
        ],
        Effect.REPEATABLE: [call("/search/1?q=2", target="bank", rules=rules), tool("get_price", rules=rules)],
    }
    assert all(each.effect is effect for effect, calls in effects.items() for each in calls)


@pytest.mark.parametrize("depth", [DEPTH_MAX - 1, DEPTH_MAX, DEPTH_MAX + 1])
def test_the_outline_of_any_body_fits_in_an_entry(depth):
    deep = call(body=b"[" * depth + b"1" + b"]" * depth)
    assert differences(parse_stored(write({"outline": outline(deep)}))["outline"], deep) == []


def matches(recorded, new):
    return Recording.of(Intent.of(History(1).intent("task", 1, recorded, "", None))).is_for(new)


def token(**claims):
    return {"authorization": "Bearer " + jwt.encode(claims, "k" * 32)}


def signed(key, signature):
    value = f"AWS4-HMAC-SHA256 Credential={key}/2026122{signature}/eu/sqs/aws4_request, Signature={signature}"
    return {"authorization": value, "x-amz-date": str(signature), "x-amz-security-token": str(signature)}


def fresh(**values):
    return {"dhp-fresh": base64.urlsafe_b64encode(json.dumps(values).encode()).decode().rstrip("=")}


@pytest.mark.parametrize(
    "name",
    ["stripe-account", "if-none-match", "accept", "x-effective-date", "x-merge-request-id", "authorization",
     "x-api-key", "cookie", "x-tenant"],
)  # fmt: skip
def test_a_header_counts(name):
    recorded = call(headers={name: "a=1"})
    assert [matches(recorded, call(headers=each)) for each in ({name: "a=1"}, {name: "a=2"}, {})] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize(
    ("one", "renewed", "other"),
    [
        (token(sub="a", exp=1), token(sub="a", exp=2), token(sub="b", exp=1)),
        (token(sub="a", org=1, jti="1"), token(sub="a", org=1, jti="2"), token(sub="a", org=2, jti="1")),
        (token(exp=1), token(exp=1), token(exp=2)),
        (signed("AKIA1", 1), signed("AKIA1", 2), signed("AKIA2", 1)),
        ({"cookie": "s=1; __cf_bm=1"}, {"cookie": "AWSALB=2; s=1"}, {"cookie": "s=2; __cf_bm=1"}),
        ({"authorization": "eyJ.eyJx.x"}, {"authorization": "eyJ.eyJx.x"}, {"authorization": "eyJ.eyJy.x"}),
    ],
)
def test_credentials_are_compared_by_the_caller_that_they_name(one, renewed, other):
    assert [matches(call(headers=one), call(headers=each)) for each in (renewed, other)] == [True, False]


def test_digests_of_credentials_need_the_key_and_survive_its_rotation():
    def with_keys(*keys):
        return call(headers={"authorization": "secret"}, digest_keys=keys)

    assert [matches(with_keys(b"old"), each) for each in (with_keys(b"new", b"old"), with_keys(b"new"))] == [
        True,
        False,
    ]


def test_issued_tokens_name_the_caller_of_their_grant():
    issued = {}
    for grant, answer in (
        ({"grant_type": "password", "username": "ann"}, {"access_token": "a1", "refresh_token": "r"}),
        ({"grant_type": "refresh_token", "refresh_token": "r"}, {"access_token": "a2"}),
        ({"grant_type": "refresh_token", "refresh_token": "r", "scope": "less"}, {"access_token": "a3"}),
        ({"grant_type": "password", "username": "bob"}, {"access_token": "b"}),
        (None, {"access_token": "of a host"}),
    ):
        issued |= issued_identities("url", {}, grant, answer, issued)
    first = identity_of("Bearer a1", issued)
    assert [identity_of(each, issued) == first for each in ("a2", "a3", "b", "of a host")] == [
        True,
        False,
        False,
        False,
    ]


def test_a_fresh_time_may_differ_in_a_read_and_a_fresh_id_only_in_a_prompt_or_a_header():
    def at(now, due="10:00:00", method="GET"):
        body = {"text": f"at {now}, due {due}", "unix": int(now[-2:]) + 10_000, "other": None}
        return call(f"/pay?at={now}", body, headers=fresh(varying=[now, str(body["unix"])]), method=method)

    def with_id(make, value):
        return make(value.replace("-", ""), fresh(ids={"site": value}))

    assert [matches(at("10:01", method=m), at("10:02", method=m)) for m in ("GET", "POST")] == [True, False]
    assert not matches(at("10:01", "10:01:30"), at("10:02", "10:02:30"))
    assert not matches(at("10:01", "110:01"), at("10:02", "110:02"))
    for make, may_differ in (
        (lambda text, headers: chat(text, headers=headers), True),
        (lambda text, headers: call(headers=headers | {"x-reference": text}), True),
        (lambda text, headers: call(body=[text], headers=headers), False),
    ):
        assert matches(with_id(make, "aaa-aaa"), with_id(make, "bbb-bbb")) is may_differ


def test_a_tool_that_its_server_lists_as_read_only_is_no_effect():
    assert [tool(name, read_only={"show"}).effect for name in ("show", "pay")] == [Effect.NONE, Effect.ONCE]


def test_an_agents_own_idempotency_key_is_found_under_any_known_name():
    assert [own_key(each) for each in ({"paypal-request-id": "k"}, {})] == [
        ("paypal-request-id", "k"),
        ("idempotency-key", ""),
    ]


def talk(count, changed=None, path="/chat/completions"):
    return call(path, {"messages": [{"content": "new" if at == changed else f"{at}"} for at in range(count)]})


def test_the_outline_of_a_prompt_does_not_grow_with_its_conversation():
    assert len(write(outline(talk(999)))) == len(write(outline(talk(200))))


@pytest.mark.parametrize(
    ("other", "places"),
    [
        (talk(100), []),
        (talk(100, changed=0), ["[0]"]),
        (talk(100, changed=50), ["[8:92]"]),
        (talk(100, changed=99), ["[99]"]),
        (talk(102), ["[100]", "[101]"]),
        (talk(7), ["[8:92]", "[7]", *(f"[{at}]" for at in range(92, 100))]),
    ],
)
def test_the_outline_of_a_long_prompt_names_the_messages_at_its_ends(other, places):
    assert differences(outline(talk(100)), other) == [f"$.messages{place}" for place in places]


def test_the_outline_of_an_effect_names_every_item():
    assert differences(outline(talk(100, path="/send")), talk(100, 50, "/send")) == ["$.messages[50]"]
