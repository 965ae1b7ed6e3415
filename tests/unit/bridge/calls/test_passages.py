"""The first prompts of a conversation's tasks have most of their entries in common."""

import pytest

from bridge.a2a.turns.repeats import TaskRecord
from bridge.calls.stored.passages import set_apart
from bridge.calls.stored.requests import RequestWriter, StoredRequest, StoredRequests
from bridge.forks.comparison import with_numbered_ids
from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import parse, write
from tests.unit.bridge.calls.test_requests import prose

MESSAGES = [{"role": "user", "content": prose(seed, 1000)} for seed in range(400)]
TOOLS = [{"name": f"tool{seed}", "description": prose(-seed)} for seed in range(1, 30)]
SHAPES = {
    "growing": lambda count: {"messages": MESSAGES[:count]},
    "with a clock": lambda count: {"messages": [{"role": "system", "content": str(count)}, *MESSAGES[:count]]},
    "with tools at its end": lambda count: {"messages": MESSAGES[:count], "tools": TOOLS},
    "with a window": lambda count: {"messages": MESSAGES[:count][-100:]},
}


def journalled(*texts):
    """Returns the bodies of one task's entries for these requests, by position."""
    writer, bodies = RequestWriter(), []
    for text in texts:
        member = writer.member(len(bodies) + 1, StoredRequest("POST /", {}, text), len(text))
        request, passages = set_apart(member)
        bodies += [write({"phase": "intent", "request": request}), *passages]
    return dict(enumerate(bodies, 1))


def read(bodies):
    requests = StoredRequests()
    for position, body in bodies.items():
        requests.apply(position, parse(body))
    return [request for position in bodies if (request := requests.get(position))]


@pytest.mark.parametrize("shape", SHAPES)
def test_a_conversation_takes_a_small_part_of_its_prompts(shape):
    texts, distinct = [write(SHAPES[shape](count)).decode() for count in range(1, len(MESSAGES), 2)], set()
    for text in texts:
        bodies = journalled(text)
        assert [request.text for request in read(bodies)] == [text]
        distinct.update(bodies.values())
    assert sum(map(len, distinct)) < sum(map(len, texts)) / 4


def test_a_later_request_refers_into_passages_and_may_have_its_own():
    texts = [write({"messages": MESSAGES[:count]}).decode() for count in (50, 52, 100)]
    bodies = journalled(*texts)
    assert [request.text for request in read(bodies)] == texts
    assert sum(map(len, bodies.values())) < 1.3 * len(texts[-1].encode())


def test_a_request_that_lacks_a_passage_is_not_given_in_part():
    bodies = journalled(write({"messages": MESSAGES}).decode())
    del bodies[2]
    assert [(request.text, "missing" in request.omitted) for request in read(bodies)] == [("", True)]


@pytest.mark.parametrize("damage", ["AAAA", "not base64"])
def test_a_request_with_a_damaged_passage_is_not_given(damage):
    bodies = journalled(write({"messages": MESSAGES}).decode())
    bodies[3] = write(parse(bodies[3]) | {"text": damage, "zlib": True})
    assert [(request.text, "damaged" in request.omitted) for request in read(bodies)] == [("", True)]


def test_an_id_is_found_in_a_compressed_passage():
    context = "0b54e7a2-3c1d-4f6e-8a90-123456789abc"
    messages = [*MESSAGES[:200], {"role": "user", "content": f"in\n{context}"}, *MESSAGES[200:]]
    bodies = [*journalled(write({"messages": messages}).decode()).values()][1:]
    entries = chain(genesis("task"), Fence(1, "session"), 0, [Draft(Kind.CALL, body) for body in bodies])
    assert not any(context.encode() in body for body in bodies)
    assert with_numbered_ids({"message": context}, entries, {}) == {"message": context}
    for name in (context, "another"):
        record = TaskRecord("task", name)
        for entry in entries:
            record.apply(entry)
        assert record.names_context == (name == context)
