"""Construction of one handoff's requests to the agent, and of the relay for their events.

Applies ``bridge.a2a.resume`` to the handoff's journal.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from bridge.a2a.dialect import AUTH_REQUIRED
from bridge.a2a.ids import IdMap
from bridge.a2a.reconcile import Run
from bridge.a2a.resume import Attempt, Progress, delivered, first_message, followup_message, resume_message
from bridge.a2a.shown import Shown
from bridge.states import State
from sidecar.records import Json
from sidecar.runtime.node import Node
from sidecar.runtime.owned import OwnedJournal
from sidecar.runtime.relay import Relay
from sidecar.runtime.views import Viewer


class Ask(StrEnum):
    """The kind of the next request to the agent."""

    BEGIN = "begin"  # the client's message, for the first time
    RESUME = "resume"  # a new run after another one was lost
    FOLLOW = "follow"  # a later message, or the replay of a recorded one
    REATTACH = "reattach"  # no message: follow the existing run


@dataclass(frozen=True, slots=True)
class Request:
    """The next request to the agent.

    Attributes:
        ask: its kind.
        input: for FOLLOW, the body of the ``input`` entry.
        headers: the headers of the connected caller, if there is one.
        position: the journal position of the ``input`` entry, or 0 for a replay.
        since: for a takeover, the monotonic time at which the task was first seen without an owner.
        unasked: it replays a message that the client sent to an earlier run unprompted.
    """

    ask: Ask
    input: Json = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    position: int = 0
    since: float | None = None
    unasked: bool = False


def asked_by(relay: Relay, *, waited: bool) -> Ask:
    """Returns the kind of request to make for a client's later message.

    Args:
        relay: the relay of the current or last run.
        waited: the task was suspended when the message arrived.
    """
    if waited and relay.viewer.fold.state == AUTH_REQUIRED:
        # The task needed only the credentials that this message brought: reattach or rerun.
        return Ask.REATTACH if relay.ids.agent_task else Ask.RESUME
    return Ask.FOLLOW


class Requests:
    """Builds the messages for the agent.

    Args:
        node: the sidecar's shared state.
        shown: the output that clients have seen so far.
    """

    def __init__(self, node: Node, shown: Shown) -> None:
        self._node, self._shown = node, shown

    def relay(self, journal: OwnedJournal, viewer: Viewer, *, again: bool = False) -> Relay:
        """Returns a relay for the existing run or, with ``again``, for a new run from the last checkpoint."""
        handoff = journal.handoff
        bound = handoff.bound or {}
        known = ("", "") if again else (bound.get("task", ""), bound.get("context", ""))
        ids = IdMap(handoff.task_id, viewer.context_id, *known)
        seed = self._seed(journal, viewer)
        fresh = not again and handoff.attempts <= 1
        run = Run(self._shown, fresh=fresh, reattached=not again, seed=seed)
        return Relay(journal, run, ids, viewer, self._node.endpoint, self._node.observer)

    def opening(self, journal: OwnedJournal, relay: Relay, *, again: bool) -> Json:
        """Returns the message that starts a run: the client's own or, with ``again``, that plus the progress."""
        request = journal.handoff.dispatched["intent"]["inputs"]
        if not again:
            return _in_tenant(first_message(request, relay.ids, self._attempt(journal)), relay)
        message = resume_message(request, relay.ids, self._attempt(journal), self._progress(relay))
        relay.run.answer_sent()
        return _in_tenant(message, relay)

    def follow_up(self, entry: Json, journal: OwnedJournal, relay: Relay) -> Json:
        """Returns the message for the existing run: a later message, or the replay of a recorded one."""
        message = followup_message(entry, relay.ids, self._attempt(journal), self._progress(relay))
        relay.run.answer_sent()
        return _in_tenant(message, relay)

    def again(self, journal: OwnedJournal) -> Request | None:
        """Returns the request for a rerun, or None if reruns are not allowed or the attempts are used up."""
        handoff, most = journal.handoff, self._node.config.takeover.attempts_max
        return Request(Ask.RESUME) if self._node.may_repeat(handoff) and handoff.charged < most else None

    def recorded(self, journal: OwnedJournal, ask: Ask) -> bool:
        """Returns whether the request's binding was committed with the dispatch or claim. Call it only once."""
        ahead = journal.use_binding()
        return journal.handoff.state is State.RUNNING and (ask is Ask.BEGIN or (ask is Ask.RESUME and ahead))

    def going(self, journal: OwnedJournal, request: Request) -> None:
        """Records the takeover metrics if this is the first request after a claim."""
        if journal.claim:
            self._node.observer.count("takeovers", reason=journal.claim)
            journal.claim = ""
            if request.since is not None:
                self._node.observer.observe("takeover", self._node.clock.monotonic() - request.since)

    def _attempt(self, journal: OwnedJournal) -> Attempt:
        return Attempt(journal.handoff.attempts, journal.fence.n, self._node.link.durable)

    def _progress(self, relay: Relay) -> Progress:
        shown, cut = self._shown, self._shown.cut
        return Progress(
            checkpoint=None if cut is None else cut.state,
            receipts=tuple(shown.receipts),
            delivered=delivered(relay.viewer.fold.task(), len(shown.statuses)),
            answer=relay.run.owed,
        )

    def _seed(self, journal: OwnedJournal, viewer: Viewer) -> Json:
        message = journal.handoff.dispatched["intent"]["inputs"].get("message") or {}
        return {
            "id": journal.task_id,
            "contextId": viewer.context_id,
            "status": {"state": "TASK_STATE_SUBMITTED"},
            "history": [{**message, "taskId": journal.task_id, "contextId": viewer.context_id}],
        }


def _in_tenant(message: Json, relay: Relay) -> Json:
    """Adds the tenant to the parameters. It is stored in the task's key, not in the intent."""
    tenant = relay.viewer.caller.tenant
    return {**message, "tenant": tenant} if tenant else message
