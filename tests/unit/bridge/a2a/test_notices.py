"""Notices reach clients on events that they merge into the task, and name only questions that were answered."""

import pytest

from bridge.a2a.protocol.extension import (
    ASKED_AGAIN,
    DISPLACED_FILES,
    FORGOTTEN,
    IGNORED_FILES,
    UNPROTECTED_FILES,
    UNREAD,
)
from bridge.a2a.reconciliation.notices import OTHER_AGENT, Notices
from bridge.a2a.reconciliation.outcomes import Finish, Reply, Rewind, Show
from bridge.a2a.task.journal_fold import refold
from bridge.calls.stored.commands import Result
from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Draft, Fence, Kind, chain, tip_of
from bridge.jsontext import write
from tests.unit.bridge.a2a.support.reconcile_events import Story, art, message, status, task


def keys(outcome):
    (body,) = outcome.event.values()
    return [*body.get("metadata", {})]


def forgotten():
    notices = Notices({}, {})
    notices.forget(OTHER_AGENT, 2)
    return notices


def test_a_notice_rides_on_the_first_status_and_on_the_end():
    working, done = status("WORKING"), status("COMPLETED")
    done["statusUpdate"]["metadata"] = {"own": 1}
    outcomes = [Rewind(status=0), Show(art("a", "x")), Show(working), Show(working), Finish(Kind.COMPLETED, done)]
    forgotten().attach(outcomes)
    assert [keys(each) for each in outcomes[1:]] == [[], [FORGOTTEN], [], ["own", FORGOTTEN]]
    assert "metadata" not in working["statusUpdate"]


def test_a_notice_for_a_run_that_no_agent_has_accepted_is_withdrawn():
    for was_accepted in (False, True):
        notices, outcomes = forgotten(), [Show({"task": task()})]
        notices.begin_run(was_accepted=was_accepted)
        notices.attach(outcomes)
        assert (keys(outcomes[0]), notices.forgotten) == ([FORGOTTEN] * was_accepted, None)


def test_a_task_and_a_reply_carry_it():
    outcomes = [Show({"task": task()}), Reply({"message": message("hi")})]
    forgotten().attach(outcomes)
    assert [keys(each) for each in outcomes] == [[FORGOTTEN], [FORGOTTEN]]


def test_it_is_in_the_task_before_any_event_has_carried_it_and_outlives_the_sidecar():
    story, bound = Story(), {"fresh": False, "forgotten": forgotten().forgotten}
    story.tell(status("WORKING"))
    story.drafts.append(Draft(Kind.BOUND, write(bound)))
    metadata = refold(chain(tip_of("T", []), Fence(1, "s"), 0, story.drafts)).metadata
    assert metadata[FORGOTTEN]["reason"] == OTHER_AGENT
    outcomes = [Finish(Kind.COMPLETED, status("COMPLETED"))]
    Notices(metadata, bound).attach(outcomes)
    assert keys(outcomes[0]) == [FORGOTTEN]


class Asker(Story):
    def __init__(self):
        super().__init__()
        self.notices, self.last = Notices({}, {}), None

    def flags(self, question, answer="yes"):
        outcomes = self.run.receive(status("INPUT_REQUIRED", question))
        flagged = self.notices.note_question(outcomes, self.run, 2)
        self.notices.attach(outcomes)
        self.last = next((each.event for each in reversed(outcomes) if isinstance(each, Show)), None)
        if self.note(outcomes)[-1] == "suspend" and answer:
            self.answer(answer, len(self.drafts))
        return flagged


def test_each_unused_answer_explains_one_reworded_question():
    story = Asker()
    assert [story.flags("size?"), story.flags("colour?")] == [False, False]
    story.again()
    assert [story.flags("which size?"), story.flags("which colour?"), story.flags("when?")] == [True, True, False]
    assert story.last["statusUpdate"]["metadata"][ASKED_AGAIN]["questions"] == [3, 4]


def test_a_replayed_answer_and_a_question_that_was_never_answered_are_not_flagged():
    story = Asker()
    story.flags("size?")
    story.flags("colour?", answer=None)
    story.again()
    assert [story.flags("size?"), story.flags("which colour?")] == [False, False]
    story.restart(fresh=False)
    assert not story.flags("when?")


def test_a_third_run_is_flagged_once_for_a_question_that_two_runs_asked():
    story = Asker()
    story.flags("size?")
    story.again()
    assert story.flags("which size?")
    story.again()
    assert [story.flags("what size?"), story.flags("when?")] == [True, False]


COMMAND = {"phase": "intent", "call": 2, "label": "RUN ls", "target": "@commands"}
LEFT_NOTHING = {"phase": "answer", "call": 2, "left_nothing": True}


@pytest.mark.parametrize(
    ("entries", "is_warned"),
    [
        ([COMMAND, LEFT_NOTHING], False),
        ([], True),
        ([COMMAND], True),
        ([COMMAND, {"phase": "answer", "call": 2}], True),
        ([COMMAND, LEFT_NOTHING, COMMAND | {"call": 4}], True),
        ([COMMAND, LEFT_NOTHING, COMMAND | {"call": 4, "kind": "function"}], True),
        ([COMMAND, LEFT_NOTHING, {"phase": "local", "change": "wrote a"}], True),
        ([COMMAND, LEFT_NOTHING, {"phase": "unrecorded", "address": "the program 'x'"}], True),
    ],
)
def test_only_commands_that_have_left_nothing_spare_the_warning(entries, is_warned):
    ledger = CallLedger()
    for each in ({"phase": "local", "change": "started ls"}, *entries):
        ledger.apply(each)
    assert ledger.may_have_changed_files is is_warned


def test_a_result_has_left_nothing_if_it_names_only_the_agents_own_files():
    assert Result(1, files=[[0, 0o600, 1]]).has_left_nothing
    others = Result(left=[["a", 1]]), Result(files=[["/tmp/a", 0o600, 1]]), Result(has_more=True)
    assert not any(each.has_left_nothing for each in others)


def test_a_rerun_on_changed_files_names_the_option():
    ledger, notices, outcomes = CallLedger(), Notices({}, {}), [Finish(Kind.COMPLETED, status("COMPLETED"))]
    ledger.apply({"phase": "local", "call": 0, "change": "started make"})
    assert (ledger.local_change, ledger.sent, ledger.review()) == ("started make", 0, None)
    notices.warn_of_files(2)
    notices.attach(outcomes)
    assert "--workspace" in outcomes[0].event["statusUpdate"]["metadata"][UNPROTECTED_FILES]["message"]


def test_the_next_status_names_the_ignored_files_that_are_not_saved():
    notices, outcomes = Notices({}, {}), [Show(status("WORKING"))]
    notices.note_ignored({"paths": ["out"]})
    notices.attach(outcomes)
    assert outcomes[0].event["statusUpdate"]["metadata"] == {IGNORED_FILES: {"paths": ["out"]}}


def test_an_unread_stored_task_is_noted_on_the_end():
    notices, outcomes = Notices({}, {}), [Show(status("WORKING")), Show(status("COMPLETED"))]
    notices.note_unread(2)
    notices.attach(outcomes)
    working, end = (each.event["statusUpdate"] for each in outcomes)
    assert ("metadata" in working, end["metadata"][UNREAD]["attempt"]) == (False, 2)


def test_only_the_end_of_a_stream_names_displaced_files():
    notices = Notices({}, {})
    notices.displaced = {"paths": []}
    outcomes = [
        Show({"task": {"status": {"state": each}}}) for each in ("TASK_STATE_WORKING", "TASK_STATE_INPUT_REQUIRED")
    ]
    notices.attach(outcomes)
    assert [each.event["task"].get("metadata") for each in outcomes] == [None, {DISPLACED_FILES: {"paths": []}}]


def test_a_warning_of_leftovers_yields_to_one_of_repeats():
    notices = Notices({}, {})
    notices.warn_of_memory(2)
    assert notices.of_run["unrecorded"]["reason"] == "memory"
    notices.warn_of_repeats(2, is_observed=True)
    notices.warn_of_memory(2)
    assert notices.of_run["unrecorded"]["reason"] == "used"


def test_a_notice_is_withdrawn_once_until_the_model_shows_whether_it_holds():
    notices, outcomes = forgotten(), [Show({"task": task()})]
    assert notices.withdraw_forgotten()["reason"] == OTHER_AGENT
    notices.attach(outcomes)
    assert (keys(outcomes[0]), notices.withdraw_forgotten()) == ([], None)
