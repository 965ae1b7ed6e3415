"""Who may use the control port, and that no request can be used twice."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from sidecar.base.errors import ConfigError
from sidecar.base.telemetry.metrics import Metrics
from sidecar.ops import operators as module
from sidecar.ops.control import control_app
from sidecar.ops.operators import Operators
from sidecar.ops.orders import NONCE, PROOF, ClusterEndpointDeps, signature
from tests.unit.ops.test_control import Health

TOKEN, OTHER, SECRET = "t" * 32, "o" * 32, "s" * 32
ORDER = b'{"action": "erase", "task": "t"}'
HERE, AWAY = "127.0.0.1", "192.0.2.1"


class Port:
    """A control port whose orders succeed."""

    def __init__(self, file: Path | str = "", secret: str = "", *, insecure: bool = False) -> None:
        self.orders = []

        async def carry_out(order):
            self.orders.append(order)
            return {}

        async def report():
            return {}

        guard, cluster = Operators(str(file), [secret]), ClusterEndpointDeps(report, carry_out)
        self.app = control_app(Health(), Metrics(), carry_out, guard, cluster, insecure=insecure)

    async def ask(self, path, client=HERE, headers=None, scheme="http", body=ORDER) -> httpx.Response:
        transport = httpx.ASGITransport(self.app, client=(client, 1))
        async with httpx.AsyncClient(transport=transport, base_url=f"{scheme}://localhost") as web:
            if path not in ("/tasks", "/cluster/members"):
                return await web.get(path, headers=headers)
            return await web.post(
                path, content=body, headers={"content-type": "application/json", **(headers or {})}
            )

    async def signed(self, key: str) -> dict[str, str]:
        nonce = (await self.ask("/tasks")).headers[NONCE]
        return {NONCE: nonce, PROOF: signature(key, nonce, "POST", "/tasks", ORDER)}


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"bearer  {token}"}


@pytest.fixture
def tokens(tmp_path: Path) -> Path:
    (file := tmp_path / "tokens").write_text(f"\ufeff# the operators\r\n{TOKEN} \r\n\r\n")
    return file


@pytest.mark.parametrize(
    ("with_tokens", "insecure", "client", "headers", "statuses"),
    [
        (False, False, HERE, {}, (200, 200)),
        (False, False, "::ffff:127.0.0.1", {}, (200, 200)),
        (False, False, HERE, {"origin": "http://page.example"}, (403, 403)),
        (False, False, AWAY, bearer(TOKEN), (403, 403)),
        (False, True, AWAY, {}, (200, 403)),
        (True, False, HERE, {}, (200, 401)),
        (True, False, HERE, {"host": "proxy.example"}, (401, 401)),
        (True, False, AWAY, {}, (401, 401)),
        (True, False, AWAY, bearer(OTHER), (401, 401)),
        (True, False, AWAY, bearer(TOKEN), (200, 200)),
        (True, True, AWAY, {}, (200, 401)),
    ],
)
async def test_permissions_to_read_and_to_order(tokens, with_tokens, insecure, client, headers, statuses) -> None:
    port = Port(tokens if with_tokens else "", insecure=insecure)
    answers = [await port.ask(path, client, headers, "https") for path in ("/cluster", "/tasks")]
    assert tuple(each.status_code for each in answers) == statuses
    assert len(port.orders) == (statuses[1] == 200)
    assert all(
        each.headers["www-authenticate"].startswith("Bearer") for each in answers if each.status_code == 401
    )
    members = await port.ask("/cluster/members", client, headers, "https")
    assert members.status_code == (400 if statuses[1] == 200 else statuses[1])
    for path in ("/healthz", "/readyz", "/metrics"):
        assert (await port.ask(path, client)).status_code == 200


async def test_a_bearer_order_that_others_could_capture_is_refused(tokens) -> None:
    port = Port(tokens)
    assert (await port.ask("/tasks", AWAY, bearer(TOKEN))).json()["code"] == "not_encrypted"
    assert (await port.ask("/tasks", HERE, bearer(TOKEN))).status_code == 200
    assert (await port.ask("/tasks", AWAY, await port.signed(TOKEN))).status_code == 200


@pytest.mark.parametrize("key", [TOKEN, SECRET])
async def test_a_signed_order_works_once_and_only_where_it_was_meant(tokens, key, monkeypatch) -> None:
    port, restarted = (Port(tokens if key == TOKEN else "", SECRET) for _ in range(2))
    signed = await port.signed(key)
    assert (await restarted.ask("/tasks", headers=signed)).json()["code"] == "replayed"
    assert (await port.ask("/tasks", headers=signed, body=ORDER + b" ")).json()["code"] == "no_proof"
    assert (await port.ask("/tasks", headers={PROOF: signed[PROOF]})).json()["code"] == "no_proof"
    assert (await port.ask("/tasks", headers=signed)).status_code == 200
    assert (await port.ask("/tasks", headers=signed)).json()["code"] == "replayed"
    monkeypatch.setattr(module, "NONCE_S", -1)
    assert (await port.ask("/tasks", headers=await port.signed(key))).json()["code"] == "replayed"
    assert (len(port.orders), restarted.orders) == (1, [])


async def test_the_cluster_secret_is_no_credential_where_operators_have_tokens(tokens) -> None:
    port = Port(tokens, SECRET)
    for headers in (bearer(SECRET), await port.signed(SECRET)):
        assert (await port.ask("/tasks", headers=headers)).status_code == 401


async def test_tokens_are_rotated_without_a_restart(tokens) -> None:
    port = Port(tokens)

    async def accepted() -> list[str]:
        return [each for each in (TOKEN, OTHER) if (await port.ask("/cluster", AWAY, bearer(each))).is_success]

    for content, expected in (
        (f"{OTHER} # ann\n{TOKEN}", [TOKEN, OTHER]),
        (f"{OTHER}\n// {TOKEN}", []),
        (OTHER, [OTHER]),
        (f"# {OTHER}", []),
    ):
        tokens.write_text(content)
        assert await accepted() == expected


@pytest.mark.parametrize(
    "content", ["", "# nobody", "short", "é" * 20, SECRET, f"Tokens of the operators\n{TOKEN}"]
)
def test_unusable_tokens_are_refused_at_the_start(tokens, content) -> None:
    tokens.write_text(content)
    with pytest.raises(ConfigError):
        Operators(str(tokens), [SECRET])


async def test_a_large_order_is_refused_before_it_is_checked(tokens) -> None:
    assert (await Port(tokens).ask("/tasks", headers={PROOF: "x"}, body=b" " * 20_000)).status_code == 413


async def test_a_refusal_says_how_curl_presents_the_cluster_secret() -> None:
    port = Port("", SECRET)
    assert "Authorization: Bearer" in (await port.ask("/tasks")).json()["hint"]
    assert (await port.ask("/tasks", headers={"authorization": f"Bearer {SECRET}"})).status_code == 200
