"""Which recording answers a re-run's request, and what the provider gets in place of the others."""

import json

import pytest

from bridge.resume.places import continues_job
from bridge.resume.requests import Lost, Match, with_loss, with_tasks
from bridge.resume.splices import NOTE
from bridge.resume.transcript import Reply, Transcript
from tests.unit.bridge.resume.journals import Journal, body, called, items, request, result, said, user

TEA = user("tea")


def take(requests, asked, match=Match.PLACE, **options):
    due = requests.places.due(asked, 0)
    requests.note_taken(due.call, asked, match, **options)
    return due.call


def sent(requests, asked, turn=0):
    return requests.for_provider(asked, turn, is_rerun=True)


def rounds(*answers):
    return [item for answer in answers for item in (answer, result(answer))]


def noted(*answers):
    return [*rounds(*answers)[:-1], result(answers[-1], f"ok\n{NOTE}")]


# --- Places. -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("id_", ["", "call_1"])
def test_a_loop_is_followed_past_its_skipped_rounds_and_goes_on_from_its_checkpoint(id_):
    journal, answers = Journal(), [called("add", id_=id_, n=number) for number in range(3)]
    calls = journal.loop(*answers)
    requests, debris = journal.requests(calls[1]), [TEA, *rounds(answers[0])]
    assert take(requests, request(*debris, TEA, system="Another day.")) == calls[0]
    assert requests.places.finished_rounds == calls[:1]
    assert take(requests, request(*debris, TEA, *rounds(answers[0]), system="Another day.")) == calls[2]
    assert [requests.places.follows_skip(call) for call in calls] == [False, False, True]
    live = request(*debris, TEA, *rounds(answers[0], answers[2]), system="Another day.", temperature=1)
    assert requests.places.due(live, 0) is requests.places.would_repeat(live, 0) is None
    assert sent(requests, live).body == body(TEA, *noted(*answers), temperature=1)


@pytest.mark.parametrize(
    "asked",
    [
        request(TEA, tools=("search", "fetch")),
        request(TEA, tools=("mail",)),
        request(TEA, tools=()),
        request(user("jam")),
        request(TEA, stream=True),
        request(TEA, *rounds(called("add"))),
    ],
    ids=["other tools", "lacks the tool", "side call", "other message", "other format", "other loop"],
)
def test_another_request_has_no_place(asked):
    journal = Journal()
    journal.loop(called("add"))
    assert journal.requests().places.due(asked, 0) is None


def test_a_call_without_tools_needs_the_same_message_and_nearly_the_same_instructions():
    journal = Journal()
    [call] = journal.loop(said("Tea"), tools=(), system="Write a title. Today is day 5.")
    due = journal.requests().places.due
    assert due(request(TEA, tools=(), system="Write a title. Today is day 6. Be brief."), 0).call == call
    assert due(request(TEA, tools=(), system="Write a summary. Today is day 5."), 0) is None
    assert due(request(user("tea 2"), tools=(), system="Write a title. Today is day 5."), 0) is None


def test_tools_that_are_written_as_text_are_followed_too():
    journal, output = Journal(), user("Output: ok")
    calls = journal.loop(said("run ls"), said("run pwd"), said("run id"), tools=())
    requests = journal.requests(calls[1])
    assert requests.places.would_repeat(request(TEA, tools=()), 0).call == calls[1]
    assert take(requests, request(TEA, TEA, tools=())) == calls[0]
    assert take(requests, request(TEA, TEA, said("run ls"), output, tools=())) == calls[2]
    live = sent(requests, request(TEA, TEA, said("run ls"), output, said("run id"), output, tools=()))
    assert items(live) == [*journal.items, user(NOTE)]


def test_stages_take_their_loops_in_order_and_parallel_loops_only_by_their_text():
    journal = Journal()
    stages = [journal.loop(said("done"))[0] for _ in range(2)]
    requests = journal.requests()
    assert [take(requests, request(TEA, system="New.")) for _ in stages] == stages
    journal = Journal()
    parallel = [journal.ask(body(user(text))) for text in ("north", "south")]
    due = journal.requests().places.due
    assert (due(request(user("south"), system="New."), 0).call, due(request(user("west")), 0)) == (
        parallel[1],
        None,
    )


@pytest.mark.parametrize("call_id", ["", "call_1"], ids=["random", "counted"])
def test_a_later_call_must_not_use_an_id_that_its_tool_no_longer_returns(call_id):
    journal, answers = Journal(), [called("add", id_=call_id), called("mail", cart="cart-1")]
    first = journal.ask(body(TEA), answers[0])
    journal.ask(body(TEA, answers[0], result(answers[0], "cart-1 at 10:15")), answers[1])
    requests = journal.requests()
    requests.note_taken(first, request(TEA), Match.EXACT)
    requests.note_taken(999, request(TEA), Match.EXACT)
    assert requests.places.due(request(TEA, answers[0], result(answers[0], "cart-1 at 11:00")), 0)
    stale = request(TEA, answers[0], result(answers[0], "cart-2 at 10:15"))
    assert (requests.places.due(stale, 0), sent(requests, stale)) == (None, stale)


def test_a_request_without_a_place_may_order_a_skipped_tool_again():
    journal = Journal()
    calls = journal.loop(called("mail"), called("add"))
    places = journal.requests(calls[0]).places
    assert places.would_repeat(request(user("other")), 0).call == calls[0]
    assert places.would_repeat(request(TEA, tools=()), 0) is None


@pytest.mark.parametrize(
    ("asked", "continues"),
    [
        ([user('You were interrupted in add {"item": "milk"}.\ntea')], True),
        ([TEA, user("add(item=milk) may have run")], True),
        ([user("tea, and add sugar")], False),
        ([user('jam, as in add {"item": "milk"}')], False),
    ],
)
def test_an_application_may_begin_again_with_a_note_about_its_calls(asked, continues):
    journal = Journal()
    journal.loop(called("add", item="milk"), None, has_token=True)
    assert continues_job(journal.loops, journal.loops.loops[0], request(*asked)) is continues


@pytest.mark.parametrize("has_token", [True, False])
def test_an_application_may_go_on_from_its_stored_rounds(has_token):
    journal, answer = Journal(), called("add")
    calls = journal.loop(answer, None, **({"has_token": True} if has_token else {}))
    task, own = journal.loops, request(TEA, *rounds(answer))
    asked = [own, request(TEA), request(TEA, *rounds(answer), TEA), request(TEA, *rounds(answer), tools=())]
    assert [continues_job(task, task.loops[0], each) for each in asked] == [True, has_token, False, False]
    assert journal.requests().places.due(own, 0).call == calls[0]


# --- Within the loop. --------------------------------------------------------------------------------------------


def test_a_call_without_an_answer_is_sent_as_recorded_also_on_a_retry():
    journal, answers = Journal(), [called("mail"), called("add")]
    calls = journal.loop(answers[0], None)
    requests, asked = journal.requests(calls[0]), request(TEA, system="New.")
    assert (take(requests, asked), requests.places.due(asked, 0)) == (calls[1], None)
    assert requests.unanswered(request(TEA, tools=())) is None
    assert sent(requests, title := request(TEA, tools=())) is title
    expected = body(TEA, *noted(answers[0]))
    assert [requests.unanswered(asked).again().body for _ in range(2)] == [expected] * 2
    requests.unanswered(asked).reply = Reply.of([{"choices": [{"message": answers[1]}]}])
    assert requests.unanswered(asked) is None
    live = sent(requests, request(TEA, *rounds(answers[1]), system="New."))
    assert items(live) == [*expected["messages"][1:], *rounds(answers[1])]


def test_a_passing_reminder_and_a_changed_prompt_stay_the_agents_own():
    journal, answer, reminder = Journal(), called("add"), user("Be brief.")
    journal.ask(body(TEA, reminder), answer)
    requests = journal.requests()
    take(requests, request(TEA, TEA, reminder), keeps_settings=True)
    live = request(TEA, TEA, *rounds(answer), reminder, system="A skill is loaded.", model="other")
    assert sent(requests, live).body == body(
        TEA, *rounds(answer), reminder, system="A skill is loaded.", model="other"
    )


def test_the_model_gets_the_present_result_of_a_tool_that_has_run_again():
    journal, answers = Journal(), [called("add"), called("mail")]
    journal.loop(*answers)
    requests, fresh = journal.requests(), [TEA, answers[0], result(answers[0], "cart-2")]
    take(requests, request(TEA, system="New."))
    take(requests, request(*fresh, system="New."))
    assert items(sent(requests, request(*fresh, *rounds(answers[1])))) == [*fresh, *rounds(answers[1])]


def test_a_request_that_only_has_the_answer_among_its_debris_is_not_spliced():
    journal, answer = Journal(), called("add")
    journal.loop(answer)
    requests, opener = journal.requests(), [TEA, *rounds(answer), TEA]
    take(requests, request(*opener, system="New."))
    assert sent(requests, request(*opener, said("Hello"), user("stage two"), system="New.")).instructions == "New."


def test_a_provider_that_holds_the_conversation_only_gets_the_note():
    journal, path = Journal(), "/v1/responses"

    def answer(number):
        output = [{"type": "reasoning"}, {"type": "function_call", "call_id": f"{number}" * 9, "name": "add"}]
        return {"object": "response", "id": f"resp_{number}", "output": output}

    def asked(number):
        outcome = {"type": "function_call_output", "call_id": f"{number}" * 9, "output": "ok"}
        return {"tools": [{"name": "add"}], "previous_response_id": f"resp_{number}", "input": [outcome]}

    opener = {"tools": [{"name": "add"}], "input": "tea"}
    first = journal.ask(opener, path=path, whole=answer(1))
    journal.ask(asked(1), path=path, whole=answer(2))
    requests = journal.requests(first)
    take(requests, Transcript.of(path, opener))
    assert items(sent(requests, Transcript.of(path, asked(2)))) == [
        asked(2)["input"][0] | {"output": f"ok\n{NOTE}"}
    ]
    whole = Transcript.of(path, opener | {"input": [TEA, *answer(2)["output"], *asked(2)["input"]]})
    assert items(sent(requests, whole))[1:3] == answer(2)["output"]


class Anthropic:
    """A turn with signed reasoning, of three calls."""

    PATH, MARK = "/v1/messages", {"cache_control": {"type": "ephemeral"}}

    def __init__(self):
        thinking = {"type": "thinking", "signature": "s"}
        uses = [{"type": "tool_use", "id": letter * 9, "name": "add", "input": {}} for letter in "ab"]
        self.answers = [said([thinking, block]) for block in (*uses, {"type": "text", "text": "done"})]
        self.results = [user([{"type": "tool_result", "tool_use_id": use["id"]}]) for use in uses]
        self.turn = [TEA, self.answers[0], self.results[0], self.answers[1], self.results[1], self.answers[2]]
        self.journal = Journal()

    def ask(self, *asked, system="Old."):
        return Transcript.of(self.PATH, {"system": system, "tools": [{"name": "add"}], "messages": [*asked]})

    def record(self, number, asked=None):
        asked = self.ask(*(asked or self.turn[: 2 * number + 1]))
        return self.journal.ask(asked.body, path=self.PATH, whole=self.answers[number])


def test_signed_reasoning_keeps_its_prefix_and_the_agent_sets_the_cache_markers():
    model = Anthropic()
    marked = user([model.results[0]["content"][0] | model.MARK, {"cachePoint": {}}])
    calls = [model.record(0), model.record(1, [*model.turn[:2], marked])]
    requests, asked = model.journal.requests(), model.ask(*model.turn[:3], system="New.")
    requests.note_taken(calls[1], asked, Match.LOOSE)
    assert sent(requests, model.ask(*model.turn[:5], system="New.")).body == model.ask(*model.turn[:5]).body


def test_a_loose_match_without_signed_reasoning_is_sent_as_it_is():
    journal, answer = Journal(), called("add")
    journal.loop(answer)
    requests = journal.requests()
    take(requests, request(TEA, system="New."), Match.LOOSE)
    assert sent(requests, live := request(TEA, *rounds(answer), system="New.")) is live


def test_a_later_turn_loses_the_reasoning_whose_prefix_is_gone():
    model, more = Anthropic(), user("more")
    calls = [model.record(0), model.record(1)]
    requests = model.journal.requests(calls[0])
    take(requests, model.ask(TEA))
    live = sent(requests, model.ask(TEA, *model.turn[3:5]))
    assert items(live)[-1]["content"][-1] == {"type": "text", "text": NOTE}
    model.record(2, items(live))
    later = Journal("more").requests(earlier=[model.journal.loops])
    mended = sent(later, model.ask(TEA, *model.turn[3:], more))
    assert ("thinking" in json.dumps(items(mended)), len(mended.items)) == (False, 7)
    model.journal.note("resume", skipped=calls[1:])
    later = Journal("more").requests(earlier=[model.journal.loops])
    assert items(sent(later, model.ask(TEA, model.answers[2], more)))[4] == model.results[1]


def test_a_later_turn_keeps_the_reasoning_whose_prefix_is_as_before():
    model = Anthropic()
    for number in range(3):
        model.record(number)
    later, asked = Journal("more").requests(earlier=[model.journal.loops]), model.ask(*model.turn, user("more"))
    assert sent(later, asked) is asked


# --- Later turns. ------------------------------------------------------------------------------------------------

A, B, C = called("add"), called("mail"), called("add", what="jam")
DONE, MORE = said("done"), user("more")
UNBROKEN = [TEA, *rounds(A, B, C), DONE]


def after_resume(*history, **members):
    journal = Journal()
    calls = journal.loop(A, B, C, DONE)
    journal.note("resume", skipped=calls[1:2])
    return items(sent(Journal("more").requests(earlier=[journal.loops]), request(*history, MORE, **members)))[:-1]


@pytest.mark.parametrize(
    "debris",
    [[], [TEA], [TEA, A], [TEA, *rounds(A), said("(interrupted)")], [TEA, A, TEA, *rounds(A)], UNBROKEN],
    ids=["none", "message", "open call", "closed turn", "two kills", "whole turn"],
)
def test_a_later_turn_has_the_history_of_an_unbroken_run(debris):
    assert after_resume(*debris, TEA, *rounds(A, C), DONE) == UNBROKEN


def test_the_final_answer_that_a_second_runner_has_stored_appears_once():
    assert after_resume(TEA, *rounds(A, C), DONE, DONE) == UNBROKEN


def test_rounds_that_the_application_has_gone_on_from_appear_once():
    assert after_resume(TEA, *rounds(A, A, C), DONE) == UNBROKEN


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ([TEA, TEA, DONE], [TEA, DONE]),
        ([TEA, *rounds(A), said("(interrupted)"), TEA, DONE], [TEA, DONE]),
        ([*rounds(C), DONE], None),
        ([*rounds(A, C), DONE], None),
        ([TEA, said("hello"), *UNBROKEN, TEA, DONE], None),
        ([user("a summary")], None),
    ],
    ids=["keeps no rounds", "closed", "window", "wider window", "same text", "compacted"],
)
def test_the_model_gets_no_more_than_the_agent_would_send(history, expected):
    assert after_resume(*history) == (expected or history)


def test_another_api_and_a_message_that_is_always_quoted_twice_are_left_alone():
    journal, context = Journal(), user("The customer has said: tea")
    journal.loop(A, DONE, before=[context])
    journal.loop(None)
    later = Journal("more").requests(earlier=[journal.loops])
    gemini = Transcript.of("/m:generateContent", {"contents": [{"role": "user", "parts": [{"text": "tea"}]}]})
    for asked in (gemini, request(context, TEA, *rounds(A), DONE, MORE)):
        assert sent(later, asked) is asked


def test_a_turn_whose_later_prompts_quote_the_message_keeps_all_its_answers():
    journal, plan, summary = Journal(), [user("plan tea"), said("a plan")], [user("sum up tea"), DONE]
    journal.ask(body(plan[0], tools=()), plan[1])
    journal.ask(body(*plan, summary[0], tools=()), DONE)
    asked = request(*plan, *summary, MORE, tools=())
    assert sent(Journal("more").requests(earlier=[journal.loops]), asked) is asked


@pytest.mark.parametrize(("match", "prompt"), [(Match.EXACT, TEA), (Match.PLACE, user("Check the tea"))])
def test_the_next_stage_of_a_turn_keeps_the_stage_before_it(match, prompt):
    journal = Journal()
    journal.loop(A, DONE)
    requests = journal.requests()
    take(requests, request(TEA), match)
    take(requests, request(TEA, *rounds(A)), match)
    asked = request(TEA, *rounds(A), DONE, prompt, said("on it"), MORE, tools=("check",))
    assert sent(requests, asked).body == asked.body


def test_a_turn_that_was_killed_before_its_first_call_has_its_message_once():
    assert items(sent(Journal().requests(), request(TEA, DONE, TEA, TEA))) == [TEA, DONE, TEA]


def test_a_new_loop_of_the_same_turn_has_no_debris():
    journal = Journal()
    journal.loop(A, None)
    assert items(sent(journal.requests(), request(TEA, A, user("tea, now")))) == [user("tea, now")]


# --- A lost conversation. ----------------------------------------------------------------------------------------


def after_loss(*before, task=None, **loss):
    lost, task = Journal(), task or Journal("more")
    lost.loop(A, DONE, before=before)
    return task.requests(losses=[Lost.of(task.loops, lost.loops, {"turn": 0, **loss})])


def test_a_lost_history_is_given_back_for_as_long_as_the_first_later_turn_is_sent():
    example = [user("An example"), said("Its answer")]
    requests, asked = after_loss(*example, is_later=True), request(*example, MORE)
    assert requests.remembers(asked) is False
    assert items(sent(requests, asked)) == [*example, TEA, *rounds(A), DONE, MORE]
    for other in (request(user("much later")), request(MORE, previous_response_id="r"), request(MORE, tools=())):
        assert sent(requests, other) is other


@pytest.mark.parametrize("asked", [request(TEA, DONE, MORE), request(MORE, system="User: tea\nYou: done")])
def test_a_history_that_the_agent_has_kept_is_left_alone(asked):
    requests = after_loss()
    assert (requests.remembers(asked), sent(requests, asked)) == (True, asked)


def test_a_turn_that_may_be_another_callers_is_looked_for_but_never_given():
    requests, asked = after_loss(is_unproved=True), request(MORE)
    assert (requests.remembers(asked), sent(requests, asked)) == (False, asked)
    assert requests.remembers(request(TEA, DONE, MORE))


def test_an_agent_that_sends_no_history_gets_none():
    killed, asked = Journal("more"), request(MORE)
    killed.loop(DONE, message="more")
    for requests in (after_loss(is_later=True), after_loss(task=killed)):
        assert (requests.remembers(asked), sent(requests, asked)) == (True, asked)
    assert Journal().requests().remembers(asked) is None


def test_a_shared_history_comes_before_the_turns_of_other_conversations():
    other = [user("jam"), said("there")]
    assert items(sent(after_loss(is_shared=True), request(*other, MORE))) == [TEA, *rounds(A), DONE, *other, MORE]


def test_the_next_task_learns_of_the_newest_tasks_and_losses():
    member = with_loss(
        with_loss(with_tasks({"tasks": ["a"]}, [*map(str, range(32)), "0"]), {"task": "b"}), {"task": "b"}
    )
    assert (member["tasks"][0], member["lost"], with_tasks({}, [])) == ("0", [{"task": "b"}], {})


@pytest.mark.parametrize("skipped", [noted(A), [*rounds(A), user(NOTE)]])
def test_a_later_turn_has_no_note_and_keeps_a_last_answer_of_several_items_together(skipped):
    journal, thought = Journal(), said("Let me see.")
    calls = [journal.ask(body(TEA), A), journal.ask(body(TEA, *skipped), DONE)]
    journal.note("resume", skipped=calls[:1])
    later = Journal("more").requests(earlier=[journal.loops])
    assert items(sent(later, request(TEA, thought, DONE, MORE))) == [TEA, *rounds(A), thought, DONE, MORE]


@pytest.mark.parametrize(("now", "is_lost"), [("cart: jam", True), ("cart: tea, jam at noon", False)])
def test_a_result_without_a_value_of_a_skipped_round_shows_lost_memory(now, is_lost):
    journal, mixed, jam = Journal(), called("add", "mail", what="tea"), called("add", what="jam")
    before = [TEA, *rounds(mixed), jam, result(jam, "cart: tea, jam at dawn")]
    calls = [journal.ask(body(*before[:end]), answer) for end, answer in ((1, mixed), (3, jam), (5, None))]
    requests = journal.requests(calls[0])
    assert requests.task.has_skipped_mixed_round
    assert not requests.places.lacks_memory(request(TEA))
    take(requests, request(TEA))
    assert requests.places.lacks_memory(request(TEA, jam, result(jam, now))) == is_lost


def test_the_words_of_an_earlier_note_are_no_lost_memory():
    journal, mixed, jam = Journal(), called("add", "mail", what="tea and cake"), called("add", what="jam")
    before = [TEA, *rounds(mixed), *noted(jam)]
    calls = [journal.ask(body(*before[:end]), answer) for end, answer in ((1, mixed), (3, jam), (5, None))]
    requests = journal.requests(calls[0])
    take(requests, request(TEA))
    assert not requests.places.lacks_memory(request(TEA, *rounds(jam)))


def test_a_side_call_is_extra_only_beside_a_tool_loop_and_without_a_recording_of_its_kind():
    journal, title = Journal(), request(TEA, tools=(), system="Write a title.")
    assert not journal.requests().places.is_extra(title)
    journal.loop(DONE)
    assert [journal.requests().places.is_extra(asked) for asked in (title, request(TEA))] == [True, False]
    journal.ask(body(TEA, tools=(), system="Sum up."), said("Tea"))
    assert not journal.requests().places.is_extra(title)
