"""What a front does with a request before any operation: authentication, the agent's view, and browsers."""

from __future__ import annotations

import gzip
import json

import httpx
import pytest

from sidecar.base.config.callers import AuthOptions
from sidecar.base.net.bodies import read_body
from sidecar.relay.front.asgi import respond
from sidecar.relay.front.auth import authenticator_of
from sidecar.relay.front.auth.tokens import add_key
from tests.integration.support.issuer import bearer
from tests.unit.front.serving import SEND, V1, FakeAgent, rpc, serving

CARD = "/.well-known/agent-card.json"
PAGE = "https://console.example"
SPOOFED = {"DHP-Caller": "token:bob", "dhp_caller": "token:bob", "X_Forwarded_User": "bob"}


class Echo:
    """An agent's other routes: answers with the request's headers and body, and allows one page."""

    def __init__(self):
        self.methods = []

    async def __call__(self, scope, receive, send):
        self.methods.append(scope["method"])
        headers = {name.decode(): value.decode() for name, value in scope["headers"]}
        body = await read_body(scope, receive, 1 << 20)
        cors = [(b"access-control-allow-origin", PAGE.encode())] if headers.get("origin") == PAGE else []
        await respond(send, 200, json.dumps(headers | {"body": body.decode()}).encode(), cors)


def with_auth(agent=None, **options):
    auth = AuthOptions(**options)
    return serving(agent=agent or FakeAgent(app=Echo()), auth=auth, authenticator=authenticator_of(auth))


@pytest.fixture
async def web():
    async with httpx.AsyncClient(headers=V1, verify=False) as client:
        yield client


@pytest.fixture
def keys(tmp_path):
    return str(tmp_path / "keys")


@pytest.fixture
def ann(keys):
    return bearer(add_key(keys, "ann"))


@pytest.fixture
async def served(keys, ann):
    async with with_auth(mode="token", token_file=keys) as served:
        yield served


async def test_only_the_card_and_preflights_need_no_credentials(served, web):
    assert "bearer" in (await web.get(served.url + CARD, headers=bearer("wrong"))).json()["securitySchemes"]
    preflight = {"Origin": PAGE, "Access-Control-Request-Method": "GET"}
    allowed = await web.options(f"{served.url}/files", headers=preflight)
    assert (allowed.headers["access-control-allow-origin"], allowed.content) == (PAGE, b"")
    for method, path in (("GET", "/files"), ("OPTIONS", "/files"), ("POST", CARD), ("GET", f"/other{CARD}")):
        response = await web.request(method, served.url + path)
        assert (response.status_code, response.json()["error"]["status"]) == (401, "UNAUTHENTICATED")
    assert set(served.agent.app.methods) == {"OPTIONS"}
    assert served.observer.counts["front.refusals", "credentials"] == 4


async def test_the_agent_gets_the_principal_in_place_of_credentials_and_claims(served, web, ann):
    headers = ann | SPOOFED | {"X-Forwarded-User": "bob", "Connection": "DHP-Caller", "X-Trace": "t"}
    await web.post(served.rpc, json=SEND, headers=headers)
    proxied = (await web.post(f"{served.url}/files", content="text", headers=headers)).json()
    (call,) = served.tasks.calls
    assert (call.caller.principal, proxied["body"]) == ("token:ann", "text")
    for seen in (call.headers, proxied):
        assert (seen["dhp-caller"], seen["x-trace"]) == ("token:ann", "t")
        assert not {"authorization", "connection", "dhp_caller", "x_forwarded_user", "x-forwarded-user"} & {*seen}


async def test_no_client_can_name_a_caller_where_the_agent_decides(web):
    async with with_auth() as served:
        seen = (await web.get(served.url, headers=SPOOFED | bearer("own"))).json()
    assert seen["authorization"] == "Bearer own"
    assert "token:bob" not in seen.values()


async def test_no_operation_reaches_the_agent_unscoped(served, web, ann):
    listing = json.dumps(rpc("ListTasks"))
    for path, body, headers in (
        ("/a2a/jsonrpc", f"[{listing}]", {}),
        ("/a2a/jsonrpc", json.dumps(rpc("tasks/list")), {}),
        ("/a2a/jsonrpc", listing.encode("utf-16"), {"Content-Type": "text/plain"}),
        ("/A2A/JSONRPC", listing.replace("method", "\\u004dethod"), {}),
        ("/elsewhere", json.dumps(rpc("tasks/get")).replace("/", "\\/"), {}),
        ("/elsewhere", gzip.compress(listing.encode()), {"Content-Encoding": "gzip"}),
        ("/v1/Tasks/7:cancel", "", {}),
        ("/lf.a2a.v1.A2AService/ListTasks", "{}", {}),
    ):
        response = await web.post(served.url + path, content=body, headers=ann | headers)
        assert response.status_code == 403, (path, body)
    assert not served.agent.app.methods
    assert "own/method" in (await web.post(served.rpc, json=rpc("own/method"), headers=ann)).json()["body"]


@pytest.mark.parametrize("media", ["text/plain", "text/plain; a=application/json", "multipart/form-data", ""])
async def test_a_foreign_page_cannot_post_without_a_preflight(web, media):
    labelled = {"Content-Type": media} if media else {}
    async with with_auth() as served:

        async def post(origin):
            return await web.post(served.rpc, content=json.dumps(SEND), headers=labelled | origin)

        for origin in ("https://evil.example", "null", "http://127.0.0.1:1"):
            assert (await post({"Origin": origin})).status_code == 415
        assert not served.tasks.calls
        for origin in ({"Origin": PAGE}, {"Origin": served.url}, {}):
            assert "result" in (await post(origin)).json()
    assert [each.headers["content-type"] for each in served.tasks.calls] == [media] * 3
