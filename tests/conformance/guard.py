"""Token authentication and card signing for the suite's agent.

The SDK's stores isolate callers once they are given the caller's identity.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import grpc
from a2a.auth.user import User
from a2a.server.request_handlers.grpc_handler import DefaultGrpcServerCallContextBuilder
from a2a.server.routes.common import StarletteUser
from a2a.types import AgentCard
from google.protobuf.json_format import MessageToDict
from starlette.authentication import SimpleUser
from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from tests.conformance import keys

TOKENS = ("Bearer of-ann", "Bearer of-bob")


def declare(card: AgentCard, directory: Path) -> None:
    """Have a card demand a token, and sign it with the key that is there."""
    card.security_schemes["token"].http_auth_security_scheme.scheme = "Bearer"
    card.security_requirements.add().schemes["token"].SetInParent()
    card.signatures.add(**keys.sign(MessageToDict(card), directory / keys.PRIVATE))


def over_http(app: ASGIApp) -> ASGIApp:
    """Strangers get the public card, and nothing else."""

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        answer = app
        if scope["type"] == "http" and not scope["path"].startswith("/.well-known/"):
            scope["user"] = SimpleUser(token := Headers(scope=scope).get("authorization", ""))
            if token not in TOKENS:
                error = {"code": 401, "status": "UNAUTHENTICATED", "message": "a bearer token is needed"}
                answer = JSONResponse({"error": error}, 401, {"WWW-Authenticate": "Bearer"})
        await answer(scope, receive, send)

    return guarded


class OverGrpc(grpc.aio.ServerInterceptor, DefaultGrpcServerCallContextBuilder):  # type: ignore[misc]
    """Refuses strangers, and tells the SDK who the others are."""

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        if dict(details.invocation_metadata).get("authorization") in TOKENS:
            return await continuation(details)
        return grpc.unary_unary_rpc_method_handler(self._refuse)

    def build_user(self, context: Any) -> User:
        return StarletteUser(SimpleUser(dict(context.invocation_metadata())["authorization"]))

    async def _refuse(self, _: bytes, context: Any) -> None:
        await context.abort(grpc.StatusCode.UNAUTHENTICATED, "a bearer token is needed")
