"""An exchange that outlasts a cluster's start counts, unless a peer has connected meanwhile."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sidecar.cluster.requirements import RequirementExchange


@pytest.mark.parametrize("newcomers", [[], ["c"]])
async def test_the_start_ends_during_an_exchange(newcomers):
    sessions, started = ["b"], []

    async def call(_name, payload, _timeout_s):
        started.append(True)
        sessions.extend(newcomers)
        return payload

    def links():
        peers = (SimpleNamespace(identity=SimpleNamespace(session=each)) for each in sessions)
        return [SimpleNamespace(peer=each, connected=True, is_self=False, call=call) for each in peers]

    requirement = SimpleNamespace(declarations=frozenset(), add=list)
    exchange = RequirementExchange(requirement, links, lambda: bool(started), votes=True)
    assert await exchange.exchange(False) == (not newcomers)


async def test_a_stopped_peer_does_not_delay_a_declaration_and_gets_it_later():
    links = [Mock(is_self=False, call=AsyncMock(return_value=b"\x90")) for _ in range(2)]
    requirement = SimpleNamespace(declarations=frozenset(), add=list)
    exchange = RequirementExchange(requirement, lambda: links, lambda: True, votes=True)
    assert await exchange.exchange(False)
    continued, received = asyncio.Event(), asyncio.Queue()

    async def stopped(_name, payload, _timeout_s):
        await continued.wait()
        received.put_nowait(payload)
        return payload

    links[1].call, requirement.declarations = stopped, frozenset({"new"})
    await exchange.exchange(False)
    assert not requirement.peers_are_silent
    continued.set()
    assert b"new" in await received.get()
