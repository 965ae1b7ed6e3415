"""The recording proxy's server: one loopback port that serves the routes and acts as an HTTP proxy."""

from __future__ import annotations

import asyncio
import hmac
import logging
import socket
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from urllib.parse import parse_qsl

import h11

from bridge.calls.headers import SESSION_HEADER
from bridge.jsontext import write
from sidecar import hook
from sidecar.config import Config
from sidecar.config.options import is_loopback
from sidecar.errors import ConfigError
from sidecar.net.server import ClientLimits, bind
from sidecar.proxy import environment
from sidecar.proxy.addresses import Addresses
from sidecar.proxy.connection import READ_BYTES, Connection
from sidecar.proxy.credentials import SERVER_USER, ProxyCredentials
from sidecar.proxy.dialer import Dialer
from sidecar.proxy.envelope import TRUST_HEADER, Envelope
from sidecar.proxy.functions import FunctionCall
from sidecar.proxy.messages import FUNCTION_TOKEN, Recorder, Request, Response, Send, UpstreamFailed, forward
from sidecar.proxy.routes import DIRECT, Destination, Origin, Refusal, Routes, refuse_web_pages, split_target
from sidecar.proxy.stdio import StdioServers
from sidecar.proxy.tunnels import Tunnels, UnprotectedWarnings
from sidecar.proxy.uploads import read_body
from sidecar.proxy.upstream import UpstreamClient
from sidecar.resources import memory
from sidecar.util.background import cancel_and_wait, spawn

log = logging.getLogger(__name__)

_JSON = ("content-type", "application/json")
_DOCUMENTS = ("/", "/ca.pem", "/.dhp/ids", "/.dhp/stdio", "/.dhp/function")


class ProxyServer:
    """The proxy's port, and the environment that leads an agent to it.

    If the sidecar starts the agent itself, the proxy is private: it records every host, and serves only clients
    that have its secret.

    Attributes:
        agent_ports: returns the loopback ports on which the agent's own processes listen. Those servers end with
            the agent, so calls to them are not recorded.
        answered_ports: the loopback ports at which a recorded call has been answered.

    Raises:
        ConfigError: the port, the CA's files or the user's own proxy cannot be used.
    """

    def __init__(self, config: Config, env: Mapping[str, str]) -> None:
        self.config, self.private = config, bool(config.command)
        self.agent_ports: Callable[[], Collection[int]] = tuple
        self.answered_ports: set[int] = set()
        self._foreign_ports: set[int] = set()
        self.credentials = ProxyCredentials(config.record, env, private=self.private)
        self._listener = _listen(config)
        self.record = record = replace(config.record, port=self._listener.getsockname()[1])
        self.routes = Routes(
            record.upstreams(), [environment.EVERY_HOST] if self.private else record.recorded_hosts(), record.port,
            () if config.offline else environment.unrecorded_hosts(record, env, config.control_port),
            f"/{self.credentials.secret}" if self.private else "",
        )  # fmt: skip
        dialer = Dialer(record.port, environment.trusted_files(env) if self.private else ())
        if config.offline:
            dialer.proxies, dialer.permits = {}, self._is_agents_server
        if self.private and any(each.scheme not in ("http", "https") for each in dialer.proxies.values()):
            self._listener.close()
            hint = "set HTTP_PROXY and HTTPS_PROXY to an HTTP proxy, or give --no-record"
            raise ConfigError("the agent's calls cannot be recorded through a SOCKS proxy", hint)
        self.dialer, self.addresses, self.unprotected = dialer, Addresses(self.routes), UnprotectedWarnings()
        self.tunnels = Tunnels(dialer, self.credentials, self.unprotected, discovers=self.private)
        self._connections: set[asyncio.Task[None]] = set()
        self._limits = ClientLimits(config.front.connections_max, config.front.body_timeout_s)

    @property
    def summary(self) -> str:
        """One line that lists the recorded routes and hosts."""
        listed = [*self.routes.upstreams, *map(str, self.routes.hosts)]
        calls = "the HTTP and MCP calls of every task" if self.private else f"calls to {', '.join(listed)}"
        excepted = ", ".join(map(str, self.record.excepted_hosts()))
        return f"{calls}, except to {excepted}" if excepted else calls

    def agent_environment(self, env: Mapping[str, str]) -> dict[str, str]:
        """Returns the whole environment of an agent that the sidecar starts, given the user's.

        Raises:
            ConfigError: a file of CAs cannot be read or written.
        """
        routes, credentials = self.routes, self.credentials
        named = environment.route_variables(self.record, env, prefix=routes.prefix)
        others = {
            name: url for name, url in environment.provider_variables(routes, env).items() if name not in named
        }
        return {
            **env,
            **named,
            **environment.restorable(others, env),
            **environment.proxy_variables(routes, credentials, env),
            **hook.environment(env),
            **environment.proxy_of_hook(routes, credentials),
            **({"DHP_PROXY_OFFLINE": "1", "NO_PROXY": "", "no_proxy": ""} if self.config.offline else {}),
        }

    async def _is_agents_server(self, origin: Origin) -> bool:
        return is_loopback(origin.host) and await self.agent_listens_on(origin.port)

    async def agent_listens_on(self, port: int) -> bool:
        """Whether a loopback port is one of ``agent_ports``, which is slow to ask."""
        if port in self._foreign_ports:
            return False
        has_server = port in self.answered_ports  # otherwise a process of the agent may be about to listen
        own = port in await asyncio.to_thread(self.agent_ports)
        if has_server and not own:
            self._foreign_ports.add(port)
        return own

    async def run_forever(self, recorder: Recorder) -> None:
        """Serves until it is cancelled. ``recorder`` answers the calls."""
        stdio = StdioServers(recorder)
        accept, record = partial(self._accept, recorder, stdio), self.record
        server = await asyncio.start_server(
            accept, sock=self._listener, backlog=socket.SOMAXCONN, limit=READ_BYTES
        )
        log.info(
            "recording the agent's calls at http://127.0.0.1:%d", record.port,
            extra={"record_port": record.port, "routes": ",".join(record.upstreams()), "hosts": record.hosts},
        )  # fmt: skip
        try:
            await asyncio.Event().wait()
        finally:
            server.close()
            await cancel_and_wait(*self._connections)
            await stdio.close()

    def _accept(
        self, recorder: Recorder, stdio: StdioServers, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        session = _Session(self, Connection(reader, writer, self._limits), recorder, stdio)
        task = spawn(session.serve(busy=len(self._connections) >= self._limits.connections))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        task.add_done_callback(lambda _: writer.close())


def _listen(config: Config) -> socket.socket:
    purpose = "the recording proxy (--record-port)"
    try:
        return bind("127.0.0.1", config.record.port, purpose)
    except ConfigError:
        if not config.command or "record.port" in config.explicit:
            raise
        return bind("127.0.0.1", 0, purpose)  # the agent learns the port from its environment


class _Session:
    """Answers the requests on one connection."""

    def __init__(
        self, proxy: ProxyServer, connection: Connection, recorder: Recorder, stdio: StdioServers
    ) -> None:
        self._proxy, self._routes, self._connection, self._recorder = proxy, proxy.routes, connection, recorder
        self._tunnel: Origin | None = None
        self._stdio, self._client = stdio, UpstreamClient(proxy.dialer)
        self._admitted = self._direct = False
        self._function = ""
        self._agent_ports: dict[int, bool] = {}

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
        except OSError:
            pass  # the agent has hung up, or has been silent for too long
        except Exception:
            log.exception("the recording proxy failed to answer a call")
            await self._refuse(Refusal(500, "proxy_failed", "internal error; see the sidecar's log"))
        finally:
            self._client.close()

    async def _refuse(self, refusal: Refusal) -> None:
        """Sends an error in the shape that model clients display. A response that has begun stays cut off."""
        challenge = refusal.status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED  # some clients wait for one
        log.log(
            logging.DEBUG if challenge else logging.WARNING,
            "recording proxy: %s",
            refusal,
            extra={"why": refusal.code},
        )
        if self._connection.may_respond:
            error = {"type": refusal.code, "code": refusal.code, "message": f"dhp-sidecar: {refusal}"}
            headers = [_JSON] if refusal.status in (502, 503) else [_JSON, ("x-should-retry", "false")]
            headers += [("proxy-authenticate", 'Basic realm="dhp-sidecar"')] if challenge else []
            with suppress(OSError):
                await self._connection.finish(refusal.status, headers, write({"error": error}))

    # --- finding the destination ------------------------------------------------------------------------------

    async def _answer(self, head: h11.Request) -> None:
        envelope, method, target = Envelope(head), head.method.decode().upper(), head.target.decode()
        headers = envelope.by_name
        if self._tunnel is None:
            user = self._proxy.credentials.user_of(headers.get("proxy-authorization", ""))
            self._admitted, self._direct = bool(user), user == SERVER_USER
            self._function = user if FUNCTION_TOKEN.fullmatch(user) else ""
        if self._function and "dhp-run" not in headers:  # a program without the hook, which that function started
            envelope.request_headers.append(("dhp-run", self._function))
        if method == "CONNECT":
            await self._connect(Origin.parse("https", target), headers)
            return
        named, path = split_target(target, headers.get("host", ""))
        if self._tunnel is None and (target.startswith("/") or self._routes.is_own(named)):
            refuse_web_pages(named, headers)
            self._direct = path.startswith(f"{DIRECT}/")
            path = self._without_secret(path.removeprefix(DIRECT) if self._direct else path)
            if (
                method == "GET"
                and (path in _DOCUMENTS or path.startswith("/.dhp/local?"))
                and (path != "/ca.pem" or self._proxy.credentials.certificate)
            ):
                await self._describe(path, headers)
                return
            destination = self._routes.route(named, path, direct=self._direct)
        else:
            destination = self._proxied(self._tunnel or named, path, envelope)
        await self._call(method, replace(destination, recorded=False) if self._direct else destination, envelope)

    def _without_secret(self, path: str) -> str:
        """Returns a path without the routes' prefix, which admits a client as the header does."""
        prefix = self._routes.prefix
        if prefix and hmac.compare_digest(path[: len(prefix) + 1].encode(), f"{prefix}/".encode()):
            self._admitted = True
            return path.removeprefix(prefix)
        self._require_secret(HTTPStatus.FORBIDDEN)
        return path

    def _require_secret(self, status: int) -> None:
        if self._proxy.private and not self._admitted:
            raise Refusal(status, "proxy_secret_required", "this proxy serves only the sidecar's own agent")

    def _proxied(self, origin: Origin, path: str, envelope: Envelope) -> Destination:
        self._require_secret(HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)
        destination = self._routes.proxied(origin, path, may_pass=self._admitted)
        host = envelope.by_name.get("host")
        if self._admitted:
            envelope.trust = envelope.by_name.get(TRUST_HEADER, "")
            if host and not envelope.names(origin) and host != f"127.0.0.1:{self._routes.port}":
                envelope.request_headers.append(("host", host))  # it tells virtual hosts apart
        elif self._tunnel and (named := Origin.parse("http", host or origin.authority)).host != origin.host:
            text = f"this tunnel leads to {origin.host}, not to {named.host}; open another one"
            raise Refusal(403, "proxy_foreign_host", text)
        return destination

    async def _is_agents_own(self, origin: Origin) -> bool:
        if not (self._proxy.private and is_loopback(origin.host)):
            return False
        if origin.port not in self._agent_ports:
            self._agent_ports[origin.port] = await self._proxy.agent_listens_on(origin.port)
        if self._agent_ports[origin.port]:
            self._proxy.unprotected.note(origin, "the server is one of the agent's own processes")
        return self._agent_ports[origin.port]

    # --- answering --------------------------------------------------------------------------------------------

    async def _describe(self, path: str, headers: Mapping[str, str]) -> None:
        """Serves the CA's certificate, the options for ``exec``, a run's ids, or the hook's other requests."""
        await self._connection.skip_body()
        credentials, record, upstreams = self._proxy.credentials, self._proxy.record, self._routes.upstreams
        path, _, query = path.partition("?")
        if path == "/ca.pem":
            await self._connection.finish(
                200, [("content-type", "application/x-pem-file")], credentials.certificate
            )
        elif path == "/":
            options = {
                "routes": ",".join(f"{name}={environment.masked_url(url)}" for name, url in upstreams.items()),
                "fingerprints": {name: environment.fingerprint(url) for name, url in upstreams.items()},
                "hosts": record.hosts, "except_hosts": record.except_hosts,
                "directory": str(credentials.directory),
            }  # fmt: skip
            await self._connection.finish(200, [_JSON], write({"record": options}))
        elif not self._admitted:
            raise Refusal(403, "proxy_secret_required", "send the proxy's secret in Proxy-Authorization")
        elif path == "/.dhp/ids":
            ids = await self._recorder.recorded_ids(headers.get("dhp-run", "").strip().lower())
            await self._connection.finish(200, [_JSON], write({"ids": ids}))
        elif path == "/.dhp/local":
            await self._recorder.note_local_change(headers.get("dhp-run", ""), dict(parse_qsl(query)))
            await self._connection.finish(200, [_JSON], b"{}")
        elif path == "/.dhp/function":
            streams = await self._connection.hand_over()
            await FunctionCall(self._recorder, headers.get("dhp-run", ""), streams).serve()
        else:
            await self._stdio.serve(headers.get(SESSION_HEADER, ""), await self._connection.hand_over())

    async def _connect(self, origin: Origin, headers: Mapping[str, str]) -> None:
        if self._tunnel is not None:
            raise Refusal(501, "proxy_upgrade_unsupported", "a tunnel in a tunnel cannot be recorded")
        self._require_secret(HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)
        await self._connection.skip_body()
        recorded = self._routes.proxied(origin, "", may_pass=self._admitted).recorded and not self._direct
        if recorded and self._admitted and "dhp-tunnel" in headers:  # from the hook
            self._proxy.unprotected.note(origin, "their client has its own certificate, CAs or pins")
        elif recorded and not await self._is_agents_own(origin):
            self._tunnel = await self._proxy.tunnels.intercept(self._connection, origin)
            return
        try:
            await self._proxy.tunnels.copy(self._connection, origin)
        except UpstreamFailed as error:  # clients raise a connection error for this
            raise Refusal(502, "proxy_upstream_failed", str(error)) from None

    async def _call(self, method: str, destination: Destination, envelope: Envelope) -> None:
        proxy, connection = self._proxy, self._connection
        request = Request(
            destination.target, method, destination.path, destination.url, envelope.request_headers, b""
        )
        send: Send = partial(self._client.send, envelope=envelope)
        if destination.recorded and await self._is_agents_own(destination.origin):
            # The hook in that process takes the run from our headers, so they stay.
            destination, send = replace(destination, recorded=False), partial(_send_whole, send, request)
        recorded = destination.recorded and await self._can_record(destination, envelope)

        async def reply(response: Response) -> None:
            if self._agent_ports.get(port := destination.origin.port) is False:
                proxy.answered_ports.add(port)
            async with proxy.addresses.answer(request, destination, response) as translated:
                await connection.stream(translated, envelope)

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

    async def _can_record(self, destination: Destination, envelope: Envelope) -> bool:
        """Whether the recorder gets a call to a recorded server, and so whether its body is read first."""
        if envelope.upgrade:
            self._proxy.unprotected.note(destination.origin, "they switch to WebSocket or another protocol")
            return False
        declared = envelope.declared_bytes
        small = declared is not None and declared <= self._proxy.config.front.request_bytes_max
        if small or not self._proxy.private or "dhp-run" in envelope.by_name:
            return True
        return not await self._recorder.is_idle()


def _send_whole(send: Send, request: Request, _stripped: Request) -> AbstractAsyncContextManager[Response]:
    return send(request)
