"""Turns an agent's events into journal entries, with the product's reconciliation rules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from bridge.a2a.reconciliation.outcomes import Outcome, Replay, Rewind, Step, drafts
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.calls.stored.ledger import DIVERGED, WORKSPACE
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle.states import TRANSITIONS, State
from bridge.review import open_question
from bridge.run import inputs as on
from tests.simulation.exchange import Told
from tests.simulation.outside import BLIND, begun

if TYPE_CHECKING:
    from tests.simulation.hand import Hand

Json = dict[str, Any]
COUNTED = {Replay: "answer replayed", Rewind: "rewound", Step: "checkpoint"}


class Relay:
    """The output of one owned task. A method that journals events returns the run machine's next input.

    Attributes:
        shown: the output that clients have seen.
        run: reconciles the current run with it.
        agent_task: the agent's id for that run; "" while it is unknown.
        exact: this owner has seen every event of the run, so the task must end as the run made it.
    """

    def __init__(self, hand: Hand) -> None:
        self._hand, self._world, self._fired = hand, hand.car.world, hand.car.kernel.fired
        self._seed = self._world.seed_task(hand.task)
        self.shown = ShownOutput.fold(hand.log)
        self.run = RunReconciler(self.shown, fresh=hand.handoff.attempts <= 1, reattached=True, seed=self._seed)
        self.agent_task: str = (hand.handoff.bound or {}).get("task", "")
        self.exact = False

    def begin_rerun(self) -> None:
        """Prepares for a new run from the last checkpoint."""
        self.run, self.agent_task = RunReconciler(self.shown, fresh=False, seed=self._seed), ""

    def unknown_effects(self) -> list[Json]:
        """Returns the intents without a receipt that can be neither looked up nor repeated safely."""
        return [mark for mark in begun(self.shown.receipts) if self._world.kind_of(mark["key"]) == BLIND]

    def doubts(self) -> list[Json]:
        """Returns the held calls, and the doubt about the task's files, that no operator has settled."""
        calls = self._hand.handoff.calls
        marks = calls.unsettled.values() if calls is not None else ()
        return [each for each in marks if each["reason"] in (DIVERGED, WORKSPACE)]

    def append(self, kind: Kind, body: Json) -> None:
        """Journals one entry, unless the journal is lost."""
        if not self._hand.lost:
            self._hand.write([Draft(kind, write(body))])

    def bind(self, *, fresh: bool) -> None:
        """Journals which agent has the run."""
        body = {"endpoint": self._hand.car.agent.name, "task": self.agent_task, "context": "C", "fresh": fresh}
        self.append(Kind.BOUND, body | self.run.record_replay())

    def take(self, told: Told, stored: Json | None) -> on.Input:
        """Journals an event, after the artifacts that only the agent's stored Task has."""
        if self.agent_task != told.agent_task:
            self.agent_task = told.agent_task
            self.bind(fresh=False)
        if stored is not None and (unstreamed := self.run.stored_artifacts(stored)):
            self._fired["artifact read from the stored Task"] += 1
            self._journal(unstreamed)
        reply = self._journal(self.run.receive(told.event, told.marks), told)
        review = open_question(self._hand.handoff.attempts, told.unsure)
        return reply if review is None else on.EffectUnknown(review)

    def snapshot(self, task: Json) -> on.Input:
        """Journals the parts of the agent's Task that clients have not seen."""
        self._fired["reattached"] += 1
        self.exact = False
        return self._journal(self.run.snapshot(task))

    def close_turn(self) -> on.Input:
        """Completes the task with the output that it has."""
        return self._journal(self.run.close_turn())

    def end(self, state: str, text: str) -> None:
        """Ends the task with a status of the sidecar's own."""
        hand = self._hand
        message = {"messageId": f"{hand.task}-{hand.fence.n}", "role": "ROLE_AGENT", "parts": [{"text": text}]}
        if not hand.lost:
            in_review = hand.handoff.state is State.REVIEW
            hand.write(drafts(self.run.sidecar_status(state, message, reason=text, in_review=in_review)))

    def _journal(self, outcomes: list[Outcome], told: Told | None = None) -> on.Input:
        hand, written = self._hand, drafts(outcomes)
        self._fired["event swallowed"] += not outcomes
        self._fired.update(COUNTED[type(each)] for each in outcomes if type(each) in COUNTED)
        if (
            written
            and hand.handoff.state is State.SUSPENDED
            and written[0].kind not in TRANSITIONS[State.SUSPENDED]
        ):
            self.bind(fresh=False)  # the run goes on without a client's message
        if written and not hand.lost:
            before = len(hand.log)
            hand.write(written)
            self._world.watch.took(hand, told, before)
        if hand.handoff.terminal is not None:
            run = self._world.started[self.agent_task]
            # What was missed of a run is missing in every run from its checkpoints, too.
            if run.model.state.ended and self.exact and run.whole:
                hand.told(run.model.state)
            return on.Ended()
        replay = next((each for each in outcomes if isinstance(each, Replay)), None)
        return on.Events(new=bool(written)) if replay is None else on.QuestionRepeated(replay.message)
