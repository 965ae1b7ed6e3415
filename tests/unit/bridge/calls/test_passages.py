"""The first prompts of a conversation's tasks have most of their entries in common."""

import pytest

from bridge.calls.stored.passages import set_apart
from bridge.calls.stored.requests import RequestWriter, StoredRequest, StoredRequests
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
