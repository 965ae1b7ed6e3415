"""The counters behind each caller's limits. tests/integration/security/test_limits.py shows them on the wire."""

from __future__ import annotations

import time

import pytest

from sidecar.base.config.callers import LimitOptions
from sidecar.base.errors import RpcError
from sidecar.relay.front import quotas
from sidecar.relay.front.quotas import FEW_TASKS, Quota


@pytest.fixture
def clock(monkeypatch):
    class Clock:
        now = time.monotonic()

        def monotonic(self):
            return self.now

    monkeypatch.setattr(quotas, "time", fake_clock := Clock())
    return fake_clock


@pytest.mark.parametrize(("rate", "burst", "wait"), [(4, 4, "1"), (0.25, 1, "4")])
def test_a_caller_that_honours_retry_after_is_served(clock, rate, burst, wait):
    quota = Quota(LimitOptions(requests_per_s=rate))
    for _ in range(2):
        for _ in range(burst):
            quota.request()
        with pytest.raises(RpcError) as caught:
            quota.request()
        assert (caught.value.response.status, caught.value.response.header("retry-after")) == (429, wait)
        clock.now += int(wait) + 0.001


async def test_tasks_that_end_unseen_do_not_pile_up():
    async def ended(_):
        return False

    quota = Quota(LimitOptions(running_tasks=FEW_TASKS + 2))
    for number in range(10 * FEW_TASKS):
        quota.add_task(str(number))
        if quota.needs_recount:
            await quota.recount(ended)
        assert not quota.full
