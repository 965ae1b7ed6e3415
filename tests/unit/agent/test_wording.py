"""Requests and responses translate correctly for every binding and version."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from bridge.a2a.protocol import legacy as names
from bridge.a2a.protocol.faults import error_object, status_object
from bridge.a2a.protocol.interfaces import Interface
from bridge.a2a.protocol.routes import Routes
from sidecar.agent.address import SUPPORTED_INTERFACES
from sidecar.agent.dialects import LARGE_BYTES, HttpJson, WireFormat, run_decoder, wire_format_for
from sidecar.ports import EndKind, RunEnd

MESSAGE = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "é"}]}
ASKS: dict[str, dict[str, Any]] = {
    "SendMessage": {"message": MESSAGE, "configuration": {"returnImmediately": True}},
    "SendStreamingMessage": {"message": MESSAGE},
    "GetTask": {"id": "a b/c"},
    "CancelTask": {"id": "a b/c"},
    "SubscribeToTask": {"id": "a b/c"},
}

WAYS = [way for way in SUPPORTED_INTERFACES if way[0] != "GRPC"]


async def wire_format(binding: str, version: str) -> WireFormat:
    return await wire_format_for(Interface("http://agent", binding, version))


@pytest.mark.parametrize("operation", ASKS)
@pytest.mark.parametrize("version", ["1.0", "0.3"])
async def test_a_path_means_the_operation(operation: str, version: str) -> None:
    request = (await wire_format("HTTP+JSON", version)).request(operation, ASKS[operation])
    routes = Routes([""], names.PATHS) if version == "0.3" else Routes([""])
    for verb in request.verbs:
        found = routes.find(verb, request.path.replace("%20", " ").replace("%2F", "_"))
        assert found is not None
        assert found.operation.name == operation
        assert found.variables == ({"id": "a b_c"} if "id" in ASKS[operation] else {})
    assert (request.body is None) == ("GET" in request.verbs or (operation, version) == ("CancelTask", "0.3"))


def test_a_tenant_is_put_in_the_path() -> None:
    request = HttpJson().request("GetTask", {"id": "t", "tenant": "a/b"})
    assert request.path == "/a%2Fb/tasks/t"


@pytest.mark.parametrize("way", WAYS)
async def test_an_answer_is_a_task_an_event_or_an_end(way: tuple[str, str]) -> None:
    spoken = await wire_format(*way)
    rpc, older = way[0] == "JSONRPC", way[1] == "0.3"

    def answer(value: Any) -> Any:
        return {"jsonrpc": "2.0", "id": 1, "result": value} if rpc else value

    state = ("working" if rpc else "TASK_STATE_WORKING") if older else "TASK_STATE_WORKING"
    task = {"id": "t", "contextId": "c", "status": {"state": state}}
    newer = {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}}
    assert spoken.answer("GetTask", answer(task)) == newer
    event = answer(task | {"kind": "task"} if rpc and older else {"task": task})
    events, end = spoken.events([json.dumps(event).encode(), b'{"x":1}', b'{"broken', b"never seen"])
    assert events == [{"task": newer}]
    assert end is not None
    assert end.kind is EndKind.MALFORMED
    wrongs: list[Any] = [[], None, "text", RunEnd(EndKind.MALFORMED, "x")]
    for wrong in wrongs:
        assert isinstance(spoken.answer("GetTask", wrong), RunEnd)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("name", ["TaskNotFound", "TaskNotCancelable", "InvalidParams", "Internal"])
async def test_a_refusal_has_the_same_number_everywhere(way: tuple[str, str], name: str) -> None:
    spoken, error = await wire_format(*way), error_object(name, "no")
    told = {"error": error} if way[0] == "JSONRPC" else status_object(error)
    for found in (spoken.refusal(400, told), spoken.events([json.dumps(told).encode()])[1]):
        assert found is not None
        assert (found.kind, (found.error or {})["code"]) == (EndKind.RPC_FAILURE, error["code"])
    assert spoken.refusal(502, {"proxy": "away"}) is None


async def test_large_responses_are_parsed_off_the_event_loop() -> None:
    loop = asyncio.get_running_loop()

    def in_the_loop(_: str) -> bool:
        try:
            return asyncio.get_running_loop() is loop
        except RuntimeError:
            return False

    assert await run_decoder(in_the_loop, "", LARGE_BYTES)
    assert not await run_decoder(in_the_loop, "", LARGE_BYTES + 1)
