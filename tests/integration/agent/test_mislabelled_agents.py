"""Sidecars and gateways journal the tasks of agents whose cards are unusual or wrong."""

import json

import pytest
from aiohttp import web

from tests.integration.support.labelled_agent import (
    OLD,
    REST_03,
    RPC_03,
    RPC_1,
    WELL_KNOWN,
    LabelledAgent,
    new_card,
    old_card,
    page,
)
from tests.integration.support.stage import V1, Stage, message, wait_for


def legacy_rpc(method, params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


async def send(stage, url, way):
    """Send a message in one binding and version, check that it was journalled, and return its task."""
    if way == RPC_1:
        answer = await stage.web.post(url, json=legacy_rpc("SendMessage", message("hi")), headers=V1)
    elif way == RPC_03:
        said = {"kind": "message", "role": "user", "messageId": "m", "parts": [{"kind": "text", "text": "hi"}]}
        answer = await stage.web.post(url, json=legacy_rpc("message/send", {"message": said}))
    else:
        said = {"role": "ROLE_USER", "messageId": "m", "content": [{"text": "hi"}]}
        asked = {"request": said, "configuration": {"blocking": True}}
        answer = await stage.web.post(f"{url}/v1/message:send", json=asked)
    assert "dhp-unjournalled" not in answer.headers
    result = answer.json().get("result", answer.json())
    task = result if way == RPC_03 else result["task"]
    assert task["artifacts"][0]["parts"][0]["text"] == "done"
    return task


@pytest.mark.parametrize(
    ("card", "speaks", "clients"),
    [
        (old_card(protocolVersion="0.2.6"), [RPC_03], [RPC_03, RPC_1]),
        (old_card(preferredTransport="REST"), [RPC_03], [RPC_03]),
        (new_card(), [RPC_03], [RPC_03]),
        (new_card(), [RPC_1, RPC_03], [RPC_1, RPC_03]),
        (new_card(binding="HTTP+JSON"), [RPC_1], [RPC_1]),
        (new_card(), [REST_03], [REST_03]),
    ],
)
@pytest.mark.sampled
async def test_every_client_that_the_agent_understands_is_served(stage: Stage, card, speaks, clients):
    async with LabelledAgent({**card, "x-vendor": {"a": [1]}}, speaks) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        for way in clients:
            await send(stage, f"{sidecar.url}/a2a", way)
        assert len(agent.runs) == len(clients)
        served = await stage.web.get(sidecar.url + WELL_KNOWN)
        assert served.json()["x-vendor"] == {"a": [1]}
        assert "agent.invalid" not in served.text
        assert "x-dhp-source" not in served.text
    await stage.verify()


class HidesHistory(LabelledAgent):
    """As on the JavaScript SDK 0.3, only a read with a length shows the history. It may refuse a large one."""

    length_max = 0

    def _rpc(self, asked, versions):
        length, frame = asked["params"].get("historyLength"), {"jsonrpc": "2.0", "id": asked["id"]}
        if asked["method"] == "message/stream":
            task = self._run(RPC_03, asked["params"])
            ids = {"taskId": task["id"], "contextId": task["contextId"]}
            end = {"kind": "status-update", **ids, "status": task["status"], "final": True}
            events = (frame | {"result": each} for each in (task | {"status": {"state": "working"}}, end))
            text = "".join(f"data: {json.dumps(each)}\n\n" for each in events)
            return web.Response(text=text, content_type="text/event-stream")
        if not (length and (task := self._tasks.get(asked["params"].get("id")))):
            return super()._rpc(asked, versions)
        if length > self.length_max:
            return web.json_response(frame | {"error": {"code": -32602, "message": "too long"}})
        return web.json_response(frame | {"result": task | {"history": [self.runs[-1]["message"]]}})


@pytest.mark.parametrize(("length_max", "expected"), [(2**31, ["m"]), (10, [])])
async def test_a_history_that_only_a_read_with_a_length_shows_is_kept(stage: Stage, length_max, expected):
    async with HidesHistory(old_card()) as agent:
        agent.length_max = length_max
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        sidecar.rpc_path = "/a2a"
        task = await stage.outcome(sidecar, message("hi", messageId="m"))
        assert [each["messageId"] for each in task.get("history", ())] == expected


async def test_a_private_card_is_shown_only_to_callers_that_the_agent_shows_it_to(stage: Stage):
    (file := stage.directory / "token").write_text("Bearer sidecar")

    def guarded(request):
        known = request.headers.get("Authorization") in ("Bearer sidecar", "Bearer client")
        return (page(body=json.dumps(old_card()).encode("utf-8-sig")) if known else page(401))(request)

    async with LabelledAgent(pages={OLD: guarded}) as agent:
        both = stage.sidecar(agent.url, agent__authorization_file=file), stage.gateway()
        await stage.ready()
        for each in both:
            assert (await stage.web.get(each.url + WELL_KNOWN)).status_code == 401
            shown = await stage.web.get(each.url + WELL_KNOWN, headers={"Authorization": "Bearer client"})
            assert shown.json()["url"] == f"{each.url}/a2a"
            await send(stage, f"{each.url}/a2a", RPC_03)


async def test_an_agent_at_the_root_is_reached_by_its_public_prefix(stage: Stage):
    async with LabelledAgent(old_card("http://balancer/helper/"), at="/") as agent:
        sidecar = stage.sidecar(agent.url, public_url="http://balancer/helper/", agent__endpoint="/")
        await stage.ready()
        for path in ("/", "/helper/"):  # a balancer may strip the prefix or keep it
            await send(stage, sidecar.url + path, RPC_03)
        assert (await stage.web.get(sidecar.url + WELL_KNOWN)).json()["url"] == "http://balancer/helper/"


async def test_a_mounted_agent_is_reached_where_its_clients_reach_it(stage: Stage):
    async with LabelledAgent(at="/flows/7/a2a", pages={f"/flows/7{WELL_KNOWN}": page(body=old_card())}) as agent:
        sidecar = stage.sidecar(f"{agent.url}/flows/7")
        await stage.ready()
        agent.seen.clear()
        await send(stage, f"{sidecar.url}/flows/7/a2a", RPC_03)
        assert len(await stage.task_ids()) == 1
        assert {path for method, path, _ in agent.seen if method == "POST"} == {"/flows/7/a2a"}


async def test_two_assistants_of_one_server_are_two_groups_and_the_key_is_not_recorded(stage: Stage):
    def by_query(request):
        return page(body=old_card(f"/a2a/{request.query.get('assistant_id')}"))(request)

    async with LabelledAgent(pages={WELL_KNOWN: by_query}, at="/a2a/one") as agent:
        one, _ = (
            stage.sidecar(f"{agent.url}{WELL_KNOWN}?assistant_id={id_}&key=s3cret") for id_ in ("one", "two")
        )
        await stage.ready()
        await send(stage, f"{one.url}/a2a/one", RPC_03)
        gateway = stage.gateway()
        await wait_for(
            lambda: "helper at /a2a/one, helper at /a2a/two" in gateway.log.read_text(), what="both groups"
        )
    assert not [each for each in stage.directory.iterdir() if each.is_file() and b"s3cret" in each.read_bytes()]
