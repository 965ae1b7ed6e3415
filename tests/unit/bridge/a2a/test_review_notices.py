"""The notices that a task waits for an operator, and that it goes on."""

from bridge.a2a.protocol.dialect import COMPLETED, INPUT_REQUIRED, WORKING, status_event
from bridge.a2a.protocol.extension import REVIEW
from bridge.a2a.reconciliation.notices import Notices, review_notice
from bridge.a2a.reconciliation.outcomes import Finish
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.task.fold import TaskFold
from bridge.a2a.task.journal_fold import advance
from bridge.journal import Kind

SAID = {"messageId": "said", "role": "ROLE_AGENT", "parts": [{"text": "Which?"}]}
ANSWER = {"messageId": "answer", "role": "ROLE_USER", "parts": [{"text": "This."}]}


def showing(state, **more):
    event = {"task": {"id": "t", "contextId": "c", "status": {"state": state, "message": SAID}, **more}}
    shown = ShownOutput()
    shown.show(event)
    return shown, TaskFold.from_task(event["task"])


def test_a_notice_is_a_bare_status_whose_text_is_gone_at_the_end():
    shown, fold = showing(WORKING)
    for kind, waiting in ((Kind.REVIEW, True), (Kind.RESOLVED, False)):
        advance(fold, kind, review_notice(shown, 1500, waiting=waiting))
        assert fold.status == {"state": WORKING, "timestamp": "1970-01-01T00:00:01.500Z"}
        assert (fold.metadata[REVIEW]["waiting"], fold.task()["history"]) == (waiting, [SAID])
    notices, ending = Notices({}, {}), [Finish(Kind.COMPLETED, status_event("t", "c", {"state": COMPLETED}))]
    notices.note_review({})
    notices.note_review(fold.metadata)
    notices.attach(ending)
    fold.apply(ending[0].event)
    advance(fold, Kind.RESOLVED, {"by": "an operator who settles a dead letter"})
    assert fold.metadata == {REVIEW: {"waiting": False}}


def test_a_question_stays_while_it_is_open_and_returns_if_its_answer_is_refused():
    shown, fold = showing(INPUT_REQUIRED)
    asked = fold.status
    advance(fold, Kind.REVIEW, review_notice(shown, 0, waiting=True))
    assert (fold.status, fold.metadata[REVIEW]["waiting"]) == (asked, True)
    shown.apply(Kind.INPUT, {"id": "answer", "message": ANSWER})
    fold.add_message(ANSWER)
    advance(fold, Kind.RESOLVED, review_notice(shown, 0, waiting=False))
    assert fold.state == WORKING
    fold.withdraw_message("answer")
    assert fold.status == asked
