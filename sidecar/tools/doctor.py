"""The ``dhp-sidecar doctor`` command, which checks whether a sidecar would work with an agent.

It uses the sidecar's own agent link, so it finds the same card and the same endpoint. It reads the card and asks
for a task that does not exist; it sends a message only if asked to. It opens no store and no port.
With ``--production`` it asks a running sidecar for its gaps instead (``ops.production``).
"""

from __future__ import annotations

import asyncio
import logging
import re
import sys
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from bridge.a2a.cards.card import GRPC as GRPC_WAYS
from bridge.a2a.cards.card import SERVED_INTERFACES
from bridge.a2a.cards.labels import GRPC
from bridge.a2a.cards.source import default_group
from bridge.a2a.protocol.dialect import COMPLETED, ENDS_STREAM, INTERRUPTED, V10
from bridge.a2a.protocol.interfaces import interfaces
from bridge.a2a.protocol.routes import ROUTE, Route
from bridge.jsontext import object_at
from bridge.protection import HOW_TO_ATTACH, NOT_ATTACHED
from sidecar.base.config import Config
from sidecar.base.config.options import is_loopback
from sidecar.base.errors import AgentError, ConfigError
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.base.util.command_line import counted, visible
from sidecar.host.agent_side.listeners import runs_as_this_user
from sidecar.launch.directory import AttachDirectory
from sidecar.ops.client import WHERE, control_request
from sidecar.ops.orders import PRODUCTION
from sidecar.ops.production import SAME_USER
from sidecar.ops.timeline import short_state
from sidecar.relay.agent import AgentSettings, HttpAgentLink
from sidecar.relay.agent.address import AgentAddress, UnusableCard, loopback_port, without_queries
from sidecar.relay.agent.endpoint import Endpoint
from sidecar.relay.agent.responses import CONNECTION_REFUSED, NO_SUCH_TASK_TEXT, is_unrecognised

START_WAIT_S, REPLY_WAIT_S = 20.0, 120.0
_METHOD_NOT_FOUND = -32601
_RETRY_S = 0.2
_STARTING = re.compile(rf"{CONNECTION_REFUSED}|does not answer|Disconnected|reset by peer|answers 50[23]")
"""The failures of an agent that is still starting, also behind a pre-forking server or a proxy."""
_LINE_MAX = 400
_EXCERPT_MAX = 120
_SECRET_LEAST = 6
"""Shorter query values are redacted only after their name, because alone they could match ordinary words."""
_OVERRIDES = "--agent-endpoint, --agent-binding and --agent-protocol-version"


@dataclass(slots=True)
class Report:
    """The doctor's findings about an agent. Any text may come from the agent, so all text is escaped.

    Attributes:
        secrets: texts that are never shown.
        facts: (label, text).
        findings: (severity, text, fix). A "problem" keeps the sidecar from working; a "warning" does not.
    """

    secrets: list[str] = field(default_factory=list)
    facts: list[tuple[str, str]] = field(default_factory=list)
    findings: list[tuple[str, str, str]] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether any finding keeps the sidecar from working."""
        return any(severity == "problem" for severity, _, _ in self.findings)

    def fact(self, label: str, text: str) -> None:
        """Adds a labelled fact about the agent to the report."""
        self.facts.append((label, text))

    def problem(self, text: str, fix: str) -> None:
        """Adds a finding that keeps the sidecar from working."""
        self.findings.append(("problem", text, fix))

    def warning(self, text: str, fix: str) -> None:
        """Adds a finding that the sidecar can work around."""
        self.findings.append(("warning", text, fix))

    def clean(self, text: object, longest: int = _EXCERPT_MAX) -> str:
        """Returns the text as one printable, truncated line with secrets redacted."""
        line = str(text)
        for secret in sorted(filter(None, self.secrets), key=len, reverse=True):
            line = line.replace(secret, "***")
        return visible(without_queries(line[: 4 * longest]), longest)

    def text(self) -> str:
        """Renders the report."""
        rows = list(self.facts)
        for severity, text, fix in self.findings:
            rows += [(severity, text), ("  fix", fix)]
        rows.append(("result", "a sidecar would not work yet" if self.failed else "a sidecar will work"))
        return "".join(f"{label:<15}{self.clean(text, _LINE_MAX)}\n" for label, text in rows)


def run(config: Config, message: str | None, wait_s: float | None) -> int:
    """Examines the agent and prints the report; returns 1 if there is a problem, else 0.

    Raises:
        ConfigError: no agent is named.
    """
    if not config.agent.url:
        if not config.attaches:
            hint = "give --agent http://HOST:PORT or set DHP_SIDECAR_AGENT; or give the sidecar's --attach"
            raise ConfigError("no agent is configured", hint)
        if absence := _absence(config):
            raise ConfigError(*absence)
        sys.stdout.write("the agent is set up to attach; to check its card too, give --agent http://HOST:PORT\n")
        return 0
    logging.disable()  # the report has the same information, escaped
    try:
        report = asyncio.run(examine(config, message, wait_s))
    finally:
        logging.disable(logging.NOTSET)
    encoding = sys.stdout.encoding or "utf-8"
    sys.stdout.write(report.text().encode(encoding, "backslashreplace").decode(encoding))
    return int(report.failed)


def check_production(config: Config) -> int:
    """Prints a running sidecar's gaps, each with its fix; returns 1 if there is one, else 0.

    Raises:
        ConfigError: no sidecar answers, or it refuses this operator.
    """
    where, status, answer = control_request(config, "GET", PRODUCTION)
    if not isinstance(gaps := answer.get("gaps"), list):
        detail = visible(str(answer.get("detail", status)), _LINE_MAX)
        raise ConfigError(f"{where} gives no report: {detail}", str(answer.get("hint", WHERE)))
    rows = [("sidecar", f"{answer.get('sidecar')} at {where.removesuffix(PRODUCTION)}")]
    for gap in gaps:
        rows += [("warning" if gap["warning"] else "gap", f"{gap['topic']}: {gap['text']}"), ("  fix", gap["fix"])]
    count = sum(not gap["warning"] for gap in gaps)
    rows.append(("result", f"{count or 'no'} gap{'' if count == 1 else 's'} against docs/production.md"))
    sys.stdout.write("".join(f"{label:<15}{visible(text, 4 * _LINE_MAX)}\n" for label, text in rows))
    return int(count > 0)


async def examine(config: Config, message: str | None, wait_s: float | None) -> Report:
    """Examines the agent, and sends it ``message`` if that is given.

    ``wait_s`` limits the wait for the agent to start, and the wait for its response; None for the defaults.
    """
    link = HttpAgentLink(config.agent.url, AgentSettings.from_config(config))
    try:
        await _wait_for_start(link, wait_s or START_WAIT_S)
        return await _Doctor(config, link).examine(message, wait_s or REPLY_WAIT_S)
    finally:
        await link.close()


async def _wait_for_start(link: HttpAgentLink, wait_s: float) -> None:
    deadline, announced = time.monotonic() + wait_s, False
    while not await link.refresh() and _STARTING.search(link.reason) and time.monotonic() < deadline:
        if not announced:
            announced = True
            sys.stderr.write(f"dhp-sidecar: waiting up to {wait_s:g} s for the agent to start\n")
        await asyncio.sleep(_RETRY_S)


class _Doctor:
    def __init__(self, config: Config, link: HttpAgentLink) -> None:
        self._config, self._link = config, link
        self._address = AgentAddress.parse(config.agent.url, config.agent.endpoint)
        self._headers = link.own_headers()
        authorization = self._headers.get("authorization", "")
        self._report = Report([authorization, authorization.partition(" ")[2]])

    async def examine(self, message: str | None, wait_s: float) -> Report:
        link, report = self._link, self._report
        self._hide_queries()
        if self._config.attaches and (absence := _absence(self._config)):
            report.problem(*absence)
        chosen = link.chosen
        if chosen is None or not link.ready:
            report.fact("agent", self._address.card_origin + self._address.prefix)
            self._no_card()
            return report
        failure = await self._probe()
        sent = None if message is None else await self._send(message, wait_s)
        other = await self._other_interface(chosen) if is_unrecognised(failure) and sent is None else None
        lacks_reads = other is None and failure is not None and failure.error_code == _METHOD_NOT_FOUND
        answers = sent is not None or failure is None or lacks_reads
        self._describe(chosen, failure, answers=answers)
        authenticates = self._config.auth.by_sidecar or bool(self._config.tls.client_ca_file)
        if authenticates and await asyncio.to_thread(runs_as_this_user, loopback_port(self._config.agent.url)):
            report.warning(SAME_USER.text, SAME_USER.fix)
        if sent is not None:
            report.fact("message", sent)
        if other is not None:
            report.warning(
                f"the card says {_describe_interface(chosen)}; the agent answers {' '.join(other)}",
                f"correct the card, or give --agent-binding {other[0]} --agent-protocol-version {other[1]}",
            )
        elif lacks_reads:
            report.warning(
                "the agent has no GetTask, so its version is not confirmed and its runs cannot be polled",
                "implement GetTask (tasks/get); --send TEXT shows whether messages work",
            )
        elif not answers:
            self._no_endpoint(chosen, failure)
        return report

    def _hide_queries(self) -> None:
        """Marks the URL's query values as secrets (they may be keys), unless the card shows them in a path."""
        paths = " ".join(urlsplit(each.url).path for each in interfaces(self._link.card or {}))
        for query in (self._address.query, urlsplit(self._config.agent.endpoint).query):
            pairs = [*parse_qsl(query), *(pair.partition("=")[::2] for pair in query.split("&"))]
            self._report.secrets += [f"{name}={value}" for name, value in pairs if value]
            values = (value or name for name, value in pairs)
            self._report.secrets += [each for each in values if len(each) >= _SECRET_LEAST and each not in paths]

    def _no_card(self) -> None:
        fault = self._link.fault
        if isinstance(fault, AgentError) and fault.hint:
            self._report.problem(fault.message, fault.hint)
        elif isinstance(fault, UnusableCard):
            self._report.problem(str(fault), f"correct the card, or override it with {_OVERRIDES}")
        elif "the certificate of " in self._link.reason:
            self._report.problem(self._link.reason, "give its CA as --agent-ca-file, and its host name in --agent")
        else:
            self._report.problem(self._link.reason, "start the agent, or correct scheme, host and port of --agent")

    async def _probe(self, route: Route | None = None) -> RunEnd | None:
        """Asks for a task that does not exist. Returns the failure, unless the agent understood the request."""
        task, headers = str(uuid.uuid4()), self._headers | ({ROUTE: str(route)} if route else {})
        try:
            end = await self._link.call("GetTask", {"id": task}, headers)
        except AgentError as error:
            return RunEnd(EndKind.BROKEN, error.message)
        if not isinstance(end, RunEnd):
            return None
        # A web server's own 404 page may repeat the path, which has the word "tasks" in it.
        is_denied = NO_SUCH_TASK_TEXT.search(end.detail.replace(f"/tasks/{task}", "")) is not None
        is_rpc_error = end.kind is EndKind.RPC_FAILURE and end.status < 400 and not is_unrecognised(end)
        return None if (is_denied or is_rpc_error) and not end.refuses_caller else end

    async def _other_interface(self, chosen: Endpoint) -> tuple[str, str] | None:
        """Returns a binding and version in which the agent answers at the card's path."""
        chosen.accepted |= SERVED_INTERFACES  # so that none is translated
        for binding, version in sorted(SERVED_INTERFACES, reverse=True):
            if await self._probe(Route(binding, version, chosen.view.path.partition("?")[0])) is None:
                return binding, version
        return None

    def _describe(self, chosen: Endpoint, failure: RunEnd | None, *, answers: bool) -> None:
        report, config, view, source = self._report, self._config, chosen.view, chosen.found.source
        group = report.clean(config.group or default_group(chosen.card))
        report.fact("agent", f"{report.clean(chosen.card.get('name') or 'no name')} (group: {group})")
        report.fact("card", self._address.card_origin + source.path + ("?…" if source.query else ""))
        state = "answers" if answers else "not confirmed"
        report.fact("endpoint", f"{_describe_interface(chosen)} at {self._where(chosen)}: {state}")
        offered = {(each.binding, each.version) for each in interfaces(chosen.card)}
        served = {
            pair for pair in offered if pair in SERVED_INTERFACES or (pair in GRPC_WAYS and config.grpc_port)
        }
        served |= {(binding, V10) for binding, _ in served}
        report.fact("versions", f"clients of the sidecar may use {_describe_interfaces(served)}")
        polled = f"not declared: the sidecar polls the agent, at least every {config.agent.poll_interval_ms} ms"
        report.fact("streaming", "declared" if view.streaming else polled)
        report.fact("authentication", self._authentication(chosen, failure, answers=answers))
        credentials_note = "; callers' credentials, encrypted" if config.agent.keep_credentials else ""
        report.fact(
            "journal", f"every task's messages, events and result{credentials_note}. Other requests pass through"
        )
        report.fact("a kill costs", self._cost(chosen))
        if unserved := offered - served:
            text = (
                f"the card offers {report.clean(_describe_interfaces(unserved))}, which the sidecar does not serve"
            )
            report.warning(text, f"have clients use {_describe_interfaces(served)}")
        if config.agent.authorization_file and not self._headers:
            text = f"{config.agent.authorization_file} cannot be read, or does not hold exactly one line"
            report.warning(text, "put a header value such as 'Bearer …' into --agent-authorization-file")

    def _where(self, chosen: Endpoint) -> str:
        view = chosen.view
        over_grpc = view.interface.binding == GRPC
        return (
            self._address.host_with_port_of(view.interface.url) if over_grpc else self._address.origin + view.path
        )

    def _authentication(self, chosen: Endpoint, failure: RunEnd | None, *, answers: bool) -> str:
        schemes = chosen.card.get("securitySchemes")
        scheme_names = ", ".join(schemes) if isinstance(schemes, dict) else ""
        parts = [f"the card declares {self._report.clean(scheme_names) or 'none'}"]
        if chosen.found.source.private:
            parts.append("the card itself needs credentials")
        if failure is not None and failure.refuses_caller:
            parts.append("the endpoint needs credentials, and the sidecar passes on each client's")
        elif answers:
            parts.append(f"the endpoint answers {'with the given' if self._headers else 'without'} credentials")
        return "; ".join(parts)

    def _cost(self, chosen: Endpoint) -> str:
        if self._config.mode == "observe":
            return "the running tasks: observe mode never runs a task again"
        if chosen.view.durable:
            return "the work since the last checkpoint: the agent declares the durability extension"
        return (
            "the running turn: it starts again from its message, so model calls and side effects repeat; "
            "earlier turns that the agent held only in memory are forgotten "
            "(run -- COMMAND prevents both, as do --record and --conversation-restore)"
        )

    def _no_endpoint(self, chosen: Endpoint, failure: RunEnd | None) -> None:
        report, where = self._report, self._where(chosen)
        if failure is not None and failure.refuses_caller:
            if self._headers:
                text = f"the endpoint refuses the credentials of --agent-authorization-file ({failure.status})"
                report.problem(text, "replace the credentials in that file")
            else:
                text = (
                    f"the endpoint answers {failure.status} without credentials, so its version is not confirmed"
                )
                report.warning(text, "to check it, give --agent-authorization-file")
            return
        if failure is not None and failure.status in (400, 422):  # an agent that knows only how to take messages
            text = f"the endpoint answers GetTask with {failure.status}, so its version is not confirmed"
            report.warning(text, "--send TEXT shows whether messages work")
            return
        fix = f"specify how to call the agent with {_OVERRIDES}; --send TEXT tries a real message"
        declared_url = urlsplit(chosen.view.interface.url)
        if chosen.view.interface.binding == GRPC:
            fix = "start the agent's gRPC server, or give its address with --agent-endpoint http://HOST:PORT"
        elif not self._config.agent.endpoint and not _same_server(declared_url.netloc, urlsplit(where).netloc):
            url = declared_url._replace(netloc=declared_url.netloc.rpartition("@")[2]).geturl()
            fix = (
                f"the card names another server; if the agent is there, give --agent-endpoint {report.clean(url)}"
            )
        report.problem(f"no A2A endpoint answers at {where}: {self._failure(failure)}", fix)

    async def _send(self, text: str, wait_s: float) -> str | None:
        """Sends one message and returns a summary of the response, or None if there was none."""
        report, answer, began = self._report, _Answer(), time.monotonic()
        params = {"message": {"role": "ROLE_USER", "messageId": str(uuid.uuid4()), "parts": [{"text": text}]}}
        run = await self._link.start(params, self._headers, None if self._link.streaming else params)
        try:
            async with asyncio.timeout(wait_s):
                async for batch in run.batches():
                    answer.add_events(batch)
                    if answer.state in INTERRUPTED:
                        break
        except TimeoutError:
            report.problem(
                f"the agent's reply to the message did not end within {wait_s:g} s", "give a longer --wait"
            )
        finally:
            await run.close()
        end, took = run.end or RunEnd(EndKind.CLOSED), time.monotonic() - began
        outcome, reply = short_state(answer.state) or "answered", answer.result or answer.remark
        if answer.task and end.kind is EndKind.CLOSED and answer.state not in ENDS_STREAM | INTERRUPTED:
            with suppress(AgentError):
                await self._link.cancel(answer.task, self._headers)
        elif end.kind not in (EndKind.CLEAN, EndKind.CLOSED):
            fix = "give --agent-authorization-file" if end.refuses_caller else "see the agent's log"
            report.problem(f"the message failed: {self._failure(end)}", fix)
        elif end.kind is EndKind.CLEAN and not answer.events:
            report.problem("the agent's reply to the message was empty", "see the agent's log")
        elif answer.state in ENDS_STREAM - INTERRUPTED - {COMPLETED}:
            report.warning(f"the agent ended the task as {outcome}", "see the agent's log")
        if not answer.events:
            return None
        description = f': "{report.clean(reply)}"' if reply else ""
        return f"{report.clean(outcome)} after {took:.1f} s and {counted(answer.events, 'event')}{description}"

    def _failure(self, end: RunEnd | None) -> str:
        if end is None:
            return "the reply is not valid A2A"
        return (f"HTTP {end.status} " if end.status else "") + self._report.clean(end.detail or end.kind)


@dataclass(slots=True)
class _Answer:
    """A summary of the events that one message produced. Tolerates missing and mistyped members."""

    events: int = 0
    task: str = ""
    state: str = ""
    result: str = ""
    remark: str = ""

    def add_events(self, batch: list[Json]) -> None:
        for event in batch:
            self.events += 1
            task, update, artifact = (object_at(event.get(k)) for k in ("task", "statusUpdate", "artifactUpdate"))
            status = object_at(task.get("status") or update.get("status"))
            self.task = str(task.get("id") or update.get("taskId") or self.task)
            self.state = str(status.get("state") or self.state)
            self.remark = _text_of(event.get("message") or status.get("message")) or self.remark
            if artifact:
                before = self.result if artifact.get("append") else ""
                self.result = (before + _text_of(artifact.get("artifact")))[: 8 * _LINE_MAX]
            elif isinstance(task.get("artifacts"), list):
                self.result = "".join(map(_text_of, task["artifacts"])) or self.result


def _text_of(holder: Any) -> str:
    parts = object_at(holder).get("parts")
    return "".join(str(object_at(part).get("text") or "") for part in parts) if isinstance(parts, list) else ""


def _describe_interface(chosen: Endpoint) -> str:
    return f"{chosen.view.interface.binding} {chosen.view.interface.version}"


def _describe_interfaces(interfaces: set[tuple[str, str]]) -> str:
    bindings = sorted({binding for binding, _ in interfaces}, reverse=True)
    versions = {name: sorted((v for b, v in interfaces if b == name), reverse=True) for name in bindings}
    return ", ".join(f"{name} {' and '.join(versions[name])}" for name in bindings)


def _same_server(one: str, other: str) -> bool:
    (host, _, port), (other_host, _, other_port) = one.rpartition(":"), other.rpartition(":")
    local = all(is_loopback(each) or each == "0.0.0.0" for each in (host, other_host))  # noqa: S104 - compared
    return one == other or (port == other_port and local)


def _absence(config: Config) -> tuple[str, str] | None:
    """Returns why no agent is attached and what to do, or None if one is."""
    if (directory := AttachDirectory(config.attach_path)).has_keeper():
        return None
    return (
        (reason, "see the agent's output")
        if (reason := directory.last_failure())
        else (NOT_ATTACHED, HOW_TO_ATTACH)
    )
