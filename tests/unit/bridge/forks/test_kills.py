"""What a kill costs, by the calls of the killed run and of its re-run."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, describe, outline
from bridge.calls.stored.requests import RequestWriter
from bridge.forks.comparison import Tolerance
from bridge.forks.kills import (
    CHART,
    COMPOSE,
    NODE,
    Kill,
    as_set_in,
    faults_of,
    faults_of_origins,
)
from bridge.forks.regression import Comparison, Expected
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds.catalog import rules_of


def call_of(path, value, rules=CallRules(), headers=()):  # noqa: B008
    messages = [{"role": "user", "content": each} for each in str(value).split("|")]
    data = json.dumps({"model": "m", "messages": messages}).encode()
    call = describe("h", "GET" if path.startswith("/read") else "POST", path, dict(headers), data, rules=rules)
    return call, path, RequestWriter().redacted(call, path, {}, data)


class Task:
    """An exported task with a call to each path. The last one is the victim."""

    def __init__(self, *paths, exported="exported", **members):
        self.entries, expected, self.kills = [], {}, []
        for number, path in zip(range(10, 99, 10), paths, strict=False):
            call, _, request = call_of(path, exported.pop(0) if isinstance(exported, list) else exported)
            intent = History(-1).intent("t", number, rules_of(call).describe(call), "", None)
            intent |= {"outline": outline(call), "api": call.api, "copied": {}}
            self.entries += [(number, intent), (number + 1, {"phase": "answer", "call": number, "status": 200})]
            expected[number] = Expected(f"call-{number}", intent, request)
        self.kill = Kill(
            "t", expected, {}, Tolerance(), victim=number, kill=lambda: self.kills.append(1), **members
        )

    def run(self, number, value, *paths, rules=CallRules(), change=lambda _: None, headers=()):  # noqa: B008
        history = History(number)
        for position, body in self.entries:
            history.apply(position, Kind.CALL, body)
        change(history)
        return [self.match(history, *call_of(each, value, rules, headers)) for each in paths]

    def match(self, history, call, path, sent):
        """Adopts the recording as the recorder does."""
        found = self.kill.match(history, call, path, sent)
        self.kill.hold()
        if found and found.adopted is not None:
            at = found.recording.call
            intent = History(-1).intent("t", at, rules_of(call).describe(call), "", None)
            self.entries = [(position, intent if position == at else body) for position, body in self.entries]
        return found


@pytest.mark.parametrize(
    ("path", "first", "second", "cost"),
    [
        ("/pay", "exported", "exported", (0, 0)),
        ("/pay", 1, 1, (0, 0)),  # the world answers what the export lacks
        ("/pay", 1, 2, (0, 1)),
        ("/pay", 1, "exported", (0, 1)),
        ("/chat/completions", 1, 1, (0, 0)),
        ("/chat/completions", 1, 2, (1, 0)),
        ("/read", 1, 2, (0, 0)),
    ],
)
def test_only_a_difference_between_the_two_runs_costs_something(path, first, second, cost):
    task = Task(path)
    assert all(task.run(1, first, path) + task.run(2, second, path))
    found = task.kill.cost
    assert ((found.paid, found.reviews), len(found.faults), task.kills) == (cost, sum(cost), [1])
    assert (found.step.startswith("call-10"), bool(task.kill.difference)) == (True, bool(found.reviews))
    assert [task.kill.is_killed(1), task.kill.is_killed(2), Comparison.is_killed(task.kill, 1)] == [
        True,
        False,
        False,
    ]


def test_the_first_effect_of_unknown_origin_is_a_fault():
    own, answer = {"phase": "intent", "label": "POST /own"}, {"phase": "answer"}
    unknown = [{"phase": "intent", "label": f"POST /{each}", "origin": each} for each in "ab"]
    assert faults_of_origins([own, answer]) == []
    assert [each.cause.split()[1] for each in faults_of_origins([own, answer, *unknown])] == ["/a"]


def test_a_fault_names_the_difference_and_the_declaration_that_ends_it():
    (task := Task("/pay")).run(1, 7, "/pay"), task.run(2, 8, "/pay")
    [(cause, fix)] = task.kill.cost.faults
    assert ('"8" where it had "7"' in cause, fix.endswith("--record-repeatable h/pay")) == (True, True)
    (task := Task("/pay")).run(1, 7, "/pay"), task.run(2, 8, "/pay", rules=CallRules(repeatable=("h/pay",)))
    assert task.kill.cost.faults == []


@pytest.mark.parametrize("name", ["stripe-account", "authorization"])
def test_a_header_or_a_credential_that_differs_in_each_process_costs_a_review(name):
    task = Task("/pay")
    task.entries[0][1].pop("caller_keys")  # as the test does
    for run in (1, 2):
        task.run(run, "exported", "/pay", headers={name: f"process-{run}"})
    assert task.kill.cost.reviews == 1


def test_a_call_that_the_world_cannot_answer_is_a_difference():
    task = Task("/pay")
    assert (task.run(1, 1, "/other"), bool(task.kill.difference), task.kills) == ([None], True, [])


@pytest.mark.parametrize(("has_checkpoint", "step"), [(False, "call-20"), (True, None)])
def test_a_rerun_must_make_the_effects_of_the_killed_run_unless_it_has_a_checkpoint(has_checkpoint, step):
    task = Task("/read", "/pay", "/last")
    task.run(1, 1, "/read", "/last", "/pay")  # the last one was on its way at the kill
    task.run(2, 1, "/last")
    skipped = task.kill.forget_skipped(has_checkpoint=has_checkpoint)
    assert (skipped and skipped.step, task.kill.expected) == (step, {})


def test_a_run_may_skip_a_read_but_no_model_call_or_effect():
    task = Task("/read", "/chat/completions", "/pay")
    assert (task.kill.forget_skipped(has_checkpoint=False), [*task.kill.expected]) == (None, [20, 30])


@pytest.mark.parametrize(("path", "reviews"), [("/read", 1), ("/read/version", 0)])
def test_a_new_read_needs_a_review_only_if_it_could_see_an_effect_of_the_killed_run(path, reviews):
    task = Task("/pay")
    assert (task.run(1, 1, path), task.kill.difference) == ([None], [])
    task.run(1, 1, "/pay"), task.run(2, 1, path)
    assert (task.kill.cost.reviews, len(task.kill.difference)) == (reviews, reviews)


def test_the_sidecars_death_costs_a_model_call_or_a_review_but_no_read_or_optional_step():
    task = Task(*(paths := ("/chat/completions", "/read", "/pay", "/optional")))
    task.kill = Kill("t", {each: task.kill.expected[each] for each in (10, 20, 30)}, {}, Tolerance())
    task.run(1, "exported", *paths)
    assert [(each.is_paid, each.needs_review) for each in task.kill.asked.values()] == [
        (True, False),
        (False, True),
    ]


def test_a_node_agent_is_advised_no_python():
    (task := Task("/pay", language=NODE)).run(1, 7, "/pay"), task.run(2, 8, "/pay")
    faults = [*task.kill.cost.faults, *faults_of([("used", "db:1")], NODE)]
    assert ["Python" in each.fix or "@recorded" in each.fix for each in faults] == [False, False]


@pytest.mark.parametrize(
    ("place", "repeatable", "functions", "workspace"),
    [
        ("", "--record-repeatable ", "--record-function", "--workspace"),
        (
            COMPOSE,
            "DHP_SIDECAR_RECORD__REPEATABLE=",
            "DHP_SIDECAR_RECORD__FUNCTIONS",
            "DHP_SIDECAR_WORKSPACE__DIRECTORY",
        ),
        (CHART, "options.record.repeatable=", "options.record.functions", "options.workspace.directory"),
    ],
)
def test_advice_names_the_setting_as_it_is_written_where_the_sidecar_runs(place, repeatable, functions, workspace):
    fix = "{} names; give {} a directory, or {}db:1 and --allow db:1"
    flags = fix.format("--record-function", "--workspace", "--record-repeatable ")
    assert as_set_in(place, flags) == fix.format(functions, workspace, repeatable)


def test_an_agent_without_the_hook_is_advised_a_route():
    (fault,) = faults_of([("used", "127.0.0.1:8080")], language="")
    assert ("--record NAME=http://127.0.0.1:8080" in fault.fix, "@recorded" in fault.fix) == (True, False)


@pytest.mark.parametrize(("first_answer_at", "chosen"), [(29, 20), (11, 10)])
def test_a_drifting_prompt_gets_the_closest_of_the_calls_that_were_made_at_once(first_answer_at, chosen):
    task = Task("/chat/completions", "/chat/completions", exported=["name it|hello", "a or b?|hi|hello"])
    task.entries[1] = (first_answer_at, task.entries[1][1])
    task.entries.sort(key=lambda each: each[0])
    assert task.run(1, "b or a?|hi|hello", "/chat/completions")[0].recording.call == chosen


def test_a_drifting_prompt_gets_a_recording_of_its_own_model():
    task = Task("/chat/completions", "/chat/completions")
    task.kill.expected[10].intent["outline"]["body"]["model"] = "another"
    assert task.run(1, "drifted", "/chat/completions")[0].recording.call == 20


def test_an_effect_of_a_skipped_round_that_the_agent_makes_anyway_is_repeated():
    def skip(history):
        history.apply(99, Kind.CALL, {"phase": "resume", "call": 0, "dropped": [10]})

    (task := Task("/pay", "/last")).run(1, 1, "/pay", "/last")
    assert (task.run(2, 1, "/pay", change=skip), task.kill.cost.repeated) == ([None], 1)


def resumed(history):
    history.resumes = True


def test_a_set_up_command_that_a_resume_runs_again_costs_nothing():
    task = Task("/setup", "/pay")
    task.entries[0][1]["sets_up"] = True
    assert all(task.run(1, 1, "/setup", "/pay") + task.run(2, 2, "/setup", change=resumed))
    assert task.kill.cost.faults == []


def test_a_call_without_tools_does_not_take_the_answer_of_a_tool_loop():
    task = Task("/chat/completions", "/pay")
    task.entries[0][1]["has_tools"] = True
    assert task.run(1, "a title", "/chat/completions") == [None]
    assert not task.kill.difference
