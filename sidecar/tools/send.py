"""``dhp-sidecar send``: sends one message to a sidecar, and prints the answer as text while it arrives.

The answer goes to standard output and everything else to standard error. If the connection breaks, the command
subscribes to its task again, so it also outlasts a restart of the sidecar. A2A does not show a review to a
client, so the command looks for one in the store while its task is silent.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
import time
import uuid
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import TextIO

from bridge.a2a.protocol.dialect import COMPLETED, ENDS_STREAM, INTERRUPTED, WORKING
from bridge.a2a.protocol.extension import FORGOTTEN, RESTORED, REVIEW, STATUS, UNPROTECTED_FILES, UNRECORDED
from bridge.advice import command_line
from bridge.jsontext import object_at, write
from bridge.lifecycle.public_ids import short_id
from bridge.lifecycle.states import State
from sidecar.base.config import OPTIONS, WILDCARDS, Config
from sidecar.base.config.options import authority, parse
from sidecar.base.config.secret_files import read_authorization
from sidecar.base.errors import AgentError, AgentRefuses, SidecarError
from sidecar.base.net.tls import TlsFiles
from sidecar.base.ports import AgentRun, EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.base.util.command_line import harmless
from sidecar.relay.agent import AgentSettings, HttpAgentLink
from sidecar.relay.agent.address import without_queries
from sidecar.runtime.journals.notices import NOT_BEGUN

RETRY_S = 0.1
PROGRESS_DATA_MAX = 400
"""Longer data in a progress message is meant for a program, and is not printed."""
QUIET_S = 3.0
"""A wait that is shorter than this is not mentioned."""
UNEXPLAINED_S = 30.0
"""After this long a silence, a review is named as a possible cause if the store does not have the task."""
_PASSED = ("config", "host", "port", "store.url", "tls.ca_file", "tls.cert_file", "tls.key_file")
_NOTICES = {
    FORGOTTEN: "the agent may have forgotten the earlier turns of this conversation",
    RESTORED: "the agent was restarted or replaced, and was given the earlier turns of this conversation",
    UNRECORDED: "work that is not recorded may have been done twice",
    UNPROTECTED_FILES: "the lost run's changes to files were not undone",
}


class Printer:
    """Prints a task's events as text. Output that a snapshot repeats is not printed again.

    Attributes:
        task, state: the task's id and its last state; "" while unknown.
        in_review: the last status says that the task waits for a review.
        event_at: the monotonic time of the last event, or of the start.
    """

    def __init__(self, out: TextIO, err: TextIO, options: Sequence[str] = ()) -> None:
        self._out, self._err, self._options = out, err, options
        self._texts: dict[str, str] = {}
        self._current = self._last_note = ""
        self._line_open = self._was_reviewed = self.in_review = False
        self._said: Json = {}  # the attempt of each notice
        self._run, self._host = 1, ""
        self._progress, self._earlier_progress = Counter[str](), Counter[str]()  # of this run, and of those before
        self.task = self.state = ""
        self.event_at = time.monotonic()

    def event(self, event: Json) -> None:
        """Prints what is new in a StreamResponse."""
        self.event_at = time.monotonic()
        if (message := event.get("message")) is not None:
            self._report(message)
            self._answer("", _text_of(message))
            self.state = COMPLETED
        elif (update := event.get("artifactUpdate")) is not None:
            self._report(update)
            self._artifact(update.get("artifact") or {}, append=bool(update.get("append")))
        elif (task := event.get("task") or event.get("statusUpdate")) is not None:
            if not self.task and (task_id := task.get("id") or task.get("taskId")):
                self.task = task_id
                self.note(f"dhp-sidecar: task {task_id}")
            self._report(task)
            for artifact in task.get("artifacts") or ():
                self._artifact(artifact, append=False)
            self._status(task.get("status") or {})
            self.in_review = object_at(task, "metadata", REVIEW).get("waiting") is True
            self._was_reviewed |= self.in_review

    def continue_from(self, task: Json) -> None:
        """Notes the Task that is about to get a reply, so that its earlier restarts are not reported."""
        self._run = int(object_at(task, "metadata", STATUS).get("attempt", 1))
        self._said = _notices_of(task)

    def command(self, action: str) -> str:
        """Returns a command about the task, with the options that reach its sidecar or store."""
        words = ["--task", self.task, "TEXT"] if action == "send" else [short_id(self.task)]
        return command_line(action, words, self._options)

    def _report(self, event: Json) -> None:
        """Prints a new run and the new notices in an event's metadata."""
        status = object_at(event, "metadata", STATUS)
        if (run := int(status.get("attempt", 0))) > self._run:
            has_moved = self._host not in ("", status.get("host"))
            cause = "another sidecar has taken over" if has_moved else "the agent was restarted"
            cause = "the review is answered" if self._was_reviewed else cause
            self.note(f"dhp-sidecar: {cause}; the task goes on as run {run}")
            self._earlier_progress |= self._progress
            self._run, self._progress, self._was_reviewed = run, Counter(), False
        self._host = status.get("host", self._host)
        for key, attempt in _notices_of(event).items():
            if self._said.get(key) != attempt:
                self._said[key] = attempt
                self.note(f"dhp-sidecar: {_NOTICES[key]}")

    def note(self, text: str) -> None:
        """Prints a line that is not part of the answer."""
        if self._out.isatty():
            self.end_line()
        self._write(self._err, text + "\n")

    def end_line(self) -> None:
        """Ends the answer's last line."""
        if self._line_open:
            self._write(self._out, "\n")
        self._line_open = False

    def _artifact(self, artifact: Json, *, append: bool) -> None:
        name, text = artifact.get("artifactId", ""), _text_of(artifact)
        shown = self._texts.get(name, "")
        self._texts[name] = shown + text if append else text
        if not append and not text.startswith(shown):
            self.note("dhp-sidecar: the agent has replaced its answer:")
            self.end_line()
        self._answer(name, text if append else text.removeprefix(shown))

    def _status(self, status: Json) -> None:
        self.state, message = status.get("state", ""), status.get("message") or {}
        text = _text_of(message, PROGRESS_DATA_MAX if self.state == WORKING else None)
        if self.state == COMPLETED or self.state in INTERRUPTED:
            if text not in self._texts.values():
                self._answer("", text)
        elif text and text != self._last_note and REVIEW not in object_at(message, "metadata"):
            self._last_note = text
            self._progress[text] += 1
            self.note("(repeated) " * (self._progress[text] <= self._earlier_progress[text]) + text)

    def _answer(self, artifact: str, text: str) -> None:
        if text:
            if artifact != self._current:
                self.end_line()
            self._write(self._out, text)
            self._current, self._line_open = artifact, not text.endswith("\n")

    @staticmethod
    def _write(stream: TextIO, text: str) -> None:
        if stream.isatty():  # the agent's text must not control the terminal
            text = "\t".join(map(harmless, text.split("\t")))
        encoding = stream.encoding or "utf-8"
        stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
        stream.flush()


def _notices_of(event: Json) -> Json:
    metadata = object_at(event, "metadata")
    return {key: object_at(metadata, key).get("attempt", 0) for key in metadata if key in _NOTICES}


def _options_of(config: Config, args: argparse.Namespace) -> list[str]:
    """Returns the given options that a later command needs too, without the secrets in URLs."""
    given = {row.flag: vars(args).get(row.name) for row in OPTIONS if row.name in _PASSED}
    given["--store"] = given["--store"] and config.store_shown
    given |= {"--url": without_queries(args.url), "--authorization-file": args.authorization_file}
    return [word for flag, value in given.items() if value for word in (flag, str(value))]


def _text_of(holder: Json, data_max: int | None = None) -> str:
    def text(part: Json) -> str:
        if "text" in part:
            return str(part["text"])
        if "data" in part:
            data = write(part["data"]).decode()
            return "" if data_max and len(data) > data_max else data + "\n"
        return f"[file {part.get('url') or part.get('filename') or part.get('mediaType') or 'without a name'}]\n"

    return "".join(map(text, holder.get("parts") or ()))


def run(config: Config, args: argparse.Namespace) -> int:
    """Sends the message and prints the answer. Returns 0 if the task completed or asks for input, else 1.

    Raises:
        SidecarError: the sidecar cannot be reached, or refuses the message.
    """
    host = "127.0.0.1" if config.host in WILDCARDS else config.host
    own = f"{config.tls.scheme('a2a')}://{authority(host, config.port)}"
    url = parse(next(row for row in OPTIONS if row.shape == "agent"), args.url, "--url") if args.url else own
    tls = TlsFiles(cert=config.tls.cert_file, key=config.tls.key_file, ca=config.tls.ca_file)
    printer = Printer(sys.stdout, sys.stderr, _options_of(config, args))
    logging.disable()  # the link's warnings are about an agent
    try:
        asyncio.run(_Sender(args, url, tls, printer).send(config.store.url))
    except KeyboardInterrupt:
        if printer.task:
            printer.note(f"dhp-sidecar: the task goes on; see {printer.command('show')}")
        raise
    finally:
        logging.disable(logging.NOTSET)
        printer.end_line()
    if printer.state in INTERRUPTED:
        printer.note(f"dhp-sidecar: the task waits for a reply: {printer.command('send')}")
    elif printer.state != COMPLETED:
        state = printer.state.removeprefix("TASK_STATE_").lower()
        printer.note(f"dhp-sidecar: the task ended as {state}; see {printer.command('show')}")
        return 1
    return 0


async def report_reviews(printer: Printer, store: str) -> None:
    """Says once in each silence that the task waits for a review, or that it may. Runs until it is cancelled."""
    explained_at = None
    while True:
        await asyncio.sleep(QUIET_S / 3)
        since = printer.event_at
        if (silent_s := time.monotonic() - since) < QUIET_S or since == explained_at:
            continue
        state = await asyncio.to_thread(_stored_state, store, printer.task) if printer.task else ""
        if printer.in_review or state == State.REVIEW:
            printer.note(f"dhp-sidecar: the task waits for a review: {printer.command('review show')}")
            explained_at = since
        elif not state and silent_s >= UNEXPLAINED_S:
            hint = "if the task waits for a review, dhp-sidecar review list shows it on the sidecar's host"
            printer.note(f"dhp-sidecar: no output for {silent_s:.0f} s; {hint}")
            explained_at = since


def _stored_state(store: str, task: str) -> str:
    """Returns the state of a task's handoff, or "" if the store cannot be read or does not have the task."""
    from sidecar.ops.readonly import open_journals  # noqa: PLC0415 - the store's libraries

    with suppress(SidecarError), open_journals(store) as reader:
        return view.state if (view := reader.view(reader.journal_of(task))) else ""
    return ""


class _Sender:
    def __init__(self, args: argparse.Namespace, url: str, tls: TlsFiles, printer: Printer) -> None:
        self._args, self._url, self._printer = args, url, printer
        settings = AgentSettings(authorization_file=args.authorization_file, tls=tls, event_bytes_max=1 << 29)
        self._link = HttpAgentLink(url, settings)
        self._link.may_lack_card = bool(args.url)  # it may be the endpoint's
        authorization = read_authorization(args.authorization_file)
        self._headers = {"authorization": authorization} if authorization else {}
        self._waiting_since, self._wait_announced = time.monotonic(), False

    async def send(self, store: str) -> None:
        reporting = asyncio.create_task(report_reviews(self._printer, store))
        try:
            await self._deliver()
            while self._printer.state not in ENDS_STREAM:
                await self._follow_again()
        finally:
            reporting.cancel()
            await self._link.close()

    async def _deliver(self) -> None:
        """Sends the message, and again only while it is certain that no agent has received it."""
        args = self._args
        ids = {name: id_ for name, id_ in (("taskId", args.task), ("contextId", args.context)) if id_}
        while True:
            while not await self._link.refresh():
                if isinstance(self._link.fault, AgentRefuses):
                    raise SidecarError("the agent's card needs credentials", "give --authorization-file")
                await self._wait(self._link.reason)
            if args.task:
                with suppress(AgentError):
                    self._printer.continue_from(await self._link.get(args.task, self._headers) or {})
            message = {"messageId": str(uuid.uuid4()), "role": "ROLE_USER", "parts": [{"text": args.text}]}
            end = await self._print(await self._link.start({"message": message | ids}, self._headers))
            is_drained = b'"code":"draining"' in write(end.error) and self._printer.state not in ENDS_STREAM
            if self._printer.state and (end.error is None or is_drained):
                return
            reason = str((end.error or {}).get("message") or end.detail or end.kind.value)
            if end.kind is not EndKind.REFUSED and reason != NOT_BEGUN["no_agent"]:
                hint = "" if end.error else "it may have arrived: look for its task before you send it again"
                hint = "give --authorization-file" if end.refuses_caller else hint
                raise SidecarError(f"the message failed: {reason}", hint)
            await self._wait(reason)

    async def _follow_again(self) -> None:
        await self._wait(f"the connection broke; task {self._printer.task} goes on when the sidecar is back")
        with suppress(AgentError):
            task = await self._link.get(self._printer.task, self._headers)
            if task is None:
                raise SidecarError(f"the sidecar no longer knows task {self._printer.task}")
            self._printer.event({"task": task})
            if self._printer.state not in ENDS_STREAM:
                await self._print(await self._link.subscribe(self._printer.task, self._headers))

    async def _print(self, run: AgentRun) -> RunEnd:
        try:
            async for batch in run.batches():
                for event in batch:
                    self._printer.event(event)
            if self._printer.task:
                self._waiting_since, self._wait_announced = time.monotonic(), False
        finally:
            await run.close()
        return run.end or RunEnd(EndKind.CLOSED)

    async def _wait(self, reason: str) -> None:
        waited_s, url = time.monotonic() - self._waiting_since, without_queries(self._url)
        if waited_s > self._args.wait:
            hint = (
                "start it with dhp-sidecar run -- COMMAND, or give --port, --url or a longer --wait; if you have "
                "started it, its output says what went wrong"
            )
            if self._printer.task:
                hint = (
                    f"do not send the message again; restart the sidecar, then see {self._printer.command('show')}"
                )
            raise SidecarError(f"no sidecar with an agent at {url}: {reason}", hint)
        if waited_s > QUIET_S and not self._wait_announced:
            self._wait_announced = True
            self._printer.note(f"dhp-sidecar: waiting for the sidecar at {url} and its agent")
        if not self._printer.task:  # so this silence is no sign of a review
            self._printer.event_at = time.monotonic()
        await asyncio.sleep(RETRY_S)
