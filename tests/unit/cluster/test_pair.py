"""The readiness of a host in a two-host pair."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from sidecar.base.errors import StoreUnavailable
from sidecar.cluster.membership.pair import Pair


async def test_a_host_is_ready_once_its_peers_id_is_stored() -> None:
    """The first message was refused by a host that had said that it was ready."""
    disk = asyncio.Event()
    reach = SimpleNamespace(others=[SimpleNamespace(voter="v2", connected=True)], describe_disconnected=lambda: "")

    async def keep(_: str, __: str) -> None:
        await disk.wait()

    pair = Pair("v1", ["http://a", "http://b"], *cast("Any", (reach, SimpleNamespace(put_value=keep), None, None)))
    looking = asyncio.ensure_future(pair._refresh())
    await asyncio.sleep(0)
    assert pair.problem
    with pytest.raises(StoreUnavailable, match="have not connected"):
        pair.initial_voter_sets("t")
    disk.set()
    await looking
    assert not pair.problem
    assert pair.initial_voter_sets("t")
