"""Bulk work takes turns, and only many trickling streams wait for their next read."""

import asyncio

import pytest

from sidecar.base.resources import pacing
from sidecar.base.resources.pacing import BUSY_STREAMS, DENSE_BYTES, ReadPacer


async def read(pacer, stream, size=100):
    reading = asyncio.ensure_future(pacer.after_read(stream, size))
    await asyncio.sleep(0)
    return reading


@pytest.fixture
async def almost_busy(monkeypatch):
    monkeypatch.setattr(pacing, "INTERVAL_S", 3600)
    pacer = ReadPacer()
    for stream in [*range(1, BUSY_STREAMS)] * 10:
        assert (await read(pacer, stream)).done()
    return pacer


async def test_a_busy_stream_waits_until_it_ends_and_a_dense_one_never_does(almost_busy):
    waiting = await read(almost_busy, BUSY_STREAMS)
    assert (await read(almost_busy, 1, DENSE_BYTES)).done()
    assert not waiting.done()
    almost_busy.wake(BUSY_STREAMS)
    await waiting


async def test_the_interval_ends_every_wait():
    pacer = ReadPacer()
    async with asyncio.timeout(30):
        assert await asyncio.gather(*(pacer.after_read(each, 100) for each in range(20))) == [None] * 20


async def test_a_stream_that_can_always_wait_is_read_in_the_end():
    pacer = ReadPacer(wait_max_s=0.5)
    async with asyncio.timeout(30):
        await asyncio.gather(*(pacer.after_read(each, 100, lambda: True) for each in range(500)))


async def work_in_turn(done, number):
    await pacing.take_turn()
    done.append(number)


@pytest.mark.parametrize(("iteration_s", "most"), [(3600, pacing.TURNS_MAX), (-1, pacing.TURNS_MIN)])
async def test_a_crowd_keeps_its_order_and_lets_other_work_pass(monkeypatch, iteration_s, most):
    monkeypatch.setattr(pacing, "ITERATION_S", iteration_s)
    done, counts = [], []
    crowd = [asyncio.create_task(work_in_turn(done, each)) for each in range(500)]
    while len(done) < len(crowd):
        if len(crowd) < 700:
            crowd.append(asyncio.create_task(work_in_turn(done, len(crowd))))
        before = len(done)
        await asyncio.sleep(0)
        counts.append(len(done) - before)
    assert done == sorted(done)
    assert (max(counts), max(counts[5:])) == (pacing.TURNS_MAX, most)
