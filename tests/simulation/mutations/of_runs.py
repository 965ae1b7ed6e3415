"""Rules of what is done with a handoff and of what a second run means for clients, broken."""

from __future__ import annotations

from tests.simulation.mutations.mutation import THREE, Edit, Mutation, Worlds

OUTCOMES = "bridge.a2a.reconciliation.outcomes"
HAND = "tests.simulation.hand"
ADAPTER = "tests.simulation.run_adapter"

AT_ONCE = Edit(
    ADAPTER,
    "self._when_confirmed(self._guard(partial(self._reply, on.Committed())))",
    "self._reply(on.Committed())",
)

RUNS = (
    Mutation("the agent is called before the request is committed", "runs begin after the claim", (AT_ONCE,)),
    Mutation(
        "a new owner acts before its claim is committed",
        "runs begin after the claim",
        (
            Edit(
                HAND,
                "        self.write(drafts)\n",
                "        self.write(drafts)\n"
                "        if entries:\n"
                "            self.owner, self.adapter = True, RunAdapter(self)\n"
                "            self.adapter.begin()\n",
            ),
            Edit(HAND, "return self.standing.fresh()", "return self.car.session.may_write(self.sets)"),
            Edit(ADAPTER, "(hand.settled and hand.fresh())", "hand.fresh()"),
            AT_ONCE,
        ),
        THREE,
        "a proof of ownership needs an append with the claim in it, and requests wait for their record",
    ),
    Mutation(
        "a new owner appends a second terminal entry",
        "one terminal, and it is final",
        (
            Edit("bridge.run.machine", "    if state in FINAL:\n", "    if False:\n"),
            Edit(
                "bridge.lifecycle.recovery",
                "handoff.state is State.ABSENT or handoff.state in FINAL:",
                "handoff.state is State.ABSENT:",
            ),
            Edit(
                "bridge.lifecycle.handoff",
                "self.cancel is not None and self.terminal is None",
                "self.cancel is not None",
            ),
            Edit(
                "bridge.lifecycle.states",
                "return dict.fromkeys((Kind.CLAIMED, Kind.VOTERS, Kind.ANSWERED, Kind.RESOLVED, *PUSHES), state)",
                "return _FINAL_STATES | dict.fromkeys((Kind.CLAIMED, Kind.VOTERS, Kind.RESOLVED, *PUSHES), state)",
            ),
            Edit("bridge.consensus.seal", "(end and kind not in AFTER_END)", "False"),
        ),
        covered="the run machine, the sweep, the table of states and what may follow an end each exclude it alone",
    ),
    Mutation(
        "a checkpoint covers one event too many",
        "the cut is exact",
        (
            Edit(
                "bridge.a2a.reconciliation.cut",
                "return Cut(state, receipts, len(shown.statuses), used",
                "return Cut(state, receipts, len(shown.statuses) + 1, used",
            ),
        ),
    ),
    Mutation(
        "output is replaced without a rewound entry",
        "replacements have their record",
        (
            Edit(
                OUTCOMES, "elif not isinstance(outcome, Replay):", "elif not isinstance(outcome, Replay | Rewind):"
            ),
        ),
    ),
    Mutation(
        "a checkpoint and its receipts are separate entries",
        "an effect has one receipt",
        (
            Edit(
                OUTCOMES,
                "elif not isinstance(outcome, Replay):",
                "elif isinstance(outcome, Step) and outcome.receipts:\n"
                "            written.append(_draft(Receipts(outcome.receipts)))\n"
                "            written.append(_draft(Step(outcome.state, (), outcome.position)))\n"
                "        elif not isinstance(outcome, Replay):",
            ),
        ),
        Worlds(having={"errands": True}),
    ),
    Mutation(
        "a task with an unknown effect runs again without a review",
        "an effect has one receipt",
        (
            Edit("bridge.lifecycle.recovery", "if seen.unknown_effects:", "if False:"),
            Edit(
                "bridge.run.transitions",
                "request: Request, facts: Facts) -> Step:\n    if facts.has_unsettled_calls(rerun=True):",
                "request: Request, facts: Facts) -> Step:\n    if False:",
            ),
        ),
        Worlds(on=("receipt_lost",), having={"errands": True}),
        "the recovery decision and the run machine each ask for the review",
    ),
    Mutation(
        "an effect begins before its intent is committed",
        "runs begin after the claim",
        (Edit(ADAPTER, 'self._when_confirmed(partial(allow, mark["key"]))', 'allow(mark["key"])'),),
        Worlds(having={"errands": True}),
    ),
    Mutation(
        "a delivered answer stays pending in later checkpoints",
        "the cut is exact",
        (
            Edit(
                "bridge.a2a.reconciliation.run_reconciler",
                "self._statuses.pending = self._statuses.replay = None",
                "self._statuses.replay = None",
            ),
        ),
        Worlds(having={"errands": True}),
    ),
    Mutation(
        "a claim resets a review",
        "a review waits for an operator",
        (Edit("bridge.lifecycle.states", "Kind.CLAIMED: State.REVIEW,", "Kind.CLAIMED: State.CLAIMED,"),),
        Worlds(on=("kill",), having={"errands": True}),
    ),
    Mutation(
        "artifacts of earlier runs are not withdrawn",
        "a task holds its last run's output",
        (
            Edit(
                "bridge.a2a.reconciliation.artifact_reconciler",
                "outcomes += self._withdraw(public, known)",
                "pass",
            ),
        ),
    ),
)
