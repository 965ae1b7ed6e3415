"""Tasks that exceed the size of one peer message, or the journal size limit."""

from __future__ import annotations

import pytest

from bridge.a2a.task.journal_fold import refold
from bridge.consensus.quorum import Appended
from bridge.journal import Draft, Kind, chain, genesis
from sidecar.base.records import AppendMetadata, Caller
from sidecar.runtime.journals.views import row_of
from tests.chaos.written import CONTEXT, Journal
from tests.hosts.membership.test_join import joined_gateway
from tests.hosts.support.cluster import LEASE, cluster, verify
from tests.hosts.support.rpc_endpoint import FENCE, TASK, append, entries, link, port
from tests.integration.support.large_agent import MIB, LargeAgent, large_message
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, FAILED, WORKING
from tests.integration.support.stage import Stage, message, wait_for
from tests.integration.tasks.test_size_limits import FILE, started, task_when
from tests.matrix import matrix


async def test_the_view_of_a_task_of_any_size_reaches_its_voters() -> None:
    """A row with all of such a task is never sent, and no voter hears that it has ended."""
    journal = Journal("large", "g", "a", "5" * 32).claimed().bound("http://a:1")
    journal.shown("SUBMITTED").shown("COMPLETED", "x" * (170 << 20), Kind.COMPLETED)
    written = journal.entries()
    view = row_of(journal.handoff(), refold(written), Caller(), CONTEXT, 0)
    async with port() as end, link(end.url) as to:
        assert isinstance(await to.append_soon(append(entries(1)), AppendMetadata(view, 1)), Appended)
    assert (view.state, view.task_state) == ("completed", COMPLETED)


async def test_a_journal_over_the_limit_ends_its_task_and_is_reported(stage: Stage) -> None:
    hosts = owner, gateway, _ = cluster(stage, [stage.agent("long"), None, None], journal__task_bytes_max=20_000)
    await stage.ready()
    status = (await stage.outcome(gateway, message("steps=10000 pace=0.01")))["status"]
    assert status["state"] == FAILED
    assert "journal.task_bytes_max" in status["message"]["parts"][0]["text"]
    assert await stage.metric(owner, "oversized") >= 1
    await wait_for(lambda: [line for line in owner.lines() if "journal.task_bytes_max" in line])
    await verify(stage, hosts)


async def test_nothing_of_a_tail_overtakes_a_large_entry() -> None:
    """Neither a short entry nor the tail's end: a stream through a joined gateway stood still there for ever."""
    large = b'{"text":"%b"}' % (b"x" * 800_000)
    drafts = [*(Draft(Kind.EVENT, body) for body in (b"{}", large, b"{}")), Draft(Kind.COMPLETED, large)]
    async with port() as end, link(end.url) as to:
        end.handler.journal = chain(genesis(TASK), FENCE, 1, drafts)
        assert [each.seq async for piece in to.tail(TASK, 0) for each in piece] == [1, 2, 3, 4]


@pytest.mark.parametrize("streaming", matrix([True, False]))
@pytest.mark.matrix
async def test_a_large_request_with_a_large_result_outlives_its_host(stage: Stage, streaming: bool) -> None:
    options = {"agent__event_bytes_max": "16MiB", **LEASE}
    script = LargeAgent()
    async with RawAgent(script, streaming=streaming) as one, RawAgent(script, streaming=streaming) as two:
        first, second, _ = hosts = cluster(stage, [one.url, two.url, None], **options)
        gate = joined_gateway(stage, hosts, **options)
        gate.rpc_path = first.rpc_path
        await stage.ready()
        task = await started(stage, first, large_message(FILE, chunks=17, hold=True))
        await task_when(stage, gate, task, WORKING, 17 * MIB)
        first.kill()
        script.go.set()
        await task_when(stage, second, task, COMPLETED, 17 * MIB)
        await task_when(stage, gate, task, COMPLETED, 17 * MIB)
    await verify(stage, hosts[1:])
