"""The run machine's view of one owned handoff. ``bridge.run.state.Facts`` describes the members."""

from __future__ import annotations

from dataclasses import dataclass

from bridge.a2a.protocol.dialect import AUTH_REQUIRED
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.lifecycle.chosen_ids import chosen_id
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.protection import remaking_repeats
from bridge.run.state import Request, RequestKind
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.operations import AgentOperations
from sidecar.runtime.scheduling.backlog import Backlog
from sidecar.runtime.sessions import OwnLease


def due_messages(handoff: Handoff) -> tuple[Request, ...]:
    """Returns the client's messages that no agent is known to have, oldest first."""
    due = handoff.due.items()
    return tuple(Request(RequestKind.FOLLOW, body, {}, at) for at, body in due if not handoff.was_refused(body))


@dataclass(frozen=True, slots=True)
class LiveFacts:
    """Reads each fact when the machine asks for it."""

    _env: Environment
    _lease: OwnLease
    _agent: LocalAgent
    _handoff: Handoff
    _shown: ShownOutput
    _operations: AgentOperations
    _backlog: Backlog

    @property
    def now_ms(self) -> int:
        return int(self._env.clock.monotonic() * 1000)

    @property
    def state(self) -> State:
        return self._handoff.state

    @property
    def cancel_pending(self) -> bool:
        return self._handoff.cancel_pending

    @property
    def due(self) -> tuple[Request, ...]:
        return due_messages(self._handoff)

    @property
    def attempts(self) -> int:
        return self._handoff.attempts

    @property
    def charged(self) -> int:
        return self._handoff.charged

    @property
    def fence(self) -> int:
        return self._handoff.fence.n

    @property
    def may_rerun(self) -> bool:
        return self._env.may_repeat(self._handoff) and self._env.attempts_left(self._handoff) > 0

    def has_unsettled_calls(self, *, rerun: bool) -> bool:
        calls = self._handoff.calls
        if calls is not None and calls.review(rerun=rerun, records=self._env.may_record) is not None:
            return True
        is_decided = self._operations.relay.journal.bound_ahead  # by the sweep, before it bound the new run
        return rerun and not is_decided and self._env.review_of_unrecorded(self._handoff) is not None

    @property
    def records_calls(self) -> bool:
        return self._env.config.recording

    @property
    def is_hooked(self) -> bool:
        return "hooked" in (self._handoff.bound or ()) and self.records_calls

    @property
    def has_unrecorded_uses(self) -> bool:
        repeatable = self._env.config.record.rules().repeatable
        return remaking_repeats(self._handoff, repeatable, is_hooked=self.is_hooked)

    @property
    def has_checkpoint(self) -> bool:
        return self._handoff.cut > 0

    @property
    def is_child(self) -> bool:
        return bool(self._handoff.dispatched.get("parent"))

    @property
    def begun(self) -> bool:
        return self._shown.begun

    @property
    def needs_credentials(self) -> bool:
        return self._operations.relay.viewer.fold.state == AUTH_REQUIRED

    @property
    def named(self) -> bool:
        return bool(self._operations.relay.ids.agent_task)

    @property
    def replaying(self) -> bool:
        return self._operations.relay.run.recalls

    @property
    def has_agent(self) -> bool:
        return bool(self._agent.link.endpoint)

    @property
    def agent_ready(self) -> bool:
        return self._agent.link.ready

    @property
    def is_limited(self) -> bool:
        return self._backlog.slots.is_limited

    @property
    def has_slot(self) -> bool:
        return self._backlog.slots.may_send(self._handoff.task_id)

    @property
    def was_queued(self) -> bool:
        return self._handoff.place is not None and not (self._handoff.accepted or self._shown.statuses)

    @property
    def has_chosen_id(self) -> bool:
        return bool(chosen_id(self._handoff.dispatched))

    @property
    def has_inputs(self) -> bool:
        return bool(self._handoff.inputs or self._handoff.fork)

    @property
    def has_called(self) -> bool:
        return self._handoff.called

    @property
    def streams_everything(self) -> bool:
        return self._env.config.agent.streams_everything

    @property
    def stores_results(self) -> bool | None:
        return self._agent.stores_results

    @property
    def omits_terminal_status(self) -> bool:
        return self._env.config.agent.omits_terminal_status

    @property
    def absent_timeout_ms(self) -> int:
        return int(self._env.config.agent.absent_timeout_s * 1000)

    @property
    def may_await_restart(self) -> bool:
        return self._env.is_supervised and self._backlog.has_room(self._handoff)

    @property
    def draining(self) -> bool:
        return self._lease.draining
