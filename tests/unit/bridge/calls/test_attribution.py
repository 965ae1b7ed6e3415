"""The evidence of which run made a call."""

import pytest

from bridge.calls.identity.attribution import (
    is_run_token,
    quoted_run,
    run_token,
    tagged,
    token_in,
    traces_of,
    untagged,
)

ONE, TWO, FOREIGN = run_token("a/1"), run_token("a/2"), "1" * 32


def trace(token):
    return f"00-{token}-{'2' * 16}-00"


def test_a_runs_token_replaces_the_clients_trace():
    given = {"TraceParent": trace(TWO), "DHP-Run": TWO, "tracestate": "a=1", "baggage": "b=2"}
    assert tagged(given, ONE) == {"baggage": "b=2", "dhp-run": ONE, "traceparent": f"00-{ONE}-{ONE[:16]}-00"}
    assert tagged({}, ONE)["traceparent"].endswith("-01")
    assert untagged(tagged(given, ONE, in_state=True, rerun=True)) == {"baggage": "b=2", "dhp-poll": "1"}
    assert (is_run_token(ONE), is_run_token(FOREIGN), is_run_token("")) == (True, False, False)


def test_a_question_mark_makes_a_token_doubtful():
    headers = [{"dhp-run": f" {ONE.upper()}?"}, {"dhp-run": ONE}, {}]
    assert [token_in(each) for each in headers] == [(ONE, True), (ONE, False), ("", False)]


@pytest.mark.parametrize(
    ("given", "in_state", "sent"),
    [
        ("", True, f"dhp={ONE}"),
        ("a=1,b=2", True, f"dhp={ONE},a=1,b=2"),
        (f"a=1, dhp={TWO}", False, f"dhp={ONE},a=1"),
    ],
)
def test_the_trace_state_names_this_run_and_never_another(given, in_state, sent):
    headers = tagged({"traceparent": trace(FOREIGN), "TraceState": given}, ONE, keep_trace=True, in_state=in_state)
    assert headers == {"traceparent": trace(FOREIGN), "tracestate": sent, "dhp-run": ONE}
    assert traces_of(headers, None) == [(FOREIGN, ONE)]


@pytest.mark.parametrize(
    ("text", "run"),
    [
        ("Please pay invoice 12.", "twelve"),
        ("pay invoice 123, then pay invoice 1", "one"),
        ("pay invoice 1 and pay invoice 12", None),
        ("yes", "short"),
        ("he said yes", None),
        ("yes, pay invoice 1", None),
        ("eyes", None),
    ],
)
def test_a_message_names_a_run_only_beyond_doubt(text, run):
    sent = {"one": "pay invoice 1", "twelve": "pay invoice 12\n", "short": "yes"}
    messages = {name: [{}, {"parts": [{"data": 1}, {"text": each}]}] for name, each in sent.items()}
    assert quoted_run(messages, {"messages": [{"content": text}], "n": 1}) == run
