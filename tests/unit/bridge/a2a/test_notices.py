"""Notices reach clients on events that they merge into the task, and name only questions that were answered."""

import pytest

from bridge.a2a.protocol.extension import (
    ASKED_AGAIN,
    FORGOTTEN,
    UNREAD,
)
from bridge.a2a.reconciliation.notices import OTHER_AGENT, Notices
from bridge.a2a.reconciliation.outcomes import Finish, Rewind, Show
from bridge.a2a.task.journal_fold import refold
from bridge.calls.stored.commands import Result
from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Draft, Fence, Kind, chain, tip_of
from bridge.jsontext import write
from tests.unit.bridge.a2a.support.reconcile_events import Story, art, status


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


def test_an_unread_stored_task_is_noted_on_the_end():
    notices, outcomes = Notices({}, {}), [Show(status("WORKING")), Show(status("COMPLETED"))]
    notices.note_unread(2)
    notices.attach(outcomes)
    working, end = (each.event["statusUpdate"] for each in outcomes)
    assert ("metadata" in working, end["metadata"][UNREAD]["attempt"]) == (False, 2)
