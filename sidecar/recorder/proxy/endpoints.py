"""The proxy's own paths: its CA's certificate, the hook's reports, and the steps that are not HTTP calls."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import parse_qsl, urlsplit

from bridge.calls.identity.headers import SESSION_HEADER
from bridge.errors import MalformedJson
from bridge.jsontext import object_at, parse, write
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.recorder.proxy.caller import ADDRESS_CHARACTERS_MAX, Caller
from sidecar.recorder.proxy.envelope import Envelope
from sidecar.recorder.proxy.inbound import handshake
from sidecar.recorder.proxy.inbound.connection import Connection
from sidecar.recorder.proxy.inbound.uploads import read_body
from sidecar.recorder.proxy.kinds.functions import FunctionCall
from sidecar.recorder.proxy.kinds.mail import MailCall
from sidecar.recorder.proxy.kinds.redis import RedisCall
from sidecar.recorder.proxy.kinds.stdio import StdioServers
from sidecar.recorder.proxy.kinds.transactions import DatabaseSession, take_reads
from sidecar.recorder.proxy.port import ProxyPort
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.routes import Origin, Refusal, split_target
from sidecar.recorder.recording.values import REPORT_BYTES_MAX

JSON_TYPE = ("content-type", "application/json")
READS_BYTES_MAX = 16 << 20

_STEPS = ("/.dhp/stdio", "/.dhp/function", "/.dhp/database", "/.dhp/mail", "/.dhp/redis")
"""Each of these takes the connection over, and speaks the protocol of its module in ``kinds``."""
_QUESTIONS = ("/.dhp/foreign", "/.dhp/ids", "/.dhp/next")
_REPORTS = (
    "/.dhp/direct", "/.dhp/ended", "/.dhp/hook", "/.dhp/issued", "/.dhp/local", "/.dhp/note",
    "/.dhp/unreachable", "/.dhp/unrecorded",
)  # fmt: skip


class Endpoints:
    """Answers the requests for those paths on one connection."""

    def __init__(
        self, proxy: ProxyPort, recorder: Recorder, connection: Connection, caller: Caller, stdio: StdioServers
    ) -> None:
        self._proxy, self._routes, self._recorder = proxy, proxy.routes, recorder
        self._connection, self._caller, self._stdio = connection, caller, stdio

    async def answer(self, method: str, target: str, envelope: Envelope, *, is_admitted: bool) -> bool:
        """Answers a request. Returns False, and reads nothing, if its path is not one of the proxy's own."""
        self._recorder.steps.catch_up()
        if method == "POST" and is_admitted:
            return await self._take_upload(target, envelope)
        (path, _, query), certificate = target.partition("?"), self._proxy.credentials.certificate
        is_own = path in (*_STEPS, *_QUESTIONS, *_REPORTS) or (path == "/ca.pem" and certificate)
        if method != "GET" or not is_own:
            return False
        await self._connection.skip_body()
        if path == "/ca.pem":
            await self._connection.finish(200, [("content-type", "application/x-pem-file")], certificate)
        elif not is_admitted:
            raise Refusal(403, "proxy_secret_required", "send the proxy's secret in Proxy-Authorization")
        elif path in _STEPS:
            await self._serve_steps(path, envelope.by_name)
        else:
            take = self._take_question if path in _QUESTIONS else self._take_report
            await self._finish(await take(path, envelope.by_name.get("dhp-run", ""), dict(parse_qsl(query))))
        return True

    async def _finish(self, answer: Json) -> None:
        await self._connection.finish(200, [JSON_TYPE], write(answer))

    async def _serve_steps(self, path: str, headers: Mapping[str, str]) -> None:
        parent = await self._caller.parent() if path in ("/.dhp/function", "/.dhp/stdio") else 0
        token, streams = headers.get("dhp-run", ""), await self._connection.hand_over()
        if path == "/.dhp/mail":
            await MailCall(self._recorder, token, streams, self._proxy.record.rules()).serve()
        elif path == "/.dhp/redis":
            await RedisCall(self._recorder, token, streams, self._proxy.record.rules()).serve()
        elif path == "/.dhp/database":
            await DatabaseSession(self._proxy.config, self._recorder, streams).serve()
        elif path == "/.dhp/function":
            await FunctionCall(self._recorder, token, streams, parent).serve()
        else:
            await self._stdio.serve(headers.get(SESSION_HEADER, ""), streams, parent)

    async def _take_question(self, path: str, token: str, query: Mapping[str, str]) -> Json:
        if path == "/.dhp/foreign":
            foreign = self._recorder.attribution.foreign
            if (own := query.get("lent") or query.get("ended", "")) in foreign:
                await self._recorder.gate.system.note_foreign_programs(own, have_ended="ended" in query)
            return await foreign.answer(token, query)
        if path == "/.dhp/next":
            return {"label": await self._recorder.connections.next_on(token, query.get("target", ""))}
        token = token.strip().lower()
        answer: Json = {"ids": await self._recorder.recorded_ids(token)}
        run = self._recorder.attribution.active(token)
        return answer | ({"watched": run.uses.watched_files} if run and run.uses.watched_files else {})

    async def _take_report(self, path: str, token: str, report: Mapping[str, str]) -> Json:
        if path == "/.dhp/local":
            return await self._recorder.gate.note_local(token, report)
        if path == "/.dhp/hook":
            sender = report.get("pid", "")[:9]
            return await self._recorder.attribution.note_hook(token, int(sender) if sender.isdecimal() else 0)
        if path == "/.dhp/note" and "functions" in report:
            self._proxy.has_named_functions = True
        elif path == "/.dhp/note":
            self._proxy.unprotected.log_from_hook(report.get("text", ""), report.get("trace", ""))
        elif path == "/.dhp/unrecorded" and "program" in report:
            await self._recorder.gate.note_program(token, report["program"][:ADDRESS_CHARACTERS_MAX])
        elif path == "/.dhp/issued":
            self._recorder.parser.principals[report.get("credential", "")[:64]] = report.get("principal", "")[:64]
        elif path == "/.dhp/unreachable":
            await self._caller.note_not_connected(token, split_target(report.get("url", ""), "")[0])
        elif path == "/.dhp/direct":
            with suppress(ValueError):
                url = urlsplit(f"//{report.get('url', '')}")
                return await self._caller.note_unmetered(
                    token, Origin("http", url.hostname or "", url.port or 0), url.path
                )
        elif path == "/.dhp/unrecorded":
            return await self._take_address(token, report)
        elif self._proxy.commands is not None:
            try:
                pid, status = int(report["pid"]), int(report["status"])
            except (KeyError, ValueError):
                raise Refusal(400, "proxy_bad_request", "the report of an end needs a pid and a status") from None
            await self._proxy.commands.coding_agents.note_ended(pid, status)
        return {}

    async def _take_address(self, token: str, report: Mapping[str, str]) -> Json:
        address = report.get("address", "")[:ADDRESS_CHARACTERS_MAX]
        if address.isprintable() and address and not self._proxy.is_harmless(address):
            if not (facts := report.get("facts", "")) and await self._proxy.is_own(address):
                return await self._recorder.gate.note_own_server(token, address, may_store=True)
            callers = report.get("callers", "").split(",")
            return await self._recorder.gate.note_connection(token, address, facts, callers)
        return {}

    async def _take_upload(self, target: str, envelope: Envelope) -> bool:
        if target == "/.dhp/cas":
            self._proxy.cas.add(await read_body(self._connection.body(), envelope, handshake.CA_BYTES_MAX, None))
            await self._finish({})
        elif target == "/.dhp/database":
            body = await read_body(self._connection.body(), envelope, READS_BYTES_MAX, None)
            await take_reads(self._proxy.config, self._recorder, json.loads(body))
            await self._finish({})
        elif target == "/.dhp/burst":
            line = await read_body(self._connection.body(), envelope, READS_BYTES_MAX, None)
            self._recorder.bursts.take(None, [line])
            await self._finish({})
        elif target in ("/.dhp/values", "/.dhp/session"):
            await self._exchange(target, envelope)
        elif target.startswith("/.dhp/jvm/"):
            await self._hear_jvm(target, envelope)
        else:
            return False
        return True

    async def _exchange(self, path: str, envelope: Envelope) -> None:
        try:
            request = object_at(parse(await read_body(self._connection.body(), envelope, REPORT_BYTES_MAX, None)))
        except MalformedJson:
            raise Refusal(400, "proxy_bad_request", "the hook's report is not JSON") from None
        exchange = self._recorder.exchange_values if path == "/.dhp/values" else self._recorder.sessions.exchange
        try:
            answer = await exchange(envelope.by_name.get("dhp-run", ""), request)
        except StoreError as error:
            raise Refusal(503, "store_unavailable", f"the journal is not available: {error}") from None
        is_taken = "follows" in answer and self._proxy.readings_path
        await self._finish(answer | ({"channel": self._proxy.readings_path} if is_taken else {}))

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
            passing = proxy.record.excepted_hosts()
            is_taken = self._routes.records(server) or any(each.covers(*server[1:]) for each in passing)
            if is_taken:
                pid, obstacle = await self._caller.process_id(), "their JVM is not among the agent's processes"
                if obstacle := obstacle if pid is None else await proxy.jvms.announce(pid, server, report, cas):
                    proxy.unprotected.note(server, obstacle)
                    is_taken = proxy.config.offline
        await self._connection.finish(200 if is_taken else 204, [], b"")
