"""The recording proxy's server: reads each request, finds its destination, and gives it to the recorder."""

from __future__ import annotations

import asyncio
import hmac
import logging
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from urllib.parse import urlsplit

import h11

from bridge.calls.services.apis import falls_back_to_http
from bridge.jsontext import write
from sidecar.base.config import Config
from sidecar.base.config.options import LOOPBACK_FOR_WILDCARD, is_loopback
from sidecar.base.errors import ConfigError
from sidecar.base.net.server import ClientLimits
from sidecar.base.resources import memory
from sidecar.base.resources.pacing import ReadPacer, take_turn
from sidecar.base.util.background import cancel_and_wait, fair_timeout, finishes_before, spawn
from sidecar.base.util.unix_sockets import BACKLOG, serve_at
from sidecar.host.agent_side.client import AgentSideClient, KeeperLost
from sidecar.host.agent_side.namespace import Namespace, forward_forever
from sidecar.recorder.proxy.caller import OWN_SERVERS, Caller
from sidecar.recorder.proxy.channel import Channel
from sidecar.recorder.proxy.endpoints import JSON_TYPE, Endpoints
from sidecar.recorder.proxy.envelope import TRUST_HEADER, Envelope, Streams
from sidecar.recorder.proxy.inbound import handshake
from sidecar.recorder.proxy.inbound.client import Client
from sidecar.recorder.proxy.inbound.connection import READ_BYTES, Connection
from sidecar.recorder.proxy.inbound.processes import ServerOwner
from sidecar.recorder.proxy.inbound.uploads import read_body
from sidecar.recorder.proxy.kinds.stdio import StdioServers
from sidecar.recorder.proxy.messages import (
    OMITTED_HEADER,
    DialerFailed,
    Request,
    Response,
    Send,
    UpstreamFailed,
    forward,
    without,
)
from sidecar.recorder.proxy.outbound.dialer import Dialer, connect_directly
from sidecar.recorder.proxy.outbound.trust import Trust
from sidecar.recorder.proxy.outbound.upstream import BUSY_ANSWERS, UpstreamClient
from sidecar.recorder.proxy.port import ProxyPort
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.routes import DIRECT, Destination, Origin, Refusal, refuse_web_pages, split_target

log = logging.getLogger(__name__)

_ROUTINE = ("proxy_cas_required", "proxy_connect_directly", "proxy_not_connected", "proxy_use_http")
"""Refusals that clients answer by themselves."""
REDIAL_S = 0.1


class ProxyServer(ProxyPort):
    """Accepts the agent's connections."""

    def __init__(self, config: Config, env: Mapping[str, str], side: AgentSideClient | None = None) -> None:
        super().__init__(config, env, side)
        self.pacer = ReadPacer(BUSY_ANSWERS)
        self._connections: set[asyncio.Task[None]] = set()
        self._limits = ClientLimits(config.front.connections_max, config.front.body_timeout_s)
        self._accept_call: Callable[[asyncio.StreamReader, asyncio.StreamWriter], None] | None = None

    async def run_forever(self, recorder: Recorder) -> None:
        """Serves until it is cancelled. ``recorder`` answers the calls."""
        stdio = StdioServers(recorder)
        record, accept = self.record, partial(self._accept, partial(self._serve_calls, recorder, stdio))
        self._accept_call = accept
        await self.may_serve.wait()
        servers = [await self._serve_port(self._listener)]
        if self._stand_ins is not None:
            accept = partial(self._accept, partial(self._serve_command, recorder))
            servers.append(await serve_at(self._stand_ins, accept))
        channel = None
        if self._readings is not None:
            channel = Channel(self._readings, recorder.record_readings, recorder.bursts.take)
            recorder.steps.catch_up, recorder.bursts.path = channel.drain, lambda: self.readings_path
        log.info(
            "recording the agent's calls at http://127.0.0.1:%d", record.port,
            extra={"record_port": record.port, "routes": ",".join(record.upstreams()), "hosts": record.hosts},
        )  # fmt: skip
        try:
            await asyncio.Event().wait()
        finally:
            if channel is not None:
                recorder.bursts.close_all()
                recorder.steps.catch_up = lambda: None
                channel.close()
            for server in servers:
                server.close()
            await cancel_and_wait(*self._connections)
            await stdio.close()

    @asynccontextmanager
    async def listening_in(self, namespace: Namespace | None) -> AsyncIterator[Callable[[], None]]:
        """Listens on the loopback of an agent that has its own namespace, and gives its workers the control port.

        Calls wait until the yielded function is called; see ``may_serve``.

        Raises:
            ConfigError: a port is taken there.
            KeeperLost: the keeper is gone.
        """

        async def listen(namespace: Namespace, port: int, option: str) -> socket.socket:
            try:
                return await namespace.listen(port)
            except ConnectionError:
                raise KeeperLost from None
            except OSError as error:
                text = f"the sidecar cannot listen on 127.0.0.1:{port} in the agent's network: {error.strerror}"
                raise ConfigError(text, f"give it another {option}") from None

        async def serve(listener: socket.socket) -> None:
            await may_serve.wait()
            stack.callback((await self._serve_port(listener)).close)

        def begin() -> None:
            may_serve.set()
            self.may_serve.set()

        config, may_serve = self.config, asyncio.Event()
        async with AsyncExitStack() as stack:
            if namespace is not None:
                listener = stack.enter_context(await listen(namespace, self.record.port, "--record-port"))
                stack.push_async_callback(cancel_and_wait, spawn(serve(listener)))
            if namespace is not None and config.control_port and config.operator_token_file:
                listener = stack.enter_context(await listen(namespace, config.control_port, "--control-port"))
                control = [LOOPBACK_FOR_WILDCARD.get(config.host, config.host)], config.control_port
                forwarder = spawn(forward_forever(listener, lambda _: connect_directly(*control)))
                stack.push_async_callback(cancel_and_wait, forwarder)
            yield begin

    async def _serve_port(self, listener: socket.socket) -> asyncio.Server:
        assert self._accept_call is not None
        return await asyncio.start_server(self._accept_call, sock=listener, backlog=BACKLOG, limit=READ_BYTES)

    def _serve_calls(
        self, recorder: Recorder, stdio: StdioServers, streams: Streams
    ) -> Coroutine[None, None, None]:
        session = _Session(self, Connection(*streams, self._limits), recorder, stdio)
        return session.serve(busy=len(self._connections) >= self._limits.connections)

    async def _serve_command(self, recorder: Recorder, streams: Streams) -> None:
        if self.commands is not None:
            await self.commands.serve(recorder, streams)

    def _accept(
        self,
        serve: Callable[[Streams], Coroutine[None, None, None]],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        task = spawn(serve((reader, writer)))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        task.add_done_callback(lambda _: writer.close())


class _Session:
    """Answers the requests on one connection."""

    def __init__(
        self, proxy: ProxyServer, connection: Connection, recorder: Recorder, stdio: StdioServers
    ) -> None:
        self._proxy, self._routes, self._connection, self._recorder = proxy, proxy.routes, connection, recorder
        self._tunnel: Origin | None = None
        self._upstream = UpstreamClient(proxy.pacer)
        processes = proxy.processes if proxy.private else None
        self._client = Client(connection.ends, proxy.dialer, proxy.credentials, processes, proxy.default_cas)
        self._caller = Caller(proxy, recorder, connection, self._client)
        self._endpoints = Endpoints(proxy, recorder, connection, self._caller, stdio)

    @property
    def _is_hooked(self) -> bool:
        """Whether the connection stands for one connection of a client with the hook."""
        return self._upstream.on_closed is not None

    async def serve(self, *, busy: bool) -> None:
        try:
            if busy:
                await self._refuse(Refusal(503, "proxy_busy", "too many connections; see front.connections_max"))
                return
            with memory.Reservation(accepted=True):  # a refusal could fail the task that makes the call
                while head := await self._connection.read_head():
                    await self._answer(head)
                    memory.current().release()
            await self._connection.linger()
        except Refusal as refusal:
            await self._refuse(refusal)
        except UpstreamFailed as error:
            # Closing the connection is the nearest to what the agent would have seen without the proxy.
            log.warning("recording proxy: %s", error, extra={"why": "proxy_upstream_failed"})
            if error.was_reset and self._connection.may_respond:
                self._connection.reset()
        except OSError:
            pass  # the agent has hung up, or has been silent for too long
        except Exception:
            log.exception("the recording proxy failed to answer a call")
            await self._refuse(Refusal(500, "proxy_failed", "internal error; see the sidecar's log"))
        finally:
            self._upstream.close()
            if self._client.jvm is not None:
                self._connection.close_unanswered()

    async def _refuse(self, refusal: Refusal) -> None:
        """Sends an error in the shape that model clients display. A response that has begun stays cut off."""
        challenge = refusal.status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED  # some clients wait for one
        level = logging.DEBUG if challenge or refusal.code in _ROUTINE else logging.WARNING
        log.log(level, "recording proxy: %s", refusal, extra={"why": refusal.code})
        if self._connection.may_respond:
            error = {"type": refusal.code, "code": refusal.code, "message": f"dhp-sidecar: {refusal}"}
            headers = [JSON_TYPE] if refusal.status in (502, 503) else [JSON_TYPE, ("x-should-retry", "false")]
            headers += [("proxy-authenticate", 'Basic realm="dhp-sidecar"')] if challenge else []
            with suppress(OSError):
                await self._connection.finish(refusal.status, headers, write({"error": error}))

    # --- finding the destination ------------------------------------------------------------------------------

    async def _answer(self, head: h11.Request) -> None:
        envelope, method, target = Envelope(head), head.method.decode().upper(), head.target.decode()
        headers = envelope.by_name
        if self._tunnel is None:
            self._client.identify(headers.get("proxy-authorization", ""))
        # A program without the hook, which a function has started, names that function in its credentials.
        if self._client.function and "dhp-run" not in headers:
            envelope.request_headers.append(("dhp-run", self._client.function))
        if method == "CONNECT":
            await self._connect(Origin.parse("https", target), headers)
            return
        if self._tunnel is not None and self._is_hooked:
            await self._answer_hooked(self._tunnel, method, target, envelope)
            return
        named, path = split_target(target, headers.get("host", ""))
        if self._tunnel is None and (target.startswith("/") or self._routes.is_own(named)):
            refuse_web_pages(named, headers)
            self._client.direct = path.startswith(f"{DIRECT}/")
            path = self._without_secret(path.removeprefix(DIRECT) if self._client.direct else path)
            if await self._endpoints.answer(method, path, envelope, is_admitted=self._client.admitted):
                return
            destination = self._routes.route(named, path, direct=self._client.direct)
            is_named = destination.target in self._routes.upstreams
            self._client.jvm = None if is_named else await self._announced(destination.origin)
        else:
            await self._admit(named, headers)
            destination = self._proxied(self._tunnel or named, path, envelope)
        named_cas = headers.get(TRUST_HEADER, "") if self._client.admitted else ""
        trust = Trust.of_header(named_cas, is_remote=self._proxy.config.attaches)
        is_settled = destination.local_root or self._tunnel or named.scheme == "https"
        dialer = self._client.dialer if is_settled else await self._client.program_dialer(named)
        dialer = self._client.jvm if self._client.jvm and self._tunnel is None else dialer
        await self._call(method, destination, envelope, dialer.trusting(trust))

    async def _answer_hooked(self, server: Origin, method: str, target: str, envelope: Envelope) -> None:
        named, path, dialer = server, target, self._client.dialer
        if not target.startswith("/"):
            named, path = split_target(target, "")
            dialer = self._client.forwarding(server, named, envelope.by_name.get("proxy-authorization", ""))
        await self._call(method, self._proxied(named, path, envelope), envelope, dialer)

    def _without_secret(self, path: str) -> str:
        """Returns a path without the routes' prefix, which admits a client as the header does."""
        prefix = self._routes.prefix
        if prefix and hmac.compare_digest(path[: len(prefix) + 1].encode(), f"{prefix}/".encode()):
            self._client.admitted = True
            return path.removeprefix(prefix)
        self._require_secret(HTTPStatus.FORBIDDEN)
        return path

    async def _announced(self, server: Origin) -> Dialer | None:
        jvms = self._proxy.jvms
        return (
            jvms.dialer(pid, server)
            if jvms.has_any and (pid := await self._caller.process_id()) is not None
            else None
        )

    async def _admit(self, server: Origin, headers: Mapping[str, str]) -> None:
        """Serves a request without the secret if a JVM has announced it, or its process is the agent's."""
        client = self._client
        if self._tunnel is not None or client.admitted:
            return
        client.jvm = await self._announced(server)
        client.admitted = client.jvm is not None
        if not client.admitted and "proxy-authorization" not in headers:
            await client.prove(server)
        if not client.is_proven:
            self._require_secret(HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)

    def _require_secret(self, status: int) -> None:
        if self._proxy.private and not self._client.admitted:
            raise Refusal(status, "proxy_secret_required", "this proxy serves only the sidecar's own agent")

    def _proxied(self, origin: Origin, path: str, envelope: Envelope) -> Destination:
        may_pass = self._client.admitted or self._client.is_proven
        destination = self._routes.proxied(origin, path, may_pass=may_pass)
        host = envelope.by_name.get("host")
        if may_pass:
            if host and not envelope.names(origin) and host != f"127.0.0.1:{self._routes.port}":
                envelope.request_headers.append(("host", host))  # it tells virtual hosts apart
        elif self._tunnel and (named := Origin.parse("http", host or origin.authority)).host != origin.host:
            text = f"this tunnel leads to {origin.host}, not to {named.host}; open another one"
            raise Refusal(403, "proxy_foreign_host", text)
        return replace(destination, recorded=False) if self._client.is_proven else destination

    def _is_closed(self, origin: Origin, listener: ServerOwner | None, label: str) -> bool:
        is_local = listener is ServerOwner.FOREIGN and is_loopback(origin.host)
        return is_local and self._recorder.refuses_local_port(origin.authority, label)

    # --- answering --------------------------------------------------------------------------------------------

    async def _connect(self, origin: Origin, headers: Mapping[str, str]) -> None:
        if self._tunnel is not None:
            raise Refusal(501, "proxy_upgrade_unsupported", "a tunnel in a tunnel cannot be recorded")
        await self._admit(origin, headers)
        await self._connection.skip_body()
        if self._client.admitted and handshake.CONNECT_HEADER in headers:
            settings = handshake.decode(headers[handshake.CONNECT_HEADER], handshake.Handshake)
            await self._connect_hooked(origin, settings)
            return
        self._client.dialer = await self._client.program_dialer(origin)
        recorded = not self._client.is_proven and (
            self._routes.proxied(origin, "", may_pass=self._client.admitted).recorded and not self._client.direct
        )
        tunnels = self._proxy.tunnels
        if recorded and self._client.admitted and "dhp-tunnel" in headers:
            self._proxy.unprotected.note(origin, "their client has its own certificate, CAs or pins")
        elif recorded and await self._client.listener(origin) not in OWN_SERVERS:
            ticket = self._proxy.jvms.new_ticket() if self._client.jvm else None
            self._tunnel = await tunnels.intercept(
                self._connection,
                origin,
                self._client.dialer,
                lambda is_https: self._caller.note_unrecorded(origin, headers, is_unreadable=is_https),
                own_cas=self._client.own_cas,
                subject=ticket.name if ticket else "",
            )
            self._client.dialer = self._client.dialer.trusting(ticket.trust if ticket else None)
            return
        await self._caller.note_unrecorded(origin, headers)
        try:
            await tunnels.copy(self._connection, origin, self._client.dialer)
        except UpstreamFailed as error:  # clients raise a connection error for this
            raise Refusal(502, "proxy_upstream_failed", str(error)) from None

    async def _connect_hooked(self, origin: Origin, settings: handshake.Handshake) -> None:
        """Connects for a client with the hook, which then speaks plain HTTP. A replay needs no server."""
        proxy, connection = self._proxy, self._connection
        origin = origin._replace(scheme="https" if settings.tls else "http")
        trust = proxy.cas.trust_of(settings.tls) if settings.tls else None
        dialer = proxy.dialer.trusting(trust).through(settings.proxy.parsed() if settings.proxy else None)
        if settings.addresses:
            dialer = dialer.resolving(origin.host, settings.addresses)
        if settings.http2:
            from sidecar.recorder.proxy.outbound.http2 import Http2Client  # noqa: PLC0415 - most sidecars never need it

            self._upstream = Http2Client()
            dialer = dialer.through(None).trusting(dialer.trust._replace(protocol="h2"))
        self._upstream.on_closed = connection.close_if_idle
        if (failure := await self._recorder.replay_connection_failure(settings.run, origin.authority)) is not None:
            # After a 502 the hook would connect by itself, to raise the client's own error.
            raise Refusal(
                504 if failure.timed_out else 503, "proxy_not_connected", "an earlier run could not connect"
            )
        listener = await self._client.listener(origin)
        if self._is_closed(origin, listener, f"CONNECT {origin.authority}"):
            raise Refusal(503, "proxy_not_connected", "none of the agent's servers listens there")
        if listener is not ServerOwner.SAME_COMMAND and not (
            proxy.config.offline or await self._recorder.connections.may_replay(settings.run, origin.authority)
        ):
            await self._dial(dialer, origin, settings)
            listener = await self._client.listener(origin, is_open=True)
        if listener is ServerOwner.SAME_COMMAND:
            raise Refusal(421, "proxy_connect_directly", "the server belongs to the client's own command")
        await connection.accept_tunnel(handshake.connected(self._upstream.certificate() if settings.tls else b""))
        await connection.intercept(None)
        self._tunnel, self._client.dialer = origin, dialer

    async def _dial(self, dialer: Dialer, origin: Origin, settings: handshake.Handshake) -> None:
        async def connect() -> None:
            while True:
                try:
                    async with fair_timeout(settings.timeout):
                        return await self._upstream.connect(dialer, origin)
                except UpstreamFailed:
                    if not (
                        settings.a2a
                        and settings.run
                        and self._recorder.connections.sidecars.may_be_starting(origin.authority)
                    ):
                        raise
                await asyncio.sleep(REDIAL_S)

        try:
            if not await finishes_before(connect(), self._connection.on_hang_up(lambda: None)):
                raise ConnectionResetError("the agent has closed the connection")
        except TimeoutError:
            await self._caller.note_not_connected(settings.run, origin, timed_out=True)
            raise Refusal(504, "proxy_not_connected", f"{origin.authority} has not answered in time") from None
        except DialerFailed as error:
            raise Refusal(500, "proxy_failed", str(error)) from None
        except UpstreamFailed as error:
            self._proxy.processes.note_closed(origin.port)
            raise Refusal(502, "proxy_not_connected", str(error)) from None

    async def _call(self, method: str, destination: Destination, envelope: Envelope, dialer: Dialer) -> None:
        await take_turn()
        proxy, connection, origin = self._proxy, self._connection, destination.origin
        request = Request(
            destination.target, method, destination.path, destination.url, envelope.request_headers, b"",
            ends=connection.ends,
        )  # fmt: skip
        send: Send = partial(self._upstream.send, envelope=envelope, dialer=dialer)
        may_record = destination.recorded and not self._client.direct
        listener = await self._client.listener(origin) if may_record else None
        label = f"{method} {origin.authority}{urlsplit(destination.url).path}"
        if not destination.local_root and self._is_closed(origin, listener, label):
            raise ConnectionResetError("none of the agent's servers listens there")
        send = _sender_for(send, request, listener)
        destination = replace(destination, recorded=listener not in (None, *OWN_SERVERS))
        recorded = destination.recorded and await self._can_record(destination, envelope)
        if not recorded:
            headers, path = dict(envelope.request_headers), urlsplit(destination.url).path
            await self._caller.note_unrecorded(origin, headers, path, is_upgrade=bool(envelope.upgrade))

        reply = partial(self._reply, request, destination, envelope, listener)

        async def upload() -> AsyncIterator[bytes]:
            async for chunk in connection.body():
                yield chunk
            read.set()

        async def watch() -> None:
            await read.wait()  # the stream allows one reader at a time
            await connection.on_hang_up(request.hung_up.set)

        with ExitStack() as files:
            read = asyncio.Event()
            if recorded:
                chunks, bytes_max = connection.body(paced=not proxy.private), proxy.config.front.request_bytes_max
                body = await read_body(chunks, envelope, bytes_max, files if proxy.private else None)
                request = proxy.addresses.request(replace(request, body=body), destination)
                request = await self._caller.with_origin(request, origin, listener)
                read.set()
            elif envelope.upgrade:
                await connection.skip_body()
            else:
                envelope.upload = upload
            watcher = spawn(watch())
            try:
                await (self._recorder.handle if recorded else forward)(request, send, reply)
            except UpstreamFailed as error:
                if not error.sent and destination.target in self._routes.upstreams and destination.local_root:
                    raise Refusal(502, "proxy_upstream_failed", str(error)) from None
                raise
            finally:
                await cancel_and_wait(watcher)

    async def _reply(
        self,
        request: Request,
        to: Destination,
        envelope: Envelope,
        listener: ServerOwner | None,
        response: Response,
    ) -> None:
        if listener is ServerOwner.OTHER_COMMAND:
            response = replace(response, headers=without(response.headers, OMITTED_HEADER))
        elif listener is ServerOwner.FOREIGN and envelope.is_answered:
            await self._client.listener(to.origin, is_open=True)  # later connections need no lookup
        if self._is_hooked and response.header("dhp-replayed"):  # the client must connect again, to fail there
            envelope.closes = await self._recorder.connections.fails_next(
                envelope.by_name.get("dhp-run", ""), to.target
            )
        async with self._proxy.addresses.answer(request, to, response) as translated:
            await self._connection.stream(translated, envelope)

    async def _can_record(self, destination: Destination, envelope: Envelope) -> bool:
        """Whether the recorder gets a call to a recorded server, and so whether its body is read first."""
        if envelope.upgrade:
            path = urlsplit(destination.url).path
            if falls_back_to_http(path, envelope.by_name) and not self._proxy.config.observes:
                raise Refusal(426, "proxy_use_http", "a WebSocket cannot be recorded; use HTTP")
            self._proxy.unprotected.note(destination.origin, "they switch to WebSocket or another protocol")
            return False
        declared = envelope.declared_bytes
        small = declared is not None and declared <= self._proxy.config.front.request_bytes_max
        if small or not self._proxy.private or "dhp-run" in envelope.by_name:
            return True
        return not await self._recorder.attribution.is_idle()


def _sender_for(send: Send, request: Request, listener: ServerOwner | None) -> Send:
    """Returns how a call is sent to a server among the agent's processes."""
    if listener is ServerOwner.AGENT:  # the hook in that process takes the run from our headers, so they stay
        return lambda _stripped: send(request)
    return partial(_send_to_command, send) if listener is ServerOwner.OTHER_COMMAND else send


@asynccontextmanager
async def _send_to_command(send: Send, request: Request) -> AsyncIterator[Response]:
    """Calls a server that another tool command has started. A re-run that meets such an effect needs a review.

    Sending it again would repeat it if the server is a tunnel. Replaying it would lose it otherwise, because the
    re-run starts a new server.
    """
    async with send(request) as response:
        marks = [(OMITTED_HEADER, "a tool command has started its server")] if request.effect else []
        yield replace(response, headers=[*response.headers, *marks])
