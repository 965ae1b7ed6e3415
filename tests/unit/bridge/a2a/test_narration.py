"""A resumed run's artifact keeps the text of the rounds that it skips."""

import pytest

from bridge.a2a.reconciliation.narration import Said
from bridge.a2a.reconciliation.outcomes import Rewind
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput

TASK = {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}}


def artifact(text):
    return {"artifactId": "a", "parts": [{"text": text}]}


def stream(run, chunks):
    updates = [{"artifact": artifact(text), "append": at > 0} for at, text in enumerate(chunks)]
    events = [{"task": TASK}, *({"artifactUpdate": {"taskId": "t", **update}} for update in updates)]
    return [outcome for event in events for outcome in run.receive(event)]


def resumed(shown_text, answers):
    """Returns the run after one that has shown a text. An answer in brackets is skipped."""
    stream(RunReconciler(shown := ShownOutput(), fresh=True), [shown_text])
    run = RunReconciler(shown, fresh=False)
    run.narrations.answers = [Said(text.strip("[]"), text.startswith("[")) for text in answers]
    return run


def text_of(run):
    return "".join(part["text"] for part in run.shown.artifacts["a"].content.parts)


@pytest.mark.parametrize("size", [1, 3, 100])
@pytest.mark.parametrize(
    ("shown", "answers", "rerun", "final"),
    [
        ("One.Two.", ["[One.]", "Two.", "Done."], "Two.Done.", "One.Two.Done."),
        ("One.Two.", ["One.", "[Two.]", "Done."], "One.Done.", "One.Two.Done."),
        ("Hm.Hm.Hm.", ["[Hm.]", "Hm.", "[Hm.]"], "Hm.Hm.", "Hm.Hm.Hm.Hm."),
        ("One.\n(mail)\nTwo.\n", ["[One.]", "[]", "Two."], "Two.\nDone.", "One.\n(mail)\nTwo.\nDone."),
        ("One.Do", ["[One.]", "Done."], "Done.", "One.Done."),
    ],
)
def test_the_text_goes_on_as_without_a_kill(shown, answers, rerun, final, size):
    run = resumed(shown, answers)
    outcomes = stream(run, [rerun[at : at + size] for at in range(0, len(rerun), size)])
    outcomes += run.stored_artifacts(TASK | {"artifacts": [artifact(rerun)]})
    assert (text_of(run), any(isinstance(outcome, Rewind) for outcome in outcomes)) == (final, False)


@pytest.mark.parametrize(("last", "final"), [("One.Done.", "One.Two.Done."), ("Done.", "Done.")])
def test_a_final_copy_keeps_the_skipped_text_if_it_has_the_text_before(last, final):
    run = resumed("One.Two.", ["One.", "[Two.]"])
    stream(run, ["One.", "Done."])
    run.receive({"artifactUpdate": {"taskId": "t", "artifact": artifact(last), "lastChunk": True}})
    assert text_of(run) == final


def test_an_artifact_without_the_answers_is_replaced_if_it_differs():
    stream(run := resumed("A report.", ["[One.]", "Done."]), ["Ano", "ther report."])
    assert text_of(run) == "Another report."
