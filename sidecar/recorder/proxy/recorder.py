"""Decides whether each request of the agent is a step, and finds its run.

A step then goes to ``steps.run_step``, and an effect that several runs may have made to ``unknown_origin``. Any
other request is forwarded or refused.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from functools import partial
from typing import Protocol

from bridge.admission import Fact, Use, Verb
from bridge.calls.identity.attribution import RUN_HEADER, traces_of
from bridge.calls.services.apis import MODELS, Api
from bridge.step_kinds import StepKind
from bridge.steps import warm_up
from bridge.steps.attribution import may_be_rehearsed
from bridge.steps.history import History
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.kinds.value import Report
from sidecar.base.config.recording import RecordedHost
from sidecar.base.errors import StoreError
from sidecar.base.ports import AgentLink, EntryReader, KeyValue, PushSender
from sidecar.base.records import Json
from sidecar.base.util.background import wait_for_event
from sidecar.host.agent_side.tree import KILL_WITHIN_S
from sidecar.recorder.proxy.admission.attribution import Attribution, Origin, ambiguous
from sidecar.recorder.proxy.admission.gate import Gate
from sidecar.recorder.proxy.admission.sessions import StoredSessions
from sidecar.recorder.proxy.bursts import Bursts
from sidecar.recorder.proxy.connections import Connections
from sidecar.recorder.proxy.http.exchange import SharedHttpState
from sidecar.recorder.proxy.http.mcp_lists import McpLists
from sidecar.recorder.proxy.http.mcp_sessions import McpSessions
from sidecar.recorder.proxy.http.parsing import CallParser
from sidecar.recorder.proxy.http.performers import http_of
from sidecar.recorder.proxy.http.refreshes import Refreshes
from sidecar.recorder.proxy.http.second_runners import MADE_AT_START, SecondRunners
from sidecar.recorder.proxy.messages import (
    Reply,
    Request,
    Send,
    UpstreamFailed,
)
from sidecar.recorder.proxy.outbound.child_sidecars import RESUME_HEADER
from sidecar.recorder.proxy.outbound.children import Children
from sidecar.recorder.proxy.replay import secret_reuse
from sidecar.recorder.proxy.steps import OpenStep, StepRequest, run_step
from sidecar.recorder.proxy.unknown_origin import OwnedJournalOf, UnattributedEffects
from sidecar.recorder.recording import bookkeeping
from sidecar.recorder.recording.driver import StepDriver, StepDrivers
from sidecar.recorder.recording.journal import CallJournal, CallRefused, fenced, journal_unavailable
from sidecar.recorder.recording.values import ValueJournal
from sidecar.runtime.agent_state.runs import HALT_S, POLL_S, Run
from sidecar.runtime.environment import Environment
from sidecar.runtime.outages import caller_hung_up
from sidecar.runtime.sessions import OwnLease

log = logging.getLogger(__name__)


class RecorderStore(EntryReader, KeyValue, Protocol):
    """The store operations that the recorder uses."""


class Recorder:
    """Answers the agent's requests of every kind, and holds the parts that the proxy's endpoints share.

    Args:
        attribution: finds the run of a call.
        steps: has the step machine and the journal of each run.
        sender: encrypts the secrets in recordings, and cancels children.
        digest_keys: for the digests of credentials, the current one first.
        issuers: see ``Gate``.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, lease: OwnLease, link: AgentLink, store: RecorderStore, attribution: Attribution,
        *, steps: StepDrivers, journal_of: OwnedJournalOf, sender: PushSender, digest_keys: Sequence[bytes],
        issuers: Sequence[RecordedHost] = (),
    ) -> None:  # fmt: skip
        self._env, self._lease, self.link = env, lease, link
        self.attribution, self.steps, self.runs_of = attribution, steps, attribution.runs_of
        self._shared = SharedHttpState(
            link, Children(env.config.children, sender.cancel_child), env.config.record.cap
        )
        self._unattributed = UnattributedEffects(env, store, steps, journal_of)
        self.parser = CallParser(env.config, self._shared, digest_keys, self._is_active)
        self.gate = Gate(env, attribution, steps, self._unattributed.journal, issuers)
        self.sessions = StoredSessions(env, attribution, steps, self._unattributed.journal)
        self.connections = Connections(env, attribution, steps, self._shared.children.sidecars)
        self.mcp = McpSessions(self._shared, store, attribution, steps)
        self._second_runners = SecondRunners(env, attribution, steps)
        self.bursts = Bursts(attribution, steps)
        self._lists = McpLists(store, link.endpoint)
        self._refreshes = Refreshes(env, store, sender, attribution, steps, self.parser.principals)

    async def handle(self, request: Request, send: Send, reply: Reply) -> None:
        """Like ``answer``, for an HTTP call. ``reply`` is called at most once."""
        look = await self.gate.system.begin_look(request.body)
        await self.answer(self.parser.parse(request, send, reply), look)

    async def answer(self, request: StepRequest, look: asyncio.Task[None] | None = None) -> None:
        """Answers a request from a recording, from its target, or with a refusal.

        The caller neither cancels this nor limits its time when the agent hangs up; it sets ``hung_up``.

        Args:
            request: from any endpoint.
            look: the system check's scan for unrecorded uses, if one was begun while the request was parsed.

        Raises:
            UpstreamFailed: the caller passes the failure on to the agent.
            ConnectionError: the agent has hung up.
        """
        earlier = caller_hung_up.set(request.hung_up)
        self.steps.catch_up()
        try:
            await self._admit(request, look)
        except CallRefused as refusal:
            await self._refuse(refusal, request)
        except StoreError as error:
            await self._refuse(journal_unavailable(str(error)), request)
        finally:
            caller_hung_up.reset(earlier)

    async def _admit(self, request: StepRequest, look: asyncio.Task[None] | None) -> None:
        """Decides whether a request is a step, belongs to another step, or is exempt."""
        if self._lease.superseded:
            raise fenced()
        call, attribution, position = request.call, self.attribution, request.evidence.get(RESUME_HEADER, "")
        if (resumed := self._shared.resumable.pop((call.target, call.session, position), None)) is not None:
            http = http_of(request)
            await resumed.relay(http.request, http.send, http.reply)
        elif call.api is not Api.CREDENTIAL and attribution.foreign.covers(request):
            request = await self.gate.system.before_step(request, look, is_foreign=True)
            await secret_reuse.of_unknown_run(self.steps.secrets, (), "", request).forward()
        elif call.exemption:
            use = Use(Verb.SENT, f"a request to {call.target} ({call.exemption})", [Fact.PROTOCOL])
            await self.gate.note(request.token, use)
            await self._forward_exempt(request)
        elif request.function in attribution.functions:
            run = attribution.active(attribution.token_of_caller(request.function))
            await (request if run is None else self._guarded(run, request)).forward()
        elif call.is_optional:
            await self._answer_listing(request)
        elif call.api not in MODELS or request.token or not await self._second_runners.answer(request):
            request = await self.gate.system.before_step(request, look)
            with attribution.foreign.during(call):
                await self._attribute_and_answer(request)

    async def _attribute_and_answer(self, request: StepRequest) -> None:
        """Finds a request's run, and answers the request.

        If the run finishes before the request is sent, the request is attributed again, as background work.
        """
        is_live = await self._outlast_rehearsals(request)
        origin, is_sent = await self.attribution.origin_of(request.call, request.evidence, is_live=is_live), False
        await self._drop_if_orphaned(request)

        def watch() -> AbstractAsyncContextManager[None]:
            nonlocal is_sent
            is_sent = True
            return request.watch()

        try:
            with self.attribution.at_work(origin, request.call, request.evidence, request.hung_up):
                await self._answer_from(origin, request._replace(watch=watch))
        except CallRefused as refusal:
            finished = [each for each in origin.runs if each.journal is not None and each.has_finished]
            if is_sent or refusal.reason != "fenced" or not finished:
                raise
            for each in finished:
                await wait_for_event(each.detached, HALT_S)
                if each.follows_others or not each.detached.is_set():  # a re-run may have taken a recording
                    raise
            await self._attribute_and_answer(request)

    async def _outlast_rehearsals(self, request: StepRequest) -> bool:
        """Lets a doubtful effect wait for the rehearsals that may have made it. Returns whether none has.

        Raises:
            CallRefused: it may repeat an effect of theirs, one of them has failed, or the agent has hung up.
        """
        call, hung_up = request.call, request.hung_up
        if (rehearsals := self.attribution.rehearsals_to_await(call, request.evidence)) is None:
            return False
        histories = {each: (await self.steps.of_run(each)).history for each in rehearsals}
        for run, history in histories.items():
            may_repeat = partial(may_be_rehearsed, rules_of(call).describe(call), history)
            if may_repeat(has_ended=False):
                raise ambiguous(call, [run])
            log.info("a call to %s waits for an earlier turn of task %s to be replayed", call.target, run.task)
            while not (run.detached.is_set() or hung_up.is_set()):
                await wait_for_event(run.detached, POLL_S)
            if hung_up.is_set() or not run.rehearsal.is_played or may_repeat(has_ended=True):
                raise ambiguous(call, [run])
        return True

    async def _drop_if_orphaned(self, request: StepRequest) -> None:
        """Leaves the call of a dead agent's program unanswered until that program is killed.

        This must follow the attribution, which misses a run that has already ended with the agent. The call would
        then count as another task's, or be sent unrecorded and again by the re-run.

        Raises:
            ConnectionError: it is such a call.
        """
        if request.is_orphaned is None or not await request.is_orphaned():
            return
        if self.attribution.have_all_finished(since=self._env.agent_side.stop_began_at):
            return  # at a planned stop, a server's last calls may outlast its launcher
        log.info("a call to %s is not sent, because its agent has died", request.call.target)
        await wait_for_event(request.hung_up, KILL_WITHIN_S)
        raise ConnectionResetError("the agent has died")

    async def _answer_from(self, origin: Origin, request: StepRequest) -> None:
        call, runs = request.call, origin.runs
        if call.parent and [each.token for each in runs] != [request.token]:
            request = request._replace(call=replace(call, parent=0))  # that step is in another journal
        if not origin.is_certain:
            if call.effect.guarded:
                await self.attribution.note_late_use(request.token)
            request = secret_reuse.of_unknown_run(self.steps.secrets, runs, request.token, request)
        run = await self._certain_run(origin, request)
        if call.api in MODELS and runs and request.on_model_call is not None:
            await request.on_model_call(runs if run is None else [run], call.body)
        if run is not None:
            await self._answer_step(run, request)
        elif runs and "is_books" in request.members:  # each of them will resume, and write it again
            for each in runs:
                bookkeeping.note(self.steps.journal(each), background=True)
                await self.steps.journal(each).committed()
            await request.forward()
        elif runs and call.effect.guarded:
            await self._unattributed.answer(runs, request)
        elif not (call.effect.guarded and await self._second_runners.answer_effect(request)):
            await self._check_rehearsals(request)
            for run in runs:
                await self.gate.note(run.token, Use(Verb.SENT, call.label, [Fact.NO_EFFECT]))
            is_kept = not runs and warm_up.describes_server(rules_of(call).describe(call))
            await (self._lists.forward(request) if is_kept else self._forward_read(request))

    async def _forward_read(self, request: StepRequest) -> None:
        """Forwards a call without a run, and notes what start-up code downloads."""
        process, call, texts = self.attribution.agent.process, request.call, list[str]()
        if process.tokens or not warm_up.is_read(rules_of(call).describe(call)):
            await request.forward()
            return
        await request._replace(on_answer=texts.append).forward()
        process.note_load(call.target, "".join(texts[1:]))  # the first text has the headers

    async def _check_rehearsals(self, request: StepRequest) -> None:
        """Fails the rehearsal whose token is on an unattributed read, because the agent may remember the answer.

        Raises:
            CallRefused: the call is a command that may be a rehearsal's, and may turn out to be an effect.
        """
        call, is_command = request.call, request.call.kind is StepKind.COMMAND
        rehearsals = (each for each in self.runs_of("") if each.journal is None)
        for run in [each for each in rehearsals if is_command or each.token == request.token]:
            history = (await self.steps.of_run(run)).history
            if is_command:
                found = history.find(rules_of(call).describe(call))
                if run.token == request.token or (found is not None and found.effect.guarded):
                    raise ambiguous(call, [run])
            elif _is_warm_up(run, request, history):
                run.rehearsal.has_warmed_up = True
            else:
                run.rehearsal.note_miss(f"{call.label} cannot be attributed to one run")

    async def _answer_step(self, run: Run, request: StepRequest) -> None:
        journal, close = self.steps.journal(run, request.hung_up), run.open_call(request.hung_up)
        run.uses.note_call(request.call)
        if request.call.kind not in (StepKind.SQL, StepKind.REDIS):
            run.close_burst()
        try:
            driver = await self.steps.of(journal)
            if run.journal is None and _is_warm_up(run, request, driver.history):
                run.rehearsal.has_warmed_up = True
                await self._guarded(run, request).forward()
                return
            await run.conversation.note_call(request.call, has_read=driver.transactions is not None)
            self._unattributed.note_taken(driver.history, run, request.call)
            await self.mcp.before_step(journal, driver, request)
            request = request if run.journal is None else self._guarded(run, request)  # a rehearsal sends no step
            async with secret_reuse.with_draws(self._values(journal), request) as checked:
                step = OpenStep(self._env, journal, driver, checked)
                if await self._second_runners.may_have_made(run, step.call) and not driver.history.find(
                    step.identity
                ):
                    step.held_members = {"because": MADE_AT_START}
                    await step.hold()
                await run_step(step)
        except CallRefused as refusal:
            if refusal.reason == "fenced" and not run.has_finished:
                await self.attribution.note_refusal(run.token)
            raise
        finally:
            close()

    async def _certain_run(self, origin: Origin, request: StepRequest) -> Run | None:
        """Returns the run that has made a call, or else the likely one if its recording answers the call."""
        if origin.is_certain:
            return origin.runs[0]
        if origin.likely is None:
            return None
        history = (await self.steps.of(self.steps.journal(origin.likely, request.hung_up))).history
        found = history.find(rules_of(request.call).describe(request.call))
        return origin.likely if found is not None and not found.origin and history.may_replay(found) else None

    def _guarded(self, run: Run, request: StepRequest) -> StepRequest:
        return secret_reuse.of_run(self.steps.secrets, self._values(self.steps.journal(run)), run, request)

    def _values(self, journal: CallJournal) -> ValueJournal:
        return ValueJournal(journal, self.steps.secrets)

    async def _answer_listing(self, request: StepRequest) -> None:
        """Answers a run's request for an MCP list as a step. Forwards any other: an agent needs it to start."""
        names_run = bool(request.token or traces_of(request.evidence, request.call.body))
        if names_run or len(self.runs_of("")) == 1:
            with suppress(CallRefused, StoreError):
                origin = await self.attribution.origin_of(request.call, request.evidence)
                await self._drop_if_orphaned(request)
                if (run := await self._certain_run(origin, request)) is not None:
                    await self._answer_step(run, request)
                    return
        await self._forward_exempt(request)

    async def _forward_exempt(self, request: StepRequest) -> None:
        """Forwards a handshake, a token request, telemetry or a list that is no step."""
        call = request.call
        if call.api is Api.MCP_SESSION:
            await self.mcp.forward(request)
        elif call.is_optional and call.kind is not StepKind.STDIO:
            await self._lists.forward(request)
        else:
            await (self._refreshes.answer(request) if call.api is Api.CREDENTIAL else request.forward())

    async def _refuse(self, refusal: CallRefused, request: StepRequest) -> None:
        if request.call.effect.guarded and refusal.reason != "store_unavailable":
            tokens = request.sharers or [request.evidence.get(RUN_HEADER, "")]
            await self.attribution.note_refused_effect(tokens, request.call.target, refusal.reason)
        self._env.observer.count("calls.refused", reason=refusal.reason)
        await request.performer.refuse(refusal)

    async def replay_connection_failure(self, token: str, target: str) -> UpstreamFailed | None:
        """See ``Connections.replay_failure``."""
        return await self.connections.replay_failure(token, target)

    def refuses_local_port(self, _target: str, _label: str, /) -> bool:
        """Returns whether a connection to a loopback port without a server of the agent's must fail at once."""
        return False

    def _is_active(self, token: str) -> bool:
        return any(token in ("", each.token) for each in self.runs_of(token))

    # --- The values that a run draws. ----------------------------------------------------------------------------

    async def recorded_ids(self, token: str) -> dict[str, str]:
        """Returns the ids that a task's earlier runs sent out, for the run with this token."""
        try:
            if (run := await self.attribution.with_token(token)) is not None:
                return (await self.steps.of_run(run)).history.ids | run.server_ids
        except (CallRefused, StoreError) as error:
            log.warning("a re-run makes new ids, because the recorded ones cannot be read: %s", error)
        return {}

    def record_readings(self, token: str, process: str, clocks: Json) -> None:
        """Journals the clock readings that have come on the channel."""
        run, report = self.attribution.active(token), Report.parse({"process": process, "clocks": clocks})
        with suppress(CallRefused):  # the run is lost, and so is its output
            if run is not None and report is not None:
                self._values(self.steps.journal(run)).record(report, may_wait=True)

    async def exchange_values(self, token: str, request: Json) -> Json:
        """Journals a hook's report of draws, and returns the values of earlier runs for the request's ``scope``.

        The answer says whether the run ``follows`` its journal. It is empty if the hook should ask again later.
        A re-run learns whether it ``is_behind`` or ``has_redone`` work, and when its ``pending`` waits end.
        """
        with suppress(CallRefused, StoreError):
            # An agent that reports may block its event loop, so it cannot wait for its sidecar to reattach.
            run = self.attribution.active(token)
            if (scope := request.get("scope")) is not None:
                run = await self.attribution.with_token(token)
            if run is None:
                return {}
            values = self._values(self.steps.journal(run))
            if "encrypts" in request and not await values.may_encrypt():
                return {}
            if (report := Report.parse(request)) is not None:
                values.record(report)
            taken = {} if scope is None else await values.take(str(scope), await self.recorded_ids(token))
            if scope is not None and self.steps.secrets:  # other runs' writes must be searched for them
                self.bursts.close_all()
            if isinstance(driver := run.steps, StepDriver) and (run.follows_others or run.journal is None):
                progress = driver.progress
                is_over = run.journal is None or self._env.config.offline  # the turn's age is no outage
                taken["is_behind"] = progress.is_behind or (is_over and not progress.has_sent)
                taken["has_redone"] = progress.has_redone
                if report is not None and isinstance(pending := request.get("pending"), list):
                    numbers, is_idle = [*map(str, pending)], request.get("idle") is True
                    taken |= values.pace(report.process, numbers, progress, is_idle=is_idle)
            return taken | {"follows": not run.has_diverged}
        return {}


def _is_warm_up(run: Run, request: StepRequest, history: History) -> bool:
    """Returns whether a rehearsal may send a call."""
    step = rules_of(request.call).describe(request.call)
    if run.rehearsal.miss or step.fresh.secrets or not warm_up.is_new_read(step, history.unused.values()):
        return False
    return history.find(step) is None and not warm_up.sees_effects(step, run.rehearsal.affected)
