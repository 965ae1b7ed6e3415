"""A re-run's artifacts find the shown ones whatever their ids look like; those left over are withdrawn."""

import random
import string

import pytest

from bridge.a2a.protocol.extension import ORDER, Marks
from bridge.a2a.reconciliation.artifact_matcher import Label
from bridge.a2a.reconciliation.outcomes import Show
from bridge.a2a.task.journal_fold import refold
from bridge.journal import Fence, chain, tip_of
from tests.unit.bridge.a2a.support.reconcile_events import Story, art, status, task

ONE, TWO = "9ddaa1c5-2083-417d-8d2a-5349b38d03cc", "440cc2d6-ae20-41fa-bf1b-aa5e31307085"
LONG = "a sentence that is long enough to be recognised"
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
    "alphabet", [string.hexdigits[:16], string.ascii_letters, string.ascii_letters + "0123456789_-"]
)
def test_random_strings_resemble_each_other(alphabet):
    rng = random.Random(1)
    pairs = [[Label.parse("".join(rng.choices(alphabet, k=16))) for _ in range(2)] for _ in range(1000)]
    assert sum(one.resembles(other) for one, other in pairs) >= 990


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


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (art("brave-otter", LONG), art("calm-heron", LONG)),
        (art(ONE, LONG, name="Cats"), art(TWO, LONG, name="On cats")),
    ],
)
def test_repeated_content_pairs_where_ids_or_names_do_not(old, new):
    story = killed_after(old)
    story.tell(new, DONE)
    assert [*story.held().values()] == [LONG]


def test_an_artifact_that_is_named_only_by_its_last_chunk_is_paired():
    story = killed_after(art(ONE, "thinking", append=True), art(ONE, "first", name="result", last=True))
    story.tell(art(TWO, "hm", append=True), art(TWO, "second", name="result", last=True), DONE)
    assert story.held() == {ONE: "second"}


def test_unnamed_artifacts_pair_in_order_unless_their_content_says_otherwise():
    story = killed_after(art("c-1", "The start"), art("c-2", "The end"), art("c-3", LONG))
    story.tell(art("c-7", LONG), art("c-8", "The end"), art("c-9", "fin"), art("c-10", "more"), DONE)
    assert story.held() == {"c-1": "The end", "c-2": "fin", "c-3": LONG, "c-10": "more"}
    assert [text for _, text in listed(story)] == [LONG, "The end", "fin", "more"]


@pytest.mark.parametrize("stem", ["part-", "artifact", f"{ONE}-"])
def test_a_new_numbered_id_is_a_new_artifact_once_a_numbered_id_has_come_back(stem):
    first, second = art(f"{stem}1", "a"), art(f"{stem}2", "b")
    story = killed_after(first, second)
    assert story.tell(first, art(f"{stem}3", "c"), second) == [f"{stem}3 = c"]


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


def test_a_third_run_finds_artifacts_that_the_second_one_moved():
    story = killed_after(art("n-1", "a"))
    story.tell(art("n-2", "ab"), art("n-1", "c"))
    story.again()
    story.tell(art("n-1", "c"), art("n-2", "ab"), DONE)
    assert dict(listed(story)) == {"n-1": "c", "n-2": "ab"}


def test_a_move_outlives_a_restart_that_comes_before_the_old_id_shows_anything():
    story = killed_after(art("n-1", "a long text"))
    story.note(story.run.receive(art("n-2", "a"), Marks("s")))
    assert story.tell(art("n-1", "a long")) == ["n-2 = a"]
    story.restart(fresh=False)
    story.tell(art("n-2", "b", append=True), DONE)
    assert listed(story) == [("n-2", "ab")]


def test_an_artifact_that_is_not_recreated_is_emptied_in_streams_and_absent_from_the_task():
    story = killed_after(art("answer", "x"), art("draft", "stale"))
    assert story.tell(art("answer", "x"), DONE) == ["rewind draft", "draft =  .", "completed"]
    assert story.run.shown.artifacts["draft"].content.parts == []
    assert listed(story) == [("answer", "x")]
    assert "metadata" not in task_of(story)


def test_an_answer_in_a_message_is_not_hidden_behind_empty_artifacts():
    story = killed_after(art("draft", "stale"))
    story.tell(status("COMPLETED", "the answer"))
    assert "artifacts" not in task_of(story)


@pytest.mark.parametrize("restart", [False, True])
def test_a_question_withdraws_missing_artifacts_and_the_run_may_still_create_them(restart):
    story = killed_after(art(ONE, "kept", name="a"), art("draft", "stale"))
    story.tell(art(TWO, "kept", name="a"), status("INPUT_REQUIRED", "which?"))
    assert listed(story) == [(ONE, "kept")]
    story.answer("this")
    if restart:
        story.restart(fresh=False)
    assert story.tell(art("draft", "new", append=True), DONE) == ["rewind draft", "draft = new", "completed"]
    assert listed(story) == [(ONE, "kept"), ("draft", "new")]


def test_the_finished_task_has_the_order_of_the_run_that_finished_it():
    story = killed_after(art("answer", "x"))
    story.tell(art("notes", "n"), art("answer", "x"), DONE)
    assert listed(story) == [("notes", "n"), ("answer", "x")]
    assert task_of(story)["metadata"] == {ORDER: ["notes", "answer"]}


def test_a_restart_of_the_sidecar_does_not_reorder():
    story = killed_after(art("a", "x"), art("b", "y"))
    story.tell(art("a", "x"), art("b", "yz"))
    artifacts = [each["artifactUpdate"]["artifact"] for each in (art("a", "x"), art("b", "yz"))]
    story.note(story.restart(fresh=False).snapshot(task("COMPLETED", artifacts=artifacts)))
    assert listed(story) == [("a", "x"), ("b", "yz")]


def test_a_marker_text_that_an_earlier_release_journalled_is_read_as_it_was():
    text = "[superseded: the run that finished this task did not produce this artifact]"
    story = Story()
    story.tell(art("a", "x"), art("a", text, last=True), DONE)
    assert listed(story) == [("a", text)]


def test_an_artifact_for_every_token_pairs_in_order():
    story = killed_after(*(art(f"old-{n}", f"w{n} ") for n in range(2000)))
    assert story.tell(*(art(f"old-{n + 5000}", f"w{n} ") for n in range(2000))) == []


def test_a_public_id_generated_by_an_earlier_release_yields_to_the_agents():
    story = killed_after(art(ONE, "a"))
    story.note([Show(art(ONE, "b", append=True), TWO), Show(art(f"{ONE}-2", "c"), ONE)])
    story.restart(fresh=False)
    story.tell(art(f"{ONE}-2", "d"), DONE)
    assert dict(listed(story)) == {ONE: "ab", f"{ONE}-2": "d", f"{ONE}-3": "c"}


def test_a_stable_id_pairs_by_id_regardless_of_names():
    story = killed_after(art("out-1", "a", name="x"), art("out-2", "b", name="y"))
    story.tell(art("out-2", "a", name="x"), art("out-1", "b", name="y"), DONE)
    assert story.held() == {"out-1": "b", "out-2": "a"}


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
