"""Redial timing, on which the detection of a dead peer depends."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from sidecar.cluster.rpc import client as module
from sidecar.cluster.rpc.client import RpcClient
from sidecar.cluster.transport.channel import Broken


async def test_a_recently_connected_peer_is_redialled_soon_after_any_outage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A host that was restarted and dies again at once was believed to live for two seconds more."""
    paused: list[int] = []
    attempts = iter([*["away"] * 4, *["brief"] * 3, "lasting", "away"])

    async def connection(*_: object) -> None:
        match next(attempts, "over"):
            case "away":
                raise Broken("nothing listens there")
            case "lasting":
                await asyncio.sleep(0.1)
            case "over":
                await asyncio.Event().wait()
            case _:
                pass

    def pause(failures: int) -> float:
        paused.append(failures)
        return 0.0

    monkeypatch.setattr(module, "STABLE_AFTER_S", 0.05)
    monkeypatch.setattr(module, "reconnect_delay_s", pause)
    monkeypatch.setattr(RpcClient, "_connection", connection)
    nobody: Any = None
    dialling = asyncio.ensure_future(RpcClient("http://127.0.0.1:1", nobody, nobody).run_forever())
    async with asyncio.timeout(30):
        while len(paused) < 9:
            await asyncio.sleep(0.01)
    dialling.cancel()
    assert paused == [1, 2, 3, 4, 1, 2, 3, 0, 1]
