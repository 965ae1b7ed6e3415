"""Messages over a real connection: ordering, batching, and overtaking of long or slow ones."""

from __future__ import annotations

import asyncio

from bridge.consensus.quorum import Appended, Claim, Granted
from bridge.consensus.session import Renewal
from bridge.journal import Tip, genesis, tip_of
from sidecar.base.records import AppendMetadata, Caller, KeyRow, ListQuery, SessionCard, TaskView
from tests.hosts.support.faulty_links import BadLine
from tests.hosts.support.rpc_endpoint import (
    AT_WORK,
    FENCE,
    REPORTED_SESSION,
    TASK,
    append,
    entries,
    identity,
    link,
    port,
    side,
)

CARD = SessionCard("north", "b" * 32, 4, "census", "voter", "http://n:8470", "http://n:8473", True, False, 9)
LIFE = Renewal("north", 4, "b" * 32)


async def test_everything_that_may_be_asked_is_answered() -> None:
    async with port() as end, link(end.url) as to:
        assert to.voter == "v-south"
        assert await to.pre_vote(Claim(TASK, FENCE, FENCE.session)) == Granted(genesis(TASK), 0)
        assert await to.claim(Claim(TASK, FENCE, FENCE.session)) == Granted(Tip(FENCE, 9, "ab" * 32), 7)
        some = entries(2)
        view = TaskView(TASK, "t", "p", "c", "running", "W", 3, True)
        key = KeyRow("k" * 64, 0, TASK, "i" * 64, False)
        answer = await to.append_soon(append(some, 1), AppendMetadata(view, 2, (key,), (7,)))
        assert isinstance(answer, Appended)
        assert (answer, answer.committed) == (Appended(FENCE, 2, some[1].hash), 1)
        assert end.handler.appends == [append(some, 1)]
        assert end.handler.append_metadata == [AppendMetadata(view, 2, (key,))]
        assert await to.renew(LIFE, CARD) is True
        await to.release(LIFE)
        assert await to.deliver(TASK, "cancel", b"{}") == b"taken:{}"
        assert await to.row(TASK) is None
        assert (await to.view(TASK)) == TaskView(
            TASK, "", "anonymous", "c1", "running", "TASK_STATE_WORKING", 5, True
        )
        assert [each.task_id for each in await to.keys("ab")] == [TASK]
        query = ListQuery(page_size=7)
        assert (await to.list_tasks(query, Caller("t", "p"), 5))[1:] == (1, (5, TASK))
        assert await to.tasks_ahead([("t1", 2), ("t2", 3)]) == ["t1"]
        assert await to.tasks_after(7) == [(8, "t1", 5)]
        assert await to.sessions() == [REPORTED_SESSION]
        assert await to.at_work(["s", "t"], "p", "t0") == [AT_WORK]
        assert await to.gossip(b"abc") == b"cba"
        assert await to.call("anything", b"\x00\xff") == b"\x00\xff"
        assert await to.read_prefix(TASK, Tip(FENCE, 9, "ab" * 32), 4) is None
        end.handler.journal = entries(12)
        assert await to.read_prefix(TASK, tip_of(TASK, entries(9)), 4) == tuple(entries(12)[4:9])
        assert await to.entries(TASK, 3, 5, 100) == entries(12)[3:8]
        assert [name for name, _ in end.handler.asked] == [
            "pre_vote", "claim", "append", "renew", "release", "deliver", "row", "view", "keys", "list", "behind",
            "begun", "sessions", "at_work", "gossip", "anything", "read_prefix", "read_prefix", "entries",
        ]  # fmt: skip
        assert dict(end.handler.asked)["renew"] == (LIFE, CARD)
        assert dict(end.handler.asked)["at_work"] == (["s", "t"], "p", "t0")
        assert dict(end.handler.asked)["list"] == (query, Caller("t", "p"), 5)
        assert {peer.identity for peer in end.handler.peers} == {identity("north")}


async def test_a_long_entry_does_not_keep_renewals_waiting() -> None:
    async with port() as end, BadLine(end.url, bytes_per_s=8e6) as line, link(line.url) as to:
        long = to.append_soon(append(entries(1, size=6 << 20)))
        behind = to.append_soon(append(entries(2)[1:]))
        await asyncio.sleep(0)
        renewed = 0
        while not long.done():
            async with asyncio.timeout(30):
                assert await to.renew(LIFE, CARD)
            renewed += not long.done()
        assert renewed >= 3
        assert isinstance(await long, Appended)
        assert isinstance(await behind, Appended)
        appended = [what for name, what in end.handler.asked if name == "append"]
        assert appended == [0, 1]  # what comes after it has not overtaken it


async def test_an_entry_of_the_largest_request_travels() -> None:
    async with port() as end, link(end.url) as to:
        (huge,) = entries(1, size=64 << 20)
        view = TaskView(TASK, "t", "p", "c", "completed", "W", 3, True, huge.body)
        answer = await to.append_soon(append([huge]), AppendMetadata(view, 1))
        assert isinstance(answer, Appended)
        assert end.handler.appends[0].entries[0].body == huge.body
        end.handler.journal = [huge]
        assert await to.entries(TASK, 0, 1) == [huge]


async def test_the_next_version_talks_to_this_one() -> None:
    async with port("south", side("south", versions=(1, 2))) as end, link(end.url) as to:
        assert to.peer is not None
        assert to.peer.version == 1
        assert await to.gossip(b"ab") == b"ba"
