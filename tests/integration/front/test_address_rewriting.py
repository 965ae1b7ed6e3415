"""Responses never expose the agent's own address, and paths that the sidecar does not serve are proxied."""

from __future__ import annotations

import gzip
import json
from contextlib import asynccontextmanager
from itertools import product

import pytest

from bridge.a2a.protocol.extension import URI
from tests.integration.agent.test_http import failing
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING, answer, status, stream, task
from tests.integration.support.stage import V1, Stage, message, wait_for

CARD, OLD_CARD = "/.well-known/agent-card.json", "/.well-known/agent.json"
PAGE = "https://console.example"


def reply(value, code=200, **headers):
    return failing(code, json.dumps(value).encode(), "application/json", **headers)


class Server:
    """Agents ``one`` and ``two`` on one server. ``routes`` maps "VERB /path?query" to a script."""

    def __init__(self, endpoint="/a2a/{}"):
        self.url, self.endpoint, self.routes = "", endpoint, {}

    def card(self, name):
        url = self.url + self.endpoint.format(name)
        return {
            "name": name,
            "url": url,
            "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
            "capabilities": {"streaming": True},
            "iconUrl": f"{self.url}/icon.png",
            "provider": {"url": "https://maker.example"},
            "skills": [{"description": f"see {self.url.replace('127.0.0.1', 'localhost')}/docs"}],
        }

    async def __call__(self, exchange: Exchange) -> None:
        script = self.routes.get(f"{exchange.method} {exchange.path}")
        if script is None and exchange.method == "POST" and b"SendStreamingMessage" in exchange.body:
            script = stream(task(WORKING), status(COMPLETED))
        elif script is None and b'"SendMessage"' in exchange.body:
            script = answer(task(COMPLETED))
        await (script or failing(404, b"nothing here"))(exchange)


@asynccontextmanager
async def running(server):
    async with RawAgent(server, card=False) as agent:
        server.url = agent.url
        yield agent


def call(method="SendStreamingMessage"):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": message("go")}


async def ready(stage, *places):
    for each in places:
        await wait_for(lambda each=each: _is_ready(stage, each), 20)
    return places


async def _is_ready(stage, place):
    return (await stage.web.get(place.probe)).status_code == 200


async def test_a_mounted_agent_whose_card_names_the_root_is_journalled_at_its_real_path_too(stage: Stage) -> None:
    server = Server("/")
    async with running(server) as agent:
        server.routes = {f"GET /mount{CARD}": reply(server.card("one"))}
        for at in await ready(stage, stage.sidecar(f"{agent.url}/mount"), stage.gateway()):
            for path in ("/", "/mount", "/mount/"):
                got = await stage.web.post(at.url + path, json=call("SendMessage"), headers=V1)
                assert await stage.journal(got.json()["result"]["task"]["id"]), path


async def test_every_card_and_redirect_leads_to_the_sidecar(stage: Stage) -> None:
    server = Server()
    async with running(server) as agent:
        one, two = server.card("one"), server.card("two")

        async def chunked(exchange: Exchange) -> None:
            await exchange.head(200, "application/json", Content_Encoding="gzip")
            text = gzip.compress(json.dumps(one).encode())
            await exchange.chunk(text[:10])
            await exchange.chunk(text[10:])
            await exchange.end()

        ours = [f"/a2a/one{CARD}", f"{CARD}?x=1", "/v1/card", "/agent/authenticatedExtendedCard", "/about"]
        theirs = [f"/a2a/two{CARD}", f"/a2a/two{OLD_CARD}/", f"{CARD}?assistant_id=two", "/a2a/two/v1/card"]
        server.routes = {
            f"GET {path}": reply(one if path in ours else two, ETag='"old"') for path in ours + theirs
        }
        server.routes |= {
            "GET /zipped": chunked,
            "GET /agents": reply({"agents": [one, two]}),
            "POST /a2a/two?extended": reply({"jsonrpc": "2.0", "id": 1, "result": two}),
            "GET /a": failing(307, b"", Location=f"{agent.url}/a/?b=1"),
            "GET /login": failing(302, b"", Location="https://idp.example/login"),
        }
        port = agent.url.rpartition(":")[2]
        sidecar, gateway = await ready(stage, stage.sidecar(f"{agent.url}/a2a/one"), stage.gateway())
        for at in (sidecar, gateway):
            for path in (*ours, CARD, OLD_CARD, f"{CARD}/", f"/a2a/one{OLD_CARD}", "/zipped", *theirs):
                got = await stage.web.get(at.url + path)
                card, name = got.json(), "two" if path in theirs else "one"
                assert (card["name"], card["url"]) == (name, f"{at.url}/a2a/{name}"), path
                assert (card["iconUrl"], card["provider"]) == (f"{at.url}/icon.png", one["provider"])
                assert f":{port}" not in got.text
                assert (URI in got.text) == (name == "one")
                same = await stage.web.get(at.url + path, headers={"If-None-Match": got.headers["etag"]})
                assert same.status_code == 304 or at is gateway, path
            head = await stage.web.head(at.url + theirs[0])
            assert head.headers["content-length"] == str(len((await stage.web.get(at.url + theirs[0])).content))
            listed = (await stage.web.get(f"{at.url}/agents")).json()["agents"]
            assert [each["url"] for each in listed] == [f"{at.url}/a2a/one", f"{at.url}/a2a/two"]
            extended = await stage.web.post(f"{at.url}/a2a/two?extended", json=call("GetExtendedAgentCard"))
            assert extended.json()["result"]["url"] == f"{at.url}/a2a/two"
            assert (await stage.web.get(f"{at.url}/a")).headers["location"] == f"{at.url}/a/?b=1"
            assert (await stage.web.get(f"{at.url}/login")).headers["location"] == "https://idp.example/login"
            assert (await stage.web.get(f"{at.url}{CARD}?assistant_id=none")).status_code == 404


@pytest.mark.parametrize("endpoint", ["/a2a/{}", "/a2a/{}/", "/a2a?assistant_id={}"])
async def test_own_calls_and_a_neighbours_are_journalled(stage: Stage, endpoint: str) -> None:
    server = Server(endpoint)
    async with running(server) as agent:
        server.routes[f"GET {CARD}"] = reply(server.card("one"))
        path, mark, query = endpoint.format("one").partition("?")
        own = [f"{path.rstrip('/')}{slash}{mark}{query}" for slash in ("", "/")]
        for at in await ready(stage, stage.sidecar(agent.url), stage.gateway()):
            for each in own:
                got = await stage.web.post(at.url + each, json=call(), headers=V1)
                assert (COMPLETED in got.text, got.headers.get("dhp-unjournalled")) == (True, None)
            got = await stage.web.post(at.url + endpoint.format("two"), json=call(), headers=V1)
            assert (COMPLETED in got.text, got.headers.get("dhp-unjournalled")) == (True, None)
            assert [each.path for each in agent.messages][-1] == endpoint.format("two")
        assert len(await stage.task_ids()) == 6


async def test_a_private_card_is_served_only_to_authenticated_callers(stage: Stage) -> None:
    server, token = Server(), stage.directory / "token"
    token.write_text("Bearer sidecar")

    async def guarded(exchange: Exchange) -> None:
        known = exchange.headers.get("authorization") in ("Bearer sidecar", "Bearer ada")
        await (reply(server.card("one")) if known else failing(401, b"who?", WWW_Authenticate="Bearer"))(exchange)

    async with running(server) as agent:
        server.routes[f"GET {CARD}"] = guarded
        places = await ready(stage, stage.sidecar(agent.url, agent__authorization_file=token), stage.gateway())
        for at, path in product(places, [CARD, OLD_CARD, f"/a2a{CARD}"]):
            got = await stage.web.get(at.url + path, headers={"Authorization": "Bearer ada"})
            assert got.json()["url"] == f"{at.url}/a2a/one"
            assert got.headers["cache-control"].startswith("private")
            for headers in ({}, {"Authorization": "Bearer eve"}, {"If-None-Match": got.headers["etag"]}):
                refused = await stage.web.get(at.url + path, headers=headers)
                assert (refused.status_code, refused.headers["www-authenticate"]) == (401, "Bearer")
    for at in places:
        assert (await stage.web.get(at.url + CARD)).status_code in (502, 503)


@pytest.mark.parametrize("rules", ["middleware", "preflight only"])
async def test_cors_rules_that_are_mounted_with_the_agent_apply_there_alone(stage: Stage, rules: str) -> None:
    server = Server("/a2a/")

    async def options(exchange: Exchange) -> None:
        preflight = "access-control-request-method" in exchange.headers
        permits = exchange.headers.get("origin") == PAGE and (preflight or rules == "middleware")
        headers = {"Access_Control_Allow_Origin": PAGE, "Access_Control_Allow_Credentials": "true"}
        await failing(200 if preflight else 405, b"", **(headers if permits else {}))(exchange)

    async with running(server) as agent:
        server.routes = {f"GET {CARD}": reply(server.card("one")), "OPTIONS /a2a/": options}
        for at in await ready(stage, stage.sidecar(agent.url), stage.gateway()):
            for method, origin in product(["SendMessage", "SendStreamingMessage"], [PAGE, "https://x"]):
                headers = V1 | {"Origin": origin, "A2A-Extensions": URI}  # so the response is the sidecar's own
                got = await stage.web.post(f"{at.url}/a2a/", json=call(method), headers=headers)
                assert got.headers.get("access-control-allow-origin") == (PAGE if origin == PAGE else None)
            card = await stage.web.get(at.url + CARD, headers={"Origin": PAGE})
            assert "access-control-allow-origin" not in card.headers
