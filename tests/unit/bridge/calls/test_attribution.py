"""The evidence of which run made a call."""

import pytest

from bridge.calls.identity.attribution import (
    Sign,
    client_trace,
    is_run_token,
    quoted_run,
    run_token,
    sign_of_work,
    tagged,
    token_in,
    traces_of,
    untagged,
)
from bridge.calls.identity.keys import Effect
from tests.unit.bridge.steps.test_history import ask, pay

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


def test_a_kept_trace_is_unchanged():
    given = {"TraceParent": trace(FOREIGN), "tracestate": "a=1"}
    assert tagged(given | {"DHP-Run": TWO}, ONE, keep_trace=True) == given | {"dhp-run": ONE}


def test_only_a_valid_trace_id_that_is_no_token_may_be_kept():
    assert [client_trace({"TraceParent": trace(each)}) for each in (FOREIGN, TWO, "0" * 32, "x")] == [
        FOREIGN, "", "", "",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("headers", "body", "traces"),
    [
        ({"traceparent": trace(TWO)}, {"params": {"_meta": {"traceparent": trace(FOREIGN)}}}, [FOREIGN, TWO]),
        ({"traceparent": trace(TWO).upper()}, {"params": []}, [TWO]),
        ({"traceparent": "nonsense"}, None, []),
    ],
)
def test_the_trace_in_an_mcp_request_comes_before_the_header(headers, body, traces):
    assert traces_of(headers, body) == [(each, "") for each in traces]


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


def test_a_trace_state_without_a_valid_token_names_no_run():
    assert traces_of({"traceparent": trace(FOREIGN), "tracestate": f"dhp={FOREIGN}"}, None) == [(FOREIGN, "")]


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


@pytest.mark.parametrize(
    ("call", "token", "sign"),
    [
        (ask("a"), "", Sign.PROGRESS),
        (pay("p"), ONE, Sign.PROGRESS),
        (pay("p"), f"{ONE}?", Sign.LIFE),
        (pay("p", Effect.NONE), ONE, Sign.LIFE),
        (pay("p", Effect.NONE), "", Sign.NONE),
    ],
)
def test_a_call_that_a_background_thread_may_make_hides_no_stuck_run(call, token, sign):
    assert sign_of_work(call, {"dhp-run": token}) is sign
