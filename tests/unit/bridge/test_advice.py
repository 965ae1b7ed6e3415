"""Every review explains itself."""

import re
import shlex
import subprocess
import uuid
from pathlib import Path

import pytest

import bridge
from bridge.a2a.turns import repeats
from bridge.advice import (
    CASES,
    COLLIDES,
    OWN_QUEUE,
    SERVER_ARGUMENTS,
    advice,
    case_of,
    quoted,
)
from bridge.calls.identity.keys import FUNCTIONS, CallRules, Effect, describe
from bridge.calls.stored.ledger import CallLedger
from bridge.review import resolution
from bridge.run import transitions
from bridge.steps.kinds import command, transaction

PAY, INSERT = "POST shop:80/v1/pay", "SQL INSERT INTO t (a, b) VALUES (?, ?)"


def review(reason, call=PAY, **members):
    return {"reason": reason, "effects": [{"step": "call-3", "call": call, "reason": reason, **members}]}


REVIEWS = {
    "unknown_effect": review("unknown_effect", key="k"),
    "unknown_effect/receipt": {"reason": "unknown_effect", "effects": [{"step": "-pay it", "key": "k"}]},
    "unknown_effect/command": review("unknown_effect", "RUN git push", use="it connects"),
    "unknown_effect/ended": review("unknown_effect", "RUN git push", use="its input differs", status=0),
    "unknown_effect/queue": review("unknown_effect", "REDIS cache:6379#RPUSH", because=[OWN_QUEUE]),
    "unknown_effect/sql": review("unknown_effect", INSERT, database="/a.db"),
    "unknown_effect/sql_replay": review("unknown_effect", INSERT, use="it is lost", statement="INSERT …"),
    "diverged": review("diverged", differs=[SERVER_ARGUMENTS], skipped=["call-1"]),
    "diverged/fork": review("diverged", "SMTP mail:25#send") | {"fork": True},
    "diverged/unused": review("diverged", f"POST {FUNCTIONS}#pay", happened=True),
    "diverged/sql": review("diverged", INSERT, differs=["$.values"], because=["a value differs"]),
    "diverged/sql_collision": review("diverged", INSERT, use=COLLIDES),
    "diverged/sql_statement": review("diverged", INSERT, use="it is lost"),
    "diverged/redis": review("diverged", "REDIS cache:6379#GET", kind="redis", use="it is lost"),
    "unrecorded": {"reason": "unrecorded", "use": "used a:1", "places": ["a:1"]},
    "unrecorded/unobserved": {"reason": "unrecorded", "use": "", "places": [], "unobserved": True},
    **{
        f"unrecorded/{cause}": {"reason": "unrecorded", "use": "used a:1", "places": ["a:1"], "cause": cause}
        for cause in ("cut", "signed", "missing", "undone", "memory", "placeless", "burst")
    },
    "stored_session/shared": review("stored_session", shared=True),
    "secret_reused/unchecked": review("secret_reused", "wrote /a", unchecked=True),
    "no_progress/hung": transitions.HUNG_AGAIN,
    "approval": {"reason": "approval", "asked": {"a": 1}, "effects": [{"step": "approval 1: it's {x}"}]},
    **{each: {"reason": each} for each in ("not_recorded_here", "unread_result", "unproven_end", "no_progress")},
    **{each: review(each) for each in ("session_lost", "unknown_origin", "workspace", "stored_session")},
    "unconfirmed": {"reason": "unconfirmed", "use": "another command has begun it"},
    **{each: review(each) for each in ("open_question", "secret_reused", "secret_shared")},
}


def test_no_reason_lacks_its_words():
    ledger = (Path(bridge.__file__).parent / "calls/stored/ledger.py").read_text()
    reasons = {
        value for name, value in re.findall(r'(?m)^(\w+): Final = "(\w+)"', ledger) if value == name.lower()
    }
    reasons |= {
        each["reason"] for each in vars(transitions).values() if isinstance(each, dict) and "reason" in each
    }
    assert {"diverged", "no_progress"} < reasons < CASES.keys()
    assert CASES.keys() - REVIEWS.keys() == {"bad_evidence"}


@pytest.mark.parametrize("name", REVIEWS)
def test_each_choice_has_a_command_that_answers_the_review(name):
    asked = REVIEWS[name]
    assert case_of(asked, asked.get("effects", [{}])[0]) is CASES[name]
    [question] = advice("T", asked, ["--store", "my store"])["questions"]
    assert all(question[each] for each in ("question", "happened", "check", "choices", "avoid"))
    for choice in question["choices"]:
        program, _, action, task, *words, flag, store = shlex.split(choice["command"])
        assert (program, task, flag, store) == ("dhp-sidecar", "T", "--store", "my store")
        assert (action == "accept") <= transitions.doubts_only_output(asked)
        steps = [words[-1].removeprefix("--yes=").removeprefix("--no=")] if words else []
        is_done = choice["answer"] == "done"
        resolution(asked, "ada", dict.fromkeys(steps * is_done), {*steps * (not is_done)})


@pytest.mark.parametrize("name", ["unknown_effect", "unproven_end"])
def test_the_commands_of_a_later_review_name_its_number(name):
    found = advice("T", REVIEWS[name] | {"number": 2})
    assert all(" T --review 2" in choice["command"] for choice in found["questions"][0]["choices"])
    assert "--review" not in found["otherwise"]["command"]


def declared(asked):
    return shlex.split(advice("T", asked)["questions"][0]["avoid"].partition("--record-repeatable ")[2][:-1])[:1]


def test_the_suggested_declaration_covers_the_call():
    rules = CallRules(repeatable=declared(review("unknown_effect")))
    assert describe("shop:80", "POST", "/v1/pay", {}, b"{}", rules=rules).effect is Effect.REPEATABLE
    for text in ("rm a,b [x] 'it'", "echo " + "x" * 99, "make", "cd  a\nmake"):
        [pattern] = declared(review("unknown_effect", f"RUN {' '.join(text.split())[:80]}"))
        assert (command.is_declared(text, [pattern]), "," in pattern) == (True, False)
    ledger = CallLedger()
    ledger.apply({"phase": "intent", "call": 1, "label": INSERT, "target": "sql:/a b.db", "effect": "once"})
    assert transaction.is_declared("sql:/a b.db", declared(ledger.review()))
    assert "--record-repeatable '/a b'" in repeats.in_words({("wrote", "/a b"): True})


def test_a_shell_reads_a_quoted_word_as_it_was():
    word = "a'b\\ $(x) `y`\n\x1b[0m!é"
    assert quoted(word).isprintable()
    assert subprocess.check_output(["bash", "-c", f"printf %s {quoted(word)}"]).decode() == word


@pytest.mark.parametrize("new_id", [uuid.uuid4, lambda: uuid.uuid4().hex, lambda: uuid.uuid4().hex[:12]])
def test_the_advice_for_a_conversations_file_covers_the_next_conversation(new_id):
    pattern = shlex.split(repeats.in_words({("appended to", f"/history/{new_id()}.jsonl"): False}))[-1]
    assert repeats.is_declared(f"/history/{new_id()}.jsonl", [pattern])
    assert not repeats.is_declared("/history/payments.jsonl", [pattern])
    assert repeats.in_words({("used", (host := f"{new_id()}:6379")): True}).endswith(host)


def test_no_answer_to_a_damaged_journal_adds_an_entry():
    found = advice("T", {"reason": "bad_evidence"}, ["--store", "S", "--control-port", "1"])
    [question], no = found["questions"], found["otherwise"]
    [yes] = question["choices"]
    assert question["check"].endswith("dhp-sidecar verify T --store S")
    assert (yes["reply"], yes["command"]) == ("Yes", "dhp-sidecar restore --force BACKUP --store S")
    assert (no["reply"], no["command"]) == ("No", "dhp-sidecar show T --all --store S")
