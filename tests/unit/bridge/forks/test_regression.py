"""The comparison of a test run's calls with those of an export."""

import json

from bridge.calls.identity.keys import CallRules, describe, outline
from bridge.calls.stored.requests import RequestWriter
from bridge.forks.comparison import Tolerance
from bridge.forks.regression import Comparison, Expected, mcp_stand_in
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds import http

ANSWER = {"phase": "answer", "call": 5, "status": 200}


def order(body, path="/orders"):
    data = json.dumps(body).encode()
    call = describe("shop", "POST", path, {}, data, rules=CallRules())
    return call, path, RequestWriter().redacted(call, path, {}, data)


def exported(body, outcome=ANSWER, *, has_request=True):
    call, _, request = order(body)
    intent = History(1).intent("t", 5, http.describe(call), "", None) | {"outline": outline(call)}
    history = History(2)
    history.apply(5, Kind.CALL, intent)
    history.apply(6, Kind.CALL, outcome)
    expected = {5: Expected("call-3", intent, request if has_request else None)}
    return Comparison("t", expected, {5: outcome["status"]}, Tolerance()), history


def test_an_equal_call_gets_its_recording():
    comparison, history = exported({"item": 1})
    found = comparison.match(history, *order({"item": 1}))
    assert (found.name, found.status, comparison.call_count) == ("call-3 (POST shop/orders)", 0, 1)


def test_a_call_beyond_the_export_is_a_difference():
    comparison = Comparison("t", {}, {}, Tolerance())
    assert comparison.match(History(2), *order({"item": 1})) is None
    assert comparison.difference[0] == "the agent made a call that the task did not make: POST shop/orders"


def test_the_stand_in_for_an_mcp_server_opens_in_the_clients_version_and_offers_nothing_else():
    opened = mcp_stand_in({"id": 1, "method": "initialize", "params": {"protocolVersion": "2025-11-25"}})
    assert (opened["id"], opened["result"]["protocolVersion"]) == (1, "2025-11-25")
    assert mcp_stand_in({"id": 2, "method": "server/discover"})["error"]["code"] == -32601
    assert mcp_stand_in({"method": "notifications/initialized"}) is None
