"""Each kind of step describes its own calls."""

import json

import pytest

from bridge.calls.identity.keys import CallContext, CallRules, Effect, describe
from bridge.calls.stored.requests import RequestWriter
from bridge.calls.stored.storage import asks_for_secret, stored_local_answer
from bridge.steps.kinds import child, function, http, mail, mcp, model
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.model import Outcome

MESSAGE = {
    "jsonrpc": "2.0",
    "id": 1,
    "method": "SendMessage",
    "params": {"message": {"messageId": "m", "parts": []}},
}
OUTPUT = {"messages": [{"role": "tool", "content": "3 passed in 0.42s"}]}


def call(body, path="/", target="host:81", method="POST", **rules):
    headers = {"content-type": "application/json"}
    return describe(target, method, path, headers, json.dumps(body).encode(), rules=CallRules(**rules))


def function_call(arguments, *, repeatable=False):
    return function.identify("pay", arguments, "", CallContext(), repeatable=repeatable)


def test_only_its_decorator_makes_a_function_repeatable():
    calls = [function_call(b"{}", repeatable=each) for each in (False, True)]
    assert [each.effect for each in calls] == [Effect.ONCE, Effect.REPEATABLE]
    assert calls[0].label == "POST @recorded#pay"


def test_a_function_keeps_the_keys_with_which_releases_have_stored_it():
    made = function_call(b'{"a": 1}')
    assert (made.key, made.header_keys[0]) == ("eace5ddd371619f08be539183c3de3c6", "39bfedfd56def721")


def test_a_functions_stored_request_lacks_the_agents_own_objects():
    data = b'{"arg_to": "ann", "state": {"dsn": "hunter2"}}'
    assert RequestWriter().redacted(function_call(data), "/", {}, data).body == {"arg_to": "ann"}


@pytest.mark.parametrize(
    ("made", "kind"),
    [
        (call({}), http),
        (function_call(b"{}"), function),
        (call(MESSAGE), child),
        (call(OUTPUT, "/chat/completions"), model),
        (call({"jsonrpc": "2.0", "id": 1, "method": "resources/read"}), mcp),
    ],
)
def test_a_call_has_one_kind(made, kind):
    step = kind.describe(made)
    assert (rules_of(made), step.key, step.is_paid, step.reattaches) == (
        kind,
        made.key,
        kind is model,
        kind is child,
    )
    assert "receipt" in kind.render(made, "receipt")["text"]


def test_a_pings_answer_is_no_sign_of_work_for_the_server():
    bodies = ({"id": 1, "result": {"role": "assistant"}}, {"id": 1, "result": {}}, {"id": 1, "method": "ping"})
    assert [mcp.answers_server(each) for each in bodies] == [True, False, False]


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


def test_the_exchange_of_a_code_is_a_secret_read():
    made = call({"grant_type": "authorization_code", "code": "c"})
    assert (made.effect, made.is_unjournalled, asks_for_secret(made, {})) == (Effect.NONE, False, True)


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
