"""The tokens in a refresh and in its answer."""

import pytest

from bridge.calls.identity.grants import Grant, Issued, digest_of, presented_token, with_token
from bridge.calls.identity.keys import parsed_body
from bridge.calls.services.apis import Api, classify
from bridge.calls.stored.ledger import CallLedger


@pytest.mark.parametrize(
    ("content_type", "data"),
    [
        ("application/json", rb'{"refreshToken": "a\/b", "scope": "all"}'),
        ("application/x-www-form-urlencoded", b"refresh_token=a%2fb&scope=all"),
        ("multipart/form-data; boundary=x", b'--x\r\nall; name="refresh_token"\r\n\r\na/b\r\n--x--'),
    ],
)
def test_only_the_token_is_replaced(content_type, data):
    body = parsed_body(data, content_type)
    assert presented_token(body, data, content_type) == "a/b"
    data = with_token(body, data, "a/b", "1+&\\1")
    assert presented_token(parsed_body(data, content_type), data, content_type) == "1+&\\1"
    assert b"all" in data


@pytest.mark.parametrize(
    ("content", "issued"),
    [
        (b"access_token=a&refresh_token=r&expires_in=2", ("r", True, 1000)),
        (b'{"data": {"accessToken": "a", "refreshToken": "r"}}', ("r", True, 300_000)),
        (b'{"error": "invalid_grant"}', ("", False, 300_000)),
        (b"<html>\xff", ("", False, 300_000)),
    ],
)
def test_an_answer_is_read(content, issued):
    assert Issued.of(content) == issued


def test_a_successor_goes_only_to_the_server_that_issued_it():
    assert digest_of("https://a/one", "r") == digest_of("https://a/two", "r") != digest_of("https://b/one", "r")


def test_a_task_knows_its_grants():
    (ledger := CallLedger()).apply({"phase": "grant", "call": 0, "grant": Grant("a", "b")._asdict()})
    assert (ledger.grants, ledger.review()) == ({"a"}, None)


@pytest.mark.parametrize(
    "body",
    [
        {"clientId": "c", "grantType": "g", "deviceCode": "1"},
        {"grant_type": "password", "password": "p", "otp": "1"},
    ],
)
def test_a_code_that_works_once_is_a_step(body):
    assert classify("POST", "https://oidc.eu-west-1.amazonaws.com/token", {}, body).api is Api.CODE_EXCHANGE
