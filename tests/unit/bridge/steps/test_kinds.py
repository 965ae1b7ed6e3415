"""Each kind of step describes its own calls."""

import json

import pytest

from bridge.calls.identity.keys import CallContext, CallRules, Effect, describe
from bridge.calls.stored.requests import RequestWriter
from bridge.calls.stored.storage import stored_local_answer
from bridge.steps.kinds import function, http, mail
from bridge.steps.model import Outcome


def call(body, path="/", target="host:81", method="POST", **rules):
    headers = {"content-type": "application/json"}
    return describe(target, method, path, headers, json.dumps(body).encode(), rules=CallRules(**rules))


def function_call(arguments, *, repeatable=False):
    return function.identify("pay", arguments, "", CallContext(), repeatable=repeatable)


def test_a_function_keeps_the_keys_with_which_releases_have_stored_it():
    made = function_call(b'{"a": 1}')
    assert (made.key, made.header_keys[0]) == ("eace5ddd371619f08be539183c3de3c6", "39bfedfd56def721")


def test_a_functions_stored_request_lacks_the_agents_own_objects():
    data = b'{"arg_to": "ann", "state": {"dsn": "hunter2"}}'
    assert RequestWriter().redacted(function_call(data), "/", {}, data).body == {"arg_to": "ann"}


@pytest.mark.parametrize(
    ("rules", "effect"),
    [
        ({"effects": ["host/sms"]}, Effect.ONCE),
        ({"effects": ["host"], "idempotent": ["host:81"]}, Effect.IDEMPOTENT),
        ({"effects": ["host/other"]}, Effect.NONE),
    ],
)
def test_a_get_can_be_declared_an_effect(rules, effect):
    assert call(None, "/sms?to=1", method="GET", **rules).effect is effect


@pytest.mark.parametrize(
    ("name", "rules", "effect"),
    [
        ("mail", {}, Effect.ONCE),
        ("mail", {"idempotent": ["smtp.test"]}, Effect.ONCE),
        ("mail", {"repeatable": ["smtp.test"]}, Effect.REPEATABLE),
        ("login", {}, Effect.NONE),
    ],
)
def test_a_mail_is_an_effect_unless_its_server_is_declared_repeatable(name, rules, effect):
    sent = {"name": name, "body": "{}", "fresh": ""}
    made = mail.identify("smtp.test:25", sent, CallRules(**rules), CallContext())
    assert (made.label, made.effect) == (f"SMTP smtp.test:25#{name}", effect)


@pytest.mark.parametrize(
    ("given", "was_handed_over", "outcome"),
    [
        ({"returned": {}}, True, Outcome.ANSWERED),
        ({"raised": {}}, False, Outcome.FAILED),
        ({}, False, Outcome.FAILED),
        ({"raised": {}, "refused": True}, True, Outcome.FAILED),
        ({"raised": {}}, True, Outcome.UNKNOWN),
        ({}, True, Outcome.UNKNOWN),
    ],
)
def test_a_mail_is_in_doubt_only_after_it_was_handed_over(given, was_handed_over, outcome):
    assert http.outcome(mail.status_of(given, was_handed_over=was_handed_over)) is outcome


@pytest.mark.parametrize(
    ("arguments", "content", "has_secret", "is_encrypted"),
    [
        (b"{}", b'"paid"', False, False),
        (b"{}", b'"paid"', True, True),
        (b'{"api_key": "0123456789abcdef"}', b'"0123456789abcdef"', False, True),
    ],
)
def test_a_local_answer_is_encrypted_if_it_may_hold_a_secret(arguments, content, has_secret, is_encrypted):
    call = function.identify("pay", arguments, "", CallContext(), repeatable=False)
    public, private = stored_local_answer(call, content, "text/plain", has_secret=has_secret)
    assert (private if is_encrypted else public).pop("text") == content.decode()
    assert (public, private) == ({"headers": [["content-type", "text/plain"]]}, {})
