"""A client that disconnects during a write is not treated as a fault."""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Any

import pytest

from sidecar.base.net.server import with_flow_control

Message = MutableMapping[str, Any]


async def served(fault: str) -> list[str]:
    """What an application that sends three messages gets through, where the second one meets a fault."""
    sent: list[str] = []

    async def app(_: Message, __: Any, send: Any) -> None:
        for number in range(3):
            await send({"type": f"{number}"})

    async def receive() -> Message:
        return {"type": "http.disconnect"}

    async def send(message: Message) -> None:
        sent.append(message["type"])
        if message["type"] == "1":
            raise RuntimeError(fault)

    await with_flow_control(app)({}, receive, send)
    return sent


async def test_writes_to_a_disconnected_client_are_dropped() -> None:
    assert await served("unable to perform operation on <TCPTransport>; the handler is closed") == ["0", "1"]


async def test_another_fault_is_one() -> None:
    with pytest.raises(RuntimeError, match="odd"):
        await served("odd")
