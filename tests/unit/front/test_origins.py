"""The agent's CORS answer for an origin is fetched once, cached across an outage and never invented."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from sidecar.base.errors import AgentError
from sidecar.relay.front.asgi import Message, Receive, Scope, Send
from sidecar.relay.front.cors import CACHE_TTL_S, ORIGINS_MAX, PROBE_PAUSE_S, CorsCache, is_preflight, with_headers
from sidecar.relay.front.ports import AgentSide

ALLOWED = (b"access-control-allow-origin", b"https://page")


class Agent:
    """Answers every request with a status and the same headers, or breaks off."""

    def __init__(self) -> None:
        self.asked: list[Scope] = []
        self.status, self.hangs = 200, False

    async def forward(self, scope: Scope, receive: Receive, send: Send) -> None:
        assert (await receive())["body"] == b""
        self.asked.append(scope)
        if self.hangs:
            await asyncio.Event().wait()
        if not self.status:
            raise AgentError("it broke off")
        headers = [ALLOWED, (b"vary", b"Origin"), (b"x-other", b"1")] if self.status in (200, 204) else []
        await send({"type": "http.response.start", "status": self.status, "headers": headers})
        await send({"type": "http.response.body", "body": b"the card"})


def request_from(origin: str, method: str = "POST") -> Scope:
    return {"method": method, "path": "/a2a", "query_string": b"x", "headers": [(b"origin", origin.encode())]}


class Page:
    """The sidecar's side, and what a page hears from it."""

    def __init__(self) -> None:
        self.agent, self.now_s = Agent(), 0.0
        self.origins = CorsCache(cast("AgentSide", self.agent), lambda: self.now_s)
        self.heard: list[Message] = []

    async def hear(self, message: Message) -> None:
        self.heard.append(message)

    async def answered(self, origin: str, *own: tuple[bytes, bytes]) -> list[Any]:
        """The headers of an answer that has some of its own."""
        send = with_headers(self.hear, lambda: self.origins.headers_for(request_from(origin), "/a2a"))
        await send({"type": "http.response.start", "status": 200, "headers": [*own]})
        return list(self.heard[-1]["headers"])


@pytest.fixture
def page() -> Page:
    return Page()


async def test_pages_do_not_wait_again_and_again_for_an_agent_that_hangs(
    page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sidecar.relay.front.cors.PROBE_TIMEOUT_S", 0.01)
    page.agent.hangs = True
    for _ in range(3):
        assert await page.answered("https://page") == []
    assert len(page.agent.asked) == 1
    page.now_s, page.agent.hangs = PROBE_PAUSE_S, False
    assert await page.answered("https://page") == [ALLOWED, (b"vary", b"Origin")]


async def test_a_preflight_is_the_agents_to_answer(page: Page) -> None:
    """Whatever else it says, and a body that it promises, stays here."""
    request = request_from("https://page", "OPTIONS")
    wanted = (b"access-control-request-method", b"POST")
    request["headers"] += [wanted, (b"content-length", b"9"), (b"x-other", b"1")]
    assert is_preflight(request)
    assert not is_preflight(request_from("https://page", "OPTIONS"))
    for status, length in ((200, [(b"content-length", b"0")]), (204, [])):
        page.agent.status, page.now_s = status, page.now_s + CACHE_TTL_S
        await page.origins.preflight(request, page.hear)
        assert page.heard[-2]["status"] == status
        assert page.heard[-2]["headers"] == [ALLOWED, (b"vary", b"Origin"), *length]
        assert page.agent.asked[-1]["headers"] == [(b"origin", b"https://page"), wanted]


async def test_the_origin_cache_is_bounded(page: Page) -> None:
    for number in range(ORIGINS_MAX + 1):
        await page.answered(f"https://{number}")
    await page.answered(f"https://{ORIGINS_MAX}")
    assert len(page.agent.asked) == ORIGINS_MAX + 1
    await page.answered("https://0")
    assert len(page.agent.asked) == ORIGINS_MAX + 2
