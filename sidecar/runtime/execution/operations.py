"""The run machine's actions that concern the agent. ``bridge.run.actions`` describes each, and its replies.

An operation may raise ``FilesInDoubt``, which the driver reports as ``InDoubt``.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from functools import partial

from bridge.a2a.protocol.dialect import (
    CANCELED,
    COMPLETED,
    ENDS_STREAM,
    FAILED,
    INPUT_REQUIRED,
    REJECTED,
    TERMINAL_STATES,
    state_of,
    status_of,
)
from bridge.a2a.protocol.faults import error_object
from bridge.a2a.protocol.routes import own_tenant
from bridge.a2a.reconciliation.notices import OTHER_AGENT, REPLAY
from bridge.a2a.turns.overlap import OverlapFilter
from bridge.calls.stored.ledger import REVIEW_ENTRY
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.sender import doubt_entry
from bridge.lifecycle.states import GIVEN_UP, State
from bridge.run import actions as do
from bridge.run import inputs as on
from bridge.run.rules import CANCEL_GRACE_MS, LAG_MS
from bridge.run.state import Close, Request, RequestKind, StreamEnd
from bridge.run.transitions import ANSWER_UNCONFIRMED, QUESTION_PASSED, STORE_OUTAGE
from sidecar.base.errors import AgentError, AgentLacksOperation, AgentTimeout, AgentUnavailable, ConfigError
from sidecar.base.failpoints import reach
from sidecar.base.ports import AgentRun, Probe
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util.background import fair_timeout
from sidecar.runtime.agent_state.local_agent import AgentProcess, LocalAgent
from sidecar.runtime.agent_state.lookups import ContextLookup
from sidecar.runtime.agent_state.runs import Run, Turn, token_of_run
from sidecar.runtime.agent_state.workers import SEVERAL_WORKERS, Delivery
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.calls import RequestBuilder, TaskAgentClient
from sidecar.runtime.execution.downtime import DowntimeCheck
from sidecar.runtime.execution.follow_ups import FollowUps
from sidecar.runtime.execution.output import OutputUnavailable, TaskOutput
from sidecar.runtime.execution.restore import ConversationRestorer, EarlierTasks, HistoryLost
from sidecar.runtime.execution.stream import TurnStream, read_error
from sidecar.runtime.execution.turns import ConversationCheck
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.journals.views import ViewBuilder
from sidecar.runtime.sessions import PeerDirectory
from sidecar.runtime.workspace.turns import TaskWorkspace

log = logging.getLogger(__name__)

EXIT_AWAITED_S, EXIT_POLL_S = 1.0, 0.01
AGENT_POLL_S = 0.02
CANCEL_GRACE_S = CANCEL_GRACE_MS / 1000
_CALL_REFUSED = on.ReadFailed(on.ReadError.UNAVAILABLE, "a call of the run has failed while it had no owner")
_QUESTION_LOST = error_object("TaskNotFound", "The process that asked the question has ended.")


class AgentOperations:
    """Calls the agent for one handoff, and journals its responses.

    Attributes:
        client: calls the agent with the client's credentials.
        relay: journals the agent's events; each run gets a new one.
        output: the task's output in memory.
        restorer: gives a new run the earlier turns.
        cancel_is_unanswered: the agent has not responded to the task's cancel.
        progress_at: the monotonic time of the run's last progress, in seconds.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, peers: PeerDirectory, agent: LocalAgent, lookup: ContextLookup,
        *, journal: OwnedJournal, requests: RequestBuilder, viewer: ViewBuilder, background: BackgroundTasks,
        client: TaskAgentClient, output: TaskOutput, restorer: ConversationRestorer,
        downtime: DowntimeCheck, workspace: TaskWorkspace | None = None,
    ) -> None:  # fmt: skip
        self._env, self._peers, self._agent, self._lookup = env, peers, agent, lookup
        self._journal, self._requests, self._viewer, self._background = journal, requests, viewer, background
        self.client, self.output, self.restorer = client, output, restorer
        self.relay, self._downtime = requests.relay(viewer), downtime
        self.progress_at = self._requested_at = env.clock.monotonic()
        self._follow_ups = FollowUps(client, journal, background, output, self.relay.run.shown)
        self._conversation: ConversationCheck | None = None
        self._earlier = EarlierTasks()
        self._process: AgentProcess | None = None  # the one whose memory was checked for the newest run
        self._delivery: Delivery | None = None  # of the last message
        self._needs_memory = False  # that message continues a conversation
        self._overlap: OverlapFilter | None = None
        self._stream: TurnStream | None = None
        self._listeners: frozenset[object] = frozenset()
        self._refused_at: int | None = None  # the link's ``refused_at`` when this owner last sent a message
        self._close_requested = self.cancel_is_unanswered = False
        self._is_takeover = False  # the last request follows a run that had no owner
        self._cancelling: asyncio.Task[None] | None = None
        self._workspace, restorer.on_turn = workspace, self._note_restored_turn
        if workspace is not None:
            restorer.replaying = workspace.replaying
            workspace.on_unprotected = lambda reason: self.relay.note_unprotected(reason)  # noqa: PLW0108 - it changes
            workspace.on_ignored = lambda notice: self.relay.note_ignored(notice)  # noqa: PLW0108
            workspace.on_displaced = lambda notice: self.relay.note_displaced(notice)  # noqa: PLW0108

    # --- Before a request. ---------------------------------------------------------------------------------------

    async def prepare(self) -> on.Prepared:
        """Carries out ``Prepare``."""
        await self.run_canceled()
        async with self.output.loaded(self.relay.run):
            self.relay = self._requests.relay(self._viewer, rerun=True)
        memory.current().release()
        replays = tuple(Request(RequestKind.FOLLOW, body, unasked=True) for body in self.relay.run.shown.unasked)
        await self.output.wait_to_rerun(self.relay.run)
        return on.Prepared(replays)

    async def await_agent(self, ms: int) -> on.AgentChecked:
        """Carries out ``AwaitAgent``."""
        now, link = self._env.clock.monotonic, self._agent.link
        until = now() + ms / 1000
        while not link.ready and not await self._peers.poll_others_ready():
            if now() >= until and not self._peers.was_cut_off:
                break
            await asyncio.sleep(AGENT_POLL_S)
        return on.AgentChecked(link.ready, not link.ready and await self._peers.others_ready())

    async def bind(self, request: Request) -> on.Committed | on.Fenced:
        """Carries out ``Bind``."""
        journal, relay = self._journal, self.relay
        self._close_requested = False
        self._note_progress()
        self._is_takeover = request.kind is RequestKind.REATTACH and request.since is not None
        await self._agent.workers.check()
        is_bound_already = self._requests.is_bound_already(request.kind)
        if request.kind is RequestKind.FOLLOW:
            self._adopt_rehearsal()
            relay.ids.rebind()
        elif request.kind is RequestKind.REATTACH:
            self._follow_ups.mark_inherited()
        members = self._agent.run_members(is_rerun=journal.handoff.attempts > 0)
        bound = relay.begin_request(fresh=request.starts_run, hook=members)
        if not is_bound_already:
            journal.write([bound], self._viewer.row)
        if own_tenant(tenant := self._viewer.caller.tenant) != tenant and not journal.handoff.has_format:
            journal.write_calls()  # release 0.6.0 would send the message to the card's endpoint
        if self._env.config.reviews_unrecorded and not journal.handoff.coverage.asks_review:
            journal.write_calls(write(REVIEW_ENTRY))
        if request.starts_run:
            self._follow_ups.begin_run()
            self._process = self._agent.process
            self._earlier = await self._open_context(request)
        elif request.kind is RequestKind.REATTACH:
            self._agent.unrecorded.note_sent(journal)
            await self._look_up_references()
            if self._is_takeover:
                await self._downtime.before_attach()
        if not await journal.may_act():
            return on.Fenced()
        self._requests.record_takeover(request)
        if not request.starts_run:
            reach("request.before_send")
        self._note_progress()
        return on.Committed()

    async def _open_context(self, request: Request) -> EarlierTasks:
        """Looks up the agent's state for the first message's context, if the message names one."""
        handoff, config, caller = self._journal.handoff, self._env.config, self._viewer.caller
        if not handoff.dispatched.get("context") and config.restore_mode != REPLAY:
            return EarlierTasks()
        context = await self._lookup.context_of(handoff, caller)
        if handoff.has_own_context and "began" in handoff.fork and context.views:
            # The agent may remember the original in its context. A new one holds only the turns before that.
            restores, views = config.restore_mode == REPLAY, context.views
            views = await self._lookup.tasks_in(handoff.context, handoff, caller) if restores else views
            earlier = await self._lookup.begun_before(views, handoff.fork["began"])
            if len(earlier) + 1 < len(views) and (restores or not earlier):
                self.relay.set_context(handoff.task_id, {}, {})
                return EarlierTasks(OTHER_AGENT if earlier else "", before_ms=handoff.fork["began"])
        self.relay.set_context(context.name, context.tasks, context.known)
        may_spend = self.client.has_credentials and handoff.attempts <= 1 and config.restore_mode != REPLAY
        headers = None if may_spend else request.headers or self.client.headers()
        self._conversation = check = ConversationCheck(self._env, self._agent, self._lookup, self.relay, headers)
        reason = await check.before_run(context.views, rerun=request.kind is RequestKind.RESUME)
        others = [each for each in context.views or () if each.task_id != handoff.task_id]
        previous = None if context.views is None else "".join(each.task_id for each in others[:1])
        return EarlierTasks(reason, check.is_inherited, previous=previous, views=others, unproved=context.unproved)

    def _adopt_rehearsal(self) -> None:
        """Continues a waiting task where the agent has run it again for a later one."""
        process, ids = self._agent.process, self.relay.ids
        rehearsed = process.rehearsed.get(self._journal.task_id)
        if rehearsed and process.id and self._journal.handoff.binding.process != process.id:
            ids.agent_task, ids.agent_context = rehearsed

    async def _look_up_references(self) -> None:
        """Looks up the agent's ids for the tasks that the messages refer to."""
        self.relay.ids.others.update(
            await self._lookup.referenced_tasks(self._journal.handoff, self._viewer.caller)
        )

    async def restore(self, request: Request) -> on.Input:
        """Carries out ``Restore``."""
        earlier, self._earlier = self._earlier, EarlierTasks()
        self._needs_memory = earlier.previous != ""
        restorer = self.restorer
        try:
            earlier = await restorer.avoid_leftovers(self.relay, earlier)
            if not await restorer.splices.plan(self.relay) or await restorer.doubts_question(self.relay):
                return on.InDoubt(do.Restore(request))
            rehearses = restorer.may_rehearse(earlier)
            await self._prepare_files(may_rehearse=rehearses)
            restorer.obstacle = self._workspace.obstacle_to_rehearsal if self._workspace else ""
            async with self.output.loaded(self.relay.run):
                memory.current().release()
                with self._run_lives() if rehearses else nullcontext():
                    was_rehearsed = await restorer.restore(
                        self.relay, earlier, lambda: request.headers or self.client.headers()
                    )
            if not await restorer.splices.may_begin(self.relay):
                return on.InDoubt(do.Restore(request))
            await restorer.note_splices(self.relay, earlier)
            await self._restore_files(was_rehearsed=was_rehearsed)
        except HistoryLost:
            return on.InDoubt(do.Restore(request))
        except AgentUnavailable:
            self._process = None
        except ConfigError as error:
            return on.Abort(FAILED, f"The task cannot have a workspace: {error.message}; {error.hint}.")
        if not await self._journal.may_act():
            return on.Fenced()
        reach("request.before_send")
        self._note_progress()
        return on.Restored()

    async def foreseen_reviews(self) -> list[Json]:
        """Returns the reviews that ``restore`` or the run after it would ask for. Raises the store's errors."""
        of_files = None if self._workspace is None else await self._workspace.foreseen_doubt()
        return await self.restorer.foreseen_reviews(self.relay, of_files)

    async def exit_of_run(self) -> str:
        """Returns how the process with the lost run has ended, or "". Its keeper reports that a moment later."""
        now = self._env.clock.monotonic
        until = now() + EXIT_AWAITED_S * self._env.is_supervised
        while not (words := self._agent.exit_since(self._requested_at)) and now() < until:
            if self._agent.link.ready and self._agent.process is not self._process:
                break  # only a worker has ended
            await asyncio.sleep(EXIT_POLL_S)
        return words

    def _note_restored_turn(self) -> None:
        """The hook has now seen a message. Without that in the journal, the run would count as not observed."""
        self._note_progress()
        if self._agent.process is self._process and self._agent.process.is_hooked:
            self._agent.unrecorded.note_hooked(self._journal)

    def attach(self, halt: Callable[[str], None], feed: Callable[[on.Input], None]) -> None:
        """Carries out ``Attach``."""
        self._follow_ups.feed = feed
        self.client.attach_run(halt)
        if (run := self.client.recorded_run) is not None:
            run.files = None if self._workspace is None else self._workspace.calls
            run.conversation.turn, run.conversation.context = self._turn, lambda: self._viewer.context_id
            run.conversation.sessions = self.restorer.conversation
            run.conversation.splices = lambda: self.relay.splices
            run.conversation.on_history = lambda *found: self.relay.note_history(*found)  # noqa: PLW0108
            run.conversation.may_act = lambda *effect: self.restorer.may_act(self.relay, run, *effect)
            run.conversation.may_lack_turns = lambda: self.relay.loss is not None
            run.uses.note, run.uses.watched_files = self._agent.unrecorded.note_use, self.restorer.watched_files
            run.uses.note_call = self._agent.unrecorded.note_call
            run.processes.has_died, run.owner.holds_effects = self._has_died, partial(self._holds_effects, run)
            run.halting |= self._was_refused_a_call()

    async def _holds_effects(self, run: Run) -> bool:
        handoff = self._journal.handoff
        doubt = self._env.doubt_of(handoff)
        if doubt and run.is_wanted and handoff.state is State.RUNNING and not run.halting:
            self._journal.write_calls(write(doubt_entry(doubt)))
            await run.stop()
        return bool(doubt)

    def _turn(self) -> Turn:
        run = self.relay.run
        if not (unused := run.unused_answers):
            return Turn(None, run.shown.from_turn)
        return Turn(sum(bool(each.answer) for each in run.shown.questions) - unused, run.shown.from_turn)

    # --- The workspace, and the checks that may find a doubt. ----------------------------------------------------

    def _run_lives(self) -> AbstractContextManager[None]:
        """Returns the context of a wait that would end if the agent died."""
        return self._workspace.heartbeat if self._workspace is not None else nullcontext()

    async def _prepare_files(self, *, may_rehearse: bool) -> None:
        if self._workspace is not None:
            questions = self.relay.run.shown.questions
            answer = questions[-1].answer if questions else None
            await self._workspace.prepare(answer["id"] if answer else "", may_rehearse=may_rehearse)

    async def _restore_files(self, *, was_rehearsed: bool) -> None:
        if (workspace := self._workspace) is None:
            return
        shown = self.relay.run.shown
        answer = shown.questions[-1].answer if shown.from_turn else None
        await workspace.start(
            answer["id"] if answer else "", checkpoint=self._journal.handoff.cut,
            was_rehearsed=was_rehearsed,
        )  # fmt: skip
        self.relay.ids.agent_context = workspace.context or self.relay.ids.agent_context

    async def _check_ending(self, last: Json) -> bool:
        """Returns False if a turn that ends with this event leaves effects unused. Otherwise saves its files."""
        if self._drops_for_outage(has_failed=state_of(last) == FAILED):
            return False
        run = self.client.recorded_run
        may_be_cut = run is not None and (state_of(last) in (FAILED, CANCELED) or run.calls.held_failures)
        if run is not None and may_be_cut and await run.blames_shutdown(is_final=True):
            return False
        if run is not None:
            run.conversation.has_failed = state_of(last) in (FAILED, REJECTED)
        if not await self.client.may_end_turn(is_question=(state_of(last) or COMPLETED) not in TERMINAL_STATES):
            return False
        self.relay.note_history(is_kept=False)
        if self._delivery and self._delivery.changes_worker(self._viewer.context_id) and self._needs_memory:
            self.relay.note_other_worker(SEVERAL_WORKERS)
        if self._workspace is not None:
            await self._workspace.end_turn(
                run.history.expects if run and run.history else lambda _: False,
                repeats_question=self.relay.run.has_answer_to({"statusUpdate": {"status": status_of(last)}}),
            )
        return True

    def _drops_for_outage(self, *, has_failed: bool) -> bool:
        """Drops a failed run if an outage of the store or of the sidecar may have failed it."""
        if (run := self.client.recorded_run) is None or not run.is_wanted:
            return False
        run.note_outage()
        if has_failed and self._downtime.is_in_doubt:
            run.owner.lose("agent_gone")
        elif has_failed and run.calls.has_met_outage and self._env.may_move(self._journal.handoff):
            run.owner.lose(STORE_OUTAGE)
        else:
            if run.calls.has_met_outage:
                template = "task %s: its agent has given up a call while the store was down, and has gone on"
                log.warning(template, run.task, extra=self._journal.log_extra())
            return False
        return True

    async def may_suspend_at_question(self) -> bool:
        """Returns False if the run is at an interim question, and ending its turn there leaves effects unused."""
        checked = None
        while self.relay is not checked and self.relay.at_interim_question:  # a re-run may begin meanwhile
            checked = self.relay
            if not await self.client.may_end_turn(is_question=True):
                return False
        return True

    async def _check_task(self, task: Json) -> bool:
        """Like ``_check_ending`` if the agent's Task ends the turn. Takes the files of a run that is at work."""
        if self.relay.run.owes(task) is not None:
            return True
        if state_of({"task": task}) in (TERMINAL_STATES if self.relay.run.at_interim_question else ENDS_STREAM):
            return await self._check_ending({"task": task})
        if self._workspace is not None:
            await self._workspace.reattach()
        return True

    # --- Streams. ------------------------------------------------------------------------------------------------

    async def send(self, request: Request, *, watch_server: bool) -> on.Input:
        """Carries out ``Send``."""
        self._stream = None
        await self.client.guard_output(self.relay)
        if request.starts_run and not self.client.may_replay_secrets():
            return on.InDoubt(do.Send(request, watch_server))
        await self.client.watch_uses()
        if self._workspace is not None and request.kind is RequestKind.FOLLOW:
            await self._workspace.continue_with(request.input["id"], self._is_stopped)
            if not await self._journal.may_act():
                return on.Fenced()
        self._listeners = await self._agent.link.listeners() if watch_server else frozenset()
        self._needs_memory |= not request.starts_run
        while True:
            reply = await self._deliver(request)
            if self._delivery is None or not self._delivery.is_refused:
                return reply

    async def _deliver(self, request: Request) -> on.Input:
        self._delivery = None
        if request.kind is RequestKind.FOLLOW and self.restorer.must_ask_again():
            return on.StreamEnded(StreamEnd(Close.FAILED, error=_QUESTION_LOST))
        if request.kind is RequestKind.FOLLOW and await self._has_passed_question(request):
            return on.StreamEnded(StreamEnd(Close.FAILED, error=QUESTION_PASSED))
        message = await self._message(request)
        if request.starts_run:
            has_waited = await self.restorer.before_send(self._process, self.client.recorded_run)
        else:
            has_waited = await self.restorer.before_send(self._agent.process, None)
        if (self._announce_message() or has_waited) and not await self._journal.may_act():
            return on.Fenced()
        if self._close_requested:
            return on.StreamEnded(StreamEnd(Close.FAILED))
        process = self._agent.process
        if request.starts_run and process.id and process is not self._process:  # the new one lacks earlier turns
            return on.StreamEnded(StreamEnd(Close.UNREACHABLE))
        self.relay.note_recipient(process)
        if process.is_hooked:
            self._agent.unrecorded.note_hooked(self._journal)
        self._agent.unrecorded.note_sent(self._journal)
        if self.client.recorded_run is not None:
            self._delivery = self._agent.workers.expect(self.client.recorded_run)
        handoff, shown = self._journal.handoff, self.relay.run.shown
        is_placeholder = not (handoff.accepted or shown.statuses or shown.artifacts)  # such as the queue shows
        self._refused_at = self._agent.link.refused_at
        with self._run_lives():
            run = await self.client.start(message, request, self.relay, begun=shown.begun and not is_placeholder)
        del message  # it may be large, and the first event may be hours away
        return await self._follow(run, None)

    def _announce_message(self) -> bool:
        """Journals that a re-run's message is about to be sent. Returns whether that must be committed first.

        The hook of a restarted agent announces its first message itself, before the agent's code sees it.
        """
        handoff = self._journal.handoff
        awaits_hook = self._env.is_supervised and handoff.coverage.is_hooked and not self._agent.process.is_hooked
        if must_announce := handoff.is_unsent and not awaits_hook:
            self._journal.write([answered.draft(answered.Sending())])
        return must_announce

    async def _has_passed_question(self, request: Request) -> bool:
        """Returns whether the agent has gone on with an unconfirmed answer, which this one is meant to replace."""
        relay, questions = self.relay, self.relay.run.shown.questions
        refusals = questions[-1].refusals if questions and questions[-1].answer == request.input else ()
        if ANSWER_UNCONFIRMED not in refusals or QUESTION_PASSED in refusals:
            return False
        task = None
        with suppress(AgentError):  # expired credentials must not block the answer that renews them
            task = await self.client.get(relay.ids.agent_task)
        return task is not None and relay.ids.may_name(task) and relay.is_past_question(task)

    def _is_stopped(self) -> bool:
        return self._close_requested or self._journal.handoff.cancel_pending

    async def _message(self, request: Request) -> Json:
        relay = self.relay
        await self._look_up_references()
        async with self.output.loaded(relay.run):
            memory.current().release()
            if relay is not self.relay:  # a re-run has begun meanwhile, and is sent the message again
                raise OutputUnavailable
            if request.kind is RequestKind.FOLLOW:
                return self._requests.follow_up_params(request.input, relay)
            message = self._requests.first_message_params(relay, rerun=request.kind is RequestKind.RESUME)
        if self._workspace is not None and self._workspace.context:  # the agent finds its directory by this id
            message["message"] = {**message["message"], "contextId": self._workspace.context}
        return self.restorer.first_message_params(message)

    async def subscribe(self) -> on.Input:
        """Carries out ``Subscribe``."""
        overlap, self._overlap, self._stream = self._overlap, None, None
        return await self._follow(await self.client.subscribe(self.relay.ids.agent_task), overlap)

    async def _follow(self, run: AgentRun, overlap: OverlapFilter | None) -> on.Input:
        self._stream = TurnStream(
            self._env, run, overlap, relay=self.relay, client=self.client, output=self.output,
            follow_ups=self._follow_ups, conversation=self._conversation, background=self._background,
        )  # fmt: skip
        self._requested_at = self._env.clock.monotonic()
        memory.current().release()  # what the end of an earlier turn has reserved
        if self._close_requested:
            await run.close()
        return await self.read_stream()

    async def read_stream(self) -> on.Input:
        """Carries out ``ReadStream``."""
        assert self._stream is not None
        with self._run_lives():
            reply = await self._stream.read()
        if not isinstance(reply, on.StreamEnded):
            self._agent.activity.note()
        elif reply.end.agent_error and not (reply.end.busy or reply.end.refuses_caller or self._stream.subscribed):
            await self.client.retry_after_error()
        # A subscription repeats the Task, so only new content counts as progress.
        if not self._stream.subscribed or (isinstance(reply, on.Events) and reply.new):
            self._note_progress()
        return reply

    async def finish_turn(self, operation: do.FinishTurn) -> on.Input:
        """Carries out ``FinishTurn``."""
        assert self._stream is not None
        stream, pause_ms = self._stream, operation.pause_ms
        if pause_ms:
            memory.current().release()
            await asyncio.sleep(pause_ms / 1000)
        elif operation.checks and not await self._check_ending(stream.final_event or {}):
            return on.InDoubt(operation)
        reply = await stream.finish(read_task=operation.read_task)
        denials = (on.ReadError.MISSING, on.ReadError.UNTOUCHED)
        if pause_ms >= LAG_MS and isinstance(reply, on.ResultUnread) and reply.error in denials:
            if self._agent.process.pool.has_several and not await self._has_lost_worker():
                if not self._agent.stores_results:
                    return replace(reply, same_process=True)
                self.relay.note_unread()  # the reads have missed its worker, which must not get the turn again
                return await stream.finish(read_task=False)
            return replace(reply, same_process=reply.same_process or await self._listeners_predate(stream))
        return reply

    async def _listeners_predate(self, stream: TurnStream) -> bool:
        """Returns whether the agent's processes are older than the request, for want of an open connection."""
        async with self._agent.listener_search:
            if stream.proxied or self._agent.stores_results is not None:
                return False
            return bool(await self._agent.link.listeners(self._env.clock.monotonic() - self._requested_at))

    def keep_result(self) -> None:
        """Carries out ``KeepResult``."""
        assert self._stream is not None
        self._stream.keep_result()

    def note_no_store(self) -> None:
        """Carries out ``NoteNoStore``."""
        self._agent.stores_results = False

    def close_stream(self) -> None:
        """Carries out ``CloseStream``, also for a stream that is still being opened."""
        self._close_requested = True
        self.client.leave_opening(is_named=bool(self.relay.ids.agent_task))
        if self._stream is not None:
            self._stream.close()

    def detach(self, *, alive: bool) -> None:
        """Frees the resources of the run, for ``Detach``."""
        self.close_stream()
        # If the turn goes on in another run, this run's error is not the task's.
        goes_on = alive or self._journal.handoff.state in (*GIVEN_UP, State.RUNNING)
        if (tap := self.client.tap) is not None and goes_on:
            tap.forget()
        elif tap is not None:
            tap.stop()
        self.client.tap = None
        self._stream = self._overlap = self._follow_ups.feed = None
        self.output.end_rerun()
        self._agent.unrecorded.note_detached(self._journal)
        if self._workspace is not None:
            self._workspace.release()
        if (run := self.client.recorded_run) is not None:
            self.restorer.leftovers.note(run, was_sent_here=self._refused_at == self._agent.link.refused_at)
        self.client.detach_run(self.relay.ids.agent_task, stopped=alive)

    async def forward(self, request: Request, feed: Callable[[on.Input], None]) -> on.Forwarded | None:
        """Carries out ``Forward``. ``feed`` gets ``Ended`` if the response ends the task."""
        with suppress(OutputUnavailable), memory.Reservation(accepted=True):
            return await self._follow_ups.forward(request, self.relay, partial(self._message, request), feed)
        return None

    # --- Asking the agent about the run. -------------------------------------------------------------------------

    async def probe(self, message: Request | None) -> on.Probed:
        """Carries out ``Probe``."""
        if await self._agent.link.probe() is Probe.REFUSED or await self._has_lost_worker():
            return on.Probed(refused=True)
        was_sent = not self.restorer.must_ask_again()
        hidden = (
            message is not None
            and was_sent
            and await self.client.hides_task_from_sender(self.relay.ids.agent_task, message)
        )
        return on.Probed(same_process=self._same_process(), hidden=hidden, restarted=await self._restarted())

    async def read_task(self, operation: do.ReadTask) -> on.Input:
        """Carries out ``ReadTask``."""
        if self._was_refused_a_call():
            return _CALL_REFUSED
        relay = self.relay
        await self.client.guard_output(relay)
        self.output.free_memory(relay.run)
        await self.output.reserve()  # for comparing the Task with the output
        try:
            agent_task = relay.ids.agent_task or await self.client.find_run()
            task = await self.client.get(agent_task) if agent_task else None
        except AgentError as error:
            memory.current().release()
            if isinstance(error, AgentLacksOperation):
                return await self._task_missing(supported=False)
            return await self._read_failed(error)
        if task is None or not relay.ids.may_name(task):
            return await self._task_missing(supported=True)
        if state_of({"task": task}) not in ENDS_STREAM and (await self._has_lost_worker() or self._has_died()):
            return on.ReadFailed(on.ReadError.UNAVAILABLE, "the agent's store shows a run that died with it")
        self._downtime.before_accepting(state_of({"task": task}) or "")
        if self._was_refused_a_call():
            return _CALL_REFUSED
        if operation.checks and not await self._check_task(task):
            return on.InDoubt(operation)
        self._overlap, entries_before = OverlapFilter(task), relay.entry_count
        if self._conversation is not None:
            await self._conversation.before_end(relay.ids.agent_task)
        state = state_of({"task": task})
        is_new_question = state == INPUT_REQUIRED and self._viewer.fold.state not in ENDS_STREAM
        ends_turn = state in TERMINAL_STATES or (
            is_new_question and not (relay.run.recalls or relay.run.owes(task))
        )
        missing = self._follow_ups.reattach(operation.undelivered, task, relay, ends_turn=ends_turn)
        if ends_turn:
            await self._follow_ups.before_end([{"task": task}], relay, task, missing)
        await self.client.name_task(relay, [{"task": task}])
        async with self.output.loaded(relay.run):
            relay.snapshot(task)
        self.client.note_run_id(relay.ids)
        if relay.entry_count > entries_before:
            self._note_progress()
        waits = relay.run.shown.awaits(task) and not relay.run.at_interim_question
        owed = relay.run.owes(task)
        unconfirmed = None if owed is None else self._unconfirmed(owed, operation.undelivered)
        return relay.outcome or on.TaskRead(relay.entry_count > entries_before, owed, missing, waits, unconfirmed)

    def _unconfirmed(self, answer: Json, unsent: Sequence[Request]) -> Request | None:
        """Returns ``TaskRead.unconfirmed``: None if the answer was never sent, or only to a dead process."""
        handoff, shown = self._journal.handoff, self.relay.run.shown
        if self._has_died() or any(each.input["id"] == answer["id"] for each in unsent):
            return None
        question = shown.questions[-1]
        if question.answer is not answer or question.status is not shown.status:
            return Request(RequestKind.FOLLOW, answer)
        inputs = zip(handoff.input_positions, handoff.inputs, strict=True)
        positions = (at for at, each in inputs if each["id"] == answer["id"] and not handoff.was_refused(each))
        return Request(RequestKind.FOLLOW, answer, position=max(positions, default=0))

    async def complete(self, operation: do.Complete) -> on.Ended | on.InDoubt:
        """Carries out ``Complete``."""
        if operation.checks and not await self._check_ending({}):
            return on.InDoubt(operation)
        await self._follow_ups.before_end([{"task": {"status": {"state": COMPLETED}}}], self.relay)
        async with self.output.loaded(self.relay.run):
            self.relay.close_turn()
        return on.Ended()

    async def _read_failed(self, error: AgentError) -> on.ReadFailed:
        kind, timed_out = read_error(error), isinstance(error, AgentTimeout)
        if kind is on.ReadError.OTHER and not timed_out and await self._has_lost_process():
            kind = on.ReadError.UNAVAILABLE  # a server without an SDK may deny a task with any error
        self._stream = None  # its connection proves nothing now: it may be to a proxy whose agent is down
        return on.ReadFailed(kind, error.message, timed_out)

    async def _task_missing(self, *, supported: bool) -> on.TaskMissing | on.ReadFailed:
        if await self._has_lost_worker():
            return on.ReadFailed(on.ReadError.UNAVAILABLE, "the run has died with its worker")
        return on.TaskMissing(supported, self._same_process(), await self._restarted())

    async def _restarted(self) -> bool | None:
        if self._stream is None:  # a read has failed since the stream ended, as it does during a restart
            return True
        if not self._listeners or self._stream.proxied:
            return None
        return not self._listeners <= await self._agent.link.listeners()

    def _was_refused_a_call(self) -> bool:
        """Repeats the sweep's check of ``refused_runs``: the proxy refuses calls until the binding is durable."""
        handoff = self._journal.handoff
        was_refused = token_of_run(handoff.task_id, handoff.attempts) in self._agent.refused_runs
        return was_refused and self._is_takeover and not handoff.cancel_pending

    def _has_died(self) -> bool:
        """Returns whether a supervised agent has ended since it was sent the run's last message."""
        return self._env.is_supervised and self._refused_at not in (None, self._agent.link.refused_at)

    async def _has_lost_process(self) -> bool:
        """Returns whether there is evidence that the process which got the run's last message has ended."""
        if self._refused_at not in (None, self._agent.link.refused_at) or await self._has_lost_worker():
            return True
        return self._stream is not None and bool(await self._restarted())

    async def _has_lost_worker(self) -> bool:
        return self.client.recorded_run is not None and await self.client.recorded_run.processes.has_lost_worker()

    def _same_process(self) -> bool:
        return self._stream is not None and self._stream.server_is_alive

    def _note_progress(self) -> None:
        self.progress_at = self._env.clock.monotonic()

    # --- Cancelling. ---------------------------------------------------------------------------------------------

    async def send_cancel(self) -> on.Input | None:
        """Carries out ``SendCancel``."""
        relay = self.relay
        if not await self._journal.written():
            return None
        followed, self.cancel_is_unanswered = relay.ids.agent_task, self._stream is not None
        agent_tasks = [] if relay.is_terminal else relay.active_agent_tasks or await self._unnamed_run()
        for agent_task in reversed(agent_tasks):  # the followed task comes last
            with suppress(AgentError, TimeoutError, OutputUnavailable):  # the agent is hung or gone
                async with fair_timeout(CANCEL_GRACE_S):
                    answer = await self.client.cancel(agent_task)
                self.cancel_is_unanswered = False
                if answer is not None and agent_task == followed:
                    with memory.Reservation(accepted=True):
                        async with asyncio.timeout(CANCEL_GRACE_S), self.output.loaded(relay.run):
                            relay.snapshot(answer)
        return on.Ended() if relay.is_terminal else on.CancelSent()

    def cancel_run(self) -> None:
        """Carries out ``CancelRun``. A failure is only logged."""
        self._cancelling = self._background.start(self._cancel(self.relay.active_agent_tasks))

    async def run_canceled(self, limit_s: float | None = None) -> None:
        """Waits for the agent's answer to the last ``cancel_run``."""
        if self._cancelling is not None:
            await asyncio.wait([self._cancelling], timeout=limit_s)

    async def _unnamed_run(self) -> list[str]:
        found = await self.client.find_run()
        return [found] if found else []

    async def _cancel(self, agent_tasks: Sequence[str]) -> None:
        try:
            for agent_task in agent_tasks or await self._unnamed_run():
                await self.client.cancel(agent_task)
        except AgentError as error:
            template = "task %s: could not cancel its run at the agent: %s"
            log.info(template, self._journal.task_id, error, extra=self._journal.log_extra())
