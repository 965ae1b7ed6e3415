"""HTTP connections to the agent, requests on them, and size-limited reading of answers.

There is no read timeout, because an agent may be silent for hours; leases and the progress limit handle that. TCP
keep-alives detect a dead host, and the kernel answers them even for a stopped process. By default the pool has no
size limit, and idle connections are dropped before the agent is likely to close them.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any

import aiohttp
from yarl import URL

from bridge.a2a.protocol.faults import REFUSALS
from bridge.sse import Frame
from sidecar.base.config import Config
from sidecar.base.config.secret_files import read_authorization
from sidecar.base.errors import AgentRefuses
from sidecar.base.exchange import ClientRequest, ResponseTap
from sidecar.base.net.dns import FallbackResolver
from sidecar.base.net.tls import NO_FILES, TlsFiles, client_context
from sidecar.base.ports import EndKind, Gauge, RunEnd
from sidecar.base.resources import memory
from sidecar.base.resources.limits import (
    ANSWER_BYTES_CEILING,
    SizeLimits,
    answer_bytes_max,
    deadlines_paused,
    extend_deadlines,
)
from sidecar.base.resources.pacing import WAIT_MAX_S, ReadPacer
from sidecar.base.responses import CALLER, AgentResponse
from sidecar.base.util.background import fair_timeout
from sidecar.base.util.host import set_tcp_options
from sidecar.host.agent_side.namespace import Namespace
from sidecar.relay.agent.address import HOPS_MAX, REDIRECTS, AgentAddress, CardView, Redirects, loopback_port
from sidecar.relay.agent.dialects import STANDARD, Request
from sidecar.relay.agent.headers import query_for, relayed_headers, request_headers, response_headers
from sidecar.relay.agent.pool import Connector, Pool, PooledResponse
from sidecar.relay.agent.responses import FAULTS, decode, run_end_for_error

log = logging.getLogger(__name__)

Refusal = Callable[[int, Any], RunEnd | None]
"""Decodes the A2A error, if any, from a failed response's status and body (``WireFormat.refusal``)."""

AUTOMATIC = ("User-Agent", "Accept", "Accept-Encoding", "Content-Type")
"""The headers that the HTTP library adds to a request unless it is told not to."""

_DECODED = ("gzip", "deflate", "identity")
_UNAUTHORIZED, _NOT_ALLOWED = 401, 405
_FAILURE_BYTES = 1024
_FAILURE_BODY_BYTES = 256 << 10
_WRAPPED = frozenset({*REFUSALS, 500})
"""Statuses whose body, if it is not JSON, reaches the client as the message of an A2A error."""
_REST_STATUSES = frozenset({400, 404, 409, 415, 422, 500, 501, 502})
"""The statuses with which HTTP+JSON encodes A2A's own errors."""
_FAILURE_WAIT_S = 2.0


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """Limits and timeouts for calls to the agent.

    Attributes:
        connect_timeout_s: timeout for connecting. A longer one hides a dead host; a shorter one fails a busy host.
        waits_on_loopback: a dead agent refuses connections there, so that timeout is waived while it has work.
        call_timeout_s: timeout for GetTask and CancelTask.
        event_bytes_max, answer_bytes_max: see ``SizeLimits``.
        connections_max: the pool size, 0 for no limit. Each running stream needs one connection.
        keepalive_s: how long an idle connection is kept. Above the agent's own limit (5 s is common), requests hit
            connections that are closing; near 0, every request reconnects.
        retry_min_s, retry_max_s: the delay between attempts to read the card of an absent agent.
        watch_s: the interval at which a ready agent's card is reread.
        poll_min_s, poll_max_s: the GetTask interval for agents that cannot stream.
        read_wait_max_s: the longest time for which a stream's output is left unread (``ReadPacer``). It is well
            below the progress limit, which would take the wait for the agent's silence.
        authorization_file: holds an ``Authorization`` value for a card that needs one, and for the requests of
            callers that the sidecar has authenticated; "" for none.
        vouch: at a gateway, returns the headers that prove a caller's principal to another sidecar.
        public_url: the sidecar's URL, which the agent may name as its own address.
        binding, version, endpoint: the operator's overrides of the card; "" for none.
        tls: the CAs to accept; towards other sidecars, also the certificate to present.
        namespace: returns the agent's network namespace, if that is not this process's.
    """

    connect_timeout_s: float = 2.0
    call_timeout_s: float = 5.0
    card_timeout_s: float = 2.0
    probe_timeout_s: float = 1.0
    event_bytes_max: int = 16 * 2**20
    answer_bytes_max: int = ANSWER_BYTES_CEILING
    connections_max: int = 0
    keepalive_s: float = 2.0
    retry_min_s: float = 0.05
    retry_max_s: float = 1.0
    watch_s: float = 5.0
    poll_min_s: float = 0.1
    poll_max_s: float = 1.0
    read_wait_max_s: float = WAIT_MAX_S
    authorization_file: str = ""
    vouch: Callable[[str], Mapping[str, str]] | None = None
    public_url: str = ""
    binding: str = ""
    version: str = ""
    endpoint: str = ""
    tls: TlsFiles = NO_FILES
    waits_on_loopback: bool = False
    namespace: Callable[[], Namespace | None] = lambda: None

    @classmethod
    def from_config(cls, config: Config, *, to_sidecars: bool = False) -> AgentSettings:
        """Builds the settings for calling the agent, or for calling other sidecars, as a gateway always does."""
        agent, to_sidecars = config.agent, to_sidecars or config.gateway
        return cls(
            connect_timeout_s=agent.connect_timeout_s,
            waits_on_loopback=not to_sidecars and "agent.connect_timeout_s" not in config.explicit,
            probe_timeout_s=agent.probe_timeout_s,
            event_bytes_max=agent.event_bytes_max,
            answer_bytes_max=answer_bytes_max(config.journal.task_bytes_max, config.front.request_bytes_max),
            poll_max_s=agent.poll_interval_ms / 1000,
            read_wait_max_s=min(WAIT_MAX_S, agent.progress_limit_s / 4),
            authorization_file=agent.authorization_file,
            public_url=config.public_url,
            binding="" if agent.binding == "auto" else agent.binding,
            version="" if agent.protocol_version == "auto" else agent.protocol_version,
            endpoint=agent.endpoint,
            tls=config.tls.as_client(config.auth.mode) if to_sidecars else TlsFiles(ca=agent.ca_file),
        )

    @property
    def sizes(self) -> SizeLimits:
        """The size limits for single events and for whole Tasks."""
        return SizeLimits(self.event_bytes_max, self.answer_bytes_max)


class AgentHttpClient:
    """The HTTP client for one agent.

    Attributes:
        pool: the connection pool; None until first used.
        redirects: the agent's other known addresses.
        pacer: batches the reads of its streams.
        suspended: new connections are refused, because the address is not the agent's at the moment.
        marks: further headers for A2A requests and probes.
        has_work: returns whether runs would be lost if the agent were taken for dead.
        style: the style of the JSON-RPC requests which the agent has accepted last.
    """

    def __init__(self, address: AgentAddress, settings: AgentSettings) -> None:
        self.address = address
        self.settings = settings
        self.redirects = Redirects(address.origin, settings.public_url)
        self._session: aiohttp.ClientSession | None = None
        self._names: FallbackResolver | None = None
        self._tls = client_context(settings.tls) if settings.tls.paths else True
        self._refused = False
        self.pool: Pool | None = None
        self.suspended = False
        self.marks: dict[str, str] = {}
        self.has_work: Callable[[], bool] = lambda: True
        self.pacer = ReadPacer(wait_max_s=settings.read_wait_max_s)
        self.style = STANDARD

    def move(self, address: AgentAddress) -> None:
        """Sends later requests to another address."""
        self.address, self.redirects = address, Redirects(address.origin, self.settings.public_url)

    @property
    def session(self) -> aiohttp.ClientSession:
        """The pooled session, made when first used because it belongs to the running event loop."""
        if self._session is None:
            settings = self.settings
            self.pool = Pool(
                self.connect_limit_s,
                limit=settings.connections_max,
                keepalive_timeout=settings.keepalive_s,
                **self._connector_options(),
            )
            self._session = _session(self.pool)
        return self._session

    def fresh_session(self) -> aiohttp.ClientSession:
        """Returns a session that shares no connections. The caller closes it."""
        return _session(Connector(self.connect_limit_s, force_close=True, **self._connector_options()))

    def connect_limit_s(self) -> float | None:
        """Returns how long the agent has to accept a connection; None if it is given as long as it takes."""
        may_wait = self.settings.waits_on_loopback and loopback_port(self.address.origin) is not None
        return None if may_wait and self.has_work() else self.settings.connect_timeout_s

    def _connector_options(self) -> dict[str, Any]:
        """Returns the connector options. All sessions share one resolver and its remembered addresses."""
        self._names = self._names or FallbackResolver()
        sockets = {"namespace": self.settings.namespace, "prepare": self._prepare}
        return {"ttl_dns_cache": 1, "resolver": self._names, "ssl": self._tls, **sockets}

    def _prepare(self, sock: socket.socket) -> None:
        """Sets TCP keep-alives that detect a dead host within seconds, even on a silent stream."""
        if self.suspended:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the agent is not running")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        set_tcp_options(sock, TCP_KEEPIDLE=2, TCP_KEEPINTVL=1, TCP_KEEPCNT=2)

    def url(self, path: str) -> URL:
        """Returns the agent's URL for a path and query, without re-encoding them."""
        return URL(self.address.origin + path, encoded=True)

    async def send(
        self, view: CardView, request: Request, headers: Mapping[str, str], version: str
    ) -> aiohttp.ClientResponse:
        """Sends a request to a card's interface and returns at the response headers. Raises ``FAULTS``."""
        for verb in request.verbs[:-1]:
            response = await self._send(verb, view, request, headers, version)
            if response.status != _NOT_ALLOWED:
                return response
            response.close()
        return await self._send(request.verbs[-1], view, request, headers, version)

    async def relay(self, request: ClientRequest, headers: Mapping[str, str]) -> aiohttp.ClientResponse:
        """Sends a client's own request and end-to-end headers, like ``send``. The response is decompressed."""
        sent = {**self.credentials_for(headers), **request.headers, **headers, **self.marks}
        if not sent.get("content-type", True):  # "" stands for a request without one
            del sent["content-type"]
        if "Authorization" in sent and "authorization" in sent:
            del sent["Authorization"]
        codings = sent.get("accept-encoding", "").split(",")
        decoded = [each for each in codings if each.partition(";")[0].strip().lower() in _DECODED]
        if "accept-encoding" in sent and decoded != codings:
            sent["accept-encoding"] = ",".join(decoded).strip() or "identity"
        response = await self.session.request(
            request.method, self.url(self.redirects.shift.apply(request.target)), data=request.body or None,
            headers=relayed_headers(sent.items(), self.address.origin), skip_auto_headers=AUTOMATIC,
            allow_redirects=False, auto_decompress=True,
        )  # fmt: skip
        self._note_refusal(headers, response.status)
        return response

    async def _send(
        self, verb: str, view: CardView, request: Request, headers: Mapping[str, str], version: str
    ) -> aiohttp.ClientResponse:
        path, _, query = view.path.partition("?")
        query = query_for(query, headers)
        known = self.redirects.target_of(path)
        target = known.rstrip("/") + request.path if request.path else known
        if query:
            target += f"{'&' if '?' in target else '?'}{query}"
        sent, hops = self.headers(view, headers, version), 0
        while True:
            response = await self.session.request(
                verb, self.url(target), data=request.body, headers=sent, allow_redirects=False,
                skip_auto_headers=None if "Content-Type" in sent else ("Content-Type",), auto_decompress=True,
            )  # fmt: skip
            if response.status not in REDIRECTS or hops == HOPS_MAX:
                self._note_refusal(headers, response.status)
                return response
            following = self.redirects.follow(verb, target, response.status, response.headers.get("Location", ""))
            if following is None:
                return response
            response.close()
            if hops == 0:
                self.redirects.remember(path, request.path, response.status, following)
            target, hops = following, hops + 1

    @property
    def is_idle(self) -> bool:
        """Whether no request or response is under way."""
        return self.pool is None or not self.pool.in_use

    def _note_refusal(self, headers: Mapping[str, str], status: int) -> None:
        """Warns when the agent begins to refuse the sidecar. Callers get its 401 and would blame their tokens."""
        if CALLER not in headers or "authorization" in headers or self.settings.vouch is not None:
            return
        refused = status == _UNAUTHORIZED
        if refused and not self._refused:
            file = self.settings.authorization_file
            log.warning(
                "the agent answers 401 for a caller that the sidecar has authenticated: %s",
                f"{file} must hold an Authorization value that it accepts, such as 'Bearer …'"
                if file
                else "give --agent-authorization-file, or --auth-forward-credentials to pass on the caller's",
            )
        self._refused = refused

    def headers(self, view: CardView, headers: Mapping[str, str], version: str) -> dict[str, str]:
        """Builds a request's headers from the client's end-to-end headers."""
        credentials = self.credentials_for(headers)
        return (
            request_headers(headers, durable=view.durable, credentials=credentials, version=version) | self.marks
        )

    def credentials_for(self, headers: Mapping[str, str]) -> Mapping[str, str]:
        """Returns the sidecar's own credentials for a request with these headers.

        Those of the authorization file go only with the requests of a caller that the sidecar has authenticated.
        """
        if not (principal := headers.get(CALLER)):
            return {}
        if self.settings.vouch is not None:
            return self.settings.vouch(principal)
        try:
            value = read_authorization(self.settings.authorization_file)
        except AgentRefuses as error:
            log.warning("calling the agent without the sidecar's credentials: %s", error)
            return {}
        return {"Authorization": value} if value else {}

    async def close(self) -> None:
        """Closes every connection."""
        if self._session is not None:
            await self._session.close()
            self._session = self.pool = None
        if self._names is not None:
            await self._names.close()
            self._names = None


def gauges(wires: Collection[AgentHttpClient]) -> list[Gauge]:
    """Returns connection gauges for a collection of HTTP clients, including clients added to it later."""

    def pools() -> list[Pool]:
        return [http.pool for http in wires if http.pool is not None]

    busy = "HTTP connections to the agent with a request in flight or a response not yet fully read"
    idle = "idle HTTP connections to the agent"
    return [
        Gauge("agent_connections_in_use", busy, lambda: sum(pool.in_use for pool in pools())),
        Gauge("agent_connections_idle", idle, lambda: sum(pool.idle for pool in pools())),
    ]


async def read_body(
    response: aiohttp.ClientResponse, limit: int, refusal: Refusal, tap: ResponseTap | None = None
) -> bytes | RunEnd:
    """Returns the unparsed body of a unary answer, or a ``RunEnd`` if it is unusable.

    Args:
        response: the response to read.
        limit: the maximum size in bytes.
        refusal: extracts the A2A error from a response with a failure status.
        tap: gets the body too.
    """
    if not 200 <= response.status < 300:
        return await failure_of(response, refusal, tap)
    body = bytearray()
    try:
        while chunk := await response.content.readany():
            if tap is not None and not body and chunk.isspace():  # the agent keeps its client's connection alive
                tap.on_frame(Frame([chunk]))
                continue
            body += chunk
            if len(body) > limit:
                return RunEnd(EndKind.TOO_LARGE, SizeLimits(limit, limit).task_excess)
            extend_deadlines(len(chunk))
            await _reserve(len(body))
    except FAULTS as fault:
        return run_end_for_error(fault)
    await _reserve(memory.json_cost(body, memory.REQUEST_COPIES))
    whole = bytes(body)
    if tap is not None:
        tap.on_body(whole)
    return whole or RunEnd(EndKind.MALFORMED, "the answer is empty")


async def _reserve(size: int) -> None:
    if not memory.current().try_grow(size):
        with deadlines_paused():
            await memory.reserve(size)


async def failure_of(response: aiohttp.ClientResponse, refusal: Refusal, tap: ResponseTap | None = None) -> RunEnd:
    """Returns the ``RunEnd`` for a response whose status is not 2xx.

    An A2A error in the body is used if there is one: HTTP+JSON always sends one, and some JSON-RPC servers do.
    """
    body, status, whole = bytearray(), response.status, False
    try:
        async with fair_timeout(_FAILURE_WAIT_S):
            while len(body) <= _FAILURE_BODY_BYTES and (chunk := await response.content.readany()):
                body += chunk
        whole = len(body) <= _FAILURE_BODY_BYTES
    except FAULTS:
        pass  # the status is enough
    if tap is not None and whole:
        tap.on_body(bytes(body))
    value: Any = decode(bytes(body)) if body.lstrip()[:1] == b"{" else None
    found = None if value is None else refusal(status, value)
    challenge = ", ".join(response.headers.getall("WWW-Authenticate", ()))
    relayed = None
    if status in range(300, 600) and status != 304:  # others have no body, or claim success without a result
        # An A2A error is re-encoded with the client's request id and version. Other bodies pass unchanged.
        over_rpc = found is not None and "jsonrpc" in value
        over_rest = found is not None and found.over_rest and status in _REST_STATUSES
        wrapped = status in _WRAPPED and value is None
        verbatim = whole and not (over_rpc or over_rest or wrapped)
        headers = response_headers(response.raw_headers, str(response.url.origin()), with_body=verbatim)
        relayed = AgentResponse(status, headers, bytes(body) if verbatim else None, over_rest and not over_rpc)
    if found is not None:
        return RunEnd(found.kind, found.detail, status, found.error, challenge, relayed)
    detail = bytes(body[:_FAILURE_BYTES]).decode("utf-8", "replace")
    return RunEnd(EndKind.HTTP_FAILURE, detail, status, challenge=challenge, response=relayed)


def _session(connector: Connector) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=connector,
        response_class=PooledResponse if isinstance(connector, Pool) else aiohttp.ClientResponse,
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        timeout=aiohttp.ClientTimeout(total=None),
        read_bufsize=2**18,
        max_line_size=2**16,
        max_field_size=2**16,
        trust_env=False,
    )
