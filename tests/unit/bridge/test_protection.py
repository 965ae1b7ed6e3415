"""A task is protected only if its journal proves it, and a review comes before each possible repeat."""

import pytest

from bridge.admission import FORGETS, Verb
from bridge.calls.stored.ledger import FORMAT, FORMAT_ENTRY, REVIEW_ENTRY
from bridge.errors import FormatNewer
from bridge.journal import Draft, Fence, Kind, chain
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from bridge.protection import (
    Protection,
    inheritance,
    last_late_use,
    may_meet_changed_files,
    moves_without_repeat,
    remaking_repeats,
    review_before_rerun,
    writes_files_again,
)

HOME = "/home/a"
FRESH, KNOWN = (Kind.BOUND, {"fresh": True}), (Kind.BOUND, {"fresh": True, "hooked": True})
NAMED, WATCHED = (Kind.BOUND, {"task": "t"}), (Kind.BOUND, {"task": "t", "hooked": True})
CLAIMED, ASKS = (Kind.CLAIMED, {"owner": "b"}), (Kind.CALL, REVIEW_ENTRY)
UNSENT = (Kind.ORPHANED, {"unsent": True}), CLAIMED
INTENT = Kind.CALL, {"phase": "intent", "call": 4, "label": "GET a"}


def noted(record):
    return Kind.ANSWERED, answered.encode(record)


def used(address, **more):
    return Kind.CALL, {"phase": "unrecorded", "call": 0, "address": address, **more}


def outside(*use):
    return Kind.CALL, {"phase": "outside", "call": 0, "use": use, "rule": ""}


def call(phase, number=0, **more):
    return Kind.CALL, {"phase": phase, "call": number, **more}


def reviewed(reason="unrecorded", **more):
    return (Kind.REVIEW, {"reason": reason, **more}), (Kind.RESOLVED, {}), CLAIMED


def fold(*entries):
    handoff, fence = Handoff.absent("T"), 0
    for kind, body in [(Kind.DISPATCHED, {"task": "T", "handoff": "h"}), CLAIMED, *entries]:
        fence += kind is Kind.CLAIMED
        handoff.apply(chain(handoff.tip, Fence(fence or 1, "s"), 1, [Draft(kind, write(body))])[0])
    return handoff


def review(*entries, repeatable=(), is_asked=True):
    return review_before_rerun(fold(*entries), repeatable, is_asked=is_asked)


HOOKED, REDIS = noted(answered.Hooked()), used("cache:6379")
SEEN = noted(answered.Unobserved(("10.0.0.1:6379",)))
HARMLESS = (
    call("outside", use=[Verb.OWN_SERVER, "a:1"], rule="own-server"),
    call("outside", use=["started", "claude"], rule="coding-agent"),
    call("outside", use=["wrote", f"{HOME}/.cache/x/y"], rule="own-cache"),
)


@pytest.mark.parametrize(
    ("entries", "verdict", "is_reviewed"),
    [
        ((), "not_observed", False),
        ((KNOWN,), "protected", False),
        ((KNOWN, INTENT, (Kind.CALL, {"phase": "answer", "call": 4})), "protected", False),
        ((FRESH, HOOKED, WATCHED, CLAIMED, KNOWN, *HARMLESS), "protected_except", False),
        ((KNOWN, *HARMLESS, call("mark")), "protected", False),
        (
            (KNOWN, *(call("outside", use=["wrote", "/a"], rule=each) for each in ("", "own-cache"))),
            "protected_except",
            True,
        ),
        ((KNOWN, call("outside", use=["wrote", "/a"], rule="of a later release")), "protected_except", True),
        ((KNOWN, INTENT, call("answer", 4, omitted="it is large")), "protected_except", False),
        ((KNOWN, INTENT, call("failed", 4, reason="not recorded", unknown=True)), "protected_except", False),
        ((KNOWN, call("unprotected", reason="it is large")), "protected_except", False),
        ((FRESH, *UNSENT, KNOWN), "protected", False),
        ((KNOWN, FRESH, *reviewed("open_question"), KNOWN), "protected", False),
        ((KNOWN, REDIS), "protected_except", True),
        ((KNOWN, REDIS, (Kind.STEP, {"state": 1})), "protected_except", True),
        ((KNOWN, outside("wrote", "/srv/.x/y")), "protected_except", True),
        ((KNOWN, REDIS, *reviewed("unknown_effect")), "protected_except", True),
        ((KNOWN, REDIS, *reviewed(), KNOWN), "protected_except", False),
        ((KNOWN, REDIS, *reviewed(), KNOWN, REDIS), "protected_except", True),
        ((FRESH,), "not_observed", True),
        ((KNOWN, NAMED), "not_observed", True),
        ((FRESH, KNOWN), "not_observed", True),
        ((FRESH, INTENT, *reviewed("unknown_effect")), "not_observed", True),
        ((FRESH, *reviewed(unobserved=True), KNOWN), "not_observed", False),
        ((FRESH, noted(answered.Hooked(outlives=True))), "protected", False),
        ((FRESH, noted(answered.Hooked(outlives=True)), CLAIMED), "not_observed", True),
    ],
)
def test_the_verdict_and_the_review_follow_from_the_journal(entries, verdict, is_reviewed):
    assert (Protection.of(fold(*entries)).verdict, bool(review(*entries))) == (verdict, is_reviewed)


@pytest.mark.parametrize(
    ("entries", "is_kept"),
    [
        ((KNOWN,), True),
        ((FRESH, noted(answered.Hooked())), True),
        ((KNOWN, FRESH), False),
        ((FRESH, noted(answered.Hooked(outlives=True))), False),
    ],
)
def test_only_a_hook_below_a_keeper_shows_that_a_run_ends_with_its_sidecar(entries, is_kept):
    assert fold(*entries).coverage.is_kept == is_kept


def test_a_declaration_spares_only_an_observed_run():
    assert review(KNOWN, REDIS, repeatable=["cache"]) is None
    assert review(KNOWN, REDIS, used("b:1"), repeatable=["cache"])["places"] == ["b:1"]
    assert review(FRESH, SEEN, repeatable=["*"])["unobserved"]


def test_the_first_owners_choice_binds_later_ones():
    assert review(KNOWN, REDIS, is_asked=False) is None
    assert review(KNOWN, ASKS, REDIS, is_asked=False)["reason"] == "unrecorded"
    assert fold(KNOWN, ASKS).calls is None


def test_a_format_is_no_call_and_a_newer_one_is_refused():
    earlier, current = (fold(KNOWN, (Kind.CALL, FORMAT_ENTRY | {"format": number})) for number in (11, FORMAT))
    assert (earlier.calls, earlier.has_format, current.calls, current.has_format) == (None, False, None, True)
    with pytest.raises(FormatNewer):
        fold(KNOWN, (Kind.CALL, FORMAT_ENTRY | {"format": FORMAT + 1}))


def test_a_fork_inherits_even_what_an_operator_has_allowed_once():
    record = inheritance([fold(KNOWN, REDIS, *reviewed()), fold(KNOWN)], (), asks_review=False)
    assert review(noted(record))["places"] == ["cache:6379"]
    assert inheritance([fold(FRESH)], (), asks_review=False) is None
    assert review(noted(inheritance([fold(FRESH)], (), asks_review=True)))["unobserved"]


@pytest.mark.parametrize(
    ("entries", "moves"),
    [
        ((KNOWN, ASKS, INTENT, *HARMLESS), True),
        ((KNOWN, used("declared:1")), True),
        ((KNOWN, REDIS), False),
        ((KNOWN, REDIS, (Kind.STEP, {"state": 1})), False),
        ((FRESH,), False),
        ((FRESH, NAMED), False),
        ((FRESH, NAMED, SEEN, (Kind.STEP, {"state": 1})), True),
        ((FRESH, ASKS, NAMED, (Kind.STEP, {"state": 1})), False),
    ],
)
def test_a_drain_moves_only_work_that_is_recorded_or_has_a_checkpoint(entries, moves):
    assert moves_without_repeat(fold(*entries), ["declared:1"]) is moves


@pytest.mark.parametrize(
    ("entries", "repeats"),
    [
        ([], False),
        ([used("declared:1")], False),
        ([used("redis:6379")], True),
        ([call("outside", use=["started", "codex"], rule="coding-agent")], True),
        ([call("unprotected", reason="it is too large")], True),
        ([CLAIMED, FRESH, NAMED, CLAIMED, KNOWN], True),
    ],
)
def test_a_coding_agent_remakes_a_lost_result_only_from_a_whole_journal(entries, repeats):
    handoff = fold(KNOWN, call("outside", use=["started", "pi"], rule="replayed-agent"), *entries)
    assert remaking_repeats(handoff, ["declared:1"], is_hooked=True) is repeats
    assert remaking_repeats(handoff, ["declared:1"], is_hooked=False)


def test_many_causes_of_one_cost_take_one_line():
    costs = [("a", "forgets"), ("b", "pays"), ("c", "forgets")]
    assert Protection("protected_except", [], [], costs=costs).lines == ["a, and 1 more: forgets", "b: pays"]


@pytest.mark.parametrize(
    "entry",
    [(Kind.INPUT, {"id": "m"}), (Kind.CANCEL, {}), (Kind.BOUND, NAMED[1] | {"hooked": True, "forgotten": {}})],
)
def test_a_task_whose_turns_cannot_be_replayed_is_not_called_protected(entry):
    assert [cost for _, cost in Protection.of(fold(KNOWN, entry)).costs] == [FORGETS]


def test_a_late_effect_costs_the_conversation():
    protection = Protection.of(fold(KNOWN), has_late_use=True)
    assert (protection.verdict, [cost for _, cost in protection.costs]) == ("protected_except", [FORGETS])


@pytest.mark.parametrize(("endpoint", "expected"), [("command:n/a", 1), ("command:n/c", -1), ("http://agent", 2)])
def test_a_late_effect_counts_unless_it_is_another_programs(endpoint, expected):
    handoff = fold((Kind.BOUND, {"fresh": True, "endpoint": endpoint}))
    assert last_late_use(handoff, {"a": 1, "b": 2}) == expected
    assert last_late_use(handoff, {handoff.task_id: 3}) == 3


LOOP = call("intent", 4, label="POST model", has_tools=True, checkpoint="clear")
JOBS = outside("wrote", "/srv/jobs.jsonl"), call("books", places=["/srv/jobs.jsonl"])


@pytest.mark.parametrize(
    ("entries", "recovery", "outlook"),
    [
        ([LOOP], "replay", "a replay"),
        ([LOOP, JOBS[1]], "replay", "if start-up code changes the agent's own store"),
        ([LOOP, REDIS], "resume", "from the model's transcript"),
        ([REDIS], "repeat", "without a review"),
        ([LOOP, REDIS, ASKS], "review", "a review"),
    ],
)
def test_the_verdict_says_which_way_a_kill_takes(entries, recovery, outlook):
    found = Protection.of(fold(KNOWN, *entries))
    assert found.as_json()["recovery"] == recovery
    assert [line.endswith(outlook) for line in found.ways] == [True]


def test_a_run_that_a_plan_has_stopped_leaves_the_verdict_as_it_was():
    stopped = (Kind.ORPHANED, {}), CLAIMED, FRESH, call("resume", review={"reason": "unrecorded"})
    assert Protection.of(fold(KNOWN, LOOP, REDIS, *stopped)).verdict == "protected_except"


GUARDED = Kind.BOUND, {"fresh": True, "hooked": True, "checked": True, "guarded": True}


@pytest.mark.parametrize(
    ("entries", "recovery"),
    [
        ([REDIS], "review"),
        ([REDIS, LOOP], "review"),
        ([REDIS, call("books", stores=["cache:6379"]), LOOP], "resume"),
        ([LOOP, REDIS], "resume"),
        (JOBS, "replay"),
        ([call("outside", use=["started", "claude"], rule=""), INTENT], "replay"),
        ([call("outside", use=["started", "deploy"], rule=""), INTENT], "review"),
        ([outside("used", "the driver lancedb")], "replay"),
    ],
)
def test_by_default_a_use_outside_a_tool_leads_to_a_review(entries, recovery):
    assert Protection.of(handoff := fold(GUARDED, *entries)).recovery == recovery
    assert handoff.coverage.must_know_uses


@pytest.mark.parametrize(
    ("entries", "warns"),
    [
        ([KNOWN], True),
        ([GUARDED], False),
        ([GUARDED, outside("started", "claude")], True),
        ([GUARDED, call("exempt", uses=[["unobserved-command", "started", "commands"]])], False),
    ],
)
def test_changed_files_need_a_warning_only_if_no_review_guards_them(entries, warns):
    assert may_meet_changed_files(fold(*entries, call("local", change="wrote /srv/a"))) == warns


@pytest.mark.parametrize(
    ("name", "entries", "writes"),
    [("jobs.jsonl", [], False), ("notes", [], True), ("notes", [call("resume", run=2, skipped=[4])], False)],
)
def test_a_rerun_writes_its_files_again_unless_they_are_its_own_or_skipped(name, entries, writes):
    written = call("outside", use=["wrote", f"/srv/{name}"], rule="")
    assert writes_files_again(fold(GUARDED, written, JOBS[1], *entries)) == writes
