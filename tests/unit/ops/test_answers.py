"""``review resolve`` takes the answer to a question as it is printed."""

import shlex
from argparse import Namespace

import pytest

from sidecar.base.errors import ConfigError
from sidecar.ops.answers import order_of

PAY = {"step": "call-3", "call": "POST shop/pay", "reason": "unknown_effect"}
UNKNOWN, DIVERGED = {"effects": [PAY]}, {"effects": [PAY | {"reason": "diverged"}]}
BOTH = {"effects": [PAY, {"step": "call-4", "call": "RUN make", "reason": "unknown_effect"}]}


def order(review, **given):
    empty = {name: [] for name in ("yes", "no", "result", "status", "header", "done", "not_done")}
    return order_of(review, Namespace(**empty | given))


def response(status, content_type, text):
    headers = [["content-type", f"{content_type}; charset=utf-8"]]
    return {"responses": {"call-3": {"status": status, "headers": headers, "text": text}}}


@pytest.mark.parametrize(
    ("review", "given", "members"),
    [
        (UNKNOWN, {"yes": [""]}, {"done": {"call-3": None}}),
        (UNKNOWN, {"no": ["call-3"]}, {"not_done": ("call-3",)}),
        (DIVERGED, {"yes": [""]}, {"not_done": ("call-3",)}),
        (DIVERGED, {"no": [""], "result": ['\ufeff{"id": 1}']}, {"done": {"call-3": {"id": 1}}}),
        (UNKNOWN, {"yes": ["call-3=17"]}, {"done": {"call-3": 17}}),
        (UNKNOWN, {"done": ["call-3"], "result": ["a=it's"]}, response(200, "text/plain", "a=it's")),
        (UNKNOWN, {"yes": [""], "result": ["<a/>"]}, response(200, "application/xml", "<a/>")),
        (UNKNOWN, {"yes": [""], "result": ["{}"], "status": ["201"]}, response(201, "application/json", "{}")),
        (BOTH, {"no": ["call-3"], "yes": ["call-4=ok"]}, {"done": {"call-4": "ok"}, "not_done": ("call-3",)}),
        ({"reason": "no_progress"}, {"yes": [""]}, {}),
    ],
)
def test_a_reply_becomes_the_decision_that_it_stands_for(review, given, members):
    assert order(review, **given) == ("resolve", members)


def test_yes_accepts_a_complete_result():
    assert [order({"reason": "unproven_end"}, **{each: [""]})[0] for each in ("yes", "no")] == [
        "accept",
        "resolve",
    ]


@pytest.mark.parametrize(
    ("review", "given", "problem"),
    [
        (BOTH, {"yes": [""]}, "must name one of the steps"),
        (BOTH, {"yes": ["call-4"], "status": ["call-4=201"]}, "only the answer to an HTTP call"),
        (UNKNOWN, {"no": [""], "result": ["1"]}, "takes no further result"),
        (UNKNOWN, {"yes": [""], "result": ["{id: 1}"]}, "begins as JSON"),
        (UNKNOWN, {"yes": [""], "status": ["created"]}, "not a number"),
        (UNKNOWN, {"yes": [""], "result": ["1", "2"]}, "twice"),
        ({"reason": "no_progress"}, {"no": [""]}, "cannot go on"),
    ],
)
def test_an_answer_that_does_not_fit_is_refused(review, given, problem):
    with pytest.raises(ConfigError, match=problem):
        order(review, **given)


def test_the_hint_for_text_can_be_pasted():
    with pytest.raises(ConfigError) as raised:
        order(UNKNOWN, done=['call-3=<a b="it\'s"/>'])
    words = shlex.split(raised.value.hint.partition("as: ")[2])
    assert order(UNKNOWN, done=[words[1]], result=[words[3]])[1] == response(
        200, "application/xml", '<a b="it\'s"/>'
    )
