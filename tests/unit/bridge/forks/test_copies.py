"""What a fork copies, and how its runs use the copies."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.log import CallLog
from bridge.calls.stored.ledger import CallLedger
from bridge.calls.stored.requests import RequestWriter, StoredRequest, StoredRequests
from bridge.forks.copies import Copy, Original
from bridge.journal import NO_FENCE, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.steps.history import History as Playback
from tests.unit.bridge.support.journals import journal

IDS = {"taskId": "fork", "contextId": "context"}
FIRST = 7


def call(path="/pay", method="POST", **body):
    return describe("shop", method, path, {}, json.dumps(body).encode(), rules=CallRules())


def numbered(drafts, first=1):
    return [Entry(at, NO_FENCE, kind, 0, "", "", "", body) for at, (kind, body) in enumerate(drafts, first)]


class Task:
    """The journal of an original, entry by entry."""

    def __init__(self):
        self.drafts = []

    def add(self, kind=Kind.CALL, /, **body):
        self.drafts.append((kind, write(({"call": 0} if kind is Kind.CALL else {}) | body)))
        return len(self.drafts)

    def begin(self, request, /, run=1, **more):
        intent = Playback(run).intent("task", len(self.drafts) + 1, request, "", None)
        return self.add(**intent | more)

    def made(self, request, /, status=200, run=1, **more):
        number = self.begin(request, run, **more)
        self.add(phase="answer", call=number, status=status, text="ok", headers=[], usage=[7, 3])
        return number

    def message(self, id_, *, asked):
        if asked:
            status = {"state": "TASK_STATE_INPUT_REQUIRED", "timestamp": "2020", "message": {"taskId": "old"}}
            self.add(Kind.EVENT, event={"statusUpdate": {"status": status}})
        return self.add(Kind.INPUT, id=id_, headers="old", message={"taskId": "old"})

    @property
    def original(self):
        return Original(numbered(self.drafts))

    def fork(self, *arguments, **options):
        """Returns a task that begins with the copies."""
        fork = Task()
        for _ in range(FIRST - 1):
            fork.add(Kind.VOTERS)
        fork.drafts += Copy(self.original, *arguments, **options).drafts(FIRST, IDS, {"headers": "new"})
        return fork

    def bodies(self, kind=Kind.CALL):
        return [json.loads(body) for each, body in self.drafts if each is kind]

    def playback(self, run=1):
        playback = Playback(run)
        for entry in numbered(self.drafts):
            playback.apply(entry.seq, entry.kind, json.loads(entry.body))
        return playback

    def hold(self, request, nearest, run, phase):
        number = self.begin(request, run, phase="held", reason="diverged", miss={"nearest": nearest, "paths": []})
        self.add(Kind.RESOLVED, attempt=run, effects=[{"step": f"call-{number}", "phase": phase, "result": None}])
        return number


def test_copies_are_replayed_and_are_neither_calls_nor_spend_of_the_fork():
    task, writer = Task(), RequestWriter()
    for text in ("word " * 99, "word " * 99 + "more"):
        request = writer.member(len(task.drafts) + 1, StoredRequest("POST shop", {}, text), 10_000)
        task.made(call(text=text), request=request, child={"group": ""})
    fork = task.fork().fork()
    ledger, requests = CallLedger(), StoredRequests()
    for at, body in enumerate([{"phase": "fork"}, *fork.bodies()], FIRST - 1):
        ledger.apply(body)
        requests.apply(at, body)
    assert (ledger.sent, ledger.tokens, ledger.children, ledger.affected) == (0, 0, {}, {"shop"})
    assert CallLog(numbered(fork.drafts), lambda *_: 1).rows == []
    found = (playback := fork.playback()).take(call(text=text))
    assert playback.may_replay(found)
    assert requests.get(found.call).text == text
    assert fork.bodies()[-1]["copied"] == {"usage": [7, 3]}


def test_from_the_step_on_only_effects_that_may_have_happened_are_copied():
    task = Task()
    task.made(call("/before", "GET"))
    step = task.made(call("/read", "GET"))
    task.made(call("/rejected"), 422)
    task.add(phase="failed", call=task.begin(call("/busy")), status=429)
    task.begin(call("/never"), phase="held", reason="diverged")
    task.made(call("/paid"), effect="idempotent", replaces=step)
    task.begin(call("/open"), origin="o", key_run=1)
    intents = {each["label"].partition("/")[2]: each for each in task.fork(step).bodies() if "label" in each}
    assert {name: (each.get("effect"), "withheld" in each) for name, each in intents.items()} == {
        "before": (None, False), "paid": ("once", True), "open": ("once", False),
    }  # fmt: skip
    assert ("origin" in intents["open"], intents["open"]["idempotency_key"]) == (False, "")
    playback = task.fork(step).playback()
    assert playback.needs_review(playback.take(call("/open")))
    assert task.original.own_effects() == {10, 12}
    assert task.fork().original.own_effects() == set()


def test_an_operators_word_covers_one_effect_of_the_original():
    task = Task()
    for number in (1, 2):
        task.made(call(n=number))
    fork = task.fork(1)
    assert fork.playback().take(call(n=1)) is None
    fork.hold(call(n=1), FIRST, 1, "not_done")
    playback = fork.playback(2)
    assert not playback.may_replay(playback.take(call(n=1)))
    assert playback.repeats_original(call(n=2))

    fork = task.fork()
    fork.hold(call(n=9), FIRST, 1, "not_done")
    playback = fork.playback(2)
    assert (playback.diverges(call(n=8)), playback.diverges(call("/other"))) == (True, False)


@pytest.mark.parametrize("step", [0, 1])
def test_an_effect_on_a_new_target_may_be_any_unused_one_of_the_original(step):
    def moved(path="/pay", method="POST", **body):
        return describe("store", method, path, {}, json.dumps(body).encode(), rules=CallRules())

    task = Task()
    for number in (1, 2):
        task.made(call(n=number))
    playback = (fork := task.fork(step)).playback()
    assert [*map(playback.diverges, (moved(n=1), moved("/charge"), moved("/list", "GET")))] == [True, True, False]
    assert [each.call for each in playback.near(moved(n=1))] == [FIRST, FIRST + 2]

    fork.hold(moved(n=1), FIRST, 1, "done")
    playback = fork.playback(2)
    assert (playback.take(moved(n=1)).answer_at, playback.diverges(moved(n=2))) == (FIRST + 1, True)
    fork.hold(moved(n=2), FIRST + 2, 2, "not_done")
    playback = fork.playback(3)
    assert playback.diverges(moved(n=3))  # it may be the first in another form
    playback.take(moved(n=1))
    assert not playback.diverges(moved(n=3))


def test_a_fork_that_has_used_the_originals_effects_may_have_one_on_a_new_target():
    task = Task()
    task.made(call())
    playback = task.fork().playback()
    playback.take(call())
    assert not playback.diverges(describe("mail", "POST", "/send", {}, b"{}", rules=CallRules()))


def test_the_clients_messages_before_the_step_are_addressed_to_the_fork():
    task = Task()
    task.message("overtaken", asked=False)
    task.message("answer", asked=True)
    step = task.made(call("/a", "GET"))
    task.message("aside", asked=False)
    assert [each["id"] for each in task.fork().bodies(Kind.INPUT)] == ["answer", "aside"]
    fork = task.fork(step)
    assert fork.bodies(Kind.INPUT) == [{"id": "answer", "headers": "new", "message": IDS}]
    assert [each["event"]["statusUpdate"]["status"] for each in fork.bodies(Kind.EVENT)] == [
        {"state": "TASK_STATE_INPUT_REQUIRED", "message": IDS}, {"state": "TASK_STATE_WORKING"},
    ]  # fmt: skip


def test_a_fork_is_incomplete_until_its_last_copy_and_its_copies_are_not_its_output():
    opening = [(Kind.DISPATCHED, {"fork": {"task": "old"}}), Kind.CLAIMED, Kind.BOUND]
    marks = [(Kind.CALL, {"phase": "fork", "copying": True}), (Kind.CALL, {"phase": "x", "text": "x" * 9999})]
    entries = journal(*opening, *marks, (Kind.CALL, {"phase": "fork"}))
    cut, whole = (Handoff.fold(json.loads(entries[0].body)["task"], each) for each in (entries[:-1], entries))
    assert (cut.calls.is_copying, whole.calls.is_copying, whole.fork) == (True, False, {"task": "old"})
    assert whole.output < 100 < cut.output


def test_a_fork_replays_the_failures_before_its_step_that_the_original_went_on_from():
    task, numbers = Task(), []
    for name in "abc":
        numbers.append(task.begin(call(name=name)))
        task.add(phase="failed", call=numbers[-1], status=429, ends="returned")
        task.add(phase="followed", call=numbers[-1])
    fork = task.fork(numbers[2])
    history = fork.playback()
    assert [history.may_replay(history.find(call(name=name))) for name in "ab"] == [True, True]
    assert history.find(call(name="c")) is None


def test_a_fork_of_a_resumed_task_gets_the_effects_of_skipped_rounds_but_no_answer_that_presumes_them():
    task = Task()
    asked, paid = task.made(call("/chat/completions")), task.made(call())
    task.add(phase="resume", run=2, skipped=[asked], dropped=[asked, paid])
    task.made(call("/chat/completions", n=2), run=2, spliced=True)
    original = task.original
    assert (original.has_skipped, [*Copy(original).kept], paid in original.own_effects()) == (
        True,
        [asked, paid],
        True,
    )


def test_only_a_harmless_call_may_outlive_its_task():
    task = Task()
    task.made(call("/stock", "GET"))
    read = task.begin(call("/title", "GET"))
    task.begin(call("/pay"))
    assert task.original.outliving_calls() == [read]
