"""The planner takes the journal of ``test --kill`` as it takes that of a real kill."""

import pytest

from bridge.forks.killed_runs import KilledJournal
from bridge.journal import Kind
from tests.unit.bridge.resume.journals import Journal, called, said


class Fork(Journal):
    """The copies of a task that mails and pays in its first round, and saves a message in its second."""

    def __init__(self, *, has_question=False):
        super().__init__()
        self.steps.pop()  # no run has begun
        self.note("fork", copying=True)
        if has_question:
            self.add(Kind.EVENT)
            self.add(Kind.INPUT, message={"parts": [{"text": "tea"}]})
        self.named = {}
        work = {
            0: lambda: self.named.update(pay=self.step()),
            1: lambda: self.named.update(drawn=self.note("values"), save=self.step(places=["db#messages"])),
        }
        self.named |= zip(
            ("first", "second", "last"),
            self.loop(called("mail"), called("add"), said("ok"), work=work),
            strict=True,
        )
        self.note("fork")
        self.begin_run()

    def killed(self, *names):
        """Journals a run that makes some steps, and is killed in the last. ``use`` is an unrecorded one."""
        for name in names[:-1]:
            self.use() if name == "use" else self.note("replayed", self.named[name])
        self.note("replayed", open=self.named[names[-1]])
        self.begin_run()
        return self

    @property
    def view(self):
        return KilledJournal([step for step in self.steps if step[1] is not Kind.EVENT])

    def as_if_sent(self):
        journal = Journal()
        journal.steps = self.view.as_if_sent()
        return journal


def test_a_finished_round_with_an_unrecorded_use_is_skipped_with_its_steps():
    fork = Fork().killed("first", "use", "pay", "second")
    plan, named = fork.as_if_sent().plan(), fork.named
    assert (plan.skipped, plan.dropped, plan.repeats) == ([named["first"]], [named["first"], named["pay"]], False)


def test_the_same_round_is_cut_by_a_kill_inside_it_although_the_copies_go_on():
    assert Fork().killed("first", "use", "pay").as_if_sent().plan().review["cause"] == "cut"


def test_the_answer_that_was_open_at_the_kill_has_cut_nothing():
    fork = Fork()
    fork.note("replayed", open=fork.named["first"])
    fork.use()
    assert fork.as_if_sent().plan().review is None


def test_a_task_without_unrecorded_work_is_replayed():
    assert Fork().killed("first", "pay", "second").as_if_sent().plan() is None


def test_the_loops_have_only_the_calls_that_were_reached_and_need_no_key():
    fork = Fork().killed("second")
    fork.steps[fork.named["second"] - 1][2].update(checkpoint="sealed", exact=[[[99, 0, 5]], "digest"])
    [loop] = fork.as_if_sent().loops.loops
    assert [call.call for call in loop.calls] == [fork.named["second"]]


def test_an_answer_of_the_client_begins_a_turn_once_the_run_has_come_that_far():
    fork = Fork(has_question=True)
    assert (fork.as_if_sent().loops.turn, fork.killed("first").as_if_sent().loops.turn) == (0, 1)


@pytest.mark.parametrize("places", [[], ["db#messages"]])
def test_the_bookkeeping_after_the_kill_is_live_and_gets_new_ids(places):
    fork = Fork().killed("first", "use", "pay", "second")
    plan = fork.view.extended(fork.as_if_sent().plan(places))
    assert (fork.named["save"] in plan.dropped, fork.named["drawn"] in plan.withheld) == (bool(places),) * 2


def test_the_draws_before_a_reached_step_are_judged_by_the_plan():
    fork = Fork().killed("first", "pay", "second", "use", "save", "last")
    assert fork.named["drawn"] in fork.as_if_sent().plan().withheld


def test_the_bookkeeping_that_the_original_knew_counts_from_the_start():
    fork = Fork()
    fork.steps.pop()
    fork.note("books", places=["db#messages"])
    fork.note("fork")
    fork.begin_run()
    plan = fork.view.extended(fork.killed("first", "use", "second").as_if_sent().plan())
    assert (plan.places, 0 in plan.dropped) == (["db#messages"], False)
