"""The owner's side of routing: carries out gateways' requests."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import replace

from msgspec.json import Decoder, encode

from bridge.jsontext import parse_stored
from sidecar.base.errors import RpcError, StoreError
from sidecar.base.failpoints import reach
from sidecar.base.net.bodies import BadEncoding, BodyTooLarge, ClientGone, read_body
from sidecar.base.net.server import App
from sidecar.base.ports import AgentLink, Readiness
from sidecar.relay.front.asgi import Receive, Scope, Send, header, problem, respond
from sidecar.relay.routing.protocol import (
    HEADER,
    PATH,
    Answered,
    BrokenSeal,
    Dispatch,
    Reply,
    Request,
    TicketChecker,
)
from sidecar.runtime.environment import Environment
from sidecar.runtime.ownership.claim import Claimer
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.scheduling.scheduler import RunScheduler
from sidecar.runtime.sessions import OwnLease

log = logging.getLogger(__name__)

ROUTED_BYTES_MAX = 1 << 30
"""Only a safeguard: the gateway applies the limit for clients, and a body is read only after a valid ticket."""

_REQUESTS: Decoder[Request] = Decoder(Request)
_SEALED = [(b"content-type", b"application/octet-stream")]


class RouteEndpoint:
    """An ASGI application that answers gateways and passes all other requests on.

    It belongs outside the checks on clients. The gateway has made those, and has counted the request against the
    caller's limits.

    Args:
        clients: the application for clients.
        ownership: dispatches and drives handoffs.
        keys: returns the keys of valid tickets.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, clients: App, env: Environment, lease: OwnLease, link: AgentLink, scheduler: RunScheduler,
        store: Readiness, claimer: Claimer, ownership: OwnerRegistry, keys: Callable[[], Sequence[bytes]],
    ) -> None:  # fmt: skip
        self._env, self._lease, self._link = env, lease, link
        self._scheduler, self._store, self._claimer = scheduler, store, claimer
        self._clients, self._ownership, self._keys = clients, ownership, keys
        self._tickets = TicketChecker(lease.session)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handles one ASGI connection."""
        if scope.get("path") != PATH or (text := header(scope, HEADER.encode())) is None:
            await self._clients(scope, receive, send)
            return
        ticket = self._tickets.redeem(text, self._keys())
        if ticket is None:
            await self._refuse(send, "its ticket is used, or was made for another sidecar or with another key")
            return
        try:
            data = ticket.open(await read_body(scope, receive, ROUTED_BYTES_MAX), reply=False)
        except (BadEncoding, BodyTooLarge, BrokenSeal, ClientGone):
            await self._refuse(send, "its body does not belong to its ticket")
            return
        line, _, body = data.partition(b"\n")
        try:
            reply = await self._carry_out(_REQUESTS.decode(line), body)
        except RpcError as error:
            response = None if error.response is None else error.response.to_json()
            reply = Reply(self._scheduler.load, refusal=(error.number, error.message, error.data, response))
        except StoreError as error:
            log.warning("a gateway's request failed: %s", error)
            await problem(send, 503, "The store cannot be written", "the outcome is unknown")
            return
        await respond(send, 200, ticket.seal(encode(reply), reply=True), _SEALED)

    async def _refuse(self, send: Send, reason: str) -> None:
        self._env.observer.count("routing.refused")
        await problem(send, 403, "Not a request of a gateway", reason)

    async def _carry_out(self, request: Request, body: bytes) -> Reply:
        requirement, done, exists = self._ownership.requirement, False, False
        match request:
            case Dispatch(_, call) if mode := await requirement.mode_needed_for(call.caller.principal):
                self._env.observer.count("unverified", kind="routed")
                return Reply(self._scheduler.load, needs_mode=mode)
            case Dispatch(key, call) if self._link.ready and not (self._lease.draining or self._lease.superseded):
                await self._store.wait_started()
                if not await requirement.announce():
                    return Reply(self._scheduler.load)
                if key.task_id not in self._ownership.owners:
                    dispatched = parse_stored(body) | self._claimer.acceptance_fields(key.task_id)
                    done = await self._ownership.begin(key.task_id, dispatched, key, call)
                exists = not done
                reach("route.before_reply")
            case Answered(key, message_id) if owner := await self._ownership.own(key.task_id):
                owner.note_answered(message_id, replace(key, answered=True))
                done = await owner.journal.written()
        return Reply(self._scheduler.load, done, exists)
