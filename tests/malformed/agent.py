"""A minimal agent that completes every message at once and knows no other task.

    python -m tests.malformed.agent --port P

It uses bare sockets, so that it is cheap and has no faults that could be mistaken for the sidecar's.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools

from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import stream

VERSIONS = ("1.0", "0.3")
PLACES = {"/rpc": "JSONRPC", "/rest": "HTTP+JSON"}
_numbers = itertools.count()


def is_call(exchange: Exchange) -> bool:
    """Whether a request is JSON-RPC. The sidecar passes other requests at the same path through."""
    try:
        return exchange.method == "POST" and "method" in exchange.rpc and "jsonrpc" in exchange.rpc
    except (ValueError, TypeError, RecursionError):
        return False


async def obliging(exchange: Exchange) -> None:
    """A run, a refusal, or (where it is not A2A) what was sent."""
    if exchange.path.partition("?")[0].endswith(("/extendedAgentCard", "/v1/card")):
        await exchange.answer(b'{"name":"raw"}')
        return
    if exchange.path.startswith("/rest") and "/tasks" in exchange.path and exchange.method != "HEAD":
        await exchange.answer(b'{"error":{"code":404,"status":"NOT_FOUND","message":"Task not found"}}', 404)
        return
    if not exchange.path.startswith("/rpc") or not is_call(exchange):
        body = b"" if exchange.method == "HEAD" else exchange.body
        await exchange.answer(body, content_type="application/octet-stream")
        return
    if exchange.rpc["method"] not in ("SendMessage", "SendStreamingMessage"):
        await exchange.answer(exchange.frame(error={"code": -32001, "message": "Task not found"}))
        return
    ids = {"taskId": f"t{next(_numbers)}", "contextId": "c"}
    artifact = {"artifactId": "a", "parts": [{"text": "hello"}]}
    asks = "ask" in str(exchange.rpc["params"]["message"].get("parts"))
    state = "TASK_STATE_INPUT_REQUIRED" if asks else "TASK_STATE_COMPLETED"
    await stream(
        {"task": {"id": ids["taskId"], "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}}},
        {"artifactUpdate": {**ids, "artifact": artifact, "lastChunk": True}},
        {"statusUpdate": {**ids, "status": {"state": state}}},
    )(exchange)


def offered() -> list[Json]:
    """Both HTTP bindings in both versions, and gRPC, over which it is never asked."""
    over_grpc = {"url": "agent.invalid:1", "protocolBinding": "GRPC", "protocolVersion": "1.0"}
    return [
        {"url": f"http://agent.invalid{path}", "protocolBinding": binding, "protocolVersion": version}
        for path, binding in PLACES.items()
        for version in VERSIONS
    ] + [over_grpc]


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--http-alone", action="store_true", help="offer no gRPC")
    given = parser.parse_args()
    interfaces = offered()[:-1] if given.http_alone else offered()
    capabilities = {"streaming": True, "pushNotifications": True, "extendedAgentCard": True}
    async with RawAgent(obliging, port=given.port, supportedInterfaces=interfaces, capabilities=capabilities):
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
