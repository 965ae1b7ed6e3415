"""Values that both A2A 1.0 and 0.3 can express round-trip through the conversions, over both bindings."""

from __future__ import annotations

import json
from typing import Any

import pytest

from bridge.a2a.protocol.dialect import without_final
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.lenient import Layout, read_events
from sidecar.base.records import Frame
from sidecar.relay.agent.dialects import LegacyHttpJson, LegacyJsonRpc
from sidecar.relay.agent.responses import UnsupportedRequest, run_end_for_error
from sidecar.relay.legacy import agents, event_of, requests, results

STATUS = {
    "state": "TASK_STATE_INPUT_REQUIRED",
    "message": {
        "messageId": "q",
        "contextId": "c",
        "taskId": "t",
        "role": "ROLE_AGENT",
        "parts": [{"text": "é\n"}, {"data": {"n": 5, "list": [True, None, "x"]}}],
    },
    "timestamp": "2026-01-01T00:00:00Z",
}
PARTS = [
    {"text": "a"},
    {"raw": "AAEC", "filename": "f.bin", "mediaType": "application/octet-stream"},
    {"url": "http://files/x", "mediaType": "text/plain"},
]
ARTIFACT = {"artifactId": "r", "name": "result", "parts": PARTS, "metadata": {"k": {"deep": [1.5]}}}
EVENTS: list[dict[str, Any]] = [
    {"task": {"id": "t", "contextId": "c", "status": STATUS, "artifacts": [ARTIFACT], "metadata": {"m": "x"}}},
    {"statusUpdate": {"taskId": "t", "contextId": "c", "status": STATUS, "metadata": {"urn:x/y": {"a": "b"}}}},
    {"artifactUpdate": {"taskId": "t", "contextId": "c", "artifact": ARTIFACT, "append": True, "lastChunk": True}},
    {"message": {"messageId": "m", "contextId": "c", "role": "ROLE_AGENT", "parts": [{"text": "hi"}]}},
]


@pytest.mark.parametrize("event", EVENTS, ids=lambda each: next(iter(each)))
def test_events(event: dict[str, Any]) -> None:
    text = json.dumps(event).encode()
    over_rpc = json.loads(results.for_rpc("SubscribeToTask", text))
    over_http = json.loads(results.for_rest("SubscribeToTask", text))
    assert over_rpc["kind"]
    read = read_events(over_rpc, Layout.V03_RPC)
    assert read == read_events(over_http, Layout.V03_REST)
    assert [*map(without_final, read)] == [event]


def test_a_final_flag_is_passed_on_in_every_binding() -> None:
    text = event_of(Frame(1, json.dumps(EVENTS[1]).encode(), True, final=True))
    assert json.loads(results.for_rpc("SubscribeToTask", text))["final"]
    assert json.loads(results.for_rest("SubscribeToTask", text))["statusUpdate"]["final"]
    assert results.for_grpc("SubscribeToTask", text).status_update.final


@pytest.mark.parametrize(
    "configuration",
    [None, {}, {"blocking": True}, {"blocking": False, "acceptedOutputModes": []}, {"acceptedOutputModes": ["a"]}],
)
def test_a_0_3_configuration_reaches_a_0_3_agent_unchanged(configuration) -> None:
    params = {
        "message": {"kind": "message", "messageId": "m", "role": "user", "parts": [{"kind": "text", "text": "a"}]}
    }
    if configuration is not None:
        params["configuration"] = configuration
    newer = requests.of_rpc({"jsonrpc": "2.0", "id": 1, "method": "message/send", "params": params})
    assert agents.for_rpc("SendMessage", newer)["params"] == params


def test_a_number_that_0_3_cannot_carry_causes_no_crash() -> None:
    """Numbers in 0.3 are doubles. Regression: the fuzzer's client got an internal error."""
    part = {"data": {"n": 10**400}}
    legacy_message = {"messageId": "m", "role": "user", "kind": "message", "parts": [part | {"kind": "data"}]}
    with pytest.raises(A2AFault, match="too large") as fault:
        requests.of_rpc(
            {"jsonrpc": "2.0", "id": 1, "method": "message/send", "params": {"message": legacy_message}}
        )
    assert fault.value.name == "InvalidParams"
    params = {"message": {"messageId": "m", "role": "ROLE_USER", "parts": [part]}}
    for wire_format in (LegacyJsonRpc(), LegacyHttpJson()):
        with pytest.raises(UnsupportedRequest) as unsayable:
            wire_format.request("SendMessage", params)
        error = run_end_for_error(unsayable.value).error
        assert error is not None
        assert error["code"] == -32602
    with pytest.raises(A2AFault, match="cannot carry") as fault:
        results.for_rpc("SubscribeToTask", json.dumps({"message": params["message"]}).encode())
    assert fault.value.name == "InvalidAgentResponse"


def test_numbers_in_free_form_data_pass_json_rpc_of_0_3_unchanged() -> None:
    numbers = {"whole": 3, "double": 3.0, "large": 2**53 + 1, "list": [1, 2.5]}
    message = {"kind": "message", "messageId": "m", "role": "user", "metadata": numbers}
    params = {"message": message | {"parts": [{"kind": "data", "data": numbers}]}, "metadata": numbers}
    newer = requests.of_rpc({"jsonrpc": "2.0", "id": 1, "method": "message/send", "params": params})
    at_agent = agents.for_rpc("SendMessage", newer)["params"]
    at_client = json.loads(results.for_rpc("SendMessage", json.dumps({"message": newer["message"]}).encode()))
    assert json.dumps(at_agent, sort_keys=True) == json.dumps(params, sort_keys=True)
    assert json.dumps(at_client, sort_keys=True) == json.dumps(params["message"], sort_keys=True)
