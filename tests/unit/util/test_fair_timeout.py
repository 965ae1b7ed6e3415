"""A time limit does not count the time in which this process stands still."""

import asyncio
import time

import pytest

from sidecar.base.util.background import fair_timeout


async def test_work_that_needs_a_few_turns_of_a_stalling_loop_gets_them():
    async with fair_timeout(0.04) as limit:
        for _ in range(10):
            time.sleep(0.05)
            await asyncio.sleep(0)
    assert not limit.expired()


async def test_it_expires_in_the_end_although_the_loop_keeps_stalling():
    async def stall():
        while True:
            time.sleep(0.003)
            await asyncio.sleep(0)

    with pytest.raises(TimeoutError):
        async with fair_timeout(0.01):
            await stall()
