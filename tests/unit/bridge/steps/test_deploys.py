"""Which recordings a re-run keeps after a deploy, and how instructions are found in each API."""

import json

import pytest

from bridge.calls.identity import instructions
from bridge.calls.identity.keys import CallRules, describe
from bridge.journal import Kind
from bridge.steps.deploys import Deploys, version_of
from bridge.steps.history import History
from bridge.steps.kinds import http, model
from tests.unit.bridge.forks.test_copies import Task, call

USER = {"role": "user", "content": "Hi"}
APIS = {
    "/chat/completions": lambda text: {"messages": [{"role": "system", "content": text}, USER]},
    "/v1/chat/completions": lambda text: {"messages": [USER, {"role": "developer", "content": [{"text": text}]}]},
    "/responses": lambda text: {"model": "m", "instructions": text, "input": "Hi"},
    "/v1/responses": lambda text: {"model": "m", "input": [{"role": "developer", "content": text}, USER]},
    "/messages": lambda text: {"model": "m", "system": [{"text": text}], "messages": [USER]},
    "/messages/count_tokens": lambda text: {"model": "m", "system": text, "messages": [USER]},
    "/m:generateContent": lambda text: {"systemInstruction": {"parts": [{"text": text}]}, "contents": []},
    "/m:streamGenerateContent": lambda text: {"system_instruction": text, "contents": []},
    "/m:countTokens": lambda text: {"generateContentRequest": {"systemInstruction": text}},
    "/v1beta/interactions": lambda text: {"model": "m", "input": "Hi", "system_instruction": text},
    "/model/m/converse": lambda text: {"system": [{"text": text}], "messages": [USER]},
    "/model/m/count-tokens": lambda text: {"input": {"converse": {"system": [{"text": text}]}}},
    "/api/generate": lambda text: {"model": "m", "system": text, "prompt": "Hi"},
    "api.cohere.com/v1/chat": lambda text: {
        "preamble": text,
        "chat_history": [{"role": "SYSTEM", "message": text}],
    },
    "api.replicate.com/predictions": lambda text: {"input": {"system_prompt": text, "prompt": "Hi"}},
}


def ask(text, address="/chat/completions", headers=(), **more):
    host, _, path = address.partition("/")
    body = json.dumps(APIS[address](text) | more).encode()
    return describe(host or "llm", "POST", f"/{path}", dict(headers), body, rules=CallRules())


class Deployed(Task):
    def asked(self, request, version="one", run=1, **more):
        members = Deploys(History(run), version).members(request)
        return self.made(request, run=run, **members, **more)

    def rerun(self, version="two", run=2):
        self.history = History(run)
        for position, (kind, body) in enumerate(self.drafts, 1):
            self.history.apply(position, kind, json.loads(body))
        self.deploys = Deploys(self.history, version)
        return self.deploys

    def kept(self, request):
        """Returns the calls that may answer a request."""
        alike = self.deploys.alike(model.describe(request), request).values()
        return [each.call for group in alike for each in self.deploys.settled(self.deploys.unused(group))]


@pytest.mark.parametrize("address", APIS)
def test_only_the_instructions_may_differ(address):
    task = Deployed()
    first = task.asked(ask("old", address))
    task.made(call())
    task.rerun()
    assert task.kept(ask("new", address)) == [first]
    assert not task.kept(ask("new", address, tools=[]))
    assert not task.kept(ask("new", address, headers={"anthropic-beta": "other"}))


@pytest.mark.parametrize(("old", "new"), [("one", "one"), ("", "two"), ("one", "")])
def test_without_two_known_versions_there_is_no_deploy(old, new):
    task = Deployed()
    task.asked(ask("old"), old)
    task.made(call())
    assert (task.rerun(new).has_happened, task.kept(ask("new"))) == (False, [])


def test_the_code_and_the_card_each_make_a_version():
    versions = [version_of(code, {"version": each}) for code in ("", "code") for each in ("1", "2")]
    assert (len(set(versions)), version_of("code", None)) == (4, "")


def test_an_answer_is_kept_up_to_the_last_effect_or_question_and_in_a_rehearsal():
    task = Deployed()
    first = task.asked(ask("old"))
    task.add(phase="failed", call=task.begin(call()))
    task.rerun()
    assert not task.kept(ask("new"))
    task.rerun(run=0)
    assert task.kept(ask("new")) == [first]
    task.add(Kind.BOUND, fresh=True)
    task.add(Kind.SUSPENDED)  # of a run that has not used the answer
    task.rerun(run=3)
    assert not task.kept(ask("new"))
    task.add(phase="replayed", call=first, run=2)
    task.add(Kind.SUSPENDED)
    deploys = task.rerun(run=3)
    assert task.kept(ask("new")) == [first]
    deploys.accept(task.history.unused[first], step := model.describe(ask("new")))
    assert (task.history.find(step).call, deploys.passed) == (first, {first})


def test_the_steps_after_the_last_effect_are_outdated_for_every_later_run_and_fork():
    task, read = Deployed(), call("/rates", "GET")
    task.made(call())
    stale = [task.asked(ask("old")), task.made(read)]
    deploys = task.rerun()
    deploys.outdate()
    members = deploys.take_outdated()
    assert (members, deploys.take_outdated()) == ({"outdated": stale}, {})
    new = task.asked(ask("new"), "two", run=2, **members)
    task.made(call(amount=2), run=2)
    task.rerun("one", run=3)
    assert (task.history.find(http.describe(read)), task.history.near(http.describe(read))) == (None, [])
    assert task.kept(ask("old")) == [new]
    copied = task.fork().bodies()
    assert [each["outdated"] for each in copied if "outdated" in each] == [[copied[2]["call"], copied[4]["call"]]]


@pytest.mark.parametrize(
    ("old", "new", "found"),
    [
        (["Be a bold optimist.", "Be a wary pessimist."], "Be a wary pessimist, and brief.", 1),
        (["Be a bold optimist.", "Be a wary pessimist."], "Be a poet.", None),
        (["Be a bold optimist.", "Be a wary pessimist."], "Be a wary, bold optimist.", None),
        (["Be kind.", "Be kind and brief."], "Be kind and brief, please.", None),
        (["Be kind.", None], "Be kind, please.", None),
    ],
)
def test_an_edit_is_traced_to_one_of_several_instructions_only_if_that_is_clear(old, new, found):
    bodies = {str(at): each and APIS["/messages"](each) for at, each in enumerate(old)}
    assert instructions.predecessor(bodies, APIS["/messages"](new)) == (found and str(found))


def test_a_call_with_made_up_values_is_kept_also_as_release_0_6_0_stored_it():
    def asking(text, call_id):
        calls = [{"id": call_id, "function": {"arguments": "{}"}}]
        return ask("", messages=[{"role": "system", "content": text}, {"tool_calls": calls}])

    task, old, members = Deployed(), asking("old", "a"), Deploys(History(1), "one").members
    deploy = members(old)["deploy"]
    first = task.made(old, deploy=deploy | {"key": "with its made-up values", "renamed": deploy["key"]})
    task.made(call())
    task.rerun()
    assert task.kept(asking("new", "b")) == [first]


@pytest.mark.parametrize(
    ("version", "text", "is_passed"), [("two", "new", True), ("one", "new", False), ("two", "old", False)]
)
def test_an_answer_by_place_tells_of_a_deploy_only_if_that_has_changed_the_instructions(version, text, is_passed):
    task = Deployed()
    first = task.asked(ask("old"))
    task.rerun(version).note_placed(task.history.unused[first], ask(text))
    assert (first in task.deploys.passed) == is_passed


def test_a_resume_leaves_out_steps_and_their_ids_and_gives_a_recording_by_its_place():
    task = Deployed()
    first, title = task.asked(ask("old")), task.asked(ask("title"))
    skipped = task.made(call(), ids={"skipped": "1"})
    task.made(call(n=2), ids={"kept": "2", "a-1": "3"})
    task.add(phase="resume", dropped=[skipped], withheld=[skipped], renumbered={"a-1": "a-0"}, waived=[title])
    task.rerun()
    history, other = task.history, model.describe(ask("another day"))
    assert (history.resumes, history.ids, history.unused[title].is_late) == (True, {"kept": "2", "a-0": "3"}, True)
    assert [history.unused_by_others(each) for each in (first, skipped)] == [True, False]
    assert history.find(other) is None
    history.place(other, first)
    assert history.find(other).call == first
