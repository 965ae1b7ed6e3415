"""The run machine's actions that concern the journal. ``bridge.run.actions`` describes each, and its replies.

Each writes its journal entry, metric and log line in one place, so that the three agree.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from uuid import uuid4

from bridge.a2a.protocol.dialect import AUTH_REQUIRED, FAILED
from bridge.a2a.protocol.faults import error_object
from bridge.a2a.task.journal_fold import message_of, submitted_event
from bridge.journal import Draft, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.queue import queue_entries
from bridge.lifecycle.sender import doubt_entry
from bridge.lifecycle.states import State
from bridge.review import together
from bridge.run import actions as do
from bridge.run import inputs as on
from bridge.run.rules import successor_reattached
from bridge.run.state import Request
from bridge.run.transitions import doubts_only_output
from sidecar.base.errors import StoreError
from sidecar.base.ports import EntryReader
from sidecar.base.records import Caller, Json
from sidecar.base.telemetry.context import shown_text
from sidecar.base.util.background import backoff
from sidecar.base.util.command_line import counted
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.operations import AgentOperations
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.journals import notices
from sidecar.runtime.journals.journal import READ_BYTES, READ_ENTRIES, OwnedJournal
from sidecar.runtime.journals.views import ViewBuilder
from sidecar.runtime.scheduling.backlog import Backlog
from sidecar.runtime.sessions import OwnLease

log = logging.getLogger(__name__)

DRAIN_POLL_S = 0.05
WATCH_FIRST_S = 0.1
WATCH_MAX_S = 2.0

_WARNINGS = {
    "results_unread": (
        logging.WARNING,
        "task %s: the agent's Task, which may have output that was not streamed, cannot be read: %s",
    ),
    "result_awaited": (
        logging.WARNING,
        "task %s stays open until its agent shows the completed Task (%s); see agent.streams_everything",
    ),
    "answer_unconfirmed": (logging.WARNING, "task %s: waiting up to %s for a sign that its agent got an answer"),
    "resume_failed": (logging.WARNING, "task %s: resuming failed at the agent: %s"),
    "task_unread": (logging.INFO, "task %s: its agent does not answer: %s"),
}


def _with_public_ids(question: Json) -> Json:
    return question | {"detail": shown_text(question["detail"])} if "detail" in question else question


class RunFinisher:
    """Ends, suspends and gives up the runs of one handoff.

    Args:
        viewer: builds the task's view row.
        redirect: moves a handoff's first message to another task.

    Attributes:
        foreseen: the further reviews whose questions the next ``review`` entry asks.
        exit: how the agent has ended, for the next ``orphaned`` entry; or "".
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, lease: OwnLease, agent: LocalAgent, store: EntryReader, *, journal: OwnedJournal,
        viewer: ViewBuilder, redirect: Callable[[Handoff, Caller, str], Awaitable[Json]], backlog: Backlog,
    ) -> None:  # fmt: skip
        self._backlog, self.foreseen, self.exit = backlog, list[Json](), ""
        self._env, self._lease, self._agent, self._store = env, lease, agent, store
        self._journal, self._viewer, self._redirect = journal, viewer, redirect

    def append(self, relay: Relay, action: do.Action) -> None:  # noqa: C901
        """Carries out an action that takes effect at once."""
        match action:
            case do.EndTask(state, text):
                relay.write_status(state, text)
            case do.ReplyError(error):
                relay.answer_error(error)
            case do.Expire(reason):
                text = notices.NOT_BEGUN[reason].format(sidecar=self._lease.name)
                relay.answer_error(error_object("Internal", text, notices.retryable(reason)), Kind.EXPIRED)
            case do.RefuseMessage(request, error):
                self._refuse(relay, request, error)
            case do.Suspend(state):
                self._write(Kind.SUSPENDED, relay.run.suspension(state).body)
            case do.AskForCredentials():
                self._ask_for_credentials(relay)
            case do.ReleaseClients():
                self._write(Kind.ANSWERED, answered.encode(answered.ClientsReleased()))
            case do.NoteDrain():
                self._write(Kind.ANSWERED, answered.encode(answered.Stopping()))
            case do.Orphan(reason, fields):
                self._orphan(reason, fields)
            case do.Review(body):
                self._review(relay, body)
            case do.ReviewCalls():
                self._review(relay, None)
            case do.Warn(code, detail):
                if code == "results_unread":
                    self._env.observer.count("results_unread")
                self._log(*_WARNINGS[code], detail)
            case _:
                raise NotImplementedError(action)

    def _ask_for_credentials(self, relay: Relay) -> None:
        # A suspension clears the delivery marks, but here the agent's turn goes on.
        marks = [answered.draft(answered.Forwarding(*each)) for each in self._journal.handoff.forwards.items()]
        relay.write_status(AUTH_REQUIRED, notices.CREDENTIALS, then=marks)
        self._env.observer.count("credentials_refused")
        self._log(logging.WARNING, "task %s: the agent refuses the client's credentials; waiting for new ones")

    def enqueue(self, headers: Mapping[str, str], home: str, pause_ms: int) -> None:
        """Carries out ``Enqueue``. ``headers`` are those of the first message."""
        handoff, viewer, drafts = self._journal.handoff, self._viewer, list[Draft]()
        if not viewer.fold.exists:
            viewer.context_id = viewer.context_id or str(uuid4())
            event = submitted_event(handoff.task_id, viewer.context_id, message_of(handoff.dispatched))
            viewer.fold.apply(event)
            drafts.append(Draft(Kind.EVENT, write({"event": event})))
        place = self._backlog.put_back(handoff, viewer.context_id, headers, home, pause_ms)
        drafts += queue_entries(place, self._lease.name, unsent=handoff.state is State.RUNNING)
        self._journal.write(drafts, viewer.row)
        if pause_ms:
            self._env.observer.count("queue.put_back")
            self._log(logging.INFO, "task %s: the agent is busy; it waits in the queue for %g s", pause_ms / 1000)

    async def operate(self, agent: AgentOperations, operation: do.Operation) -> on.Input:
        """Carries out an operation, and returns its reply."""
        match operation:
            case do.Sleep(ms):
                await asyncio.sleep(ms / 1000)
                return on.Slept()
            case do.AwaitDrain():
                return await self._await_drain()
            case do.AwaitCommit(pause_ms):
                await asyncio.sleep(pause_ms / 1000)
                return await self._committed()
            case do.AppendResolution(resolution, inbox):
                agent.cancel_run()
                await agent.run_canceled()
                agent.relay.write_review(Kind.RESOLVED, resolution, inbox)
                return await self._committed()
            case do.DeadLetter(last):
                return await self._dead_letter(agent.relay, last)
            case do.Redirect(task):
                agent.relay.redirect_waiters(
                    await self._redirect(self._journal.handoff, self._viewer.caller, task)
                )
                return on.Ended()
            case do.WatchJournal():
                return await self._watch(agent.relay.ids.agent_task)
            case _:
                raise NotImplementedError(operation)

    def _refuse(self, relay: Relay, request: Request, error: Json) -> None:
        refusal = answered.InputRefused(request.input.get("id", "?"), request.position, error)
        relay.run.shown.apply(Kind.ANSWERED, answered.encode(refusal))
        self._viewer.fold.withdraw_message(refusal.message_id)
        self._write(Kind.ANSWERED, answered.encode(refusal))

    def _orphan(self, reason: str, fields: Json) -> None:
        unsent = {"unsent": True} if self._journal.bound_ahead else {}
        ended, self.exit = {"exit": self.exit} if self.exit else {}, ""
        self._write(Kind.ORPHANED, {"reason": reason, "by": self._lease.name, **unsent, **fields, **ended})
        self._env.observer.count("orphaned", reason=reason)
        # With a supervised agent, the terminal gets the takeover's line instead.
        level = logging.INFO if self._env.is_supervised and reason == "agent_gone" else logging.WARNING
        self._log(level, "task %s: %s", notices.orphaned_message(reason))

    def _review(self, relay: Relay, first: Json | None) -> None:
        """Asks all that stands in the way of a new run. An operator who may accept the output needs none."""
        env, handoff, reviews = self._env, self._journal.handoff, [first]
        if not doubts_only_output(first):
            of_calls = handoff.calls.review(records=env.may_record) if handoff.calls else None
            reviews += [of_calls, *self.foreseen, env.review_of_unrecorded(handoff)]
            if doubt := env.doubt_of(handoff):
                reviews.append(doubt_entry(doubt)["review"])
        earlier, self.foreseen = handoff.last_review or {}, []
        was_lost = handoff.state is not State.RUNNING or handoff.attempts != earlier.get("attempt", 0) + 1
        body = together(reviews, None if was_lost else earlier)
        assert body is not None
        body = {**body, "effects": [*map(_with_public_ids, body["effects"])]} if "effects" in body else body
        relay.write_review(Kind.REVIEW, {"attempt": handoff.attempts, **_with_public_ids(body)})
        self._env.observer.count("reviews", reason=body["reason"])
        template = "task %s: needs review: %s; see dhp-sidecar review show %s"
        self._log(logging.ERROR, template, body["reason"], self._journal.task_id[:8])

    async def _await_drain(self) -> on.Slept:
        now = self._env.clock.monotonic
        until = now() + self._env.config.agent.exit_wait_s
        while not self._lease.draining and now() < until:  # noqa: ASYNC110 - draining has no event
            await asyncio.sleep(DRAIN_POLL_S)
        return on.Slept()

    async def _committed(self) -> on.Committed | on.Fenced:
        return on.Committed() if await self._journal.written() else on.Fenced()

    async def _dead_letter(self, relay: Relay, last: str) -> on.Ended:
        """Fails a task that cannot be rerun or has used all its attempts. Its journal is kept whole."""
        lost, handoff = await self._loss_reasons(), self._journal.handoff
        if last and lost:
            lost[-1] = lost[-1] or last
        repeatable = self._env.may_repeat(handoff)
        no_rerun_notice = notices.OBSERVED if self._env.config.observes else notices.BEGINNING_UNKNOWN
        relay.write_status(
            FAILED, notices.dead_letter_message(handoff.attempts, lost) if repeatable else no_rerun_notice
        )
        self._env.observer.count("dead_letters")
        explanation = (
            f"after {counted(handoff.attempts, 'run')} (takeover.attempts_max)"
            if repeatable
            else "because its run was lost and cannot be repeated"
        )
        template = "task %s: given up %s; last: %s; see dhp-sidecar show %s"
        self._log(logging.ERROR, template, explanation, (lost and lost[-1]) or "unknown", handoff.task_id[:8])
        return on.Ended()

    async def _loss_reasons(self) -> list[str]:
        """Returns why each run was lost. Only one page of the journal is in memory at a time."""
        run_entries, after = list[Entry](), 0
        while page := await self._page(after):
            run_entries += [each for each in page if each.kind in (Kind.BOUND, Kind.ORPHANED)]
            after = page[-1].seq
        return notices.loss_reasons(run_entries)

    async def _watch(self, agent_task: str) -> on.Succeeded:
        pauses, after = backoff(WATCH_FIRST_S, WATCH_MAX_S), self._journal.committed
        while True:
            page = await self._page(after)
            successor_entries = (each for each in page if each.fence != self._journal.fence)
            if (
                reattached := successor_reattached(successor_entries, self._agent.endpoint, agent_task)
            ) is not None:
                return on.Succeeded(reattached)
            if page:
                after = page[-1].seq
            else:
                await asyncio.sleep(next(pauses))

    async def _page(self, after: int) -> list[Entry]:
        """Returns the next committed entries; none if the store fails."""
        with suppress(StoreError):
            return await self._store.entries(self._journal.task_id, after, READ_ENTRIES, READ_BYTES)
        return []

    def _write(self, kind: Kind, body: Mapping[str, object]) -> None:
        self._journal.write([Draft(kind, write(body))], self._viewer.row)

    def _log(self, level: int, template: str, *args: object) -> None:
        log.log(level, template, self._journal.task_id, *args, extra=self._journal.log_extra())
