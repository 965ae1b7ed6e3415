"""The recorder of ``dhp-sidecar test``: carries out ``bridge.forks.regression``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from functools import cached_property
from typing import NoReturn

from bridge.advice import OWN_QUEUE
from bridge.calls.identity.keys import Call, outline
from bridge.calls.services.apis import MODELS, Api
from bridge.calls.stored.ledger import CallPhase
from bridge.calls.stored.requests import StoredRequest
from bridge.forks.kills import Kill
from bridge.forks.regression import OWN_JOB, REVIEWED_JOB, Comparison, Match, mcp_stand_in
from bridge.jsontext import write
from bridge.step_kinds import StepKind
from bridge.steps.history import History
from bridge.steps.kinds import model
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.kinds.value import Report
from bridge.steps.machine import EFFECT_WAIT_MS
from sidecar.base.records import Json
from sidecar.recorder.proxy.http.loops import LoopCall
from sidecar.recorder.proxy.http.mcp_lists import name_of
from sidecar.recorder.proxy.http.performers import HttpPerformer, ModelPerformer, http_of
from sidecar.recorder.proxy.messages import Response, UpstreamFailed, single_chunk
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import OpenStep, StepRequest, run_step
from sidecar.recorder.recording.journal import CallRefused, fenced
from sidecar.runtime.agent_state.runs import Run

_POLL_S = 0.02
_FAILURE_HEADERS = (("content-type", "application/json"), ("x-should-retry", "false"))
_IDENTITY = (
    "label", "key", "masked_key", "header_keys", "caller_keys", "ids", "server_ids", "varying", "outline",
    "started", "copied",
)  # fmt: skip
"""The members of an intent by which a later run finds its recording."""


class OfflineRecorder(Recorder):
    """A recorder that sends nothing. It answers MCP handshakes itself, and passes only those over stdio.

    Attributes:
        comparison: compares the calls of the test that is running.
    """

    comparison: Comparison | None = None

    @cached_property
    def comparing(self) -> asyncio.Lock:
        """Held while a test's fork is begun, because its first calls may come before its ``comparison``."""
        return asyncio.Lock()

    @cached_property
    def _choosing(self) -> asyncio.Lock:
        """Two calls that differ only in fresh values must not pick one recording."""
        return asyncio.Lock()

    @cached_property
    def lists(self) -> dict[str, Json]:
        """The lists and descriptions that the original agent got outside its tasks, by ``name_of``."""
        return {}

    @cached_property
    def refused(self) -> dict[str, None]:
        """The calls that were refused and are no difference, because no task records their like."""
        return {}

    async def may_end_turn(self, run: Run, *, is_question: bool) -> bool:
        """See ``runs.TurnGuard``. Like a real re-run, a test waits for the steps of a task's background work."""
        comparison, loop = self.comparison, asyncio.get_running_loop()
        if comparison is not None and run.task == comparison.task and not is_question:
            left, deadline = -1, 0.0
            if isinstance(comparison, Kill) and run.history is not None:
                comparison.forget(run.history.dropped)
            while comparison.awaits_steps(run.number):
                if left != len(comparison.expected):
                    left, deadline = len(comparison.expected), loop.time() + EFFECT_WAIT_MS / 1000
                elif loop.time() > deadline:
                    break
                await asyncio.sleep(_POLL_S)
        may_end = await self.steps.may_end_turn(run, is_question=is_question)
        if is_question or not (may_end and isinstance(comparison, Kill) and run.task == comparison.task):
            return may_end
        return not (comparison.unused_effects and await self._start_over(run, comparison))

    async def _start_over(self, run: Run, kill: Kill) -> bool:
        """Gives up a re-run that has diverged, where a real sidecar would. Returns whether it has."""
        if has_stopped := await (await self.steps.of_run(run)).resume.start_over(kill.unused_effects):
            kill.start_over()
        return has_stopped

    async def _forward_exempt(self, request: StepRequest) -> None:
        call = request.call
        if call.kind is StepKind.STDIO:
            await super()._forward_exempt(request)
        elif call.api is Api.MCP_SESSION or name_of(call) in self.lists:
            http, answer = http_of(request), mcp_stand_in(call.body, self.lists.get(name_of(call)))
            status = 405 if http.request.method != "POST" else 202 if answer is None else 200
            await _reply(request, status, answer)
        else:
            never = "token requests and telemetry are never recorded"
            self._turn_away(call, "the export lacks this list" if call.is_optional else never)

    async def _attribute_and_answer(self, request: StepRequest) -> None:
        async with self.comparing:
            comparison = self.comparison
        call, headers = request.call, request.evidence
        runs = (await self.attribution.origin_of(call, headers)).runs
        if runs and all(each.journal is None for each in runs):  # earlier turns are replayed after a kill
            await super()._attribute_and_answer(request._replace(vetoes=[_refuse_to_send]))
            return
        run = next((each for each in runs if comparison and each.task == comparison.task), None)
        if run is None and name_of(call) in self.lists:
            await _reply(request, 200, self.lists[name_of(call)])
            return
        if run is None or comparison is None:
            self._turn_away(call, "it belongs to no task")
        if not self._env.config.records(call.target):
            self._turn_away(call, "its host is in --record-except")
        if call.api in MODELS and request.on_model_call is not None:
            await request.on_model_call([run], call.body)
        journal = self.steps.journal(run)
        if "is_books" in request.members:
            history = (await self.steps.of(journal)).history
            if history.resumes and history.find(rules_of(call).describe(call)) is None:
                await request.forward()  # to a copy of the agent's store, or to a server that the user has allowed
                return
        with ExitStack() as choosing:
            await self._choosing.acquire()
            choosing.callback(self._choosing.release)
            if run.halting and run.number > 1:  # it starts over, so its further calls count for nothing
                raise fenced()
            driver = await self.steps.of(journal)
            await run.conversation.note_call(call, has_read=driver.transactions is not None)
            comparison.tolerance.note(call.fresh)
            run.learn_secrets_of_message()
            comparison.hide = run.secrets.without
            sent = run.requests.redacted(call, request.path, headers, request.content, comparison.hide)
            is_http = isinstance(request.performer, HttpPerformer)
            comparison.ends = http_of(request).request.ends if is_http else None
            step = OpenStep(self._env, journal, driver, request)
            if (found := await self._match(step, comparison, sent)) is None:
                choosing.close()
                await self._answer_unmatched(step, comparison)
                return
            with comparison.answering(found.recording):
                await self._answer_matched(step, comparison, found, choosing.close)

    async def _match(self, step: OpenStep, comparison: Comparison, sent: StoredRequest) -> Match | None:
        """With kills, a model call may take the recording in its place, and a diverged run may start over."""
        history = step.driver.history
        if isinstance(comparison, Kill) and isinstance(step.performer, ModelPerformer):
            await (loop := LoopCall(step)).begin()
            if history.find(step.identity) is None:
                loop.take_place()
            if history.resumes and history.find(step.identity) is None:
                await loop.prepare(step.performer.request, None)  # a call without a place may need a review
            comparison.is_spliced |= bool(loop.place or step.run.conversation.splices().get("lost"))
        found = comparison.match(history, step.call, step.request.path, sent)
        if isinstance(comparison, Kill) and comparison.divergence is not None:
            if await self._start_over(step.run, comparison):
                raise fenced()
            comparison.hold()
        return found

    async def _answer_matched(
        self, step: OpenStep, comparison: Comparison, found: Match, on_taken: Callable[[], None]
    ) -> None:
        run, journal = step.run, step.journal
        if self._env.config.has_kills:
            await self._journal_as_sent(step, found, is_killed=comparison.is_killed(run.number))
        if found.status:
            step.stored = {"status": found.status, "headers": _FAILURE_HEADERS, "text": "{}"}
            await step.performer.replay(step)
            return
        if found.recording.answer_at and "sealed" in await journal.read(found.recording.answer_at):
            _fail(comparison, f"the answer of {found.name} is encrypted; give the sidecar's --secret-key-file")
        try:
            await run_step(step, on_taken)
        except CallRefused:
            if comparison.is_killed(run.number):
                raise
            _fail(comparison, _why_refused(step, found.name))

    async def _journal_as_sent(self, step: OpenStep, found: Match, *, is_killed: bool) -> None:
        """Leaves what a re-run would find if this run had sent the step: its identity, and its drawn values.

        Raises:
            ConnectionError: the agent has been killed.
        """
        run, call = step.run, step.call
        if found.adopted is not None:
            intent = History(run.number).intent(run.task, found.recording.call, step.identity, "", None)
            intent |= model.start_members(step.driver.history, call) | {"outline": outline(call)}
            # A run lists these only once, so the later recordings need the exported ones too.
            intent["varying"] = sorted({*step.driver.history.varying, *call.fresh.varying})
            members = self.steps.adopted.setdefault((run.task, intent["call"]), {})
            members |= {name: intent.get(name) for name in _IDENTITY}
        if (report := Report.parse(call.fresh.drawn)) is not None:
            await self._values(step.journal).record_call(report, call)
        if is_killed:  # a re-run gets only the values that a step has followed
            marker = {"phase": CallPhase.REPLAYED, "call": 0, "run": run.number, "label": call.label}
            step.journal.append(marker | {"open": found.recording.call})
            raise ConnectionResetError("the agent has been killed")

    async def _answer_unmatched(self, step: OpenStep, comparison: Comparison) -> None:
        """Fails a call without a recording, unless it is a harmless one that a real re-run would send."""
        if comparison.difference:
            _fail(comparison)
        if (stored := comparison.downloads.get(step.identity.key)) is None:
            self._turn_away(step.call, "it has no recording")
        step.stored = stored
        await step.performer.replay(step)

    async def replay_connection_failure(self, token: str, target: str) -> UpstreamFailed | None:
        """Like that of ``Recorder``, and counts the step as made."""
        async with self.comparing:
            comparison, run = self.comparison, self.attribution.active(token)
        if comparison is not None and run is not None and await self.connections.fails_next(token, target):
            found = (await self.steps.of_run(run)).history.next_on(target)
            if found is not None:
                comparison.note_made(found)
        return await super().replay_connection_failure(token, target)

    def refuses_local_port(self, target: str, label: str, /) -> bool:
        """True outside tasks, except for MCP: a starting agent would think that its own server has answered."""
        if is_idle := not (self.runs_of("") or any(each.startswith(f"{target} ") for each in self.lists)):
            self.refused[f"{label}: it belongs to no task"] = None
        return is_idle

    def _turn_away(self, call: Call, reason: str) -> NoReturn:
        self.refused[f"{call.label}: {reason}"] = None
        raise CallRefused("not_recorded", f"no call leaves a test, and {reason}")


async def _reply(request: StepRequest, status: int, answer: Json | None) -> None:
    content = b"" if answer is None else write(answer)
    headers = [("content-type", "application/json"), ("content-length", str(len(content)))]
    await http_of(request).reply(Response(status, headers, single_chunk(content)))


async def _refuse_to_send() -> NoReturn:
    raise CallRefused("not_recorded", "no call leaves a test")


def _why_refused(step: OpenStep, name: str) -> str:
    if step.held_members.get("because") != OWN_QUEUE:
        return f"the answer of {name} cannot be replayed"
    return f"{name} {REVIEWED_JOB if step.call.effect.guarded else OWN_JOB}"


def _fail(comparison: Comparison, *lines: str) -> NoReturn:
    comparison.note_difference(*lines)
    raise CallRefused("not_recorded", comparison.difference[0])
