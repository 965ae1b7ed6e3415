"""Requests and answers of each API are read alike."""

import pytest

from bridge.resume.transcript import Item, Reply, Transcript
from tests.unit.bridge.resume.journals import called, request, result, said, user

ID, ARGUMENTS = "abcdefgh12", {"what": "tea"}
ANTHROPIC = {"role": "assistant", "content": [{"type": "tool_use", "id": ID, "name": "add", "input": ARGUMENTS}]}
CONVERSE = {"role": "assistant", "content": [{"toolUse": {"toolUseId": ID, "name": "add", "input": ARGUMENTS}}]}
GEMINI = {"role": "model", "parts": [{"functionCall": {"name": "add", "args": ARGUMENTS}}]}
RESPONSES = {"type": "function_call", "id": "fc_1", "call_id": ID, "name": "add", "arguments": '{"what":"tea"}'}


@pytest.mark.parametrize(
    ("path", "member", "answer", "item", "outcome"),
    [
        ("/v1/messages", "messages", ANTHROPIC, ANTHROPIC, {"type": "tool_result", "tool_use_id": ID}),
        ("/converse", "messages", {"output": {"message": CONVERSE}}, CONVERSE, {"toolResult": {"toolUseId": ID}}),
        (
            "/m:generateContent",
            "contents",
            {"candidates": [{"content": GEMINI}]},
            GEMINI,
            {"functionResponse": {}},
        ),
        ("/v1/responses", "input", {"output": [RESPONSES]}, RESPONSES, {"type": "function_call_output"}),
    ],
)
def test_a_request_continues_the_answer_that_it_ends_with(path, member, answer, item, outcome):
    reply, results = Reply.of([answer]), {"role": "user", "content": [outcome]}
    transcript = Transcript.of(path, {member: [user("tea"), item, results]})
    assert transcript.continues(reply)
    assert transcript.items[2].results
    assert not Transcript.of(path, {member: [user("tea"), item, results, said("done")]}).continues(reply)
    assert transcript.text_item("assistant", "done")[1:3] == ("assistant", "done")


def test_an_answer_is_found_although_its_ids_were_rewritten():
    answer = called("add", what="tea")
    reply = Reply.of([{"choices": [{"message": answer}]}])
    assert reply.is_in(Item.of(called("add", id_="1", what="tea")))
    assert not reply.is_in(Item.of(called("add", id_="1", what="jam")))
    assert request(result(answer)).continues(reply)


def test_a_counted_id_proves_nothing():
    answer = called("add", id_="call_1")
    assert not Reply.of([{"choices": [{"message": answer}]}]).is_proved_by(Item.of(answer))


def test_a_text_is_found_in_part_only_if_it_is_long():
    assert Reply("<think>so</think> The order is on its way now.").is_in(
        Item.of(said("The order is on its way now."))
    )
    assert not Reply("ok").is_in(Item.of(said("not ok")))
    assert not Item.of(user("teapot")).quotes("tea")
