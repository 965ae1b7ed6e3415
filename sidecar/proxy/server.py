"""The recording proxy's server: one loopback port that serves the routes and acts as an HTTP proxy."""

from __future__ import annotations

import asyncio
import hmac
import json
import logging
import re
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from urllib.parse import parse_qsl, urlsplit

import h11
import psutil

from bridge.calls.identity.attribution import is_run_token
from bridge.calls.identity.headers import SESSION_HEADER
from bridge.calls.identity.keys import COMMANDS
from bridge.calls.services.coding_agents import DEVICES
from bridge.calls.spend import leads_to_model
from bridge.errors import MalformedJson
from bridge.jsontext import object_at, parse, write
from sidecar.agent_side.client import AgentSideClient
from sidecar.agent_side.processes import CODING_AGENT, RUN
from sidecar.agent_side.shells import interpreter
from sidecar.config import Config
from sidecar.config.options import authority, is_loopback
from sidecar.errors import ConfigError, StoreError
from sidecar.net.server import ClientLimits, bind
from sidecar.proxy.commands.service import Commands
from sidecar.proxy.commands.session import CommandSession
from sidecar.proxy.envelope import TRUST_HEADER, Envelope, Streams
from sidecar.proxy.inbound import handshake
from sidecar.proxy.inbound.addresses import Addresses
from sidecar.proxy.inbound.client import Client
from sidecar.proxy.inbound.connection import READ_BYTES, Connection
from sidecar.proxy.inbound.processes import AgentProcesses, ServerOwner
from sidecar.proxy.inbound.tunnels import Tunnels, UnprotectedWarnings
from sidecar.proxy.inbound.uploads import read_body
from sidecar.proxy.kinds.functions import FunctionCall
from sidecar.proxy.kinds.mail import MailCall
from sidecar.proxy.kinds.stdio import StdioServers
from sidecar.proxy.kinds.transactions import DatabaseSession, take_reads
from sidecar.proxy.messages import (
    OMITTED_HEADER,
    DialerFailed,
    Recorder,
    Request,
    Response,
    Send,
    UpstreamFailed,
    forward,
    with_header,
    without,
)
from sidecar.proxy.outbound.dialer import Dialer
from sidecar.proxy.outbound.trust import Trust
from sidecar.proxy.outbound.upstream import UpstreamClient
from sidecar.proxy.routes import DIRECT, Destination, Origin, Refusal, Routes, refuse_web_pages, split_target
from sidecar.proxy.startup import environment, jvm
from sidecar.proxy.startup.credentials import ProxyCredentials
from sidecar.proxy.startup.setup import COMMANDS_SOCKET, Place, Setup, Terms, prepare
from sidecar.recording.values import REPORT_BYTES_MAX
from sidecar.records import Json
from sidecar.resources import memory
from sidecar.util.background import cancel_and_wait, finishes_before, spawn
from sidecar.util.unix_sockets import listen_at, serve_at

log = logging.getLogger(__name__)

_JSON = ("content-type", "application/json")
_REPORTS = ("/.dhp/direct", "/.dhp/ended", "/.dhp/hook", "/.dhp/local", "/.dhp/note", "/.dhp/unrecorded")
_DOCUMENTS = (
    "/",
    "/ca.pem",
    "/.dhp/ids",
    "/.dhp/stdio",
    "/.dhp/function",
    "/.dhp/database",
    "/.dhp/mail",
    "/.dhp/next",
    "/.dhp/unreachable",
    *_REPORTS,
)
_ROUTINE = ("proxy_cas_required", "proxy_connect_directly", "proxy_not_connected")
"""Refusals that clients answer by themselves."""
NOTE_CHARACTERS_MAX = 500
ADDRESS_CHARACTERS_MAX = 300
READS_BYTES_MAX = 16 << 20
REDIAL_S = 0.1
_UNRECORDED = (ServerOwner.AGENT, ServerOwner.SAME_COMMAND)


class ProxyServer:
    """The proxy's port, and the environment that leads an agent to it.

    If the agent has a keeper, the proxy is private: it records every host, and serves only clients
    that have its secret.

    Attributes:
        processes: those of such an agent.
        may_serve: until it is set, clients wait. An agent that has outlived the last sidecar may have a lost run.
        commands: the agent's, if they are recorded.

    Raises:
        ConfigError: the port, the CA's files or the user's own proxy cannot be used.
    """

    def __init__(self, config: Config, env: Mapping[str, str], side: AgentSideClient | None = None) -> None:
        self.config, self.private, user = config, config.has_keeper, config.agent_user
        self.side = side or AgentSideClient(user)
        attach = str(config.attach_path) if config.attaches else ""
        self.credentials = ProxyCredentials(config.record, env, private=self.private, user=user, attach=attach)
        self.processes, self.cas = AgentProcesses(self.side), handshake.UploadedCas()
        self.unprotected, self.may_serve = UnprotectedWarnings(), asyncio.Event()
        self.tunnels = Tunnels(self.credentials, self.unprotected, discovers=self.private)
        self._listener, self._stand_ins = _listen(config), None
        self.record = replace(config.record, port=self._listener.getsockname()[1])
        if config.records(COMMANDS) and not config.observes:
            self._stand_ins = listen_at(
                (config.attach_path if attach else self.credentials.directory) / COMMANDS_SOCKET
            )
        if not attach:
            self.may_serve.set()
        self._set_routes(self._routes_for(env), Dialer(self.record.port))
        self.default_cas = environment.default_cas({})
        self.commands: Commands | None = None
        self._connections: set[asyncio.Task[None]] = set()
        self._limits = ClientLimits(config.front.connections_max, config.front.body_timeout_s)

    @property
    def summary(self) -> str:
        """One line that lists the recorded routes and hosts."""
        listed = [*self.routes.upstreams, *map(str, self.routes.hosts)]
        calls = "the calls that reach the proxy" if self.private else f"calls to {', '.join(listed)}"
        excepted = ", ".join(map(str, self.record.excepted_hosts()))
        return f"{calls}, except to {excepted}" if excepted else calls

    def agent_environment(self, env: Mapping[str, str]) -> dict[str, str]:
        """Returns the whole environment of an agent that the sidecar starts, given the user's.

        Raises:
            ConfigError: a file of CAs cannot be read or written, or the user's own proxy cannot be used.
        """
        directory, terms = self.credentials.directory, self._terms(env)
        place = Place(directory, directory, interpreter(self.side.user), self.config.command[0])
        return self._use(terms, prepare(terms, place, env))

    async def attach(self, place: Place, env: Mapping[str, str]) -> dict[str, str]:
        """Like ``agent_environment``, for the agent of a keeper that has just attached."""
        self.credentials.agent_directory = place.files
        terms = self._terms(env)
        # Its processes outlive the sidecar, and must use nothing unreported meanwhile.
        return self._use(terms, await self.side.ask(prepare, terms, place, env)) | {"DHP_PROXY_STRICT": "1"}

    def _terms(self, env: Mapping[str, str]) -> Terms:
        has_commands = self._stand_ins is not None
        return Terms(self.record, self._routes_for(env), self.credentials.grant, has_commands, self.config.offline)

    def _routes_for(self, env: Mapping[str, str]) -> Routes:
        config, record = self.config, self.record
        return Routes(
            record.upstreams(), [environment.EVERY_HOST] if self.private else record.recorded_hosts(), record.port,
            () if config.offline else environment.unrecorded_hosts(record, env, config.control_port),
            f"/{self.credentials.secret}" if self.private else "",
        )  # fmt: skip

    def _use(self, terms: Terms, setup: Setup) -> dict[str, str]:
        config, side, port = self.config, self.side, self.record.port
        dialer = Dialer(port, setup.ca_files, side.user, setup.proxies, side if config.attaches else None)
        self._set_routes(terms.routes, dialer)
        if any(each.url.scheme not in ("http", "https") for each in dialer.proxies.values()):
            hint = "set HTTP_PROXY and HTTPS_PROXY to an HTTP proxy, or without --attach give --no-record"
            raise ConfigError("the agent's calls cannot be recorded through a SOCKS proxy", hint)
        self.default_cas = setup.default_cas
        if setup.shells is not None:
            self.commands = Commands(config, setup.shells, port, side, setup.privileged)
        return setup.env

    def _set_routes(self, routes: Routes, dialer: Dialer) -> None:
        """Decides where the calls on new connections go."""
        if self.config.offline:
            dialer.proxies, dialer.permits = {}, self._is_agents_server
        self.routes, self.dialer, self.addresses = routes, dialer, Addresses(routes)
        self.jvms = jvm.Jvms(dialer, self.credentials.certificate, private=self.private)

    async def _is_agents_server(self, origin: Origin) -> bool:
        return is_loopback(origin.host) and await self.processes.listener(origin) is not ServerOwner.FOREIGN

    def is_harmless(self, address: str) -> bool:
        """Returns whether ``HOST:PORT`` or a socket's path is the sidecar's, or for name lookups."""
        host, _, port = address.rpartition(":")
        if address.startswith(("/", "@")) or not port.isdecimal():
            return bool(re.fullmatch(DEVICES, address))
        return is_loopback(host.strip("[]")) and int(port) == self.config.control_port

    async def is_own(self, address: str) -> bool:
        """Returns whether ``HOST:PORT`` or a socket's path is that of one of the agent's processes."""
        host, _, port = address.rpartition(":")
        if address.startswith(("/", "@")) or not port.isdecimal():
            return await self.processes.serves_path(address)
        origin = Origin("http", host.strip("[]"), int(port))
        return is_loopback(origin.host) and await self.processes.listener(origin) is ServerOwner.AGENT

    async def run_forever(self, recorder: Recorder) -> None:
        """Serves until it is cancelled. ``recorder`` answers the calls."""
        stdio = StdioServers(recorder)
        record, accept = self.record, partial(self._accept, partial(self._serve_calls, recorder, stdio))
        await self.may_serve.wait()
        servers = [
            await asyncio.start_server(accept, sock=self._listener, backlog=socket.SOMAXCONN, limit=READ_BYTES)
        ]
        if self._stand_ins is not None:
            accept = partial(self._accept, partial(self._serve_command, recorder))
            servers.append(await serve_at(self._stand_ins, accept))
        log.info(
            "recording the agent's calls at http://127.0.0.1:%d", record.port,
            extra={"record_port": record.port, "routes": ",".join(record.upstreams()), "hosts": record.hosts},
        )  # fmt: skip
        try:
            await asyncio.Event().wait()
        finally:
            for server in servers:
                server.close()
            await cancel_and_wait(*self._connections)
            await stdio.close()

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


def _listen(config: Config) -> socket.socket:
    purpose = "the recording proxy (--record-port)"
    try:
        return bind("127.0.0.1", config.record.port, purpose)
    except ConfigError:
        if config.attaches or not config.has_keeper or "record.port" in config.explicit:
            raise
        return bind("127.0.0.1", 0, purpose)  # the agent learns the port from its environment


class _Session:
    """Answers the requests on one connection."""

    def __init__(
        self, proxy: ProxyServer, connection: Connection, recorder: Recorder, stdio: StdioServers
    ) -> None:
        self._proxy, self._routes, self._connection, self._recorder = proxy, proxy.routes, connection, recorder
        self._tunnel: Origin | None = None
        self._stdio, self._upstream = stdio, UpstreamClient()
        processes = proxy.processes if proxy.private else None
        self._client = Client(connection.ends, proxy.dialer, proxy.credentials, processes, proxy.default_cas)
        self._command: asyncio.Task[CommandSession | None] | None = None
        self._pid: int | None = None if proxy.private else 0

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
            headers = [_JSON] if refusal.status in (502, 503) else [_JSON, ("x-should-retry", "false")]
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
            if (method, path) == ("POST", "/.dhp/cas") and self._client.admitted:
                chunks = self._connection.body()
                self._proxy.cas.add(await read_body(chunks, envelope, handshake.CA_BYTES_MAX, None))
                await self._connection.finish(200, [_JSON], b"{}")
                return
            if method == "POST" and path in ("/.dhp/values", "/.dhp/session") and self._client.admitted:
                await self._exchange(path, envelope)
                return
            if method == "POST" and path.startswith("/.dhp/jvm/") and self._client.admitted:
                await self._hear_jvm(path, envelope)
                return
            if (method, path) == ("POST", "/.dhp/database") and self._client.admitted:
                body = await read_body(self._connection.body(), envelope, READS_BYTES_MAX, None)
                await take_reads(self._proxy.config, self._recorder, json.loads(body))
                await self._connection.finish(200, [_JSON], b"{}")
                return
            is_missing = path == "/ca.pem" and not self._proxy.credentials.certificate
            if method == "GET" and path.partition("?")[0] in _DOCUMENTS and not is_missing:
                await self._describe(path, headers)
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

    async def _process_id(self) -> int | None:
        if self._pid is None:
            self._pid = await self._proxy.processes.owner(self._connection.ends)
        return self._pid

    async def _announced(self, server: Origin) -> Dialer | None:
        jvms = self._proxy.jvms
        return jvms.dialer(pid, server) if jvms.has_any and (pid := await self._process_id()) is not None else None

    async def _admit(self, server: Origin, headers: Mapping[str, str]) -> None:
        """Serves a request without the secret if a JVM has announced it, or its process is the agent's."""
        client = self._client
        if self._tunnel is not None or client.admitted:
            return
        client.jvm = await self._announced(server)
        client.admitted = self._proxy.private and client.jvm is not None
        if not client.admitted and "proxy-authorization" not in headers:
            await client.prove(server)
        if not client.is_proven:
            self._require_secret(HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)

    async def _hear_jvm(self, target: str, envelope: Envelope) -> None:
        """Takes a JVM's report. With 204, the JVM makes the call as it would alone."""
        proxy, (path, _, query) = self._proxy, target.partition("?")
        cas = await read_body(self._connection.body(), envelope, handshake.CA_BYTES_MAX, None)
        report, is_taken = dict(parse_qsl(query)), True
        if path == "/.dhp/jvm/trust":
            proxy.jvms.note_trust(report.get("ticket", ""), cas)
        else:
            server = Origin.parse("https" if report.get("scheme") == "https" else "http", report.get("server", ""))
            # The operator's exceptions pass through the proxy, as those of other programs do, and so are seen.
            passing = proxy.record.excepted_hosts() if proxy.private else ()
            is_taken = self._routes.records(server) or any(each.covers(*server[1:]) for each in passing)
            if is_taken:
                pid, obstacle = await self._process_id(), "their JVM is not among the agent's processes"
                if obstacle := obstacle if pid is None else await proxy.jvms.announce(pid, server, report, cas):
                    proxy.unprotected.note(server, obstacle)
                    is_taken = proxy.config.offline
        await self._connection.finish(200 if is_taken else 204, [], b"")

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

    async def _listener(self, origin: Origin, *, is_open: bool = False) -> ServerOwner:
        if (found := await self._client.listener(origin, is_open=is_open)) is ServerOwner.AGENT:
            self._proxy.unprotected.note(origin, "the server is one of the agent's own processes")
        return found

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
        elif not self._client.admitted:
            raise Refusal(403, "proxy_secret_required", "send the proxy's secret in Proxy-Authorization")
        elif path == "/.dhp/ids":
            token = headers.get("dhp-run", "").strip().lower()
            answer: Json = {"ids": await self._recorder.recorded_ids(token)}
            answer |= {"watched": watched} if (watched := self._recorder.watched_files(token)) else {}
            await self._connection.finish(200, [_JSON], write(answer))
        elif path in _REPORTS:
            answer = await self._take_report(path, headers.get("dhp-run", ""), dict(parse_qsl(query)))
            await self._connection.finish(200, [_JSON], write(answer))
        elif path == "/.dhp/next":
            target = dict(parse_qsl(query)).get("target", "")
            label = await self._recorder.next_on(headers.get("dhp-run", ""), target)
            await self._connection.finish(200, [_JSON], write({"label": label}))
        elif path == "/.dhp/unreachable":
            server, _ = split_target(dict(parse_qsl(query)).get("url", ""), "")
            await self._note_not_connected(headers.get("dhp-run", ""), server)
            await self._connection.finish(200, [_JSON], b"{}")
        elif path == "/.dhp/mail":
            streams = await self._connection.hand_over()
            await MailCall(self._recorder, headers.get("dhp-run", ""), streams, record.rules()).serve()
        elif path == "/.dhp/database":
            await DatabaseSession(self._proxy.config, self._recorder, await self._connection.hand_over()).serve()
        elif path == "/.dhp/function":
            parent, streams = await self._parent(), await self._connection.hand_over()
            await FunctionCall(self._recorder, headers.get("dhp-run", ""), streams, parent).serve()
        else:
            parent, streams = await self._parent(), await self._connection.hand_over()
            await self._stdio.serve(headers.get(SESSION_HEADER, ""), streams, parent)

    async def _take_report(self, path: str, token: str, report: Mapping[str, str]) -> Json:
        if path == "/.dhp/local":
            return await self._recorder.note_local_change(token, report)
        if path == "/.dhp/hook":
            sender = report.get("pid", "")[:9]
            return await self._recorder.note_hook(token, int(sender) if sender.isdecimal() else 0)
        if path == "/.dhp/note":
            text = report.get("text", "")[:NOTE_CHARACTERS_MAX]
            self._proxy.unprotected.log("".join(each if each.isprintable() else " " for each in text))
        elif path == "/.dhp/unrecorded" and "program" in report:
            await self._recorder.note_unrecorded_program(token, report["program"][:ADDRESS_CHARACTERS_MAX])
        elif path == "/.dhp/direct":
            with suppress(ValueError):
                url = urlsplit(f"//{report.get('url', '')}")
                return await self._note_unmetered(
                    token, Origin("http", url.hostname or "", url.port or 0), url.path
                )
        elif path == "/.dhp/unrecorded":
            address = report.get("address", "")[:ADDRESS_CHARACTERS_MAX]
            if address.isprintable() and address and not self._proxy.is_harmless(address):
                if not (facts := report.get("facts", "")) and await self._proxy.is_own(address):
                    return await self._recorder.note_own_server(token, address, may_store=True)
                return await self._recorder.note_unrecorded(token, address, facts)
        elif self._proxy.commands is not None:
            try:
                pid, status = int(report["pid"]), int(report["status"])
            except (KeyError, ValueError):
                raise Refusal(400, "proxy_bad_request", "the report of an end needs a pid and a status") from None
            await self._proxy.commands.coding_agents.note_ended(pid, status)
        return {}

    async def _exchange(self, path: str, envelope: Envelope) -> None:
        try:
            request = object_at(parse(await read_body(self._connection.body(), envelope, REPORT_BYTES_MAX, None)))
        except MalformedJson:
            raise Refusal(400, "proxy_bad_request", "the hook's report is not JSON") from None
        exchange = self._recorder.exchange_values if path == "/.dhp/values" else self._recorder.exchange_session
        try:
            answer = await exchange(envelope.by_name.get("dhp-run", ""), request)
        except StoreError as error:
            raise Refusal(503, "store_unavailable", f"the journal is not available: {error}") from None
        await self._connection.finish(200, [_JSON], write(answer))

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
        elif recorded and await self._listener(origin) not in _UNRECORDED:
            ticket = self._proxy.jvms.new_ticket() if self._client.jvm else None
            self._tunnel = await tunnels.intercept(
                self._connection,
                origin,
                self._client.dialer,
                lambda is_https: self._note_unrecorded(origin, headers, is_unreadable=is_https),
                own_cas=self._client.own_cas,
                subject=ticket.name if ticket else "",
            )
            self._client.dialer = self._client.dialer.trusting(ticket.trust if ticket else None)
            return
        await self._note_unrecorded(origin, headers)
        try:
            await tunnels.copy(self._connection, origin, self._client.dialer)
        except UpstreamFailed as error:  # clients raise a connection error for this
            raise Refusal(502, "proxy_upstream_failed", str(error)) from None

    async def _connect_hooked(self, origin: Origin, settings: handshake.Handshake) -> None:
        """Connects for a client with the hook, which then speaks plain HTTP. A replay needs no server."""
        proxy, connection = self._proxy, self._connection
        origin = origin._replace(scheme="https" if settings.tls else "http")
        trust = proxy.cas.trust_of(settings.tls) if settings.tls else None
        # Beside the agent, the operator may have given a recorded host's CA, or a proxy, only to the sidecar.
        dialer = proxy.dialer.trusting(trust if proxy.private or trust is None else trust.with_sidecars_cas())
        if settings.proxy or proxy.private:
            dialer = dialer.through(settings.proxy.parsed() if settings.proxy else None)
        self._upstream.on_closed = connection.close_if_idle
        if (failure := await self._recorder.connection_failure(settings.run, origin.authority)) is not None:
            # After a 502 the hook would connect by itself, to raise the client's own error.
            raise Refusal(
                504 if failure.timed_out else 503, "proxy_not_connected", "an earlier run could not connect"
            )
        listener = await self._listener(origin)
        if listener is not ServerOwner.SAME_COMMAND and not (
            proxy.config.offline or await self._recorder.may_replay(settings.run, origin.authority)
        ):
            await self._dial(dialer, origin, settings)
            listener = await self._listener(origin, is_open=True)
        if listener is ServerOwner.SAME_COMMAND:
            raise Refusal(421, "proxy_connect_directly", "the server belongs to the client's own command")
        await connection.accept_tunnel(handshake.connected(self._upstream.certificate() if settings.tls else b""))
        await connection.intercept(None)
        self._tunnel, self._client.dialer = origin, dialer

    async def _dial(self, dialer: Dialer, origin: Origin, settings: handshake.Handshake) -> None:
        async def connect() -> None:
            while True:
                try:
                    async with asyncio.timeout(settings.timeout):
                        return await self._upstream.connect(dialer, origin)
                except UpstreamFailed:
                    if not (settings.a2a and settings.run and self._recorder.may_be_starting(origin.authority)):
                        raise
                await asyncio.sleep(REDIAL_S)

        try:
            if not await finishes_before(connect(), self._connection.on_hang_up(lambda: None)):
                raise ConnectionResetError("the agent has closed the connection")
        except TimeoutError:
            await self._note_not_connected(settings.run, origin, timed_out=True)
            raise Refusal(504, "proxy_not_connected", f"{origin.authority} has not answered in time") from None
        except DialerFailed as error:
            raise Refusal(500, "proxy_failed", str(error)) from None
        except UpstreamFailed as error:
            self._proxy.processes.note_closed(origin.port)
            if not settings.confirms:
                await self._note_not_connected(settings.run, origin)
            raise Refusal(502, "proxy_not_connected", str(error)) from None

    async def _note_not_connected(self, token: str, server: Origin, *, timed_out: bool = False) -> None:
        if not await self._parent():  # a command's result covers it
            await self._recorder.note_not_connected(token, server.authority, timed_out=timed_out)

    async def _call(self, method: str, destination: Destination, envelope: Envelope, dialer: Dialer) -> None:
        proxy, connection, origin = self._proxy, self._connection, destination.origin
        request = Request(
            destination.target, method, destination.path, destination.url, envelope.request_headers, b"",
            client_port=connection.client_port,
        )  # fmt: skip
        send: Send = partial(self._upstream.send, envelope=envelope, dialer=dialer)
        listener = await self._listener(origin) if destination.recorded and not self._client.direct else None
        send = _sender_for(send, request, listener)
        destination = replace(destination, recorded=listener not in (None, *_UNRECORDED))
        recorded = destination.recorded and await self._can_record(destination, envelope)
        if not recorded:
            headers, path = dict(envelope.request_headers), urlsplit(destination.url).path
            await self._note_unrecorded(origin, headers, path, is_upgrade=bool(envelope.upgrade))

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
                request = await self._with_origin(request, origin, listener)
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

    async def _own_command(self) -> CommandSession | None:
        """Returns the command that the client is a process of."""
        if self._command is None and (commands := self._proxy.commands) is not None:
            self._command = spawn(commands.with_socket(self._connection.client_port, psutil.CONN_ESTABLISHED))
        return await self._command if self._command else None

    async def _parent(self) -> int:
        """Returns the step of the client's command, unless that may work for several runs."""
        command = await self._own_command()
        return 0 if command is None or command.may_serve_others else command.call

    async def _note_unmetered(self, token: str, server: Origin, path: str) -> Json:
        """Reports an unrecorded connection to the recorder if it leads to a model outside the agent."""
        if not (server.host.isprintable() and leads_to_model(server.host, path)):
            return {}
        if is_loopback(server.host) and await self._proxy.processes.listener(server) is not ServerOwner.FOREIGN:
            return {}
        return await self._recorder.note_unmetered(token, server.host[:ADDRESS_CHARACTERS_MAX], server.port)

    async def _note_unrecorded(
        self,
        server: Origin,
        headers: Mapping[str, str],
        path: str = "",
        *,
        is_upgrade: bool = False,
        is_unreadable: bool = False,
    ) -> None:
        """Journals a connection that passes. It ``is_unreadable`` if it would be recorded but for its TLS."""
        if leads_to_model(server.host, path) and not self._client.direct:
            env = {} if "dhp-run" in headers else (await self._client.program()).env
            if answer := await self._note_unmetered(_token_in(headers, env), server, path):
                # With 426, clients that can do so fall back from a WebSocket to HTTP.
                raise Refusal(426 if is_upgrade else 409, "max_usd", answer["refused"])
        if (command := await self._own_command()) is not None:
            await command.note_unrecorded(server.host, server.port)
        is_guarded = (
            self._client.is_proven or (is_unreadable and self._proxy.private)
        ) and not self._client.direct
        if is_guarded and await self._client.listener(server) not in _UNRECORDED:
            await self._guard(server, command)
        elif not (command or self._client.direct or self._client.function) and self._recorder.runs_of(""):
            env = {} if "dhp-run" in headers else (await self._client.program()).env
            token = _token_in(headers, env)
            is_sidecar = is_loopback(server.host) and server.port == self._proxy.config.control_port
            if is_sidecar:
                return
            listener, address, answer = (
                await self._client.listener(server),
                authority(server.host, server.port),
                {},
            )
            if not token:
                if listener not in _UNRECORDED:
                    self._recorder.note_passed(address)
            elif listener is ServerOwner.AGENT:
                answer = await self._recorder.note_own_server(token, address, may_store=False)
            elif listener not in _UNRECORDED:
                answer = await self._recorder.note_unrecorded(token, address)
            if answer:
                raise Refusal(409, "call_refused", answer["refused"])

    async def _guard(self, server: Origin, command: CommandSession | None) -> None:
        """Journals or refuses the connection of a program that lacks the proxy's password or its CA.

        A browser keeps its tunnels open from task to task, so that is repeated whenever the runs have changed.
        """
        program, address = await self._client.program(), authority(server.host, server.port)
        token = self._client.function or (command.token if command else _token_in({}, program.env))
        checked: object = None

        async def check() -> None:
            nonlocal checked
            is_shared = command.may_serve_others if command else RUN not in program.env
            state = is_shared, [(each.token, each.is_wanted) for each in self._recorder.runs_of("")]
            if state != checked:
                is_in_step = bool(command and command.call and not is_shared)
                answer = await self._recorder.note_unreadable(
                    token, address, is_shared=is_shared, is_in_step=is_in_step
                )
                if answer:
                    text = f"the connection of {program.name!r} to {address} is refused: {answer['refused']}"
                    self._proxy.unprotected.log(text)
                    raise ConnectionRefusedError(text)
                checked = state

        await check()
        self._connection.before_copy = check
        if self._client.is_proven and self._routes.records(server) and not self._proxy.config.offline:
            self._proxy.unprotected.note(server, f"{program.name!r} does not take the proxy's password")

    async def _with_origin(self, request: Request, server: Origin, listener: ServerOwner | None) -> Request:
        """Adds the run and the step of the command that makes a call, or the run that has started its program."""
        if (commands := self._proxy.commands) is None:
            return request
        command, token = await self._own_command(), dict(request.headers).get("dhp-run", "")
        if listener is ServerOwner.OTHER_COMMAND:
            await commands.note_request(server.port, command.token if command else token.removesuffix("?"))
        if command is not None and command.token and token.removesuffix("?") in ("", command.token):
            if listener is ServerOwner.OTHER_COMMAND and request.method not in ("GET", "HEAD"):
                await command.note_server(server.port)
            active = [each.token for each in self._recorder.runs_of("")]
            if active == [command.token] or not (command.may_serve_others or token.endswith("?")):
                return replace(with_header(request, "dhp-run", command.token), parent=command.call)
            for run in (each for each in self._recorder.runs_of("") if each.token in command.callers):
                self._recorder.steps.commands(run).may_be_bypassed = True  # it may be an unknown coding agent
            return with_header(request, "dhp-run", f"{command.token}?") if token else request
        if (
            not token
            and commands.has_coding_agents
            and is_run_token((env := (await self._client.program()).env).get(CODING_AGENT, ""))
        ):
            if len(runs := self._recorder.runs_of(env[CODING_AGENT])) == 1:
                await commands.coding_agents.note_work(env, runs[0])
            return with_header(request, "dhp-run", f"{env[CODING_AGENT]}?")
        return request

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
            await self._listener(to.origin, is_open=True)  # later connections need no lookup
        if self._is_hooked and response.header("dhp-replayed"):  # the client must connect again, to fail there
            envelope.closes = await self._recorder.fails_next(envelope.by_name.get("dhp-run", ""), to.target)
        async with self._proxy.addresses.answer(request, to, response) as translated:
            await self._connection.stream(translated, envelope)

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


def _token_in(headers: Mapping[str, str], env: Mapping[str, str]) -> str:
    return headers.get("dhp-run") or env.get(CODING_AGENT) or env.get(RUN, "").partition(".")[0]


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
