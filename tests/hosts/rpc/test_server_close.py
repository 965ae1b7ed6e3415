"""A server that closes during a connection attempt leaks no socket."""

from __future__ import annotations

import asyncio
import gc
import socket
import warnings

import pytest

from tests.hosts.support.rpc_endpoint import link, port


@pytest.mark.parametrize("turns", range(6))
def test_a_port_may_close_at_any_turn_of_the_loop_after_it_was_dialled(turns: int) -> None:
    async def dialled_and_closed() -> None:
        async with port() as end:
            async with link(end.url):
                pass  # it listens
            socket.create_connection(end.listener.getsockname()).close()
            for _ in range(turns):
                await asyncio.sleep(0)

    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always", ResourceWarning)
        asyncio.run(dialled_and_closed())
        gc.collect()
    assert not [str(each.message) for each in told]
