"""How long a client's trace id stays reserved for one run."""

from types import SimpleNamespace

import pytest

from sidecar.base.errors import StoreError
from sidecar.runtime.agent_state.runs import Run, Runs
from sidecar.runtime.agent_state.traces import TraceReservations

TRACE = "1" * 32
HEADERS = {"traceparent": f"00-{TRACE}-{'2' * 16}-01"}
FIRST, SECOND = Run("a", 1, "first", list), Run("b", 1, "second", list)


class Store:
    def __init__(self):
        self.values, self.row = {}, SimpleNamespace(terminal=False, status_at=0)

    async def put_value(self, name, value):
        self.values[name] = value

    async def get_value(self, name):
        return self.values.get(name)

    async def handoff_row(self, _task):
        return self.row


@pytest.fixture
def host():
    host = SimpleNamespace(endpoint="east", runs=Runs(), store=Store(), clock=SimpleNamespace(wall_ms=lambda: 0))
    host.traces = TraceReservations(host, host, host, host.store, host.runs)
    return host


@pytest.mark.parametrize(
    ("terminal", "finished", "seconds", "free"),
    [(True, True, 59, False), (True, True, 61, True), (True, False, 61, False), (True, False, 601, True),
     (False, True, 10**6, False)],
)  # fmt: skip
async def test_a_trace_is_free_some_time_after_its_task_has_ended(host, terminal, finished, seconds, free):
    assert await host.traces.reserve_trace(FIRST, HEADERS)
    host.store.row.terminal, host.runs.ended["first"] = terminal, finished
    host.clock.wall_ms = lambda: seconds * 1000
    assert await host.traces.reserve_trace(SECOND, HEADERS) is free
    assert await host.traces.token_of_trace(TRACE) == ("second" if free else "first")


async def test_a_later_turn_and_another_agent_keep_the_trace(host):
    assert [await host.traces.reserve_trace(FIRST, HEADERS) for _ in range(2)] == [True, True]
    host.endpoint = "west"
    assert await host.traces.token_of_trace(TRACE) == ""
    assert await host.traces.reserve_trace(SECOND, HEADERS)


async def test_a_trace_that_cannot_be_reserved_is_not_kept(host):
    async def keep(*_):
        raise StoreError("the disk is full")

    host.store.put_value = keep
    assert not await host.traces.reserve_trace(FIRST, HEADERS)
    assert not host.runs.reserving
