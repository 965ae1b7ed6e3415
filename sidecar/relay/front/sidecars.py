"""The routes of the A2A port that serve other sidecars, not clients."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from bridge.calls.services.children import GROUP_HEADER, PARENT_HEADER
from sidecar.base.errors import SecretUnreadable
from sidecar.base.net.bodies import BadEncoding, BodyTooLarge, ClientGone, read_body
from sidecar.base.net.server import App
from sidecar.base.ports import INQUIRY_BYTES_MAX, INQUIRY_PATH
from sidecar.relay.front.asgi import Receive, Scope, Send, problem, respond


def with_inquiries(app: App, answer: Callable[[bytes], Awaitable[bytes]]) -> App:
    """Adds the route on which other sidecars ask this sidecar's agent about a caller (``Inquiries``).

    The shared key authenticates its requests, so callers' limits skip it.
    """

    async def routed(scope: Scope, receive: Receive, send: Send) -> None:
        if scope.get("path") != INQUIRY_PATH:
            await app(scope, receive, send)
            return
        try:
            reply = await answer(await read_body(scope, receive, INQUIRY_BYTES_MAX))
        except ClientGone:
            return
        except (BadEncoding, BodyTooLarge, SecretUnreadable):
            detail = "this path serves other sidecars, which need the same secret_key_file"
            await problem(send, 403, "Forbidden", detail, [(b"connection", b"close")])
        else:
            await respond(send, 200, reply, [(b"content-type", b"application/octet-stream")])

    return routed


def with_parent_probes(app: App, group: Callable[[], str]) -> App:
    """Tells the sidecar of a parent task that messages to this address are journalled, and so may be sent again.

    It answers ``OPTIONS`` with ``DHP-Parent`` on any path. ``group`` returns an opaque name, or "" at first.
    """
    header = PARENT_HEADER.encode()

    async def routed(scope: Scope, receive: Receive, send: Send) -> None:
        if scope.get("method") == "OPTIONS" and any(name == header for name, _ in scope["headers"]):
            name = group()
            await respond(send, 200 if name else 503, b"", [(GROUP_HEADER.encode(), name.encode())])
        else:
            await app(scope, receive, send)

    return routed
