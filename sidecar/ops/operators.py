"""Authentication of operators, as ASGI middleware for any route of the control port.

    operators = Operators(token_file, cluster_secret)
    Route("/tasks", endpoint, methods=["POST"], middleware=[operators.required()])

An operator sends a token as a bearer credential, or signs the request with it. A signature covers a nonce that
this process issued and accepts once, so a captured request is useless here, elsewhere and after a restart.
An agent's process is never an operator, whatever it presents.
"""

from __future__ import annotations

import hmac
import secrets
import time
from collections.abc import Callable, Sequence
from hashlib import sha256
from http import HTTPStatus
from typing import Literal, NamedTuple
from urllib.parse import urlsplit

from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from sidecar.base.config.local_token import LocalToken
from sidecar.base.config.options import is_loopback
from sidecar.base.config.secret_files import read_tokens, worker_token
from sidecar.base.errors import ConfigError, Overloaded, RequirementUnmet
from sidecar.base.net import bodies
from sidecar.base.net.callers import caller_of, can_read_store, identify
from sidecar.base.util.reloading import Reloading
from sidecar.ops.orders import (
    ASK_AN_OPERATOR,
    DRAIN,
    FROM_AGENT,
    NONCE,
    PROOF,
    Answer,
    problem,
    signature,
    ticket,
)

BODY_MAX = 16 << 10
NONCE_S = 60
LINK_S = 3600
_READS = ("GET", "HEAD")

Reads = Literal["anyone", "local", "operators"]
"""Who may send GET and HEAD without a credential: anyone, this user's programs on this host, or nobody."""


class Worker(NamedTuple):
    """A caller of the worker API that is no operator.

    Attributes:
        uid: it may use only the handoffs that this user has dispatched; None for all.
        refuse: returns the response to anything else.
    """

    uid: int | None
    refuse: Callable[[], Response]


class Nonces:
    """Issues nonces and accepts each once. Only accepted ones take memory, so others cannot displace any."""

    def __init__(self) -> None:
        self._key, self._started_at = secrets.token_bytes(32), time.monotonic()
        self._used: dict[str, int] = {}

    def issue(self, valid_s: int = 0) -> str:
        """Returns a nonce that is valid for ``valid_s``, by default ``NONCE_S``."""
        return self._sign(f"{self._now_s() + (valid_s or NONCE_S)}.{secrets.token_hex(12)}")

    def accept(self, nonce: str) -> bool:
        """Uses up a nonce. Returns False if it was issued elsewhere, has expired or was used before."""
        if not _equal(nonce, self._sign(nonce.rpartition(".")[0])):
            return False
        now_s, until_s = self._now_s(), int(nonce.partition(".")[0])
        if until_s < now_s or nonce in self._used:
            return False
        self._used = {each: end for each, end in self._used.items() if end >= now_s} | {nonce: until_s}
        return True

    def _sign(self, text: str) -> str:
        return f"{text}.{hmac.digest(self._key, text.encode(), sha256).hex()}"

    def _now_s(self) -> int:
        return int(time.monotonic() - self._started_at)


class Operators:
    """Decides whether a request comes from an operator.

    Without tokens, an operator is a program on this host that knows the cluster secret, if there is one. While
    callers are authenticated, or if it is another user's, it must know that secret or the local token.

    Args:
        token_file: the operators' tokens, one per line, reloaded when it changes; "" for none.
        cluster_secrets: the cluster secret and its fallbacks. They are no credential once there are tokens.
        agent_uid: the user of ``--user``. Each of its processes counts as the agent's.
        attaches: the agent may be in another container, as any user. So a hidden process needs a credential.

    Attributes:
        unmet: returns why this process may serve no operators, because its store requires more of them.
        local: the local token; see ``use_local_token``.

    Raises:
        ConfigError: the file is unusable, or a token is also a cluster secret.
    """

    def __init__(
        self,
        token_file: str = "",
        cluster_secrets: Sequence[str] = (),
        agent_uid: int | None = None,
        *,
        attaches: bool = False,
    ) -> None:
        self._agent_uid, self._attaches = agent_uid, attaches
        self._secrets = [each for each in cluster_secrets if each]
        # A mistake in the file must not undo a revocation, so it admits nobody.
        self._tokens = Reloading([token_file], lambda: self._read(token_file), list[str]()) if token_file else None
        self.unmet: Callable[[], str] = str
        self._nonces = Nonces()
        self.local: LocalToken | None = None
        self._authenticates: Callable[[], bool] = bool

    def use_local_token(self, token: LocalToken, authenticates: Callable[[], bool]) -> None:
        """Without a token file, demands this token of other users, and of all while callers are authenticated."""
        if self._tokens is None:
            self.local, self._authenticates = token, authenticates
            if authenticates():
                token.store()

    def close(self) -> None:
        """Deletes the local token's file."""
        if self.local is not None:
            self.local.remove()

    @property
    def has_login(self) -> bool:
        """Whether this user's programs need a credential too."""
        return bool(self._tokens is not None or self._secrets or self._authenticates())

    @property
    def local_file(self) -> str:
        """The local token's file while that token is valid, else ""."""
        return str(self._valid_local.store() or "") if self._valid_local else ""

    @property
    def _valid_local(self) -> LocalToken | None:
        return self.local if self._authenticates() or not self._secrets else None

    def middleware(
        self, reads: Reads = "operators", body_max: int = BODY_MAX, *, workers: bool = False
    ) -> Middleware:
        """Returns the middleware for a ``Route`` or a ``Mount``.

        Args:
            reads: who may read without a credential.
            body_max: the largest body of a signed request, which is buffered in order to check it.
            workers: it also admits workers that are no operators, with a ``Worker`` in ``request.state.worker``.
        """
        return Middleware(_OperatorsOnly, self, reads, body_max, workers)

    def worker(self, request: Request, refusal: Answer) -> Worker | None:
        """Returns the rights of a worker that has been refused as an operator, or None if it has none."""
        caller, worker = caller_of(request.scope), Worker(None, lambda: self.refuse(request, refusal))
        if self.unmet():
            return None
        if self._tokens is not None and self._has_bearer(
            request, [*self._keys(), *map(worker_token, self._keys())]
        ):
            return None if self._unless_replayable(request) else worker
        if not is_local(request) or caller.uid is None:
            return None
        if self.is_own_user(request):
            return worker if caller.is_agent else None
        return worker._replace(uid=caller.uid) if caller.uid == self._agent_uid or not self.has_login else None

    def refuse(self, request: Request, refusal: Answer) -> Response:
        """Returns the response for a refusal. An agent is not told where the token is."""
        challenge = {} if self._is_agent(request) else self.challenge(request)
        return response(refusal, **challenge | retry_after(refusal))

    def refusal(self, request: Request, body: bytes) -> Answer | None:
        """Returns the response to a request that is not an operator's, or None. ``body`` is a signed request's."""
        if self._is_agent(request):
            return _from_agent()
        if self._tokens is None and not is_local(request):
            return _not_local("this is served only on this host, at a loopback address, and not to a web page")
        if request.scope["path"] != DRAIN and (unmet := self.unmet()):  # a drain concerns only this process
            return _unmet(unmet)
        keys = self._keys()
        if self._needs_no_key(request) or self._has_bearer(request, keys):
            return self._unless_replayable(request)
        if self._is_signed(request, body, keys):
            return self._unless_replayed(request)
        return self._no_proof()

    def _is_agent(self, request: Request) -> bool:
        caller = caller_of(request.scope)
        return caller.is_agent or (caller.uid is not None and caller.uid == self._agent_uid)

    def _needs_no_key(self, request: Request) -> bool:
        return not self.has_login and self.is_own_user(request)

    def is_own_user(self, request: Request) -> bool:
        """Returns whether the caller could read the store anyway."""
        caller = caller_of(request.scope)
        return can_read_store(caller.uid) and not (self._attaches and caller.is_hidden)

    def _no_proof(self) -> Answer:
        status, text = HTTPStatus.UNAUTHORIZED, "no valid operator token"
        if not self.has_login:
            text = f"the caller is not known to be the sidecar's user, and has {text}"
        hints = []
        if self._tokens is not None:
            hints.append(
                "use a token from the sidecar's file, in --operator-token-file or as Authorization: Bearer TOKEN"
            )
        elif self._secrets:
            status = HTTPStatus.FORBIDDEN
            text = "the request is not signed with the cluster secret, and does not have it as its token"
            hints.append("give --cluster-secret-file, or send the secret as Authorization: Bearer SECRET")
        if file := self.local_file:
            hints.append(f"run as the sidecar's user, or send the token in {file} as Authorization: Bearer TOKEN")
        hint = (
            "; or ".join(hints) or "the sidecar could not store its own token: start it with --operator-token-file"
        )
        return problem(status, text, "no_proof", changed=False, hint=hint)

    def console_refusal(self, request: Request, method: str, token: str) -> Answer | None:
        """Like ``refusal``, for a browser that has logged in with ``token``. The console checks the origin itself.

        Args:
            request: the browser's request.
            method: the method to judge it by: a login changes nothing, although it is a POST.
            token: the token of the browser's session, or "".
        """
        if self._is_agent(request):
            return _from_agent()
        if self._tokens is None and not _at_loopback(request):
            return _not_local("the console is served only on this host, at a loopback address")
        if unmet := self.unmet():
            return _unmet(unmet)
        keys = self._keys()
        has_key = self._has_bearer(request, keys) or any(_equal(token, each) for each in keys)
        if not (has_key or self._needs_no_key(request)):
            return problem(HTTPStatus.UNAUTHORIZED, "no valid operator token", "no_proof")
        return None if method in _READS else self._unless_replayable(request)

    def challenge(self, request: Request) -> dict[str, str]:
        """Returns the headers of a refusal: a nonce for the next attempt, and on this host the token's file."""
        local = self._valid_local.headers() if self._valid_local and is_local(request) else {}
        return {"www-authenticate": 'Bearer realm="dhp-sidecar operators"', NONCE: self._nonces.issue(), **local}

    def link_query(self) -> str:
        """Returns the query with which a link to the console logs in once with the local token, or ""."""
        local = self.local if self._authenticates() else None
        return f"?ticket={ticket(local.value, self._nonces.issue(LINK_S))}" if local else ""

    def redeem(self, presented: str) -> str:
        """Uses up a link's ticket and returns the key that made it; "" if it is invalid, used or expired."""
        nonce = presented.partition("-")[0]
        key = next((each for each in self._keys() if _equal(presented, ticket(each, nonce))), "")
        return key if key and self._nonces.accept(nonce) else ""

    def _keys(self) -> Sequence[str]:
        if self._tokens is not None:
            return self._tokens.current()
        return [*self._secrets, self._valid_local.value] if self._valid_local else self._secrets

    def _read(self, file: str) -> list[str]:
        tokens = read_tokens(file)
        if {*tokens} & {*self._secrets}:
            raise ConfigError(
                f"a token in {file} is also the cluster's secret", "give operators a token of their own"
            )
        return tokens

    def _has_bearer(self, request: Request, keys: Sequence[str]) -> bool:
        scheme, _, presented = request.headers.get("authorization", "").partition(" ")
        return scheme.lower() == "bearer" and any(_equal(presented.strip(), each) for each in keys)

    def _unless_replayable(self, request: Request) -> Answer | None:
        if request.method in _READS or request.scope["scheme"] == "https" or _from_loopback(request):
            return None
        text = "an order with a bearer token could be replayed, because the connection is not encrypted"
        hint = "use https, or the dhp-sidecar command, which signs its orders"
        return problem(HTTPStatus.FORBIDDEN, text, "not_encrypted", changed=False, hint=hint)

    def _is_signed(self, request: Request, body: bytes, keys: Sequence[str]) -> bool:
        presented, nonce = request.headers.get(PROOF, ""), request.headers.get(NONCE, "")
        path, query = request.scope["path"], request.scope["query_string"].decode("latin-1")
        target = f"{path}?{query}" if query else path
        return any(_equal(presented, signature(key, nonce, request.method, target, body)) for key in keys)

    def _unless_replayed(self, request: Request) -> Answer | None:
        fresh = self._nonces.accept(request.headers.get(NONCE, ""))
        text = "the order's signature was used before, has expired, or was made for another process"
        return None if fresh else problem(HTTPStatus.FORBIDDEN, text, "replayed", changed=False)


class _OperatorsOnly:
    def __init__(self, app: ASGIApp, operators: Operators, reads: Reads, body_max: int, workers: bool) -> None:
        self._app, self._operators, self._reads, self._body_max = app, operators, reads, body_max
        self._workers = workers

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        await identify(scope)
        is_own = self._reads == "local" and is_local(request) and self._operators.is_own_user(request)
        if request.method in _READS and (self._reads == "anyone" or is_own):
            await self._app(scope, receive, send)
            return
        signed = PROOF in request.headers
        body = await read_body(request, self._body_max) if signed else b""
        refusal = body if isinstance(body, Answer) else self._operators.refusal(request, body)
        if refusal is not None:
            request.state.worker = (
                self._operators.worker(request, refusal) if self._workers and not signed else None
            )
            if request.state.worker is None:
                await self._operators.refuse(request, refusal)(scope, receive, send)
                return
        buffered: list[Message] = [{"type": "http.request", "body": body}] if signed else []

        async def receive_again() -> Message:
            return buffered.pop() if buffered else await receive()

        await self._app(scope, receive_again, send)


def is_local(request: Request) -> bool:
    """Returns whether the client's address and the Host header are both loopback, and there is no Origin."""
    return _at_loopback(request) and "origin" not in request.headers


def _from_agent() -> Answer:
    text = "this request comes from an agent's process, and only an operator may make it"
    return problem(HTTPStatus.FORBIDDEN, text, FROM_AGENT, changed=False, hint=ASK_AN_OPERATOR)


def _not_local(text: str) -> Answer:
    hint = "to serve other hosts, start the sidecar with --operator-token-file"
    return problem(HTTPStatus.FORBIDDEN, text, "not_local", changed=False, hint=hint)


def _unmet(text: str) -> Answer:
    hint = "start it with the same --operator-token-file, or lift the requirement with --auth-revision"
    return problem(HTTPStatus.FORBIDDEN, text, RequirementUnmet.code, changed=False, hint=hint)


def _at_loopback(request: Request) -> bool:
    try:
        host = urlsplit(f"//{request.headers.get('host', '')}").hostname or ""
    except ValueError:
        return False
    return _from_loopback(request) and is_loopback(host)


def _from_loopback(request: Request) -> bool:
    # A listener on "::" reports IPv4 clients as mapped addresses.
    return request.client is not None and is_loopback(request.client.host.removeprefix("::ffff:"))


def _equal(presented: str, expected: str) -> bool:
    return hmac.compare_digest(sha256(presented.encode()).digest(), sha256(expected.encode()).digest())


async def read_body(request: Request, limit: int = BODY_MAX) -> bytes | Answer:
    """Returns the decoded request body, a refusal if it cannot be read, or b"" if the client disconnects."""
    try:
        return await bodies.read_body(request.scope, request.receive, limit)
    except bodies.ClientGone:
        return b""
    except bodies.BodyTooLarge:
        text = f"the request body is larger than the limit of {limit} bytes"
        return problem(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, text, "too_large")
    except bodies.BadEncoding as error:
        return problem(HTTPStatus(error.status), error.message, "bad_encoding")
    except Overloaded as error:
        return problem(HTTPStatus.SERVICE_UNAVAILABLE, error.message, error.code)


def retry_after(refusal: Answer) -> dict[str, str]:
    """Returns the headers for a refusal from ``read_body``."""
    return {"retry-after": "1"} if refusal.status == HTTPStatus.SERVICE_UNAVAILABLE else {}


def response(answer: Answer, **headers: str) -> Response:
    """Converts an answer to a response that is never cached."""
    status, content_type, body = answer
    common = {"content-type": content_type, "content-length": str(len(body)), "cache-control": "no-store"}
    return Response(body, status, common | headers)
