"""Tasks that wait for an agent share their reads of the sessions, and no decision rests on a cached list."""

import asyncio
from types import SimpleNamespace

from sidecar.runtime.sessions import POLL_CACHE_S
from tests.unit.runtime.parts import Parts

STANDBY = SimpleNamespace(session="other", boot=1, evidence=None, age_ms=0, ready=True, draining=False, group="")


def sidecar():
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    return Parts(None, clock=clock), clock


async def test_many_waiting_tasks_share_one_read():
    parts, clock = sidecar()

    async def slow_list():
        await asyncio.sleep(0)
        return []

    parts.leases.list.side_effect = slow_list
    for reads in (1, 2):
        assert not any(await asyncio.gather(*(parts.peers.poll_others_ready() for _ in range(500))))
        assert parts.leases.list.await_count == reads
        clock.now += POLL_CACHE_S


async def test_a_new_standby_is_seen_once_the_cache_has_expired():
    parts, clock = sidecar()
    assert not await parts.peers.poll_others_ready()
    parts.leases.list.return_value = [STANDBY]
    assert not await parts.peers.poll_others_ready()
    clock.now += POLL_CACHE_S
    assert await parts.peers.poll_others_ready()


async def test_a_cached_standby_that_has_gone_does_not_end_the_wait():
    parts, _ = sidecar()
    parts.leases.list.return_value = [STANDBY]
    assert await parts.peers.others_ready()
    parts.leases.list.return_value = []
    assert not await parts.peers.poll_others_ready()


async def test_the_others_silence_counts_only_a_period_after_the_own_lapse():
    parts, clock = sidecar()
    assert not parts.peers.was_cut_off
    clock.now = 3600
    assert parts.peers.was_cut_off
    parts.lease.claims_possible_until = clock.now + 0.5
    parts.lease.extend(parts.lease.now_ms())
    assert parts.peers.was_cut_off
    clock.now += 0.5
    assert not parts.peers.was_cut_off
