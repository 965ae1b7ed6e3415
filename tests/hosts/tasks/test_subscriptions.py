"""A subscription at a voter delivers each entry once and in order, whichever voter fails or is cut off."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

from bridge.journal import Entry
from sidecar.cluster.reads.routing import ReplicaSelector
from sidecar.cluster.reads.subscriptions import VoterTails
from sidecar.cluster.rpc.messages import TaskPosition
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.transport.handshake import Peer
from tests.hosts.support.rpc_endpoint import TASK, End, RecordingHandler, entries, link, port, until

ALL = entries(60)


class TruthfulVoter(RecordingHandler):
    """A voter that says truly how far it is."""

    async def tasks_ahead(self, peer: Peer, stands: Sequence[TaskPosition]) -> list[str]:
        return [task for task, committed in stands if committed < len(self.journal)]


async def _read(after: int, peer: PeerLink) -> list[Entry]:
    return await peer.entries(TASK, after, 7, 1 << 20)


class Follower:
    """Follows a task as the hub does."""

    def __init__(self, replicas: ReplicaSelector) -> None:
        self.tails = VoterTails(replicas, self._news)
        self.seen: list[Entry] = []
        self.replicas, self._told = replicas, asyncio.Event()
        self.holds = False

    def _news(self, task: str) -> None:
        assert task == TASK
        self._told.set()

    async def run_forever(self) -> None:
        while True:
            self._told.clear()
            after = self.seen[-1].seq if self.seen else 0
            more = self.tails.since(TASK, after, 7)
            if more is None:
                more = await self.replicas.request("the task", partial(_read, after))
            self.seen += more
            if not more:
                with self.tails.register_reader(TASK, after):
                    await self._told.wait()
            while self.holds:
                await asyncio.sleep(0.01)


@asynccontextmanager
async def running(*parts: object) -> AsyncIterator[None]:
    tasks = [asyncio.ensure_future(each) for each in parts]  # type: ignore[call-overload]
    try:
        yield
    finally:
        for each in tasks:
            each.cancel()
            with suppress(asyncio.CancelledError):
                await each


@asynccontextmanager
async def voter_at(name: str = "south") -> AsyncIterator[tuple[End, TruthfulVoter, PeerLink]]:
    async with port(name) as end:
        handler = TruthfulVoter()
        end.handler = handler
        async with link(end.url) as to:
            yield end, handler, to


def choosing(first: PeerLink, second: PeerLink) -> ReplicaSelector:
    """Which of two is asked, the first one now."""
    replicas = ReplicaSelector([first, second], lambda: ("v-south", "v-east"))
    replicas.demote(second, first)
    return replicas


async def test_it_goes_on_at_another_voter_without_a_gap_or_a_repeat() -> None:
    async with voter_at("east") as (_, other, second), AsyncExitStack() as there:
        _, voter, first = await there.enter_async_context(voter_at())
        follower = Follower(choosing(first, second))
        voter.grow(ALL[:20])
        other.grow(ALL[:15])  # it hears a moment later
        async with running(follower.run_forever()):
            await until(lambda: len(follower.seen) == 20 and voter.tails_open == 1)
            voter.grow(ALL[20:30])
            await until(lambda: len(follower.seen) == 30)
            await there.aclose()
            await until(lambda: other.tails_open == 1)
            other.grow(ALL[15:40])
            await until(lambda: len(follower.seen) == 40)
            other.grow(ALL[40:])
            await until(lambda: len(follower.seen) == 60)
            assert follower.seen == ALL
            follower.tails.close()
