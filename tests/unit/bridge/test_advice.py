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
    QUESTIONS,
    SERVER_ARGUMENTS,
    advice,
    case_of,
    quoted,
    repeatable_option,
    replied,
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
        for cause in ("cut", "signed", "missing", "undone", "memory", "placeless")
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


@pytest.mark.parametrize("name", REVIEWS)
def test_each_review_is_a_plain_question_with_a_command_for_yes_and_for_no(name):
    found = advice("T", REVIEWS[name])
    [question] = found["questions"]
    assert question["question"].startswith(tuple(QUESTIONS))
    assert {each["reply"] for each in (*question["choices"], found["otherwise"])} >= {"Yes", "No"}
    assert len({each["reply"] for each in question["choices"]}) == len(question["choices"])
    mark = REVIEWS[name].get("effects", [{}])[0]
    for each in question["choices"] if mark else ():
        assert each["arguments"][0].startswith(f"--{each['reply'].lower()}")
        assert replied(REVIEWS[name], mark, each["answer"]).endswith(f"? {each['reply']}")


@pytest.mark.parametrize(
    ("name", "yes"), [("unknown_effect", "done"), ("diverged", "not_done"), ("unproven_end", "accept")]
)
def test_the_flag_for_yes_depends_on_the_question(name, yes):
    assert [each.answer for each in CASES[name].choices if CASES[name].reply(each) == "Yes"] == [yes]


def test_several_questions_are_answered_by_one_command():
    marks = [{"step": f"s{at}"} for at in range(4)]
    few, many = (advice("T", {"reason": "unknown_effect", "effects": marks[:count]}) for count in (2, 4))
    assert few["commands"][1] == "dhp-sidecar review resolve T --yes s0 --no s1"
    assert (len(few["commands"]), many["commands"]) == (4, ["dhp-sidecar review resolve T ANSWERS"])
    assert advice("T", {"reason": "of a newer release"})["otherwise"] is None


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


@pytest.mark.parametrize(
    ("seen", "later", "other"),
    [
        ("127.0.0.1:41234", "127.0.0.1:59001", "127.0.0.1:6379"),
        ("[::1]:41234", "[::1]:33001", "[::1]:5432"),
        ("/run/app-4711.sock", "/run/app-12001.sock", "/run/app-db.sock"),
        ("@worker-4711", "@worker-815", "@worker"),
    ],
)
def test_a_number_that_may_change_gets_a_second_declaration(seen, later, other):
    exact, wider = re.findall(r"--record-repeatable '?([^' ]+)", repeatable_option([seen]))
    assert [repeats.is_declared(each, [exact]) for each in (seen, later, other)] == [True, False, False]
    assert [repeats.is_declared(each, [wider]) for each in (seen, later, other)] == [True, True, False]
    assert repeatable_option(["10.0.0.17:41234", "localhost:6379"]).count("--record") == 1


@pytest.mark.parametrize(
    ("call", "earlier", "pattern"),
    [
        ("POST 127.0.0.1:41234/pay", "POST 127.0.0.1:39001/pay", "127.0.0.1:*/pay"),
        ("POST shop/v1/workers/7", "POST shop/v1/workers/12", "shop/v1/workers/*"),
        ("RUN kill -15 4711", "RUN kill -15 815", "@commands#kill -15 *"),
        ("RUN echo 1000 " + "x" * 70, "RUN echo 999 " + "x" * 71, f"@commands#echo * {'x' * 70}*"),
        ("POST shop1/pay", "POST shop2/pay", "shop1/pay"),
        ("POST shop/refund", "POST shop/pay", "shop/refund"),
        ("POST 10.0.0.1/pay", "POST 10.0.0.2/pay", "10.0.0.1/pay"),
    ],
)
def test_a_number_that_has_changed_between_runs_is_not_named(call, earlier, pattern):
    assert declared(review("diverged", call, skipped=["call-1 (POST a)", f"call-2 ({earlier})"])) == [pattern]


def test_changed_arguments_of_a_server_are_not_blamed_on_credentials():
    words = " ".join(advice("T", REVIEWS["diverged"])["questions"][0]["differs"])
    assert ("arguments" in words, "credentials" in words) == (True, False)


def test_a_shell_reads_a_quoted_word_as_it_was():
    word = "a'b\\ $(x) `y`\n\x1b[0m!é"
    assert quoted(word).isprintable()
    assert subprocess.check_output(["bash", "-c", f"printf %s {quoted(word)}"]).decode() == word


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("$.values[0].parameters[1]", "the value for the column b in statement 1"),
        ("$.values[1].parameters[0]", "parameter 1 in statement 2"),
        ("$.values[1].parameters.who", "the parameter who in statement 2"),
        ("$.values[1].text", "a value in statement 2"),
        ("$.values[2]", ""),
        ("$.statements[0]", ""),
    ],
)
def test_the_value_in_which_a_transaction_differs_is_named(path, words):
    body = {"statements": [INSERT[4:], "UPDATE t SET a = ?"], "values": [{"parameters": [1, 2]}] * 2}
    assert transaction.in_words(body, [path]).partition("differs in ")[2] == words
    assert [*map(len, map(transaction.statement_member, ("a", "a" * 81)))] == [0, 1]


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
