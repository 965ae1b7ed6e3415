"""The run machine follows its transcripts, and the transcripts cover its table."""

import random
from dataclasses import replace

import pytest

from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle import recovery
from bridge.lifecycle.states import State
from bridge.run import actions as do
from bridge.run import inputs as on
from bridge.run import machine, rules
from bridge.run.state import AT_REST, Close, Run, RunPhase
from bridge.run.transitions import doubts_only_output
from tests.unit.bridge.run import transcripts as lines
from tests.unit.bridge.run.transcripts import TRANSCRIPTS, Known


def play(transcript):
    """Checks a transcript, and returns its (row, state before, state after)."""
    run, facts, taken = Run(), Known(), []
    for line in transcript:
        if isinstance(line, dict):
            facts = replace(facts, **line)
            continue
        event, phase, *expected = line
        before = run.phase
        run, actions = machine.step(run, event, facts)
        assert (run.phase, actions) == (phase, expected), f"{event} in {before}"
        taken.append((machine.ROWS.get((before, type(event))), before, run.phase))
    return taken


@pytest.mark.parametrize("name", TRANSCRIPTS)
def test_transcript(name):
    assert play(TRANSCRIPTS[name])


def test_no_two_rows_overlap():
    assert len(machine.ROWS) == sum(len(row.states) * len(row.inputs) for row in machine.TABLE)


@pytest.mark.parametrize(
    ("state", "phase"),
    [("running", "idle"), ("suspended", "suspended"), ("review", "review"), ("failed", "done")],
)
def test_a_new_owner_starts_where_the_journal_is(state, phase):
    assert machine.initial(State(state)).phase == phase


def test_only_a_review_of_the_output_can_be_accepted():
    reviews = (lines.UNREAD_RESULT, lines.UNPROVEN_END, lines.NO_PROGRESS, lines.EFFECT, None)
    assert [*map(doubts_only_output, reviews)] == [True, True, False, False, False]


def bound(task, endpoint="e", *, fresh=False):
    return Draft(Kind.BOUND, write({"endpoint": endpoint, "task": task, "fresh": fresh}))


@pytest.mark.parametrize(
    ("run", "drafts", "reattached"),
    [
        ("mine", [Kind.CLAIMED], None),
        ("mine", [Kind.CLAIMED, bound("mine")], True),
        ("mine", [bound("mine"), Kind.REVIEW], True),
        ("mine", [bound("mine"), bound("", fresh=True)], False),
        ("mine", [bound("mine"), Kind.CANCELED], False),
        ("mine", [Kind.CLAIMED, Kind.REVIEW], False),
        ("mine", [bound("mine", "elsewhere")], False),
        ("mine", [Kind.CLAIMED, bound("")], None),
        ("mine", [bound(""), bound("mine")], True),
        ("mine", [bound(""), Kind.REVIEW], False),
        ("mine", [bound("", fresh=True), bound("")], False),
        ("", [bound(""), bound("found")], True),
        ("", [bound("", fresh=True), bound("new")], True),
        ("", [bound("", "elsewhere", fresh=True)], False),
    ],
)
def test_a_superseded_owner_learns_the_fate_of_its_run(run, drafts, reattached):
    drafts = [Draft(each, b"{}") if isinstance(each, Kind) else each for each in drafts]
    assert rules.successor_reattached(chain(genesis("t"), Fence(2, "s"), 1, drafts), "e", run) is reattached


OUTCOMES = [on.Ended(), on.QuestionRepeated({}), on.Continued(), on.EffectUnknown({})]
ENDS = [lines.ends(how, lines.WHOLE, error=lines.NOT_FOUND) for how in Close]
STREAM = [*[on.Events(), on.TurnEnding()] * 4, *ENDS, *OUTCOMES]
REPLIES = {
    do.Prepare: [on.Prepared()],
    do.AwaitAgent: [on.AgentChecked(True), on.AgentChecked(False), on.AgentChecked(False, True)],
    do.AwaitSlot: [on.SlotGranted()],
    do.Restore: [on.Restored()],
    do.FinishTurn: [*[on.Events()] * 4, *map(on.ResultUnread, on.ReadError), *OUTCOMES],
    do.Probe: [on.Probed(), on.Probed(refused=True), on.Probed(same_process=True)],
    do.ReadTask: [*[on.TaskRead()] * 4, on.TaskMissing(), *map(on.ReadFailed, on.ReadError), *OUTCOMES],
    do.WatchJournal: [on.Succeeded(False)],
    **dict.fromkeys((do.Bind, do.AwaitCommit, do.AppendResolution), (on.Committed(),)),
    **dict.fromkeys((do.Send, do.Subscribe, do.ReadStream), STREAM),
    **dict.fromkeys((do.Sleep, do.AwaitDrain), (on.Slept(),)),
    **dict.fromkeys((do.Complete, do.DeadLetter, do.Redirect), (on.Ended(),)),
}
CHECKING = (do.Restore, do.Send, do.FinishTurn, do.ReadTask, do.Complete)
ANY_TIME = [
    on.Start(lines.BEGIN), on.Recover(recovery.Resume(0, 2)), on.Recover(recovery.Reattach()),
    on.Message(lines.MORE), on.Answer(lines.YES), on.Answer(lines.NO, lines.YES), on.Cancel(), on.Stalled(),
    on.AgentHung(), on.CallUnsettled(), on.HandOver("drain"), on.Draining(), on.Resolve({}), on.Fenced(),
    on.Crashed(), on.Forwarded(lines.MORE), on.CancelSent(), on.CancelTimeout(), on.CloseTimeout(),
    on.QuietTimeout(), on.TurnClosing(), on.CliKilled(), *[on.CallsHeld()] * 8,
]  # fmt: skip


def test_in_any_order_of_inputs_every_reply_has_a_row_and_no_state_waits_for_nothing():
    dice, visited = random.Random(1), set()
    for _ in range(1_500):
        run, operation = Run(), None
        for _ in range(40):
            state = dice.choice([*[State.RUNNING] * 5, State.SUSPENDED])
            flags = {
                name: dice.random() < 0.8 for name in ("named", "begun", "agent_ready", "may_rerun", "has_slot")
            }
            flags["unsettled"] = dice.random() < 0.2
            if operation is not None and dice.random() < 0.8:
                doubts = [on.InDoubt(operation)] if isinstance(operation, CHECKING) else []
                event, operation = dice.choice([*REPLIES[type(operation)], *doubts]), None
            else:
                event = dice.choice(ANY_TIME)
            pending = [event]
            while pending:
                run, actions = machine.step(run, pending.pop(), Known(state=state, **flags))
                pending += [each.input for each in actions if isinstance(each, do.Deliver)]
                for action in actions:
                    if isinstance(action, do.Operation | do.Stop | do.Detach):
                        operation = action if isinstance(action, do.Operation) else None
            visited.add(run.phase)
            waits_beside = run.phase in (RunPhase.HOLDING, RunPhase.CANCELLING) and not run.streaming
            assert waits_beside or (operation is None) == (run.phase in AT_REST), (run, event)
    assert visited == set(RunPhase)
