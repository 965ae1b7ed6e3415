"""The kind of a step, as it is stored and as it is derived for older entries."""

import pytest

from bridge.calls.identity.keys import CallContext, CallRules, describe
from bridge.calls.stored.bodies import Intent
from bridge.calls.stored.ledger import CallLedger
from bridge.entries import parse_entry
from bridge.journal import Draft, Kind
from bridge.step_kinds import kind_of_entry
from bridge.steps.history import History
from bridge.steps.kinds import mail
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.records import Recording


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        ({"label": "RUN sql:x", "target": "@commands"}, "command"),
        ({"call": "POST @recorded#pay"}, "function"),
        ({"call": "POST stdio:shop#pay"}, "stdio"),
        ({"call": "POST shop#pay"}, "mcp"),
        ({"call": "SMTP mail:25#mail"}, "mail"),
        ({"label": "RUN shop/", "kind": "http"}, "http"),
        ({}, "http"),
    ],
)
def test_a_kind_is_derived_only_if_none_is_stored(body, kind):
    assert kind_of_entry(body) == kind


def test_the_kind_reaches_the_recording_and_the_review():
    call = mail.identify("mail:25", {"name": "mail", "body": "{}", "fresh": ""}, CallRules(), CallContext())
    intent, ledger = History(1).intent("t", 1, rules_of(call).describe(call), "", None), CallLedger()
    ledger.apply(intent)
    assert (
        intent["kind"] == Recording.of(Intent.of(intent)).kind == ledger.review()["effects"][0]["kind"] == "mail"
    )


@pytest.mark.parametrize(("body", "rule"), [(b'{"resourceSpans": []}', "telemetry"), (b"{}", "")])
def test_a_call_names_the_rule_that_keeps_it_out_of_the_journal(body, rule):
    assert describe("host", "POST", "/", {}, body, rules=CallRules()).exemption == rule


def test_an_intent_without_a_kind_gets_one_when_it_is_read():
    stored = b'{"phase":"intent","call":3,"label":"POST ai/v1","target":"ai","api":"anthropic"}'
    assert parse_entry(Draft(Kind.CALL, stored))["kind"] == "model"
