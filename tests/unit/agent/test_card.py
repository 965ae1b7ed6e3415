from __future__ import annotations

from typing import Any

import pytest

from sidecar.base.errors import ConfigError
from sidecar.relay.agent.address import AgentAddress, UnusableCard, read_card


def card(*interfaces: dict[str, Any], **capabilities: Any) -> dict[str, Any]:
    return {"name": "x", "supportedInterfaces": list(interfaces), "capabilities": capabilities}


def interface(url: str, binding: str = "JSONRPC", version: str = "1.0", **more: str) -> dict[str, Any]:
    return {"url": url, "protocolBinding": binding, "protocolVersion": version, **more}


@pytest.mark.parametrize("url", ["", "h:9000", "ftp://h", "http://", "http://h:port", "http://[::1"])
def test_invalid_agent_urls(url: str) -> None:
    with pytest.raises(ConfigError):
        AgentAddress.parse(url)


def test_the_first_json_rpc_1_0_interface_is_used_and_only_its_path() -> None:
    view = read_card(
        card(
            interface("grpc:1", "GRPC"),
            interface("http://a/old", version="0.3"),
            interface("https://container:1/a2a/jsonrpc?x=1", tenant="acme"),
            interface("http://b/second"),
        )
    )
    assert (view.path, view.tenant, view.streaming, view.durable) == (
        "/a2a/jsonrpc?x=1",
        "acme",
        False,
        False,
    )


@pytest.mark.parametrize(
    "odd",
    [
        None,
        [],
        {},
        {"supportedInterfaces": 5},
        {"supportedInterfaces": [5, {}]},
        card(interface("http://a", version="2.0")),
        card(interface("http://a", "OTHER")),
        card(interface("http://[a/")),
        card(interface("agent:${PORT}", "GRPC")),
        card(interface("127.0.0.1:99999", "GRPC")),
    ],
)
def test_cards_that_are_none(odd: Any) -> None:
    with pytest.raises(UnusableCard):
        read_card(odd)
