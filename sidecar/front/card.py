"""Serving the agent's card, rewritten, and remembering it while the agent is away.

The last card that was seen says where the endpoints are: reads must go on while no agent lives. This file
must not know how cards are fetched. The failure it prevents: a client that finds a way round the sidecar in a
card.
"""

from __future__ import annotations

import asyncio
import logging
import time
from email.utils import formatdate
from hashlib import sha256
from typing import Any
from urllib.parse import urlsplit

from bridge import jsontext
from bridge.a2a import card as rules
from bridge.a2a.faults import REFUSALS, refusal_object
from bridge.a2a.interfaces import interfaces
from bridge.errors import MalformedJson
from sidecar.errors import AgentError, AgentTimeout, RpcError
from sidecar.front.agentside import AgentSide
from sidecar.front.asgi import ClientGone, Headers, Message, Receive, Scope, Send, end_to_end, header, respond
from sidecar.front.attend import departure, end
from sidecar.front.places import Places
from sidecar.front.settings import FrontSettings
from sidecar.records import Json

log = logging.getLogger(__name__)

EXTENDED_BYTES_MAX = 2**20
EXTENDED_WITHIN_S = 10.0
REFUSAL_BYTES_MAX = 200
ABSENT_PAUSE_S = 0.1
_ABSENT = (502, 503, 504)


class CardDesk:
    """The newest card that was seen, as clients get it.

    Args:
        agent: where the card comes from.
        settings: addresses, ages, and what becomes of signatures.

    Attributes:
        text: the card as clients get it, as JSON.
    """

    def __init__(self, agent: AgentSide, settings: FrontSettings) -> None:
        self._grpc = self._public_grpc = settings.public_grpc if settings.grpc_port else ""
        self._agent, self._signatures = agent, settings.signatures
        self._absent_s = settings.absent_s
        self._public_url = settings.public_url.rstrip("/")
        self._cache_control = b"public, max-age=%d" % settings.card_max_age_s
        self._seen: Json | None = None
        self._places: Places | None = None
        self._unusable = ""
        self.text = b""
        self._etag = b""
        self._modified = b""

    @property
    def problem(self) -> str | None:
        """Why nothing can be asked, or only by an older card; None where all is well."""
        places = self.places
        if self._unusable:
            return self._unusable
        if places is None:
            return "the agent's card was never seen: the agent has not been reached yet"
        return None if places.usable else "the agent's card has no interface that is served here"

    @property
    def places(self) -> Places | None:
        """Where A2A is, by the newest card that can be used; None before there was any."""
        card = self._agent.card
        if card is not self._seen and card is not None:
            self._seen = card
            try:
                self._take(card)
            except Exception as fault:
                self._unusable = f"the agent's newest card cannot be used: {fault!r}"
                log.exception("%s; the one before it stays", self._unusable)
            else:
                self._unusable = ""
        return self._places

    @property
    def legacy(self) -> frozenset[str]:
        """Bindings by which A2A 0.3 is served."""
        return places.legacy if (places := self.places) else frozenset()

    def tenant(self, binding: str, path: str = "") -> str:
        """Of requests that name none, by where they come in."""
        return places.tenant(binding, path) if (places := self.places) else ""

    @property
    def offers_grpc(self) -> bool:
        """Whether the agent's own card has an interface that the gRPC port can serve."""
        card = self._agent.card
        offered = interfaces(card) if card is not None else []
        return any((each.binding, each.version) in rules.GRPC for each in offered)

    def serves_grpc(self, served: bool) -> None:
        """Have the card lead to the gRPC port, or not."""
        address = self._public_grpc if served else ""
        if address != self._grpc:
            self._grpc, self._seen = address, None

    async def serve(self, scope: Scope, send: Send) -> None:
        """Answer GET or HEAD (§8.6)."""
        headers: Headers = [
            (b"etag", self._etag),
            (b"cache-control", self._cache_control),
            (b"last-modified", self._modified),
        ]
        asked = header(scope, b"if-none-match")
        if asked is not None and _matches(asked, self._etag.decode()):
            await send({"type": "http.response.start", "status": 304, "headers": headers})
            await send({"type": "http.response.body", "body": b""})
            return
        await respond(send, 200, self.text, [(b"content-type", b"application/json"), *headers])

    async def extended(self, scope: Scope, receive: Receive, body: bytes) -> tuple[int, Any, bytes]:
        """GetExtendedAgentCard: the agent decides who may see it. One that is away is waited for, for a while.

        Returns:
            HTTP status, JSON value (None where it is none) and text of the agent's answer.

        Raises:
            AgentError: the answer is too large, or does not come to its end in time.
            RpcError: the agent does not take the credentials.
            ClientGone: nobody waits for it any more.
        """
        if self._places is not None:
            scope = self._places.at_agent(scope)
        status, answer = await _ask(self._agent, scope, receive, body, self._absent_s)
        try:
            return status, jsontext.parse(answer), answer
        except MalformedJson:
            return status, None, answer

    async def translated(self, scope: Scope, binding: str, tenant: str) -> bytes | None:
        """The extended card of an agent that would not understand a request of 1.0 by this binding, else None.

        Raises:
            SidecarError: the agent refuses, or is not there.
        """
        if self._agent.speaks(binding):
            return None
        card = await self._agent.extended(end_to_end(scope), tenant)
        return None if card is None else self.rewritten(card)

    def rewritten(self, card: Json) -> bytes:
        """An extended card as clients may see it: like the other one."""
        return jsontext.write(self._signatures.on(card, rules.rewrite(card, self._public_url, self._grpc)))

    def _take(self, card: Json) -> None:
        rewritten = rules.rewrite(card, self._public_url, self._grpc)
        body = jsontext.write(self._signatures.on(card, rewritten))
        self._places = Places(card, rewritten, urlsplit(self._public_url).path, self._places)
        self._signatures.tell(rewritten)
        for each in rewritten.dropped:
            log.info("not served through the sidecar and left out of the card: %s %s", each.binding, each.version)
        if not self._places.usable:
            log.error("the agent's card has no interface that is served here: nothing can be made durable")
        if body != self.text:
            self.text = body
            self._etag = b'"%b"' % sha256(body).hexdigest()[:32].encode()
            self._modified = formatdate(time.time(), usegmt=True).encode()


def _matches(asked: str, etag: str) -> bool:
    """Whether ``If-None-Match`` names this representation (RFC 9110 §13.1.2, weak comparison)."""
    return any(each.strip().removeprefix("W/") in ("*", etag) for each in asked.split(","))


async def _ask(
    agent: AgentSide, scope: Scope, receive: Receive, body: bytes, absent_s: float
) -> tuple[int, bytes]:
    """A request through ``forward``, its answer collected while its client waits for it, and within bounds."""
    status, challenge = 0, ""
    answer = bytearray()

    async def request() -> Message:
        return {"type": "http.request", "body": body, "more_body": False}

    async def collect(message: Message) -> None:
        nonlocal status, challenge
        if message["type"] == "http.response.start":
            status = message["status"]
            named = (value for name, value in message.get("headers", ()) if name.lower() == b"www-authenticate")
            challenge = b", ".join(named).decode("latin-1")
        elif message["type"] == "http.response.body":
            answer.extend(message.get("body", b""))
            if len(answer) > EXTENDED_BYTES_MAX:
                raise AgentError(f"the agent's extended card is larger than {EXTENDED_BYTES_MAX} bytes")

    async def ask() -> None:
        until = time.monotonic() + absent_s
        await agent.forward(asked, request, collect)
        while status in _ABSENT and time.monotonic() < until:
            await asyncio.sleep(ABSENT_PAUSE_S)
            answer.clear()
            await agent.forward(asked, request, collect)

    method = "GET" if scope["method"] == "HEAD" else scope["method"]  # whether there is one is seen by the card
    asked = {
        **scope,
        "method": method,
        "headers": [pair for pair in scope["headers"] if pair[0] != b"accept-encoding"],
    }
    asking = asyncio.ensure_future(ask())
    leaving = asyncio.ensure_future(departure(receive))
    try:
        await asyncio.wait((asking, leaving), timeout=EXTENDED_WITHIN_S, return_when=asyncio.FIRST_COMPLETED)
        if asking.done():
            asking.result()
            if status in REFUSALS:
                said = answer[:REFUSAL_BYTES_MAX].decode(errors="replace")
                error = refusal_object(status, f"The agent refuses the credentials: {said}", challenge)
                raise RpcError(error["code"], error["message"], error["data"])
            return status, bytes(answer)
        if leaving.done():
            raise ClientGone
        raise AgentTimeout(f"the agent's extended card is not complete after {EXTENDED_WITHIN_S:g} s")
    finally:
        await end(asking, leaving)
