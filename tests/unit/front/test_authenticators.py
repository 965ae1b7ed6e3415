"""Each authentication mode turns a request into a principal, or refuses it."""

from __future__ import annotations

import asyncio
import hashlib
import time
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from sidecar import cli
from sidecar.base.config.callers import AuthOptions
from sidecar.base.errors import ConfigError, RpcError
from sidecar.relay.front.auth import authenticator_of, jwks, tokens
from sidecar.relay.front.auth.gateways import GatewayTokens
from sidecar.relay.front.auth.tokens import add_key
from tests.integration.support.issuer import AUDIENCE, Issuer, serving_issuer
from tests.unit.front.serving import until


async def answer(authenticator, token="", *, headers=(), **scope):
    """Returns the principal, or the status of the refusal."""
    sent = [(b"authorization", f"Bearer {token}".encode())] if token else []
    try:
        return await authenticator.principal({"headers": [*sent, *headers], **scope})
    except RpcError as error:
        response, text = error.response, error.message
    assert response.header("www-authenticate" if response.status == 401 else "retry-after")
    assert not token or token not in text
    return response.status


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"mode": "jwt", "issuer": "https://a"}, "--auth-audience"),
        ({"mode": "jwt", "issuer": "a", "audience": "b"}, "--auth-jwks-url"),
        ({"mode": "jwt", "issuer": "a,b", "audience": "b", "jwks_url": "https://a"}, "each issuer"),
        ({"mode": "jwt", "issuer": "a", "audience": "b", "jwks_url": "/missing.json"}, "missing.json"),
        ({"mode": "jwt", "issuer": "https://a", "audience": "b", "algorithms": "RS256,HS256"}, "HS256"),
        ({"mode": "jwt", "issuer": "https://a", "audience": "b", "algorithms": "none"}, "none"),
        ({"mode": "token"}, "--auth-token-file"),
        ({"mode": "token", "token_file": "/missing"}, "dhp-sidecar token"),
        ({"token_file": "/keys"}, "--auth-mode token"),
        ({"mode": "header"}, "--auth-trusted-proxies"),
        ({"mode": "header", "trusted_proxies": "proxy.example"}, "not host names"),
        ({"mode": "header", "trusted_proxies": "::1", "header": "X-User:"}, "auth.header"),
        ({"mode": "header", "trusted_proxies": "::1", "header": "DHP-Caller"}, "auth.header"),
        ({"jwks_url": "keys.json"}, "auth.jwks_url has no effect"),
        ({"header": "X-User"}, "auth.header has no effect"),
    ],
)
def test_incomplete_settings_stop_the_start(options, named):
    with pytest.raises(ConfigError, match=named):
        authenticator_of(AuthOptions(**options))


# jwt


def verifier(directory, *issuers, **options):
    files = [each.publish(directory / f"{number}.json") for number, each in enumerate(issuers)]
    names = ",".join(each.name for each in issuers)
    return authenticator_of(AuthOptions("jwt", names, AUDIENCE, ",".join(files), **options))


@asynccontextmanager
async def fetching(issuer, **options):
    authenticator = authenticator_of(AuthOptions("jwt", issuer.name, AUDIENCE, **options))
    running = asyncio.ensure_future(authenticator.run_forever())
    try:
        yield authenticator
    finally:
        running.cancel()
        await asyncio.wait([running])


async def test_a_caller_is_its_issuer_and_subject(tmp_path):
    one, other = Issuer("https://one"), Issuer("https://other")
    both = verifier(tmp_path, one, other)
    for token in (one.token(), one.token(aud=["x", AUDIENCE]), one.token(headers={}, iat=time.time() + 20)):
        assert await answer(both, token) == "jwt:https://one#alice"
    assert await answer(both, other.token()) == "jwt:https://other#alice"
    assert await answer(both, other.token(iss=one.name)) == 401


@pytest.mark.parametrize(
    "changes",
    [{"exp": 1}, {"exp": None}, {"exp": "soon"}, {"exp": float("inf")}, {"exp": float("nan")}, {"exp": []},
     {"nbf": 2**40}, {"aud": "others"}, {"aud": None}, {"iss": None}, {"iss": "https://login"}, {"iss": ["x"]},
     {"sub": None}, {"sub": ""}, {"sub": 7}, {"sub": "a" * 2000}, {"headers": {"kid": "unknown"}}],
    ids=lambda changes: str(changes)[:30],
)  # fmt: skip
async def test_a_token_with_a_wrong_claim_is_refused(tmp_path, changes):
    issuer = Issuer()
    assert await answer(verifier(tmp_path, issuer), issuer.token(**changes)) == 401


async def test_unsigned_and_malformed_tokens_are_refused(tmp_path):
    authenticator = verifier(tmp_path, issuer := Issuer())
    claims = jwt.decode(good := issuer.token(), options={"verify_signature": False})
    forged = (jwt.encode(claims, None, "none"), jwt.encode(claims, "s" * 32), Issuer().token(headers={}))
    for token in (*forged, good[:-9], "a.b.c", "é", "W10.W10.W10", f"{good} {good}", ""):
        assert await answer(authenticator, token) == 401, token
    assert await answer(authenticator, good, headers=[(b"authorization", b"Bearer other")]) == 401
    assert await answer(authenticator, headers=[(b"authorization", f"bEARER  {good}".encode())]) != 401


async def test_only_the_configured_algorithms_are_accepted(tmp_path):
    issuer, signed, modulus = Issuer(), {}, rsa.generate_private_key(65537, 2048)
    for algorithm, key in (
        ("RS256", modulus),
        ("PS256", modulus),
        ("EdDSA", ed25519.Ed25519PrivateKey.generate()),
    ):
        issuer.rotate(key, algorithm)
        signed[algorithm] = issuer.token()
    for options, accepted in (({}, {"RS256"}), ({"algorithms": "ps256,eddsa"}, {"PS256", "EdDSA"})):
        authenticator = verifier(tmp_path, issuer, **options)
        assert {name for name, token in signed.items() if await answer(authenticator, token) != 401} == accepted


async def test_a_cached_token_expires(tmp_path, monkeypatch):
    authenticator = verifier(tmp_path, issuer := Issuer())
    token = issuer.token(exp=(end := int(time.time()) + 60))
    assert await answer(authenticator, token) != 401
    monkeypatch.setattr(time, "time", lambda: end)
    assert await answer(authenticator, token) == 401


async def test_a_new_key_works_at_once_and_unknown_keys_cause_few_fetches():
    async with serving_issuer() as issuer, fetching(issuer) as authenticator:
        await until(lambda: authenticator.problem is None)
        issuer.rotate()
        assert 401 not in await asyncio.gather(*(answer(authenticator, issuer.token()) for _ in range(5)))
        for number in range(20):
            assert await answer(authenticator, issuer.token(headers={"kid": str(number)})) == 401
        assert issuer.fetches == 2


async def test_a_withdrawn_key_stops_working_but_an_outage_keeps_the_keys(monkeypatch):
    async with serving_issuer() as issuer, fetching(issuer, jwks_refresh_s=0.01) as authenticator:

        async def refetched():
            count = issuer.fetches
            await until(lambda: issuer.fetches > count + 1)

        assert await answer(authenticator, old := issuer.token()) == f"jwt:{issuer.name}#alice"
        issuer.keys.clear()
        issuer.rotate()
        await refetched()
        assert await answer(authenticator, old) == 401
        issuer.down = True
        await refetched()
        assert await answer(authenticator, new := issuer.token()) == f"jwt:{issuer.name}#alice"
        monkeypatch.setattr(jwks, "STALE_MAX_S", 0)
        await refetched()
        assert await answer(authenticator, new) == 503
        assert "HTTP status 500" in authenticator.problem
        issuer.down = False
        await until(lambda: authenticator.problem is None)


# token


def create_key(capsys, file, name):
    assert cli.main(["token", name, "--auth-token-file", str(file)]) == 0
    return capsys.readouterr().out.strip()


async def test_keys_are_added_and_revoked_while_the_sidecar_runs(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(tokens, "RECHECK_S", 0)
    first = create_key(capsys, file := tmp_path / "new" / "keys", "Alice A")
    assert first not in file.read_text()
    assert file.stat().st_mode & 0o077 == 0
    authenticator = authenticator_of(AuthOptions("token", token_file=str(file)))
    file.write_text(file.read_text().rstrip())
    second = create_key(capsys, file, "Alice A")
    assert await answer(authenticator, first) == await answer(authenticator, second) == "token:Alice%20A"
    file.write_text("a typo\n" + file.read_text().splitlines()[1])
    assert [await answer(authenticator, each) for each in (first, second)] == [401, "token:Alice%20A"]
    file.unlink()
    assert await answer(authenticator, second) == 401


async def test_a_token_file_may_come_from_any_editor(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    one, two = (hashlib.sha256(each).hexdigest() for each in (b"one", b"two"))
    text = f"\ufeff# keys\r\n\r\n  ann\tSHA256:{one.upper()}  # laptop\r\nbob {two} \r\n"
    (tmp_path / "keys").write_bytes(text.encode())
    authenticator = authenticator_of(AuthOptions("token", token_file="~/keys"))
    assert [await answer(authenticator, each) for each in ("one", "two", one)] == ["token:ann", "token:bob", 401]


@pytest.mark.parametrize("mark", ["// ", "//", "; ", "-- ", "REM ", "revoked: ", "/* ", "# "])
async def test_nothing_before_a_name_leaves_its_key_valid(tmp_path, mark):
    file = tmp_path / "keys"
    keys = [add_key(str(file), name) for name in ("ann", "Bob Ross")]
    authenticator = authenticator_of(AuthOptions("token", token_file=str(file)))
    assert await answer(authenticator, keys[0]) == "token:ann"
    file.write_text(mark + file.read_text())
    assert await answer(authenticator, "dhp_other") == 401  # which reloads the file
    assert [await answer(authenticator, key) for key in keys] == [401, "token:Bob%20Ross"]


@pytest.mark.parametrize("text", ["ann dhp_secret", f"ann {'0' * 64}\nbob {'0' * 64}"])
def test_a_bad_line_is_named_but_not_quoted(tmp_path, text):
    (file := tmp_path / "keys").write_text(text)
    with pytest.raises(ConfigError, match=r"line \d") as caught:
        authenticator_of(AuthOptions("token", token_file=str(file)))
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("name", ["", " ", "a\nb", "a" * 2000])
def test_an_unusable_name_gets_no_key(tmp_path, name):
    assert cli.main(["token", name, "--auth-token-file", str(tmp_path / "keys")]) == 2
    assert not (tmp_path / "keys").exists()


# header


@pytest.mark.parametrize(
    ("address", "values", "expected"),
    [
        ("10.1.2.3", [b"alice"], "header:alice"),
        ("::ffff:10.1.2.3", [b"anonymous"], "header:anonymous"),
        ("::1", [b"\xff"], "header:%FF"),
        ("10.2.0.1", [b"alice"], 401),
        ("", [b"alice"], 401),
        ("10.1.2.3", [], 401),
        ("10.1.2.3", [b" "], 401),
        ("10.1.2.3", [b"alice", b"bob"], 401),
    ],
)
async def test_a_header_is_believed_only_from_a_listed_proxy(address, values, expected):
    authenticator = authenticator_of(AuthOptions("header", header="X-User", trusted_proxies="10.1.0.0/16,[::1]"))
    headers = [(b"x_user", b"bob"), (b"x-forwarded-for", b"10.1.2.3"), *((b"x-user", each) for each in values)]
    assert await answer(authenticator, headers=headers, client=(address, 1)) == expected


# mtls


@pytest.mark.parametrize(
    ("subject", "names", "days", "expected"),
    [
        ("CN=ann", [x509.DNSName("a")], 1, "mtls:CN=ca#CN=ann"),
        ("CN=ann", [x509.UniformResourceIdentifier("spiffe://x/ann")], 1, "mtls:CN=ca#URI:spiffe://x/ann"),
        ("O=Acme", [x509.DNSName("b"), x509.DNSName("a")], 1, "mtls:CN=ca#DNS:a"),
        ("O=Acme", [x509.RFC822Name("a@b.example")], 1, "mtls:CN=ca#email:a@b.example"),
        ("O=Acme", [], 1, 401),
        ("CN=ann", [], -1, 401),
    ],
)
async def test_a_certificate_names_its_caller(subject, names, days, expected):
    key, end = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC) + timedelta(days)
    issuer, named = map(x509.Name.from_rfc4514_string, ("CN=ca", subject))
    draft = x509.CertificateBuilder(issuer, named, key.public_key(), 1, end - timedelta(9), end)
    draft = draft.add_extension(x509.SubjectAlternativeName(names), critical=False) if names else draft
    chain = [draft.sign(key, SHA256()).public_bytes(Encoding.PEM).decode()]
    authenticator = authenticator_of(AuthOptions("mtls"))
    assert await answer(authenticator, extensions={"tls": {"client_cert_chain": chain}}) == expected
    assert await answer(authenticator) == 401


# gateways


def test_a_gateways_token_needs_a_key_of_the_group_and_expires(monkeypatch):
    old, new = b"o" * 32, b"n" * 32
    (token,) = GatewayTokens(lambda: [old]).vouch("token:ann").values()
    assert GatewayTokens(lambda: [new, old]).principal(token.encode()) == "token:ann"
    with pytest.raises(RpcError, match="secret-key-file"):
        GatewayTokens(lambda: [new]).principal(token.encode())
    monkeypatch.setattr(time, "time", lambda: 0)
    (stale,) = GatewayTokens(lambda: [old]).vouch("token:ann").values()
    with pytest.raises(RpcError):
        GatewayTokens(lambda: [old]).principal(stale.encode())
