"""Every URL in a rewritten card leads to the sidecar."""

from __future__ import annotations

import copy
from typing import Any

import pytest

from bridge.a2a.cards.card import public_url_of, rewrite
from bridge.a2a.protocol.interfaces import Interface

Json = dict[str, Any]
PUBLIC = "https://gw:8470"


def interface(url: str, binding: str = "JSONRPC", version: str = "1.0") -> Json:
    return {"url": url, "protocolBinding": binding, "protocolVersion": version}


def card(*listed: Json, **more: Any) -> Json:
    return {"name": "a", "supportedInterfaces": list(listed), "capabilities": {"streaming": True}, **more}


def urls_in(value: Any) -> list[str]:
    """Every URL anywhere in a card."""
    if isinstance(value, dict):
        return [url for each in value.values() for url in urls_in(each)]
    if isinstance(value, list):
        return [url for each in value for url in urls_in(each)]
    return [value] if isinstance(value, str) and "://" in value else []


def test_only_served_interfaces_are_listed() -> None:
    agent = card(
        interface("http://h:1/rpc"),
        interface("http://h:1/rest", "HTTP+JSON"),
        interface("h:2", "GRPC"),
        interface("http://h:1/rpc", version="0.3"),
        url="http://h:1/rpc",
        preferredTransport="JSONRPC",
        protocolVersion="0.3.0",
        additionalInterfaces=[{"url": "http://h:1/rest", "transport": "HTTP+JSON"}],
    )
    before = copy.deepcopy(agent)
    found = rewrite(agent, PUBLIC)
    assert found.card["supportedInterfaces"] == [
        interface(f"{PUBLIC}/rpc"),
        interface(f"{PUBLIC}/rest", "HTTP+JSON"),
        interface(f"{PUBLIC}/rpc", version="0.3"),
    ]
    assert set(urls_in(found.card)) == {f"{PUBLIC}/rpc", f"{PUBLIC}/rest"}
    assert (found.rpc_paths, found.rest_paths) == (("/rpc",), ("/rest",))
    assert found.legacy == {"JSONRPC", "HTTP+JSON"}
    assert {(each.binding, each.version) for each in found.dropped} == {("GRPC", "1.0")}
    assert agent == before
    assert not found.signature_stripped


@pytest.mark.parametrize(
    ("public", "url", "expected", "path"),
    [
        ("https://gw", "http://h:1/rpc", "https://gw/rpc", "/rpc"),
        ("https://gw/", "http://h:1/rpc/", "https://gw/rpc/", "/rpc"),
        ("https://gw", "http://h:1", "https://gw/", ""),
        ("https://gw", "http://h:1/", "https://gw/", ""),
        ("https://gw/a2a/tick", "http://h:1/a2a/tock", "https://gw/a2a/tick/a2a/tock", "/a2a/tock"),
        ("https://gw/a2a/tick/", "http://h:1/a2a/tock/", "https://gw/a2a/tick/a2a/tock/", "/a2a/tock"),
        ("https://gw/tick", "https://gw/tick/rpc", "https://gw/tick/rpc", "/rpc"),
        ("https://gw/tick", "https://gw/tick", "https://gw/tick", ""),
        ("https://gw/tick", "https://gw/tick?x=1", "https://gw/tick?x=1", ""),
        ("https://gw/tick", "https://gw/ticktock", "https://gw/tick/ticktock", "/ticktock"),
        ("https://gw", "http://h:1/rpc?tenant=a", "https://gw/rpc?tenant=a", "/rpc"),
        ("https://gw", "not a url", "https://gw/not a url"[:10] + "not a url", "not a url"),
    ],
)
def test_prefixes_are_neither_doubled_nor_lost(public: str, url: str, expected: str, path: str) -> None:
    found = rewrite(card(interface(url)), public)
    assert [each["url"] for each in found.card["supportedInterfaces"]] == [expected]
    assert found.rpc_paths == (path,)
    assert public_url_of(public.rstrip("/"), url) == expected


def old_card(**more: Any) -> Json:
    return {"name": "a", "url": "http://h/rpc", "protocolVersion": "0.3.0", "capabilities": {}, **more}


def test_a_0_3_card_keeps_its_labels_and_is_also_offered_in_1_0() -> None:
    rest = {"url": "http://h/rest", "transport": "HTTP+JSON"}
    grpc = {"url": "h:2", "transport": "GRPC"}
    found = rewrite(old_card(preferredTransport="JSONRPC", additionalInterfaces=[rest, grpc]), PUBLIC)
    assert found.card["supportedInterfaces"] == [
        interface(f"{PUBLIC}/rpc"),
        interface(f"{PUBLIC}/rest", "HTTP+JSON"),
        interface(f"{PUBLIC}/rpc", version="0.3"),
        interface(f"{PUBLIC}/rest", "HTTP+JSON", "0.3"),
    ]
    assert found.card["url"] == f"{PUBLIC}/rpc"
    assert found.card["additionalInterfaces"] == [{"url": f"{PUBLIC}/rest", "transport": "HTTP+JSON"}]
    assert (found.card["preferredTransport"], found.card["protocolVersion"]) == ("JSONRPC", "0.3.0")
    assert (found.rpc_paths, found.rest_paths) == (("/rpc",), ("/rest",))
    assert found.legacy == {"JSONRPC", "HTTP+JSON"}
    assert found.dropped == (Interface("h:2", "GRPC", "0.3"),)


def test_a_signed_card_is_left_alone_where_it_is_right_and_loses_its_signatures_where_not() -> None:
    signatures = [{"protected": "p", "signature": "s"}]
    right = card(interface(f"{PUBLIC}/rpc"), signatures=signatures)
    found = rewrite(right, PUBLIC)
    assert found.card == right
    assert not found.signature_stripped
    assert found.rpc_paths == ("/rpc",)
    wrong = card(interface("http://h/rpc"), signatures=signatures)
    found = rewrite(wrong, PUBLIC)
    assert "signatures" not in found.card
    assert found.signature_stripped


def test_a_signed_card_with_the_right_urls_gains_the_capabilities_unless_its_signature_must_stay() -> None:
    signatures = [{"protected": "p", "signature": "s"}]
    right = card(interface(f"{PUBLIC}/rpc"), signatures=signatures)
    assert rewrite(right, PUBLIC).capabilities_withheld
    gained = rewrite(right, PUBLIC, keep_valid_signature=False)
    assert (gained.card, gained.signature_stripped) == (
        rewrite(card(interface(f"{PUBLIC}/rpc")), PUBLIC).card,
        True,
    )
    complete = gained.card | {"signatures": signatures}
    found = rewrite(complete, PUBLIC, keep_valid_signature=False)
    assert (found.card, found.capabilities_withheld) == (complete, False)


def test_each_interface_that_is_served_has_its_tenant() -> None:
    grpc, rpc, rest = interface("h:2", "GRPC"), interface("http://h/rpc"), interface("http://h/rest", "HTTP+JSON")
    agent = card({**grpc, "tenant": "unserved"}, {**rpc, "tenant": "acme"}, {**rest, "tenant": "other"})
    found = rewrite(agent, PUBLIC)
    assert found.tenants == {("JSONRPC", "/rpc"): "acme", ("HTTP+JSON", "/rest"): "other"}
    assert [each["tenant"] for each in found.card["supportedInterfaces"]] == ["acme", "other"]
    for odd in (None, 5, ["x"], ""):
        assert rewrite(card({**rpc, "tenant": odd}), PUBLIC).tenants == {("JSONRPC", "/rpc"): ""}
    assert rewrite(card(grpc), PUBLIC).tenants == {}
    both = rewrite(
        card({**rpc, "tenant": "first"}, {**rpc, "tenant": "second"}, {**grpc, "tenant": "g"}), PUBLIC, "p:1"
    )
    assert both.tenants == {("JSONRPC", "/rpc"): "first", ("GRPC", ""): "g"}
