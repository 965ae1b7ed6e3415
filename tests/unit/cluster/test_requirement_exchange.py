"""An exchange that outlasts a cluster's start counts, unless a peer has connected meanwhile."""

from types import SimpleNamespace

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
