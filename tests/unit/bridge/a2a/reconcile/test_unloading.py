"""Unloading a task's output changes nothing that is journalled or shown."""

import random
from collections import Counter
from contextlib import suppress

import pytest

from bridge.a2a.protocol.extension import NO_MARKS
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.task.fold import TaskFold, task_json
from bridge.journal import Kind
from tests.unit.bridge.a2a.reconcile.test_turn_end import ASKS, DONE, WORKING, chunk, status, task
from tests.unit.bridge.a2a.support import reconcile_cases
from tests.unit.bridge.a2a.support.model_client import Limit
from tests.unit.bridge.a2a.support.reconcile_cases import Case


class UnloadingCase(Case):
    """A case whose output is unloaded before each event that allows it, and before each new run."""

    def __init__(self, rng, counts, **options):
        super().__init__(rng, **options)
        self.current, case = None, self

        class Unloading(RunReconciler):
            def __init__(self, shown, **options):
                super().__init__(shown, **options)
                case.current = self
                if not self.fresh and not options.get("reattached"):
                    counts["new run"] += not self.can_unload
                    self.unload()

            def receive(self, event, marks=NO_MARKS):
                if self.can_unload:
                    self.unload()
                if self.needs_output(event):
                    case.load()
                counts["first run" if self.fresh else "re-run"] += self.shown.unloaded
                return super().receive(event, marks)

        self.reconciler = Unloading

    def load(self):
        if self.shown.unloaded:
            self.current.reload(ShownOutput.fold(self.entries))

    def _refold(self):
        self.load()
        super()._refold()

    def _restart_sidecar(self, run, agent):
        self.load()
        return super()._restart_sidecar(run, agent)


def journal_of(case):
    with suppress(Limit):
        case.run()
    return [(entry.kind, entry.body) for entry in case.entries]


def test_random_tasks_have_the_same_journal_when_they_are_unloaded(monkeypatch):
    counts = Counter()
    for seed in range(300):
        forms = seed % 2 == 0
        expected = journal_of(Case(random.Random(seed), forms=forms))
        with monkeypatch.context() as patch:
            case = UnloadingCase(random.Random(seed), counts, forms=forms)
            patch.setattr(reconcile_cases, "RunReconciler", case.reconciler)
            assert journal_of(case) == expected, f"seed {seed}"
    assert min(counts[each] for each in ("first run", "re-run", "new run")) > 50, counts


def test_a_run_that_begins_at_the_last_answer_still_does_after_a_reload():
    def answered():
        shown = ShownOutput()
        for event in (task(WORKING), status(WORKING, "thinking"), status(ASKS, "which?")):
            shown.show(event)
        shown.apply(Kind.INPUT, {"id": "answer", "message": {}})
        return shown

    run = RunReconciler(answered(), fresh=False)
    run.begin_at_turn()
    run.unload()
    run.reload(answered())
    assert run.shown.inherited == {"thinking", "which?"}


def test_unloaded_output_is_never_taken_for_the_whole():
    run, fold = RunReconciler(ShownOutput(), fresh=True), TaskFold()
    for event in (task(WORKING), chunk("text")):
        run.receive(event)
        fold.apply(event)
    run.unload()
    fold.unload()
    fold.apply(status(DONE))
    assert fold.state == DONE
    for use in (
        fold.task, lambda: task_json(fold), run.close_turn, run.begin_at_turn, lambda: run.snapshot({}),
        lambda: run.stored_artifacts({}), lambda: RunReconciler(run.shown, fresh=False),
    ):  # fmt: skip
        with pytest.raises(RuntimeError, match="unloaded"):
            use()
