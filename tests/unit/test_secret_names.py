"""Each use of the vocabulary of secrets treats over a thousand names as the releases do.

Stored keys and entries depend on these results, except for the logs and ``caller_headers``.
"""

import json
import logging
from hashlib import sha256

import pytest

from bridge.a2a.auth import credentials as callers
from bridge.calls.identity import detector
from bridge.calls.identity.credentials import holds_secret, redacted_address, secrets_of, without_secrets
from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.stored.storage import asks_for_secret
from bridge.steps.kinds.transaction import rows_member
from sidecar.base import responses
from sidecar.base.telemetry import logs

WORDS = """
    key apikey api_key api-key api.key access_key accesskey account_key private_key privatekey secret_key auth_key
    subscription-key token api_token auth-token access_token secret secretstring secretbinary secret_value
    client_secret password passwd passphrase pass pwd pw pin cvv cvc auth authorization bearer basic credential jwt
    sig signature cookie session session_id sessionid vault encrypt decrypt amazonssm trentservice vpnconnection
    user user-agent cert identity idempotency-key amz-date goog-expires dhp-query name id
""".split()  # noqa: SIM905
BEFORE = ("", "x-", "my", "db_", "page", "next_", "sync-", "continuation")
NAMES = [before + word + after for before in BEFORE for word in WORDS for after in ("", "s", "_id")]
NAMES += [change(word) for word in WORDS for change in (str.upper, str.title)]
VALUE = "a1b2c3d4e5f6g7h8"
TEXTS = ('{"%s":"%s"}', "?%s=%s", "%s: %s", "<%s>%s<", "--%s %s", "the %s is %s", "%s = '%s'")
ISSUERS = """
    sk- sk-proj- sk-ant- sk_live_ rk_test_ whsec_ ghp_ gho_ ghu_ ghs_ ghr_ ghx_ github_pat_ glpat- xoxb- xoxz-
    xapp- xai- gsk_ hf_ npm_ pypi- dhp_ AIza aiza ya29. SG.abcdefghijklmnop. AKIA ASIA
""".split()  # noqa: SIM905


def texts(name):
    return [each % (name, VALUE) for each in TEXTS]


def call_with(name, path="/v1/things"):
    body = json.dumps({"model": "m", "messages": [], name: VALUE}).encode()
    return describe("host", "POST", f"{path}?{name}={VALUE}", {name.lower(): VALUE}, body, rules=CallRules())


def keys(name):
    calls = (call_with(name, f"/{name}"), call_with(name, "/v1/chat/completions"))
    return [(each.key, each.masked_key, each.header_keys, each.caller_keys, each.label) for each in calls]


def requests(name):
    values = [VALUE[:length] for length in (7, 8, 15, 16)]
    addresses = [redacted_address(f"/a1{name}?{name}={each}", of_model=False) for each in values]
    known = [secrets_of("/", {name: each}, None) for each in values]
    return addresses, known, [without_secrets(each.encode(), ()) for each in texts(name)]


def answers(name):
    is_store = asks_for_secret(call_with("id"), {"x-amz-target": name})
    return is_store, [holds_secret(each.encode(), ()) for each in texts(name)]


def detected(name):
    found = [[*detector.find(each.encode())] for each in texts(name)]
    return found, detector.kind_of_member(name, VALUE.encode()), detector.signs_in(name.lower().encode())


def rows(name):
    return [*rows_member([[1]], [f"select {name} from t"], ())]


def log_lines(name):
    fields = logs.fields_of(logging.makeLogRecord({"fields": {name: VALUE}}))
    return fields, [logs.redact(each) for each in texts(name)]


def caller_headers(name):
    return callers.find({f"{name.lower()}-version": VALUE}), responses._credentials({name.lower(): VALUE})


def digest(results):
    return sha256(ascii(results).encode()).hexdigest()[:16]


@pytest.mark.parametrize(
    ("use", "released"),
    [
        (keys, "e13ce8a8e3b194fe"),
        (requests, "46bf3978cdcd9183"),
        (answers, "038504fe2ea20788"),
        (detected, "0e99e1306ae76ad3"),
        (rows, "018d1e1280e639c7"),
        (log_lines, "a6f25757bba1e636"),
        (caller_headers, "0af8010c9f3cef19"),
    ],
)
def test_names_are_treated_as_before(use, released):
    assert digest([*map(use, NAMES)]) == released


def test_keys_are_known_by_the_same_prefixes():
    assert (
        digest([detector.hidden(f"use {each}{VALUE.upper()} now".encode()) for each in ISSUERS])
        == "7496b7465f66ba2b"
    )
