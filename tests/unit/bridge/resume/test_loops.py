"""A journal's model calls form chains of answers."""

import json

import pytest

from bridge.calls.stored.deltas import Text
from bridge.journal import Kind
from bridge.resume.loops import CheckpointWriter
from tests.unit.bridge.resume.journals import Journal, body, called, result, said, user


def chains(journal):
    return [[call.call for call in loop.calls] for loop in journal.loops.loops]


@pytest.mark.parametrize("id_", ["", "call_1"])
def test_side_calls_and_stages_are_loops_of_their_own(id_):
    journal, titles = Journal(), []

    def title():
        titles.append(journal.ask(body(user("tea"), tools=(), system="Write a title."), said("Tea")))

    first = journal.loop(*(called("add", id_=id_, n=n) for n in range(3)), said("done"), work={1: title})
    memory = journal.ask(body(*journal.items, tools=(), system="Note the facts."), said("likes tea"))
    second = journal.loop(called("mail"), said("sent"), message="ship it")
    assert chains(journal) == [first, titles, [memory], second]
    assert [loop.final_text for loop in journal.loops.loops] == ["done", "Tea", "likes tea", "sent"]


def test_tools_may_be_written_as_text():
    journal = Journal()
    calls = journal.loop(said("run ls"), said("run pwd"), said("done"), tools=())
    assert chains(journal) == [calls]


def test_a_window_may_drop_the_early_rounds():
    journal, answers = Journal(), [called("add"), called("add"), called("mail")]
    windows = [[user("tea")], *([answer, result(answer)] for answer in answers[:2])]
    calls = [journal.ask(body(*window), answer) for window, answer in zip(windows, answers, strict=True)]
    assert chains(journal) == [calls]


def test_a_question_begins_a_new_turn_and_an_unprompted_message_does_not():
    journal = Journal()
    journal.loop(called("add"), said("Pay?"))
    journal.add(Kind.INPUT, message={"parts": [{"text": "hurry"}]})
    journal.answer_question("yes")
    journal.loop(said("paid"), before=journal.items[:-1], message="yes")
    assert [(loop.turn, loop.message) for loop in journal.loops.loops] == [(0, "tea"), (1, "yes")]


def test_failed_tries_are_left_out_and_an_open_call_ends_its_loop():
    journal = Journal()
    journal.note("followed", journal.ask(body(user("tea"))))
    journal.note("answer", journal.ask(body(user("tea"))), status=400, headers=[], text="{}")
    journal.ask(body(user("tea"), system="Another one."))
    calls = journal.loop(called("add"), None)
    assert chains(journal)[1:] == [calls]
    assert not journal.loops.loops[1].final_text


@pytest.mark.parametrize("flaw", ["missing", "sealed", "old", "omitted", "damaged", "checkpoint"])
def test_a_turn_that_is_not_whole_has_no_loops(flaw):
    journal = Journal()
    journal.loop(called("add"), said("done"))
    if flaw == "omitted":
        journal.note("answer", journal.ask(body()), omitted="too large")
    elif flaw == "damaged":
        journal.ask(body(), exact=[[[1, 0, 5]], "digest"])
    elif flaw == "checkpoint":
        journal.add(Kind.STEP, state={})
    else:
        journal.ask(body(), checkpoint=None if flaw == "old" else flaw)
    assert chains(journal) == []


def test_a_damaged_request_in_a_chain_ends_the_search():
    journal, answers = Journal(), [called("add", id_="1"), called("mail", id_="2")]
    journal.ask(body(user("tea")), answers[0])
    journal.ask(body(), answers[1], exact=[["{}"], "digest"])
    journal.ask(body(answers[1], result(answers[1])), said("done"))
    assert [len(chain) for chain in chains(journal)] == [1, 2]


def test_a_request_with_a_secret_is_kept_exactly():
    journal, writer, sent = Journal(), CheckpointWriter(), body(user("the pin is 1234"))
    members = writer.members(3, {"body": []}, Text.of("the pin is [redacted]"), json.dumps(sent).encode())
    journal.ask(body(user("the pin is [redacted]")), said("ok"), **members)
    assert journal.loops.loops[0].checkpoint.body == sent
    assert writer.members(5, {"body": []}, Text.of("plain"), b"plain") == {"checkpoint": "clear"}
    assert writer.members(7, {"omitted": "large"}, None, b"") == {"checkpoint": "missing"}


def test_an_exact_request_stores_only_what_its_redacted_text_and_the_earlier_requests_lack():
    journal, writer = Journal(), CheckpointWriter()
    items = [user(f"Sentence {at} of the talk. " * 40) for at in range(100)]
    for answer in (called("pay"), said("paid")):
        sent, stored = (body(*items[:50], user(f"the pin is {pin}"), *items[50:]) for pin in (1234, "[redacted]"))
        position = len(journal.steps) + 1
        members = writer.members(position, {"body": []}, Text.of(json.dumps(stored)), json.dumps(sent).encode())
        assert len(json.dumps(members)) < 2000
        journal.ask(stored, answer, **members)
        items += [answer, user("go on")]
        assert journal.loops.loops[-1].checkpoint.body == sent
