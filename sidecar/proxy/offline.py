"""The recorder of ``dhp-sidecar test``: answers calls from a fork's recordings, and refuses all others."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import cached_property
from http import HTTPStatus
from typing import NoReturn

from bridge.calls.apis import MODELS
from bridge.calls.keys import Call, differences
from bridge.calls.requests import StoredRequest, diff
from bridge.forks.comparison import Tolerance
from bridge.steps.history import History
from bridge.steps.kinds.catalog import kind_of
from bridge.steps.records import Recording
from sidecar.proxy import local_output
from sidecar.proxy.messages import Reply, Request, Response, Send, UpstreamFailed, single_chunk
from sidecar.proxy.recorder import JournalRecorder
from sidecar.proxy.steps import StepCall
from sidecar.recording.journal import CallRefused
from sidecar.records import Json
from sidecar.util.encoding import decoded

_COMPARED_MAX = 64
_ADDRESS = {"(path)", "(query)"}


@dataclass
class Expected:
    """A call of the exported task.

    Attributes:
        step: its name there.
        intent: the body of its first entry.
    """

    step: str
    intent: Json
    request: StoredRequest | None


@dataclass
class Comparison:
    """The calls of one test run.

    Attributes:
        expected: the calls that it has not made yet, by their numbers in the fork.
        statuses: those with which calls have failed, by the same numbers.
        call_count: how many it has made.
        difference: a heading and the lines of a diff for the first difference; empty while there is none.
    """

    task: str
    expected: dict[int, Expected]
    statuses: Mapping[int, int]
    tolerance: Tolerance
    call_count: int = 0
    difference: list[str] = field(default_factory=list)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def fail(self, *lines: str) -> NoReturn:
        """Notes a difference, and refuses the call.

        Raises:
            CallRefused: always.
        """
        self.difference = self.difference or [*lines]
        raise CallRefused("not_recorded", lines[0])


class OfflineRecorder(JournalRecorder):
    """A recorder that sends nothing. Only the handshakes of MCP servers over stdio pass.

    Attributes:
        comparison: that of the test which is running.
    """

    comparison: Comparison | None = None

    @cached_property
    def comparing(self) -> asyncio.Lock:
        """Held while a test's fork is begun, because its first calls may come before its ``comparison``."""
        return asyncio.Lock()

    @cached_property
    def refused(self) -> dict[str, None]:
        """The calls that were refused and are no difference, because no task records their like."""
        return {}

    async def _forward_session_call(
        self, call: Call, request: Request, headers: Mapping[str, str], send: Send, reply: Reply
    ) -> None:
        if not call.target.startswith("stdio:"):
            self._turn_away(call, "handshakes, token requests and telemetry are never recorded")
        await super()._forward_session_call(call, request, headers, send, reply)

    async def _answer(
        self, call: Call, request: Request, headers: Mapping[str, str], send: Send, reply: Reply
    ) -> None:
        async with self.comparing:
            comparison = self.comparison
        runs = (await self._attribution.origin_of(call, headers)).runs
        run = next((each for each in runs if comparison and each.task == comparison.task), None)
        if run is None or comparison is None:
            self._turn_away(call, "it belongs to no task")
        if not self._env.config.records(call.target):
            self._turn_away(call, "its host is in --record-except")
        journal, step = self._steps.journal(run), kind_of(call).describe(call)
        with ExitStack() as choosing:  # two calls that differ only in fresh values must not pick one recording
            await comparison.lock.acquire()
            choosing.callback(comparison.lock.release)
            driver = await self._steps.of(journal)
            history = driver.history
            comparison.tolerance.note(call.fresh)
            await local_output.match(journal, driver, call)
            data = decoded(request.body, headers.get("content-encoding", ""), len(request.body) << 8)
            sent = run.requests.redacted(call, request.path, headers, data or request.body)
            found = history.find(step) or _nearest(comparison, history, call, request, sent)
            expected = comparison.expected.pop(found.call, None)
            comparison.call_count += expected is not None
            name = f"{expected.step} ({found.label})" if expected else found.label
            if not history.may_replay(found):
                await reply(_failure(comparison, found, name))
                return
            if found.answer_at and "sealed" in await journal.read(found.answer_at):
                comparison.fail(f"the answer of {name} is encrypted; give the sidecar's --secret-key-file")
            carrier = StepCall(self._env, self._shared, journal, driver, call, request, send, reply)
            carrier.on_taken = choosing.close
            try:
                await carrier.answer()
            except CallRefused:
                comparison.fail(f"the answer of {name} cannot be replayed")

    async def connection_failure(self, token: str, target: str) -> UpstreamFailed | None:
        """Like ``JournalRecorder.connection_failure``, and counts that step as made."""
        async with self.comparing:
            comparison, run = self.comparison, self._run_of(token)
        if comparison is not None and run is not None and await self.fails_next(token, target):
            found = (await self._steps.of(self._steps.journal(run))).history.next_on(target)
            comparison.call_count += comparison.expected.pop(found.call if found else 0, None) is not None
        return await super().connection_failure(token, target)

    def _turn_away(self, call: Call, reason: str) -> NoReturn:
        self.refused[f"{call.label}: {reason}"] = None
        raise CallRefused("not_recorded", f"no call leaves a test, and {reason}")


def _failure(comparison: Comparison, recording: Recording, name: str) -> Response:
    """Returns the error with which a call has failed. Release 0.3.0 stored no body."""
    if (status := comparison.statuses.get(recording.call, 0)) < HTTPStatus.BAD_REQUEST:
        comparison.fail(f"the export has no answer of {name}")
    headers = [("content-type", "application/json"), ("x-should-retry", "false"), ("dhp-replayed", "true")]
    return Response(status, headers, single_chunk(b"{}"))


def _nearest(
    comparison: Comparison, history: History, call: Call, request: Request, sent: StoredRequest
) -> Recording:
    """Returns the recording that differs from a call only in what the test tolerates.

    Raises:
        CallRefused: there is none.
    """
    left = [(number, each) for number, each in comparison.expected.items() if number in history.unused]
    alike = [each for each in left if each[1].intent["label"] == call.label]
    first: list[str] = []
    for number, expected in (alike or left)[:_COMPARED_MAX]:
        paths, old, lines = differences(expected.intent["outline"], call), expected.request, list[str]()
        if old is not None:
            lines = diff(old, comparison.tolerance.request(old, sent, masked=call.api in MODELS))
        if old is not None and alike and not lines and _explains(comparison, paths, old, sent, request):
            (recording := history.unused[number]).accept(kind_of(call).describe(call))
            recording.header_keys = None
            return recording
        heading = f"the agent's call differs from {expected.step} ({expected.intent['label']})"
        first = first or [heading, *(lines or (f"@ {each}" for each in paths))]
    extra = [f"the agent made a call that the task did not make: {call.label}", f"+ {sent.line}"]
    return comparison.fail(*(first or [*extra, *(f"+ {each}" for each in sent.text.splitlines())]))


def _explains(
    comparison: Comparison, paths: list[str], old: StoredRequest, sent: StoredRequest, request: Request
) -> bool:
    """Whether the stored requests show every place in which two calls differ. Redacted text shows nothing."""
    in_body = [each for each in paths if each.startswith("$")]
    in_address = not _ADDRESS.isdisjoint(paths)
    shows_address = old.line != sent.line or comparison.tolerance.is_fresh_in(request.path)
    shows_body = not (old.omitted or sent.omitted) and old.text != sent.text
    return (shows_address or not in_address) and (shows_body or not in_body)
