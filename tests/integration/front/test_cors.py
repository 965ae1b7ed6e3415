"""CORS: browsers may do at the sidecar exactly what the agent permits."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from tests.integration.support.agent_card import REST_PATH
from tests.integration.support.stage import V1, Stage, message

PAGE, OTHER = "https://console.example", "https://elsewhere.example"
PREFLIGHT_HEADERS = {
    "Access-Control-Request-Method": "POST",
    "Access-Control-Request-Headers": "a2a-version, content-type",
}


def permitted(answer: httpx.Response) -> dict[str, str]:
    """What a browser goes by."""
    return {name: value for name, value in answer.headers.items() if name.startswith("access-control-")}


async def both(stage: Stage, at: Any, origin: str) -> list[dict[str, str]]:
    """Return the CORS headers for this origin, from the preflight and from each kind of response."""
    web, origin_header = stage.web, {"Origin": origin}
    paths = (at.rpc_path, f"{REST_PATH}/message:send")
    permissions = [
        permitted(await web.options(at.url + path, headers=origin_header | PREFLIGHT_HEADERS)) for path in paths
    ]
    call = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": message("hello")}
    answers = [
        await web.get(f"{at.url}/.well-known/agent-card.json", headers=origin_header),
        await web.post(at.url + at.rpc_path, json=call, headers=V1 | origin_header),
        await web.post(
            at.url + at.rpc_path, json=call | {"method": "SendStreamingMessage"}, headers=V1 | origin_header
        ),
        await web.post(at.url + at.rpc_path, json={}, headers=V1 | origin_header),
        await web.get(f"{at.url}{REST_PATH}/tasks/none", headers=V1 | origin_header),
    ]
    assert [each.status_code for each in answers] == [200, 200, 200, 200, 404]
    return permissions + [permitted(each) for each in answers]


@pytest.mark.parametrize("origin", [PAGE, OTHER])
async def test_a_page_has_the_same_cors_permissions_as_at_the_agent(stage: Stage, origin: str) -> None:
    agent = stage.agent("echo", "--pages", PAGE)
    sidecar, gateway = stage.sidecar(agent), stage.gateway()
    await stage.ready()
    agents_own = await both(stage, agent, origin)
    assert (agents_own[0].get("access-control-allow-origin"), len(agents_own)) == (
        PAGE if origin == PAGE else None,
        7,
    )
    assert await both(stage, sidecar, origin) == agents_own
    assert await both(stage, gateway, origin) == agents_own


async def test_cors_responses_are_unchanged_while_the_agent_is_down(stage: Stage) -> None:
    agent = stage.agent("input", "--pages", PAGE)
    at = stage.sidecar(agent)
    await stage.ready()
    before = await both(stage, at, PAGE)
    task = (await stage.rpc(at, "SendMessage", message("questions=1")))["task"]["id"]
    agent.kill()
    preflight = await stage.web.options(at.url + at.rpc_path, headers={"Origin": PAGE} | PREFLIGHT_HEADERS)
    body = {"jsonrpc": "2.0", "id": 1, "method": "GetTask", "params": {"id": task}}
    read = await stage.web.post(at.url + at.rpc_path, json=body, headers=V1 | {"Origin": PAGE})
    assert (task in read.text, permitted(preflight), permitted(read)) == (True, before[0], before[-1])


async def test_an_agent_without_cors_gets_no_cors_permissions(stage: Stage) -> None:
    at = stage.sidecar(stage.agent("echo"))
    await stage.ready()
    assert await both(stage, at, PAGE) == [{}] * 7
