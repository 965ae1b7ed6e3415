"""The link finds the card, and reads its labels in the spellings that agents use.

The odd cards are model-written, in shapes that cards in public repositories have.
"""

import json
from contextlib import asynccontextmanager

import pytest

from bridge.a2a.cards.source import split
from sidecar.base.ports import EndKind, Probe
from sidecar.relay.agent import AgentSettings, HttpAgentLink
from tests.integration.support.agent_link import PARAMS, drain
from tests.integration.support.labelled_agent import (
    REST_03,
    REST_1,
    RPC_03,
    RPC_1,
    WELL_KNOWN,
    LabelledAgent,
    new_card,
    old_card,
    page,
)

CARD = page(body=old_card())
HTML = page(body=b"<html>welcome</html>", Content_Type="text/html")


@asynccontextmanager
async def linked(url, **settings):
    link = HttpAgentLink(url, AgentSettings(**settings))
    try:
        yield link
    finally:
        await link.close()


async def works(link, agent, headers=None):
    """One message gets its result, and the agent ran it once."""
    before = len(agent.runs)
    run = await link.start(PARAMS, headers or {})
    events = await drain(run)
    assert run.end.kind is EndKind.CLEAN, run.end
    assert events[-1]["task"]["artifacts"][0]["parts"][0]["text"] == "done"
    assert len(agent.runs) == before + 1


def only_for(token, answer=CARD, status=401):
    return lambda request: (answer if request.headers.get("Authorization") == token[0] else page(status))(request)


@pytest.mark.parametrize("status", [401, 403, 404])
async def test_a_private_card_is_read_with_the_file_s_current_token(tmp_path, status):
    token, file = ["Bearer one"], tmp_path / "token"
    file.write_text("Bearer one\n")
    async with (
        LabelledAgent(pages={WELL_KNOWN: only_for(token, status=status)}) as agent,
        linked(agent.url, authorization_file=str(file)) as link,
    ):
        assert await link.refresh()
        assert split(link.card)[1].private
        assert await link.probe() is Probe.ALIVE
        token[0] = "Bearer two"
        assert not await link.refresh()
        assert "Bearer one" not in link.reason
        file.write_text("Bearer two")
        assert await link.refresh()
        assert split(link.card)[1].private


@pytest.mark.parametrize("content", [None, "", "Bearer wrong", "Bearer a\nX-Other: b"])
async def test_a_refused_card_names_the_fix(tmp_path, content):
    file = tmp_path / "token"
    file.write_text(content or "")
    async with (
        LabelledAgent(pages={WELL_KNOWN: only_for(["Bearer right"])}) as agent,
        linked(agent.url, authorization_file="" if content is None else str(file)) as link,
    ):
        assert not await link.refresh()
        assert "--agent-authorization-file" in link.reason


async def test_a_sibling_agents_card_does_not_replace_a_refused_one():
    pages = {f"/two{WELL_KNOWN}": page(401)}
    async with LabelledAgent(old_card("/one"), pages=pages) as agent, linked(f"{agent.url}/two") as link:
        assert not await link.refresh()


async def test_a_query_selects_the_card_and_distinguishes_agents():
    def by_query(request):
        return page(body=old_card(f"/a2a/{request.query['assistant_id']}") if request.query else {})(request)

    async with (
        LabelledAgent(pages={WELL_KNOWN: by_query}, at="/a2a/one") as agent,
        linked(f"{agent.url}{WELL_KNOWN}?assistant_id=one") as one,
        linked(f"{agent.url}?assistant_id=two") as two,
    ):
        await works(one, agent)
        assert await two.refresh()
        assert two.card["url"].endswith("/a2a/two")
        assert one.endpoint != two.endpoint
        assert not split(one.card)[1].private


async def test_a_key_in_the_query_makes_the_card_private_and_is_not_kept():
    pages = {WELL_KNOWN: lambda request: (CARD if request.query else page(403))(request)}
    async with LabelledAgent(pages=pages) as agent, linked(f"{agent.url}?key=s3cret") as link:
        assert await link.refresh()
        assert split(link.card)[1].private
        assert "s3cret" not in json.dumps(link.card) + link.endpoint


async def test_credentials_do_not_follow_the_card_to_another_origin(tmp_path):
    (file := tmp_path / "token").write_text("Bearer one")
    async with LabelledAgent(pages={"/card": CARD}) as other:
        moved = only_for(["Bearer one"], page(302, Location=f"{other.url}/card"))
        async with (
            LabelledAgent(pages={WELL_KNOWN: moved}) as agent,
            linked(f"{agent.url}?key=1", authorization_file=str(file)) as link,
        ):
            await works(link, agent)
    assert [(each.target, each.headers.get("Authorization")) for each in other.seen] == [("/card", None)]


LABELS = {
    **{f"version {v!r}": (old_card(protocolVersion=v), RPC_03) for v in ("0.2.6", "0.2", 0.3, None, "2.0")},
    **{f"new, version {v!r}": (new_card(version=v), RPC_1) for v in ("1", "1.0.0", "v1", 1, 1.0, None, "1.1")},
    **{
        f"transport {t!r}": (old_card(preferredTransport=t), RPC_03)
        for t in ("jsonrpc", "JSON-RPC", "", ["JSONRPC"])
    },
    "REST that is REST": (old_card(preferredTransport="REST"), REST_03),
    **{f"url {u!r}": (old_card(u), RPC_03) for u in ("/a2a", "a2a", "localhost:9/a2a")},
    "endpoints instead of url": (old_card(None, endpoints={"a2a": "/a2a"}), RPC_03),
    "transport in the new list": (
        old_card(None, supportedInterfaces=[{"url": "/a2a", "transport": "REST"}]),
        REST_03,
    ),
    "snake case": ({"name": "a", "supported_interfaces": [{"url": "/a2a", "protocol_binding": "JSONRPC"}]}, RPC_1),
    "nothing but a url": ({"url": "http://h/a2a"}, RPC_03),
}


@pytest.mark.parametrize("streaming", [True, False])
@pytest.mark.parametrize("label", LABELS)
async def test_the_agent_is_called_as_its_card_means(label, streaming):
    card, speaks = LABELS[label]
    card = {**card, "capabilities": {"streaming": str(streaming).lower()}}
    async with LabelledAgent(card, [speaks]) as agent, linked(agent.url) as link:
        await works(link, agent)
        assert link.streaming is streaming
        assert len(agent.seen) == 2  # the card and the message


@pytest.mark.parametrize(
    "answer", [page(500), page(502), HTML, page(303, Location="/a2a/"), page(302, Location="/b")]
)
async def test_a_message_that_may_have_run_is_not_sent_again(answer):
    async with LabelledAgent(new_card(), pages={"/a2a": answer}, at="/a2a/") as agent, linked(agent.url) as link:
        run = await link.start(PARAMS, {})
        assert await drain(run) == []
        assert [each.target for each in agent.seen if each.method == "POST"] == ["/a2a"]


async def test_overrides_replace_the_card_s_labels():
    settings = {"binding": "JSONRPC", "version": "0.3", "endpoint": "/a2a"}
    card = new_card("http://h/wrong", "websocket")
    async with LabelledAgent(card) as agent, linked(agent.url, **settings) as link:
        await works(link, agent)
        assert [each.target for each in agent.seen] == [WELL_KNOWN, "/a2a"]


@pytest.mark.parametrize("public_url", ["", "http://balancer/helper"])
@pytest.mark.parametrize(("path", "speaks"), [("/", RPC_1), ("/a2a", RPC_1), ("/", REST_1)])
async def test_the_agent_need_not_know_its_public_prefix(public_url, path, speaks):
    card, pages = new_card(f"http://balancer/helper{path}", speaks[0]), {"/health": page(204)}
    async with (
        LabelledAgent(card, [speaks], path, pages) as agent,
        linked(agent.url, public_url=public_url, endpoint=path) as link,
    ):
        await works(link, agent)
        passed = await link.raw("GET", "/helper/health", [])
        await passed.close()
        assert passed.status == 204


@pytest.mark.parametrize("status", [301, 307, 308])
@pytest.mark.parametrize("location", ["/a2a/", "https://balancer/a2a/", "http://balancer/helper/a2a/"])
async def test_a_redirect_to_the_trailing_slash_is_followed_and_remembered(status, location):
    pages = {"/a2a": page(status, Location=location)}
    async with (
        LabelledAgent(old_card("http://balancer/a2a?x=1"), at="/a2a/", pages=pages) as agent,
        linked(agent.url, public_url="http://balancer/helper") as link,
    ):
        await works(link, agent, {"authorization": "Bearer mine"})
        await works(link, agent)
        assert [each.target for each in agent.seen[1:]] == ["/a2a?x=1", "/a2a/?x=1", "/a2a/?x=1"]
        assert agent.seen[2].headers["authorization"] == "Bearer mine"


async def test_a_message_does_not_follow_a_redirect_to_another_origin():
    async with LabelledAgent(at="/b") as other:
        pages = {"/a2a": page(307, Location=f"{other.url}/b")}
        async with LabelledAgent(old_card(), pages=pages) as agent, linked(agent.url) as link:
            run = await link.start(PARAMS, {"authorization": "Bearer mine"})
            await drain(run)
            assert (run.end.status, other.seen) == (307, [])


async def test_a_redirect_loop_ends():
    pages = {"/a2a": page(307, Location="/a2a/"), "/a2a/": page(307, Location="/a2a")}
    async with LabelledAgent(old_card(), pages=pages) as agent, linked(agent.url) as link:
        run = await link.start(PARAMS, {})
        await drain(run)
        assert run.end.status == 307
