"""A renewed credential is the same caller only if its issuer has shown the same principal."""

import json
from base64 import urlsafe_b64encode

import pytest

from bridge.calls.identity.keys import CallContext, CallRules, describe
from bridge.calls.identity.principals import fingerprint, issued_principals
from tests.unit.bridge.calls.test_volatile import matches


def effect(authorization, principals):
    context = CallContext(principals=principals)
    return describe(
        "shop", "POST", "/pay", {"authorization": authorization}, b"", rules=CallRules(), context=context
    )


def assumed(run, *, role="1:assumed-role/clerk", session="", subject="ada", tags="", **more):
    session = session or f"botocore-session-179870000{run}"
    claims = json.dumps({"sub": subject, "pod": run, "https://aws.amazon.com/tags": tags}).encode()
    token = f"eyJ9.{urlsafe_b64encode(claims).decode().rstrip('=')}.x"
    asked = {"Action": "AssumeRoleWithWebIdentity", "RoleSessionName": session, "WebIdentityToken": token, **more}
    shown = {
        "AccessKeyId": f"KEY{run}",
        "Arn": role and f"{role}/{session}",
        "SubjectFromWebIdentityToken": subject,
    }
    answer = "".join(f"<{name}>{value}</{name}>" for name, value in shown.items()).encode()
    return effect(signed(run), issued_principals("https://sts/", "", asked, answer, {}))


def signed(run):
    return f"AWS4-HMAC-SHA256 Credential=KEY{run}/20261231/us/sqs/aws4_request, Signature=0"


def test_another_pod_with_the_same_role_is_the_same_caller():
    assert matches(assumed(1), assumed(2))
    assert not matches(assumed(1, role=""), assumed(2, role=""))


@pytest.mark.parametrize("change", [
    {"role": "2:assumed-role/clerk"}, {"role": "1:assumed-role/admin"}, {"session": "tenant-1798700002"},
    {"subject": "bob"}, {"tags": "tenant"}, {"Policy": "{}"},
])  # fmt: skip
def test_another_account_role_tenant_or_policy_is_not(change):
    assert not matches(assumed(1), assumed(2, **change))


def test_the_same_key_matches_whether_or_not_its_principal_is_known():
    unproven = effect(signed(1) + "1", {})
    assert matches(unproven, assumed(1))
    assert matches(assumed(1), unproven)


def test_a_refreshed_token_names_its_grant_and_its_scope():
    def refreshed(token, grant, scope="all"):
        asked, answer = (
            {"refresh_token": token, "scope": scope},
            json.dumps({"access_token": f"a{token}"}).encode(),
        )
        return effect(
            f"Bearer a{token}", issued_principals("/token", "", asked, answer, {fingerprint(token): grant})
        )

    others = refreshed("2", "ada"), refreshed("2", "bob"), refreshed("2", "ada", "less"), refreshed("2", "")
    assert [matches(refreshed("1", "ada"), each) for each in others] == [True, False, False, False]


def test_an_impersonated_token_names_its_service_account():
    def token_of(account, token):
        url, answer = f"https://iam/{account}:generateAccessToken", json.dumps({"accessToken": token}).encode()
        return effect(f"Bearer {token}", issued_principals(url, "", {}, answer, {}))

    assert [matches(token_of("ada", "1"), token_of(each, "2")) for each in ("ada", "bob")] == [True, False]
