"""The card and the HTTP server of the agents in ``tests.integration.support.agents``."""

from __future__ import annotations

from collections.abc import Sequence

from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill
from starlette.applications import Starlette
from starlette.middleware.cors import CORSMiddleware
from starlette.routing import BaseRoute

RPC_PATH = "/a2a/jsonrpc"
REST_PATH = "/a2a/rest"

#: Interfaces of a card, as an agent's ``--offer`` has them.
NEW, OLD = ("JSONRPC 1.0,HTTP+JSON 1.0", "JSONRPC 0.3,HTTP+JSON 0.3")


def card_of(
    kind: str,
    url: str,
    offer: str = NEW,
    *,
    streaming: bool,
    push: bool = False,
    grpc: str = "",
    alone: bool = False,
    tenant: str = "",
) -> AgentCard:
    over_grpc = [
        AgentInterface(url=grpc, protocol_binding="GRPC", protocol_version=version, tenant=tenant)
        for version in ("1.0", "0.3")
        if version in offer
    ]
    paths = {"JSONRPC": RPC_PATH, "HTTP+JSON": REST_PATH}
    over_http = [
        AgentInterface(url=url + paths[binding], protocol_binding=binding, protocol_version=version, tenant=tenant)
        for binding, version in (each.split(" ") for each in offer.split(","))
    ]
    return AgentCard(
        name=f"test {kind}",
        description="test agent",
        version="1.0.0",
        supported_interfaces=[
            *([] if alone else over_http),
            *(over_grpc if grpc else []),
        ],
        capabilities=AgentCapabilities(streaming=streaming, push_notifications=push),
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        skills=[AgentSkill(id=kind, name=kind, description=kind, tags=[kind])],
    )


def app_of(routes: Sequence[BaseRoute], *, pages: str) -> Starlette:
    """An agent's server; web pages of the origin ``pages`` may use it, if there is one."""
    app = Starlette(routes=routes)
    if pages:
        app.add_middleware(
            CORSMiddleware, allow_origins=[pages], allow_methods=["POST"], allow_headers=["*"],
            expose_headers=["x-request-id"], allow_credentials=True,
        )  # fmt: skip
    return app
