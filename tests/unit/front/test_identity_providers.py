"""The recipes of docs/reference/identity.md, with tokens in the shapes that the providers document."""

import re
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from sidecar.base.config import load
from sidecar.base.errors import ConfigError
from sidecar.relay.front.auth import authenticator_of
from sidecar.runtime.requirements import checks_of
from tests.integration.support.issuer import Issuer
from tests.integration.support.processes import ROOT
from tests.unit.front.test_authenticators import answer

PAGE = (ROOT / "docs" / "reference" / "identity.md").read_text(encoding="utf-8")
RECIPES = dict(re.findall(r"### (.+)\n\n```toml\n([^`]+)```", PAGE))
KEY, API = rsa.generate_private_key(65537, 2048), "https://agents.example"
#: An admitted token's claims, and changes that each get it refused.
TOKENS = {
    "Amazon Cognito": (
        {"aud": None, "client_id": "CLIENT", "token_use": "access", "scope": "a b", "cognito:groups": ["admin"]},
        [{"token_use": "id"}, {"client_id": "x"}, {"client_id": ["CLIENT"]}, {"aud": "CLIENT"}, {"aud": []}],
    ),
    "Microsoft Entra ID": (
        {"aud": "API", "azp": "app", "tid": "TENANT", "ver": "2.0", "roles": ["Other", "Agent.Call"]},
        [{"roles": None}, {"roles": ["agent.call"]}, {"aud": "api://API"}, {"aud": None}],
    ),
    "Okta": ({"aud": "api://default", "ver": 1, "cid": "c", "scp": ["openid", "agent.call"]}, [{"scp": []}]),
    "Auth0": (
        {"aud": [API, "https://DOMAIN/userinfo"], "azp": "c", "scope": "openid call:agent"},
        [{"scope": "call:agents"}, {"aud": None}],
    ),
    "Keycloak": ({"aud": ["agents", "account"], "azp": "CLIENT"}, [{"aud": "account"}, {"azp": "x"}]),
    "Google": (
        {"aud": API, "email": "caller@PROJECT.iam.gserviceaccount.com", "email_verified": True},
        [{"email": "stranger@example.com"}, {"email_verified": False}, {"email_verified": 1}],
    ),
    "Kubernetes service accounts": (
        {"aud": ["agents"], "kubernetes.io": {"namespace": "NAMESPACE", "serviceaccount": {"name": "a"}}},
        [{"kubernetes.io": {"namespace": "other"}}, {"kubernetes.io": None}, {"kubernetes.io": "NAMESPACE"}],
    ),
}  # fmt: skip


def configured(tmp_path, text):
    (file := tmp_path / "sidecar.toml").write_text(text)
    return load({"config": str(file)}, {})


@pytest.mark.parametrize("provider", RECIPES)
async def test_a_recipe_admits_only_its_callers(tmp_path, provider):
    auth, (claims, refused) = configured(tmp_path, RECIPES[provider]).auth, TOKENS[provider]
    (issuer := Issuer(auth.issuer)).rotate(KEY, "RS256")
    authenticator = authenticator_of(replace(auth, jwks_url=issuer.publish(tmp_path / "keys")))
    assert await answer(authenticator, issuer.token(**claims)) == f"jwt:{auth.issuer}#alice"
    assert {await answer(authenticator, issuer.token(**claims | each)) for each in refused} == {401}


def test_flags_variables_and_the_file_say_the_same_and_bind_the_group(tmp_path):
    config, variable = (
        configured(tmp_path, '[auth.jwt.require]\nHd = ["a", "b"]\nok = true'),
        "DHP_SIDECAR_AUTH__JWT__REQUIRE",
    )
    others = (
        load({"auth.jwt.require": ["Hd=a", "Hd=b", "ok=true"]}, {}),
        *(load({}, {variable: each}) for each in ("Hd=a,Hd=b,ok=true", '{"Hd": ["a", "b"], "ok": true}')),
    )
    assert [each.auth.jwt.claims for each in (config, *others)] == [{"Hd": ["a", "b"], "ok": [True]}] * 4
    assert "auth.jwt.require for the claim client_id" in checks_of(configured(tmp_path, RECIPES["Amazon Cognito"]))


@pytest.mark.parametrize("line", ["hd = []", 'hd = ""', "hd = [[1]]", "hd = 1.5", "hd = {}", '"" = "a"'])
def test_an_unusable_requirement_stops_the_start(tmp_path, line):
    with pytest.raises(ConfigError, match="allowed values"):
        configured(tmp_path, f"[auth.jwt.require]\n{line}")


@pytest.mark.parametrize(("old", "new"), [("client_id", "cid"), ('"jwt"', '"token"')])
def test_no_other_claim_replaces_the_audience_and_no_other_mode_ignores_claims(tmp_path, old, new):
    with pytest.raises(ConfigError, match=r"auth\.jwt\.require"):
        authenticator_of(configured(tmp_path, RECIPES["Amazon Cognito"].replace(old, new)).auth)
