"""A re-run's artifacts find the shown ones whatever their ids look like; those left over are withdrawn."""

import pytest

from bridge.a2a.protocol.extension import ORDER, Marks
from bridge.a2a.task.journal_fold import refold
from bridge.journal import Fence, chain, tip_of
from tests.unit.bridge.a2a.support.reconcile_events import Story, art, status

ONE, TWO = "9ddaa1c5-2083-417d-8d2a-5349b38d03cc", "440cc2d6-ae20-41fa-bf1b-aa5e31307085"
DONE = status("COMPLETED")

IDS = [
    (ONE, TWO),
    ("chatcmpl-9f2a61c0", "chatcmpl-B9MHDbslfkBeAs8l4bebGdFOJ6PeG"),
    (f"report-{ONE}", f"report-{TWO}"),
    (f"{ONE}-result", f"{TWO}-result"),
    ("7", "12"),
    ("artifact7", "artifact1"),
    ("out_1767323045.678", "out_1767323051.2"),
    ("2026-01-02T03:04:05Z", "2026-01-02T03:04:11Z"),
    ("01ARZ3NDEKTSV4RRFFQ69G5FAV", "01BX5ZZKBKACTAV9WEVGEMMVRZ"),
    ("VaStGXRq_ZbjdHiKB-myT", "Uakgb_JqmBgnJDMbcJqLJ"),
    ("xkqjzhab", "melotabi"),
    ("отчёт-1", "отчёт-2"),
]
NAMES = [("", ""), ("answer", "answer"), ("answer-0301.md", "answer-0302.md"), (ONE, TWO)]


def task_of(story):
    return refold(chain(tip_of("T", []), Fence(1, "s"), 0, story.drafts)).task()


def listed(story):
    artifacts = task_of(story).get("artifacts", [])
    return [(each["artifactId"], "".join(part["text"] for part in each["parts"])) for each in artifacts]


def killed_after(*events):
    story = Story()
    story.tell(*events)
    story.again()
    return story


@pytest.mark.parametrize(("old", "new"), IDS)
def test_a_repeat_under_another_id_continues_the_shown_artifact(old, new):
    story = killed_after(art(old, "one two"))
    assert story.tell(art(new, "one"), art(new, " two three", append=True, last=True), DONE) == [
        f"{old} +=  three .",
        "completed",
    ]


@pytest.mark.parametrize("names", NAMES)
@pytest.mark.parametrize(("old", "new"), IDS)
def test_different_text_under_another_id_replaces_the_shown_artifact(old, new, names):
    story = killed_after(art(old, "first", name=names[0]))
    story.tell(art(new, "second", name=names[1]), DONE)
    assert story.held() == {old: "second"}
    assert task_of(story)["artifacts"][0]["name"] == names[1]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (art("summary", "x"), art("details", "y")),
        (art("finalReport", "x", name="n"), art("draftReport", "y", name="n")),
        (art(f"report-{ONE}", "x"), art(f"notes-{TWO}", "y")),
        (art(ONE, "x", name="report"), art(TWO, "y", name="notes")),
        (art("log", "x"), art(TWO, "y")),
    ],
)
def test_an_artifact_that_is_plainly_another_one_leaves_the_shown_one_alone(old, new):
    story = killed_after(old)
    assert len(story.tell(new)) == 1
    assert story.tell(old) == []
    assert [*story.held().values()] == ["x", "y"]


@pytest.mark.parametrize("form", ["{}", "report-{}", "{:.8}"])
def test_a_replayed_random_id_does_not_keep_the_next_artifact_from_being_paired(form):
    replayed, old, new = map(form.format, (ONE, TWO, "c6abec2d-e11f-45e4-be41-8cb13677f651"))
    story = killed_after(art(replayed, "a", name="right"), art(old, "b", name="left"))
    assert story.tell(art(replayed, "a", name="right"), art(new, "b", name="left"), DONE) == ["completed"]


@pytest.mark.parametrize("then", ["nothing", "a restart", "a checkpoint and a restart"])
def test_stable_numbered_ids_in_another_order_end_under_their_own_ids(then):
    story = killed_after(art("part-2", "two"))
    first = art("part-1", "the first")
    story.note(story.run.receive(first, Marks("s")) if "checkpoint" in then else story.run.receive(first))
    story.tell(art("part-2", "two", last=True))
    if then != "nothing":
        story.restart(fresh=False)
    story.tell(art("part-1", "!", append=True), DONE)
    assert dict(listed(story)) == {"part-1": "the first!", "part-2": "two"}


def test_an_artifact_that_is_not_recreated_is_emptied_in_streams_and_absent_from_the_task():
    story = killed_after(art("answer", "x"), art("draft", "stale"))
    assert story.tell(art("answer", "x"), DONE) == ["rewind draft", "draft =  .", "completed"]
    assert story.run.shown.artifacts["draft"].content.parts == []
    assert listed(story) == [("answer", "x")]
    assert "metadata" not in task_of(story)


def test_the_finished_task_has_the_order_of_the_run_that_finished_it():
    story = killed_after(art("answer", "x"))
    story.tell(art("notes", "n"), art("answer", "x"), DONE)
    assert listed(story) == [("notes", "n"), ("answer", "x")]
    assert task_of(story)["metadata"] == {ORDER: ["notes", "answer"]}


def test_a_marker_text_that_an_earlier_release_journalled_is_read_as_it_was():
    text = "[superseded: the run that finished this task did not produce this artifact]"
    story = Story()
    story.tell(art("a", "x"), art("a", text, last=True), DONE)
    assert listed(story) == [("a", text)]


def test_the_order_is_named_for_a_client_that_subscribed_while_an_artifact_was_withdrawn():
    story = killed_after(art("a", "x"), art("b", "y"))
    story.tell(art("b", "y"), status("INPUT_REQUIRED", "which?"))
    assert listed(story) == [("b", "y")]  # such a client lists "a" after "b" when it returns
    story.answer("this")
    story.again()
    story.tell(art("a", "x"), art("b", "y"), DONE)
    assert task_of(story)["metadata"] == {ORDER: ["a", "b"]}


def test_the_order_is_also_named_if_the_sidecar_ends_the_task():
    story = killed_after(art("a", "x"), art("b", "y"))
    story.tell(art("b", "y"), status("INPUT_REQUIRED", "which?"))
    story.answer("this")
    story.tell(art("a", "x"))
    story.note(story.run.sidecar_status("TASK_STATE_FAILED"))
    assert task_of(story)["metadata"] == {ORDER: ["a", "b"]}
