"""Callers whom the sidecar authenticates: after a takeover, at a gateway and in bypass. Web pages."""

from __future__ import annotations

import json
import time

import pytest

from tests.conformance import keys
from tests.integration.security.test_credentials import AUTH_REQUIRED, MINE, Guarded, _finishes, _works
from tests.integration.support.auth_modes import MODES
from tests.integration.support.broken_disk import DISKS
from tests.integration.support.callers import NOT_FOUND, OK, REFUSED, WIRES, Client, start_agent, start_sidecar
from tests.integration.support.issuer import AUDIENCE, Issuer, bearer
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import V1, message, wait_for
from tests.matrix import matrix

CARD = "/.well-known/agent-card.json"


@pytest.mark.sampled
@pytest.mark.parametrize(
    "more", [{}, {"agent__keep_credentials": False}, {"auth__forward_credentials": True}], ids=str
)
async def test_a_takeover_after_the_token_has_expired(stage, more):
    issuer, forwarded = Issuer(), "auth__forward_credentials" in more
    (own := stage.directory / "own").write_text(MINE["Authorization"])
    options = {
        "auth__mode": "jwt", "auth__issuer": issuer.name, "auth__audience": AUDIENCE, **more,
        "auth__jwks_url": issuer.publish(stage.directory / "keys.json"), "agent__authorization_file": own,
    }  # fmt: skip
    dying, standby = Guarded(_works), Guarded(_finishes)
    async with RawAgent(dying) as one, RawAgent(standby) as two:
        first, second = (stage.sidecar(each.url, **options) for each in (one, two))
        await stage.ready()
        brief = bearer(issuer.token(exp=(expiry := int(time.time()) + 3)))
        if forwarded:
            dying.accepts = brief["Authorization"]
        seen = stage.stream(first, "SendStreamingMessage", message("go"), **brief)
        await wait_for(lambda: seen.task_id)
        asked = {"jsonrpc": "2.0", "id": 1, "method": "GetTask", "params": {"id": seen.task_id}}

        async def get(headers):
            return await stage.web.post(f"{second.url}/rpc", json=asked, headers=V1 | headers)

        async def settled():
            state = (await get(bearer(issuer.token()))).json()["result"]["status"]["state"]
            return state == (AUTH_REQUIRED if forwarded else COMPLETED)

        await wait_for(lambda: time.time() > expiry)
        assert (await get(brief)).status_code == 401
        first.kill()
        await wait_for(settled)
    assert {each.headers["dhp-caller"] for each in one.messages + two.messages} == {f"jwt:{issuer.name}#alice"}
    assert {said for _, said in dying.heard + standby.heard} == {(brief if forwarded else MINE)["Authorization"]}
    await stage.verify()


@pytest.mark.matrix
async def test_a_gateway_vouches_for_a_certificate_and_signs_the_scheme(stage):
    mode, signing = MODES["mtls"](stage.directory), keys.make(stage.directory)
    options = {"auth__mode": "mtls", "front__card_key_file": signing / keys.PRIVATE, **mode.options}
    sidecar, gateway = (start_sidecar(stage, each, **options) for each in (start_agent(stage), None))
    await stage.ready()
    for server in (sidecar, gateway):
        with (
            Client(server, mode.credentials[0], mode.ca) as alice,
            Client(server, mode.credentials[3], mode.ca) as eve,
        ):
            seen = json.loads(alice.http("GET", "/whoami").text)
            assert seen["dhp-caller"] == "mtls:CN=callers#CN=alice"
            assert "dhp-gateway" not in seen
            for claim in ({}, {"DHP-Caller": seen["dhp-caller"]}, {"DHP-Gateway": Issuer().token()}):
                assert eve.http("GET", "/whoami", headers=claim).verdict == REFUSED
            card = json.loads(eve.http("GET", CARD).text)
            assert (card["securityRequirements"], card["security"]) == (
                [{"schemes": {"mtls": {}}}],
                [{"mtls": []}],
            )
            assert any(keys.fits(each, card, signing / keys.PUBLIC) for each in card["signatures"])
            for wire in WIRES:
                assert '"mtls"' in alice.call(wire, "GetExtendedAgentCard").text, wire


@pytest.mark.parametrize("disk", matrix(DISKS))
async def test_callers_are_kept_apart_in_bypass(stage, disk):
    mode = MODES["token"](stage.directory)
    with DISKS[disk](stage.directory / "disk") as broken:
        stage.store, options = broken.store, {"auth__mode": "token", "store__on_failure": "bypass", **mode.options}
        sidecar = start_sidecar(stage, start_agent(stage), **options)
        await stage.ready()
        broken.fail()

        async def bypasses():
            return "unjournalled" in (await stage.web.get(sidecar.probe)).text

        await wait_for(bypasses)
        with Client(sidecar, mode.credentials[0]) as owner:
            task = owner.start("ask")
        for credentials, verdict in zip(mode.credentials, (OK, OK, NOT_FOUND, REFUSED, REFUSED), strict=True):
            with Client(sidecar, credentials) as client:
                assert [client.call(wire, "GetTask", task).verdict for wire in WIRES] == [verdict] * len(WIRES)
        stage.end()


async def test_a_web_page_can_neither_start_nor_list_tasks(stage):
    async def only_json(exchange):
        if exchange.headers.get("content-type") == "application/json":
            await _finishes(exchange, "")
        else:
            await exchange.answer(b"JSON only", status=415, content_type="text/plain")

    async with RawAgent(only_json) as agent:
        hosts = {"public_url": "https://agents.example", "allowed_hosts": "inner.example"}
        # A keep-alive commits a response to status 200, so the statuses would otherwise depend on speed.
        sidecar = stage.sidecar(agent.url, **hosts, front__keep_alive_s=60)
        await stage.ready()

        async def status(method, params, **headers):
            body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
            headers = {name.replace("_", "-"): value for name, value in headers.items()}
            answer = await stage.web.post(f"{sidecar.url}/rpc?A2A-Version=1.0", content=body, headers=headers)
            return answer.status_code

        page, as_json = {"Origin": "http://evil.example"}, {"Content_Type": "application/json"}
        for call in (("SendMessage", message("go")), ("ListTasks", {})):
            assert await status(*call, Host="evil.example", **page, **as_json) == 421
            assert await status(*call, Content_Type="text/plain", **page) == 415
        assert (
            await stage.web.get(f"{sidecar.control}/metrics", headers={"Host": "evil.example"})
        ).status_code == 421
        assert not agent.messages
        for labelled in ({"Content_Type": "text/plain"}, {}):
            assert await status("SendMessage", message("go"), **labelled) == 415
            assert agent.messages[-1].headers.get("content-type") == labelled.get("Content_Type")
        for host in ("agents.example", "inner.example:80", "localhost"):
            assert await status("SendMessage", message("go"), Host=host, **as_json) == 200
