"""The front's routes: A2A paths, the card, and proxied requests."""

from __future__ import annotations

import json

import httpx
import pytest

from sidecar.relay.front.signing import SignaturePolicy
from tests.unit.front.serving import SEND, V1, FakeAgent, agent_card, post, serving


async def test_the_last_known_card_serves_while_the_agent_is_away() -> None:
    agent = FakeAgent(card=None)
    async with serving(agent=agent) as served, httpx.AsyncClient() as client:
        answer = await client.post(served.rpc, json=SEND, headers=V1)
        assert (answer.status_code, answer.headers["content-type"]) == (503, "application/problem+json")
        assert "never seen" in answer.json()["detail"]
        assert served.front.problem == answer.json()["detail"]
        agent.card = agent_card()
        assert served.front.problem is None
        agent.card = None
        assert (await post(served, SEND)).json()["result"]["task"]["id"]
        assert (await client.get(served.url + "/.well-known/agent-card.json")).status_code == 200


async def test_a_binding_that_is_not_served_passes_through_marked() -> None:
    rest = {"url": "http://agent/old/rest", "protocolBinding": "HTTP+JSON", "protocolVersion": "0.4"}
    card = agent_card()
    agent = FakeAgent(card=card | {"supportedInterfaces": [*card["supportedInterfaces"], rest]})
    async with serving(agent=agent) as served, httpx.AsyncClient() as client:
        answer = await client.post(served.url + "/old/rest/v1/message:send", json={})
        assert (answer.json(), answer.headers["dhp-unjournalled"]) == ({"passed": True}, "?1")
        assert "dhp-unjournalled" not in (await client.get(served.url + "/old/rest/docs")).headers


@pytest.mark.parametrize(
    ("signatures", "expected"),
    [
        (SignaturePolicy(), None),
        (SignaturePolicy(keep_invalid=True), ["agent"]),
        (SignaturePolicy(sign=lambda card: [{"signature": f"ours of {card['name']}"}]), ["ours of agent"]),
    ],
)
async def test_invalidated_signatures_are_stripped_kept_or_replaced(
    signatures: SignaturePolicy, expected: list[str] | None
) -> None:
    agent = FakeAgent()
    agent.card = agent_card() | {"signatures": [{"signature": "agent"}]}
    agent.answer = (200, json.dumps(agent.card).encode())
    async with serving(agent=agent, signatures=signatures) as served, httpx.AsyncClient(headers=V1) as client:
        for url in (served.url + "/.well-known/agent-card.json", served.rest + "/extendedAgentCard"):
            found = (await client.get(url)).json().get("signatures")
            assert (found and [each["signature"] for each in found]) == expected
