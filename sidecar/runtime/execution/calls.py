"""Calls to the agent for a handoff: the request, the client's credentials and the ids that the agent knows."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import NAMESPACE_OID, uuid5

from bridge.a2a.auth.access import Answer
from bridge.a2a.auth.credentials import Pairs
from bridge.a2a.protocol.dialect import (
    COMPLETED,
    EXTENSIONS_HEADER,
    context_id_of,
    state_of,
    task_id_of,
)
from bridge.a2a.protocol.faults import ERRORS, error_object
from bridge.a2a.protocol.routes import ROUTE
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.task.ids import IdMap
from bridge.a2a.task.journal_fold import submitted_event
from bridge.a2a.turns.repeats import unchecked_uses
from bridge.a2a.turns.resume import (
    Attempt,
    Progress,
    changed_ids,
    delivered,
    first_message,
    followup_message,
    resume_message,
    unary_message,
    with_ids,
)
from bridge.lifecycle.chosen_ids import chosen_id
from bridge.lifecycle.envelope import is_random_uuid
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.queue import DEQUEUED
from bridge.lifecycle.states import State
from bridge.principals import is_authenticated
from bridge.run.state import Request, RequestKind
from sidecar.base.config.secret_files import read_authorization
from sidecar.base.errors import AgentBusy, AgentError, AgentRefuses, AgentTimeout, SecretUnreadable
from sidecar.base.exchange import Relayed, ResponseTap
from sidecar.base.ports import AgentRun, EndedRun, EndKind, Probe, RunEnd
from sidecar.base.records import Json
from sidecar.base.responses import CALLER, QUERY
from sidecar.runtime.agent_state.inquiries import PAGES_MAX, Question, in_tenant, query_local_agent
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.openings import Opening
from sidecar.runtime.agent_state.runs import Run, Runs, Zombie, messages_of, token_of_run
from sidecar.runtime.agent_state.task_ids import TaskNames, id_for_run
from sidecar.runtime.agent_state.traces import TraceReservations
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.acceptance import Acceptance
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.execution.responses import TaskResponses, error_of, seal_response
from sidecar.runtime.journals.credentials import HEADERS, REQUEST_BYTES_MAX, ClientCredentials, put_in_force
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.journals.notices import not_found, retryable
from sidecar.runtime.journals.streams import input_label
from sidecar.runtime.journals.views import ViewBuilder

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Construction of one handoff's requests to the agent, and of the relay for their events.
#
# Applies ``bridge.a2a.turns.resume`` to the handoff's journal.


class RequestBuilder:
    """Builds the messages for the agent."""

    def __init__(self, env: Environment, agent: LocalAgent, journal: OwnedJournal, shown: ShownOutput) -> None:
        self._env, self._agent = env, agent
        self._journal, self._shown = journal, shown

    def relay(self, viewer: ViewBuilder, *, rerun: bool = False) -> Relay:
        """Returns a relay for the existing run or, with ``rerun``, for a new run from the last checkpoint."""
        handoff = self._journal.handoff
        bound = handoff.binding
        known = ("", "") if rerun else (bound.task, bound.context)
        ids = IdMap(handoff.public, viewer.context_id, *known)
        ids.renamed = {} if rerun else self._renamed()
        seed = self._initial_task(viewer)
        fresh = not rerun and handoff.attempts <= 1
        run = RunReconciler(self._shown, fresh=fresh, reattached=not rerun, seed=seed)
        return Relay(self._journal, run, ids, viewer, self._env, self._agent.endpoint)

    def first_message_params(self, relay: Relay, *, rerun: bool) -> Json:
        """Returns the message that starts a run: the client's own or, with ``rerun``, that plus the progress."""
        request = self._journal.handoff.dispatched["intent"]["inputs"]
        if not rerun:
            return _in_tenant(first_message(request, relay.ids, self._attempt()), relay)
        if relay.run.shown.from_turn:
            request = relay.run.owed or request
        message = resume_message(request, relay.ids, self._attempt(), self._progress(relay))
        relay.ids.renamed = self._renamed()
        new_ids = {old: new for new, old in relay.ids.renamed.items()}
        if (new_id := new_ids.get(message["message"].get("messageId"))) is not None:
            message["message"]["messageId"] = new_id
        relay.run.answer_sent()
        return _in_tenant(message, relay)

    def _renamed(self) -> dict[str, str]:
        """Returns ``IdMap.renamed`` for the newest run; see ``renames`` in ``bridge.resume.plan``."""
        handoff = self._journal.handoff
        if handoff.calls is None or "renames" not in (handoff.calls.resumed or ()):
            return {}
        names = (str(message.get("messageId")) for message in messages_of(handoff))
        return {str(uuid5(NAMESPACE_OID, f"{name}/{handoff.attempts}")): name for name in names}

    def follow_up_params(self, entry: Json, relay: Relay) -> Json:
        """Returns the message for the existing run: a later message, or the replay of a recorded one."""
        message = followup_message(entry, relay.ids, self._attempt(), self._progress(relay))
        relay.run.answer_sent()
        return _in_tenant(message if relay.part_ids is None else relay.part_ids.to_agent(message), relay)

    def is_bound_already(self, kind: RequestKind) -> bool:
        """Returns whether the ``bound`` entry was committed with the dispatch or claim. Call only once."""
        bound_ahead, self._journal.bound_ahead = self._journal.bound_ahead, False
        return self._journal.handoff.state is State.RUNNING and (
            kind is RequestKind.BEGIN or (kind is RequestKind.RESUME and bound_ahead)
        )

    def record_takeover(self, request: Request) -> None:
        """Records the takeover metrics if this is the first request after a claim."""
        if self._journal.claim:
            reason, self._journal.claim = self._journal.claim, ""
            if reason == DEQUEUED and (place := self._journal.handoff.place) is not None:
                self._env.observer.observe("queue.wait", max(0, self._env.clock.wall_ms() - place.since) / 1000)
                return
            if self._journal.handoff.fork and self._journal.handoff.attempts <= 1 and request.starts_run:
                return
            self._env.observer.count("takeovers", reason=reason)
            if request.since is not None:
                self._env.observer.observe("takeover", self._env.clock.monotonic() - request.since)

    def _attempt(self) -> Attempt:
        return Attempt(self._journal.handoff.attempts, self._journal.fence.n, self._agent.link.durable)

    def _progress(self, relay: Relay) -> Progress:
        shown, cut = self._shown, self._shown.cut
        return Progress(
            checkpoint=None if cut is None else cut.state,
            receipts=tuple(shown.receipts),
            delivered=delivered(relay.viewer.fold.task(), len(shown.statuses)),
            answer=relay.run.owed,
        )

    def _initial_task(self, viewer: ViewBuilder) -> Json:
        message = self._journal.handoff.dispatched["intent"]["inputs"].get("message") or {}
        task: Json = submitted_event(self._journal.handoff.public, viewer.context_id, message)["task"]
        return task


def _in_tenant(message: Json, relay: Relay) -> Json:
    """Adds the tenant to the parameters. It is stored in the task's key, not in the intent."""
    tenant = relay.viewer.caller.tenant
    return {**message, "tenant": tenant} if tenant else message


# -----------------------------------------------------------------------------------------------------------------
# Calls to the agent with the client's credentials, even when the client is not connected.
#
# An agent may authenticate every request, including status reads and requests after a takeover. The headers of the
# newest accepted message are therefore stored in the journal, encrypted, for any owner to use. An operator can
# turn this off (``agent.keep_credentials``) or give the sidecar its own credentials
# (``agent.authorization_file``).


BUSY_POLL_S = 0.2
_SIGNS_BODY = re.compile("signature|hmac|digest")


class StoredHeaders:
    """Reads the client's headers back from a handoff's journal."""

    def __init__(self, credentials: ClientCredentials, handoff: Handoff) -> None:
        self._credentials = credentials
        self._handoff = handoff
        self._unsealed_cache: dict[str, Mapping[str, str]] = {"": {}}

    def headers(self, entry: Mapping[str, Any] | None = None) -> Mapping[str, str]:
        """Returns the task's stored headers, or those of the entry body ``entry`` if there is one."""
        handoff = self._handoff
        bodies = (entry,) if entry else (handoff.cancel or {}, self._newest_in_force())
        sealed = next((each[HEADERS] for each in bodies if each.get(HEADERS)), "")
        extensions = ", ".join(handoff.dispatched.get("extensions") or ())
        stored = {**({EXTENSIONS_HEADER.lower(): extensions} if extensions else {}), **self._unsealed(sealed)}
        if route := handoff.dispatched.get("route"):
            stored.setdefault(ROUTE, route)
        if not entry and (query := self._unsealed(handoff.dispatched.get(HEADERS, "")).get(QUERY)):
            stored.setdefault(QUERY, query)  # the query may select the agent, and a cancel need not repeat it
        if is_authenticated(principal := handoff.dispatched["key"]["principal"]):
            return stored | {CALLER: principal}  # the link adds the sidecar's own credentials
        agent = self._credentials.options
        own = "" if entry and agent.keep_credentials else agent.authorization_file
        if own and "authorization" not in stored and (text := _authorization(own)):
            stored["authorization"] = text
        return stored

    def sealed(self) -> str:
        """Returns the headers with which the task runs, as they are stored; "" if there are none."""
        return str(self._newest_in_force().get(HEADERS, ""))

    def traceparent(self) -> str | None:
        """Returns the first message's ``traceparent``, if it is stored and the task has no span of its own."""
        dispatched = self._handoff.dispatched
        return None if "trace" in dispatched else self._unsealed(dispatched.get(HEADERS, "")).get("traceparent")

    def _accepted_credentials(self) -> list[Mapping[str, Any]]:
        """Returns the entries whose credentials the task has run with, oldest first."""
        return [self._handoff.dispatched, *(each for each in self._handoff.grants if each.get("sent"))]

    def _newest_in_force(self) -> Mapping[str, Any]:
        """Returns the newest message with the credentials in force. Others must first be accepted by the agent."""
        handoff, in_force = self._handoff, self._accepted_credentials()[-1]
        later = (each for each in reversed(handoff.inputs) if HEADERS in each and not handoff.was_refused(each))
        return next((each for each in later if self._secrets(each) == self._secrets(in_force)), in_force)

    def _secrets(self, body: Mapping[str, Any]) -> Pairs:
        return self._credentials.secrets_of(self._unsealed(body.get(HEADERS, "")))

    def _unsealed(self, sealed: str) -> Mapping[str, str]:
        if sealed not in self._unsealed_cache:
            try:
                self._unsealed_cache[sealed] = self._credentials.sealer.unseal(sealed)
            except SecretUnreadable as error:
                template = "task %s: calling the agent without the client's credentials: %s"
                log.warning(template, self._handoff.task_id, error, extra={"task": self._handoff.task_id})
                self._unsealed_cache[sealed] = {}
        return self._unsealed_cache[sealed]


class TaskAgentClient(StoredHeaders):
    """Calls the agent for one handoff, with its client's credentials.

    Attributes:
        recorded_run: the run whose calls the recording proxy attributes to this task, if there is one.
        tap: that of the client whose own request was the run's last, if the client is to get the response.
        cancel_answer: the agent's answer to a client's own cancel.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, agent: LocalAgent, credentials: ClientCredentials, runs: Runs,
        traces: TraceReservations, names: TaskNames, journal: OwnedJournal, tenant: str,
        background: BackgroundTasks,
    ) -> None:  # fmt: skip
        super().__init__(credentials, journal.handoff)
        self._env, self._agent, self._runs, self._traces = env, agent, runs, traces
        self._acceptance = Acceptance(env, agent, credentials, journal, background)
        self._names, self._journal, self._tenant = names, journal, tenant
        self.recorded_run: Run | None = None
        self.tap: ResponseTap | None = None
        self.cancel_answer: Json | None = None
        self._opening: Opening | None = None
        self._responses = TaskResponses(env, credentials, journal)
        self._busy_until = 0.0
        self._has_started = False
        self._denied: set[int] = set()  # the positions of messages whose task the agent had forgotten

    def attach_run(self, halt: Callable[[str], None]) -> None:
        """Lets the newest run make calls through the recording proxy."""
        if self._env.config.recording:
            self.recorded_run = self._runs.attach(self._journal, halt)

    @property
    def run_between_turns(self) -> Run | None:
        """The task's run, if it waits for the client and still has open calls."""
        return self._runs.between_turns.get(self._journal.task_id)

    def note_drained(self) -> None:
        """Adds the run to ``Runs.drained``."""
        if self.recorded_run is not None:
            self._runs.drained[self.recorded_run.token] = None

    async def hold_calls(self) -> None:
        """Holds back the task's recorded calls; see ``Runs.hold_calls``."""
        await self._runs.hold_calls(self._journal.task_id)

    async def may_end_turn(self, *, is_question: bool) -> bool:
        """See ``TurnGuard``."""
        run = self.recorded_run
        if run is not None and self._runs.uses is not None:
            await self._runs.uses.settle(run)
        return run is None or await self._runs.may_end_turn(run, is_question=is_question)

    async def retry_after_error(self) -> None:
        """Gives a re-run up if the agent's error may only mean that it has not taken the message up."""
        if (run := self.recorded_run) is not None and self._runs.retries_message is not None:
            run.conversation.has_failed = True
            await self._runs.retries_message(run)

    async def watch_uses(self) -> None:
        """See ``UseCheck.watch``."""
        if self.recorded_run is not None and self._runs.uses is not None:
            await self._runs.uses.watch(self.recorded_run)

    async def guard_output(self, relay: Relay) -> None:
        """Has a relay's events checked; see ``OutputGuard``."""
        if (run := self.recorded_run) is not None and (guard := self._runs.outputs) is not None:
            # Only a supervised agent is certain to have ended when it refuses a connection.
            await guard.prepare(run, self._agent.link.refused_at if self._env.is_supervised else 0)
            relay.check_output = partial(guard.check, run)

    def may_replay_secrets(self) -> bool:
        """See ``OutputGuard.may_begin``."""
        run, guard = self.recorded_run, self._runs.outputs
        if run is None or guard is None or run.values is None:
            return True
        return guard.may_begin(
            run, unchecked_uses(self._handoff.calls, self._env.config.record.rules().repeatable)
        )

    def note_output(self) -> None:
        """See ``RunSteps.note_output``."""
        if self.recorded_run is not None and self.recorded_run.steps is not None:
            self.recorded_run.steps.note_output()

    def detach_run(self, agent_task: str = "", *, stopped: bool = False) -> None:
        """Ends the recording of the run's calls.

        Args:
            agent_task: the run's task at the agent.
            stopped: the sidecar has stopped following the run, which may still be at work.
        """
        run, self.recorded_run, handoff = self.recorded_run, None, self._handoff
        if run is None:
            return
        zombie = None
        if stopped or self._journal.lost.is_set() or handoff.cancel is not None or handoff.review is not None:
            zombie = Zombie(run.task, run.token, run.messages(), agent_task, self._task_headers(), self._tenant)
            zombie.ended = handoff.cancel is not None and not (stopped or self._journal.lost.is_set())
        self._runs.detach(run, zombie)

    async def start(
        self, params: Json, request: Request, relay: Relay | None = None, *, begun: bool = True
    ) -> AgentRun:
        """Sends a message to the agent.

        Args:
            params: with the agent's ids.
            request: says which message it is.
            relay: journals the response; None for a message that is sent beside the run's own request.
            begun: an agent has accepted the task's first message.
        """
        # A message that no agent has accepted yet goes out with its own headers only. Otherwise any caller could
        # get in with another caller's credentials.
        is_later = request.kind is RequestKind.FOLLOW and (
            request.position or request.unasked or self._is_unproven(request.input)
        )
        credentials_entry = request.input if is_later else None if begun else self._handoff.dispatched
        if credentials_entry is None and self._spare_credentials() is not None:
            with suppress(AgentError):  # switches to the spare credentials if the agent refuses the stored ones
                await self.get(self._handoff.task_id)
        position = request.position or (None if begun else 0)
        client_headers = await self._with_trace_headers(request.headers or self.headers(credentials_entry))
        headers = self._responses.for_message(
            client_headers, position, new_run=request.kind is not RequestKind.FOLLOW
        )
        dispatched = self._handoff.dispatched
        if chosen_id(dispatched):
            named = await self._with_task_id(params, request, client_headers, relay)
            if isinstance(named, RunEnd):
                return EndedRun(named)
            params = named
        source = request.input if request.kind is RequestKind.FOLLOW else dispatched["intent"]["inputs"]
        is_unary = source.get("unary", dispatched.get("unary"))
        unary = unary_message(params, source) if is_unary else None
        if request.kind is not RequestKind.FOLLOW:
            await self._offer_server_ids()
        relayed = self._own_request(params, source, request, relay, headers)
        has_webhook = self._handoff.push is not None and bool(self._handoff.push.receivers)
        is_own_call = "route" not in dispatched  # for a gRPC client, or for a task that 0.6.0 has streamed
        run = await self._agent.link.start(
            params, headers, unary, relayed=relayed, needs_events=(has_webhook or is_own_call) and not relayed
        )
        if request.kind is not RequestKind.FOLLOW:
            if self._env.config.max_running:
                run = self._opening = self._agent.openings.track(
                    self._handoff.task_id, run, self._env.clock.wall_ms()
                )
            return self._acceptance.watch_new_run(run, headers)
        if (
            is_later
            and HEADERS in source
            and self._secrets(source) != self._secrets(self._accepted_credentials()[-1])
        ):
            return self._acceptance.watch_later_message(run, put_in_force(source))
        return run

    def _own_request(
        self, params: Json, source: Json, request: Request, relay: Relay | None, headers: Mapping[str, str]
    ) -> Relayed | None:
        """Returns the client's own request for a message, with the run's ids; None if it cannot stand for it."""
        is_later, task = request.kind is RequestKind.FOLLOW, self._journal.task_id
        label = input_label(source["id"], source.get("digest", "")) if is_later else ""
        tap = self._agent.taps.get((task, label)) if request.position or not is_later else None
        own = tap.request if tap is not None else None
        if own is None and not is_later:
            own = self._credentials.stored_request(self._handoff.dispatched)
        ids = None if own is None else changed_ids(params, source)
        if ids is not None and "contextId" in ids and not source["message"].get("contextId"):
            is_implied = is_later and relay is not None and ids["contextId"] == relay.ids.public_context
            scheme = headers.get("authorization", "").partition(" ")[0].lower()
            if is_implied or any(map(_SIGNS_BODY.search, [*headers, scheme])):
                del ids["contextId"]
        if tap is not None:
            is_unseen = relay is not None and (is_later or not (relay.run.shown.begun or relay.run.shown.replies))
            if ids == {} and is_unseen:
                self.tap, tap.journal = tap, self._journal
            else:
                tap.close()
            if own is not None and len(own.body) > REQUEST_BYTES_MAX:
                tap.request = None
        if own is None or ids is None:
            return None
        body = with_ids(own.body, ids) if ids else own.body
        return None if body is None else Relayed(own._replace(body=body), tap)

    async def _with_task_id(
        self, params: Json, request: Request, headers: Mapping[str, str], relay: Relay | None
    ) -> Json | RunEnd:
        """Names the task in a message to an agent whose clients choose ids, or refuses the message.

        Such an agent begins a task for an id that it lacks, and continues one that it has, whichever was meant.
        """
        handoff, task = self._handoff, self._handoff.public
        refusal = RunEnd(EndKind.RPC_FAILURE, "task not found", error=not_found(task).error_object())
        if request.kind is RequestKind.FOLLOW:
            # Only once for a message, since some agents show no task at all.
            if request.position and request.position not in self._denied and "follows" not in handoff.dispatched:
                with suppress(AgentError):
                    if await self.get(params["message"].get("taskId", task), history=False) is None:
                        self._denied.add(request.position)
                        return refusal
            return params
        is_rerun = self._has_started or handoff.attempts > 1 or handoff.fork
        if "follows" in handoff.dispatched:
            task = relay.ids.others.get(task, task) if relay is not None else task
        elif is_rerun or CALLER in headers:
            question = Question("GetTask", in_tenant(self._tenant, id=task), headers)
            reply = await query_local_agent(self._agent.link, question)
            earlier = reply.tasks[task].messages[:1] if task in reply.tasks else ()
            if is_rerun:  # unless the message has continued a task that only the agent had
                task = task if {*earlier} - {params["message"]["messageId"]} else id_for_run(task, reply.answer)
            elif reply.answer is Answer.FOUND:  # the agent cannot tell callers apart, and it may be another's
                return refusal
            elif reply.answer is Answer.SILENT and await self._agent.link.probe() is not Probe.REFUSED:
                text = f"The agent did not say whether it has task {task}: send the message again."
                return replace(refusal, error=error_object("Internal", text, retryable("agent_unavailable")))
        self._has_started = True
        return {**params, "message": {**params["message"], "taskId": task}}

    async def _offer_server_ids(self) -> None:
        """Lets a re-run have the task id that its recorded effects have.

        If the agent has stored that task, the hook may have the re-run take its place there. No other process must
        be at work on it, which is certain only on one host.
        """
        if (run := self.recorded_run) is None or self._runs.server_ids is None:
            return
        ids, zombies = await self._runs.server_ids(run), self._runs.zombies
        config, pool = self._env.config, self._agent.process.pool
        is_alone = self._env.is_supervised and not (config.peer_urls or config.store.remote or pool.has_several)
        with suppress(AgentError):
            if not any([await self.get(each) for each in ids.values()]):
                run.server_ids = ids
            elif is_alone and run.number > 1 and token_of_run(run.task, run.number - 1) not in zombies:
                run.server_ids = {f"stored {key}": each for key, each in ids.items()}
            for each in [each for each in zombies.values() if each.agent_task in run.server_ids.values()]:
                del zombies[each.token]  # the new run would be taken for it

    async def name_task(self, relay: Relay, events: Sequence[Json]) -> None:
        """Makes the first ids in a run's events the public ones, unless another task may have that id."""
        if relay.run.shown.begun or not (event := next(filter(task_id_of, events), None)):
            return
        task, context = task_id_of(event), context_id_of(event)
        inputs = self._handoff.dispatched["intent"]["inputs"]
        if "task" in event and (inputs.get("configuration") or {}).get("historyLength") == 0:
            # Other clients may ask for the history that this one has declined.
            event["task"].setdefault("history", [inputs["message"] | {"taskId": task, "contextId": context}])
        # Earlier turns and files are kept by the client's context, also for an agent that ignores it.
        config = self._env.config
        is_kept = config.saves_files or (config.restores and self._handoff.dispatched.get("context"))
        if self.tap is not None and self.tap.is_open and "message" not in event and context and not is_kept:
            relay.take_context(context)
        # ``/run`` has told an agent with the extension the journal's id.
        if relay.may_name_task and not self._agent.link.durable and await self._names.take(task):
            relay.name_task(task)

    def note_run_id(self, ids: IdMap) -> None:
        """Keeps ``LocalAgent.run_ids`` current."""
        if ids.agent_task in ("", ids.public_task):
            self._agent.run_ids.pop(ids.public_task, None)
        else:
            self._agent.run_ids[ids.public_task] = ids.agent_task

    @property
    def has_credentials(self) -> bool:
        """Whether the task runs with credentials of its client, which may be good for one request only."""
        return bool(self._secrets(self._newest_in_force()))

    def leave_opening(self, *, is_named: bool) -> None:
        """Keeps a slot for a run that is left before its first event is journalled.

        Closing the connection is the only way to stop such a run. So it stays open only after the loss of the
        fence, which leaves every run alone.
        """
        opening, self._opening = self._opening, None
        if opening is not None and not (is_named or opening.is_over):
            opening.is_kept = self._journal.lost.is_set() and not opening.first.done()
            self._agent.openings.on_left(self._handoff, opening)

    def error(self, end: RunEnd) -> Json:
        """Returns ``error_of(end)`` for the journal, with the agent's encrypted HTTP response if there is one."""
        error = {name: value for name, value in error_of(end).items() if name != "http"}
        if error.get("code") == ERRORS["TaskNotFound"].jsonrpc and (chosen := chosen_id(self._handoff.dispatched)):
            return not_found(chosen).error_object()  # the same as for another caller's task
        return error if end.response is None else {**error, "http": seal_response(self._credentials, end.response)}

    async def hides_task_from_sender(self, agent_task: str, request: Request) -> bool:
        """Returns whether the agent, which told a message's sender that there is no such task, still has it."""
        with suppress(AgentError):
            return self._is_unproven(request.input) and await self.get(agent_task) is not None
        return False

    async def find_run(self) -> str:
        """Returns the id of the one task that the agent lists with a blocking call's message, or ""."""
        message_id = self._handoff.dispatched["key"]["messageId"]
        if not (self._handoff.can_be_listed and is_random_uuid(message_id)):
            return ""
        question = Question("ListTasks", in_tenant(self._tenant), self._task_headers(), PAGES_MAX)
        listed = (await query_local_agent(self._agent.link, question)).tasks
        found = [name for name, task in listed.items() if message_id in task.messages]
        return found[0] if len(found) == 1 else ""

    async def subscribe(self, agent_task: str) -> AgentRun:
        """Subscribes to an existing run."""
        return await self._agent.link.subscribe(agent_task, self._task_headers(), tenant=self._tenant)

    async def get(self, agent_task: str, *, history: bool = True) -> Json | None:
        """Returns the agent's Task, or None if it has none with that id. Raises the link's errors.

        After ``AgentBusy`` the next call first waits for as long as the agent asked, unless the agent goes away.
        """
        link, now = self._agent.link, self._env.clock.monotonic
        while link.ready and (remaining_s := self._busy_until - now()) > 0:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(min(remaining_s, BUSY_POLL_S))
        try:
            task = await link.get(agent_task, self._task_headers(), tenant=self._tenant, history=history)
        except AgentBusy as busy:
            self._busy_until = now() + busy.retry_after_s
            raise
        except AgentTimeout:
            # An agent that is busy or paused as a whole answers later. If it is frozen, its keeper ends it.
            if not self._env.is_supervised or await link.probe() is not Probe.HANGING:
                raise
        except AgentRefuses:
            if (spare := self._spare_credentials()) is None or not self._acceptance.record(put_in_force(spare)):
                raise
        else:
            if task is not None and state_of({"task": task}) == COMPLETED:
                self._agent.stores_results = True
            return task
        return await self.get(agent_task, history=history)

    async def cancel(self, agent_task: str) -> Json | None:
        """Cancels a run. Returns None if it is unknown or not cancelable. Raises the link's errors."""
        if (self._handoff.cancel or {}).get("sent") and agent_task == self._handoff.public:
            return self.cancel_answer
        metadata = (self._handoff.cancel or {}).get("metadata")
        return await self._agent.link.cancel(
            agent_task, self._task_headers(), tenant=self._tenant, metadata=metadata
        )

    def _is_unproven(self, body: Json) -> bool:
        """Returns whether the task has never run with a later message's credentials."""
        return self._secrets(body) not in map(self._secrets, self._accepted_credentials())

    def _spare_credentials(self) -> Json | None:
        """Returns the newest grant if the task has not run with it.

        Its caller may be allowed only to read, so it is used only once the agent refuses the task's credentials.
        """
        newest = next((each for each in reversed(self._handoff.grants) if HEADERS in each), None)
        return None if newest is None or newest.get("sent") else newest

    def _task_headers(self) -> Mapping[str, str]:
        spans = self._journal.spans
        return self._responses.for_task(self.headers() if spans is None else spans.headers(self.headers()))

    async def _with_trace_headers(self, client_headers: Mapping[str, str]) -> Mapping[str, str]:
        """Returns a message's headers with the attempt as its parent span, and the recorded run's token."""
        spans, headers = self._journal.spans, client_headers
        if spans is not None:
            headers = spans.headers(client_headers)
        if self.recorded_run is not None:
            headers = await self._traces.tagged_for(self.recorded_run, headers)
        if spans is not None:
            spans.link(client_headers)  # a later message may come in another trace
            spans.link(headers)  # a recorded run may be given its own
        return headers


def _authorization(file: str) -> str:
    """Reads the token file. It is read on every use, because tokens rotate while the process runs."""
    try:
        return read_authorization(file)
    except AgentRefuses as error:
        log.warning("calling the agent without the sidecar's credentials: %s", error)
        return ""
