"""Which drawn values a re-run is given, and which draws are journalled."""

import base64
import json

import pytest

from bridge.calls.identity.keys import CallRules, describe, outline
from bridge.calls.stored.ledger import CallLedger
from bridge.calls.stored.requests import RequestWriter
from bridge.journal import Kind
from bridge.steps.kinds.secret import ProcessSecrets, User
from bridge.steps.kinds.value import DrawnValues, Report
from tests.unit.bridge.forks.test_copies import Task, numbered
from tests.unit.bridge.forks.test_retries import retried

TASK = "3f2b8c1e-5a4d-4e6f-9b7a-0c1d2e3f4a5b"


def call(body="", method="POST", path="/pay", **fresh):
    headers = {"dhp-fresh": base64.urlsafe_b64encode(json.dumps(fresh).encode()).decode()}
    return describe("shop", method, path, headers, json.dumps(body).encode(), rules=CallRules())


def report(process=".1", **members):
    return Report.parse({"process": process, **members})


class Journal(Task):
    def __init__(self):
        super().__init__()
        self.run = 0
        self.rerun()

    def rerun(self):
        """Begins a run, and returns its values."""
        self.run += 1
        self.add(Kind.BOUND, fresh=True)
        self.values = loaded(self, self.run)
        return self.values

    def drew(self, request=None, /, process=".1", **members):
        entries = self.values.record(report(process, **members), request)
        for body, private in entries:
            self.add(**body, **private)
        return entries

    def showed(self):
        self.add(Kind.EVENT, event={"statusUpdate": {"status": {"state": "TASK_STATE_WORKING"}}})


def loaded(task, run):
    values = DrawnValues(run)
    for entry in numbered(task.drafts):
        values.apply(entry.seq, entry.kind, json.loads(entry.body))
    values.end_loading()
    return values


def given(values, scope=""):
    return values.take(scope, ())[1]


@pytest.mark.parametrize("found", [None, {}, {"process": 1}, {"process": "a b"}])
def test_a_report_names_its_process(found):
    assert Report.parse(found) is None


def test_only_draws_that_a_step_or_an_output_followed_are_given_again():
    task = Journal()
    task.drew(clocks={"a": 1})
    task.made(call())
    task.drew(values={"b": 2})
    task.add(Kind.BOUND, fresh=False)
    task.showed()
    task.drew(values={"c": 3})
    task.add(phase="local")
    task.add(Kind.STEP, receipts=[])
    task.rerun()
    task.showed()

    assert given(task.rerun()) == {"a": 1, "b": 2}


def test_the_draws_of_a_run_that_was_turned_away_are_not_given_again():
    task = Journal()
    task.drew(clocks={"limiter-0": 1})
    task.showed()
    task.add(Kind.ORPHANED, reason="agent_gone")
    assert given(loaded(task, 2))
    task.add(Kind.ORPHANED, reason="queued", unsent=True)
    assert not given(loaded(task, 2))


def test_a_draw_is_journalled_once_and_only_a_reading_in_clear():
    task = Journal()
    ((body, private),) = task.drew(call(), clocks={"a": 1}, values={"b": 2})

    assert (body["clocks"], private) == ({"a": 1}, {"drawn": {"b": 2}})
    assert not task.drew(call(), clocks={"a": 1}, values={"b": 2})
    assert task.drew(values={"b": None})


def test_only_an_effect_or_a_prompt_keeps_the_readings_of_libraries():
    task = Journal()

    assert not task.drew(call(method="GET"), reached={"a": 1})
    assert task.drew(call(), reached={"a": 1})
    assert task.drew(call({"model": "m", "messages": []}, path="/v1/chat/completions"), reached={"b": 1})


def test_the_previous_turns_draws_are_journalled_once_and_not_given_to_a_rerun():
    task = Journal()
    [(body, private)] = task.values.record(report(left={"a": 1}), call(), "P")
    assert (body["after"], private, task.values.record(report(left={"a": 1}), call(), "P")) == (
        "P",
        {"left": {"a": 1}},
        [],
    )
    task.add(**body, **private)
    task.showed()
    assert task.rerun().take("", ()) == ("", {})


def test_each_earlier_process_is_taken_once_in_the_order_of_their_starts():
    task = Journal()
    for process in ("a-b.2", "a-b.1", "c-d.0"):
        task.drew(process=process, values={"key": process})
    task.showed()
    values = task.rerun()

    assert values.take("e-b", ["key@a-b.3"]) == ("a-b.1", {"key": "a-b.1"})
    task.add(**values.body("a-b.1"))
    restarted = loaded(task, task.run)
    assert [restarted.take("a-b", ["key@a-b.3", "key"])[0] for _ in range(3)] == ["a-b.2", "a-b.3", ""]


def test_a_miss_drops_the_values_after_the_missed_call():
    task = Journal()
    task.drew(values={"before": 1})
    missed = task.made(call("one"))
    task.drew(values={"after": 2})
    task.showed()
    task.rerun()
    task.drew(values={"new": 3})
    task.showed()
    task.made(call("other"), run=2, miss={"nearest": missed, "paths": []})

    assert given(task.rerun()) == {"before": 1, "new": 3}


def test_a_checkpoint_parts_the_runs_that_resume_from_those_that_begin_at_the_start():
    task = Journal()
    task.drew(values={"a": "before"})
    task.showed()
    task.add(Kind.STEP, state={})
    task.drew(values={"b": "after"})
    task.showed()
    assert given(task.rerun()) == {}
    task.drew(values={"a": "resumed"})
    task.showed()

    assert given(task.rerun()) == {"a": "resumed"}
    assert given(loaded(task, 0)) == {"a": "before", "b": "after"}


@pytest.fixture
def nonce():
    """A task whose first run has sent a secret, in its second run."""
    task = Journal()
    task.drew(call("first"), secrets={"iv": "00"}, values={"a": 1})
    task.made(call("first"))
    assert given(task.rerun()) == {"iv": "00", "a": 1}
    return task


def test_neither_a_rehearsal_nor_a_fork_gets_a_secret(nonce):
    fork = nonce.fork()

    assert given(loaded(nonce, 0)) == given(loaded(fork, 1)) == {"a": 1}
    assert not [each for each in fork.bodies() if "secret" in each]
    assert given(loaded(nonce.fork(calls_only=True), 1)) == {}


def test_a_fork_at_a_step_draws_anew_for_that_step():
    task = Journal()
    task.drew(values={"a": 1})
    task.made(call("one"))
    task.drew(values={"b": 2})

    assert given(loaded(task.fork(task.made(call("two"))), 1)) == {"a": 1}


def test_a_retry_keeps_the_values_of_its_effects_and_draws_anew_for_a_call_that_failed():
    task = Journal()
    task.drew(clocks={"paid": 1})
    task.made(call("pay"))
    task.drew(clocks={"rejected": 2})
    task.made(call("ship"), 400)

    assert given(loaded(retried(task), 1)) == {"paid": 1}


def test_a_secret_may_occur_anywhere_once_it_has_occurred_as_before(nonce):
    replayed = report(secrets={"iv": "00"})
    assert nonce.values.misused(replayed, call("other")) == ["iv"]
    assert not nonce.values.misused(report(secrets={"iv": "new"}), call("other"))
    nonce.drew(call("first"), secrets={"iv": "00"})

    assert not nonce.values.misused(replayed, call("other"))
    assert not loaded(nonce, nonce.run).misused(replayed, call("other"))


def test_a_replay_of_the_call_clears_a_secret_too(nonce):
    nonce.values.note_replayed(replayed := report(secrets={"iv": "00"}))

    assert not nonce.values.misused(replayed, call("other"))


@pytest.mark.parametrize(("phase", "is_kept"), [("done", True), ("not_done", False)])
def test_a_misused_secret_is_withdrawn_if_the_other_call_will_be_sent(nonce, phase, is_kept):
    nonce.drew(call("other"), secrets={"iv": "00"})
    nonce.add(Kind.RESOLVED, effects=[{"step": "call-9", "phase": phase}])

    assert ("iv" in given(nonce.rerun())) == is_kept


def test_a_refused_call_needs_a_review_and_withdraws_its_secret(nonce):
    nonce.drew(call("other"), secrets={"iv": "00"})
    nonce.add(**(body := nonce.values.body(".1", refused="GET shop/")))
    (ledger := CallLedger()).apply(body)

    assert ledger.review()["reason"] == "secret_reused"
    assert given(nonce.rerun()) == {"a": 1}


def test_a_secret_draw_is_redacted_in_a_stored_request():
    request = call({"text": "use 5f3a9c2e"}, secrets=["5f3a9c2e"])

    assert "5f3a9c2e" not in RequestWriter().redacted(request, "/pay", {}, b"{}").text


def test_a_secret_draw_is_no_name_in_an_outline():
    assert "5f3a9c2e" not in json.dumps(outline(call({"codes": {"5f3a9c2e": 1}}, secrets=["5f3a9c2e"])))


def test_a_reading_counts_in_an_effect():
    def at(second, **options):
        return call([f"INV-{second}", TASK], varying=[str(second), TASK], **options)

    first, second = at(1700000001, exact=True), at(1700000002, exact=True)

    assert first.masked_key not in (second.masked_key, *second.other_keys)
    assert (
        at(1700000001, exact=True, method="GET").masked_key == at(1700000002, exact=True, method="GET").masked_key
    )
    other_task = TASK.replace("3f", "00")
    assert first.masked_key == call(["INV-1700000001", other_task], varying=[other_task], exact=True).masked_key


def test_a_reading_may_differ_only_in_the_metadata_of_a_message_to_an_agent():
    def key(text, metadata):
        message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": text, "metadata": {"at": metadata}}]}
        body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}}
        return call(body, varying=["12:00:01", "12:00:02"], exact=True).masked_key

    assert key("12:00:01", "12:00:01") == key("12:00:01", "12:00:02") != key("12:00:02", "12:00:02")


@pytest.mark.parametrize(("phase", "kept"), [("done", {"bytes", "bits", "code"}), ("not_done", {"code"})])
def test_after_an_unrecorded_use_an_operator_says_whether_a_long_secret_is_given_again(phase, kept):
    task = Journal()
    task.drew(call(), secrets={"bytes": "ab" * 12, "bits": [[96, "1"]], "code": "ab" * 4})
    task.made(call())
    for body in task.rerun().check_unrecorded("wrote /a"):
        task.add(**body)
    task.add(Kind.RESOLVED, effects=[{"step": "secret_reused", "phase": phase}])
    assert (task.rerun().check_unrecorded("wrote /a"), given(task.values).keys()) == ([], kept)


def test_a_restored_secret_belongs_to_its_conversation_and_is_shown_only_as_before():
    def shows(text):
        return {"message": {"role": "ROLE_AGENT", "parts": [{"text": f"0123456789ab {text}"}]}}

    secrets, later, values = ProcessSecrets(), User("later", "c"), DrawnValues(2)
    secrets.add(User("earlier"), "token", [frozenset({"0123456789ab"})])
    assert secrets.foreign(later)
    secrets.note_restored(["earlier"], "c")
    assert (len(secrets.foreign(later)), len(secrets.foreign(User("other", "d")))) == (0, 1)

    values.inherit(each.marks for each in secrets.restored_for(later))
    values.apply(1, Kind.EVENT, {"event": shows("one")})
    values.end_loading()
    assert values.check_output(shows("two"), "output")[-1]["shared"]
    assert "refused" not in values.check_output(shows("one"), "output")[-1]


def test_waits_and_their_readings_are_given_to_a_rerun_although_no_step_has_followed():
    journal = Journal()
    events = journal.values.waits_of(".1").note({"1": ["poll", 5000, 7]}, 0)
    assert journal.values.waits_of(".1").note({"1": ["poll", 5000, 7]}, 0) == []
    for body, _ in journal.values.record(report(clocks={"k": [1.5, 2.5]}), None, waits=events):
        journal.add(**body)
    values = journal.rerun()
    assert values.take("", []) == (".1", {"k": [1.5, 2.5]})
    assert values.waits_of(".1").longest_ms == 5000


def test_a_resumed_run_draws_anew_what_its_plan_withholds():
    task = Journal()
    task.drew(values={"of a skipped round": 1})
    skipped = len(task.drafts)
    task.drew(values={"kept": 2, "a-1": 3})
    task.made(call())
    task.add(phase="resume", withheld=[skipped])
    assert given(task.rerun()) == {"kept": 2, "a-1": 3}
    task.add(phase="resume", renumbered={"a-1": "a-0"})
    assert given(task.rerun()) == {"kept": 2, "a-0": 3}
