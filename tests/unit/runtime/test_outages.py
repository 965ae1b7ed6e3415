"""A run's reads wait while the whole store is down, and no longer."""

import asyncio
from types import SimpleNamespace

import pytest

from sidecar.base.errors import StoreUnavailable
from sidecar.runtime.outages import caller_hung_up, waiting_out_outages


class Lease:
    superseded, term = False, object()

    def __init__(self, is_renewed):
        self._is_renewed = is_renewed

    async def next_renewal(self, _):
        self.term = object() if self._is_renewed else self.term


def store(errors, *, is_renewed=False):
    async def view(task):
        if errors:
            raise errors.pop()
        return task

    return waiting_out_outages(SimpleNamespace(view=view), Lease(is_renewed))


def failures(count):
    return [StoreUnavailable("down") for _ in range(count)]


async def test_a_read_waits_for_as_long_as_the_lease_is_not_renewed():
    assert await store(failures(100)).view("t") == "t"


async def test_a_call_that_its_agent_has_given_up_does_not_go_on():
    caller_hung_up.set(hung_up := asyncio.Event())
    hung_up.set()
    with pytest.raises(StoreUnavailable):
        await store(failures(1)).view("t")
