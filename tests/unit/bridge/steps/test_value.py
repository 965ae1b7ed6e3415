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
