"""A member list's journal and a pair's active tasks are read whole, however many pages they take."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

from sidecar.cluster import connections
from sidecar.cluster.membership.members import Members
from sidecar.cluster.rpc.messages import ROWS_MAX
from sidecar.cluster.store import PairReads


def reader(count, size):
    journal = [SimpleNamespace(seq=seq, body=bytes(size), hash="h") for seq in range(1, count + 1)]

    async def read(task, after, limit, bytes_max=1 << 20):
        return journal[after : after + min(limit, bytes_max // size)]

    return read


async def test_a_host_reads_its_whole_member_list(monkeypatch):
    monkeypatch.setattr(Members, "_apply_entries", lambda self, entries: taken.append(len(entries)))
    monkeypatch.setattr(Members, "_update_problem", lambda *_: None)
    monkeypatch.setattr("sidecar.cluster.membership.members.unformed_reason", lambda *_: "")
    taken = []
    for count in (3, 1000, 2500):
        await Members(
            "session", MagicMock(entries=reader(count, 10)), MagicMock(), MagicMock(), MagicMock(), MagicMock()
        ).refresh()
    assert taken == [3, 1000, 2500]


async def test_a_peers_member_list_is_read_whole_although_replies_are_cut(monkeypatch):
    monkeypatch.setattr(connections, "member_list", lambda _, seq: seq)
    for count, size in ((2500, 10), (700, 4000)):
        assert (
            await connections._fetch_member_list(SimpleNamespace(connected=True, entries=reader(count, size)))
        )[0] == count


async def test_a_pair_sweeps_all_tasks_of_the_other_host():
    rows = [SimpleNamespace(task=f"{number:05}") for number in range(2 * ROWS_MAX + 1)]

    async def at_work(but_of, promised, after=""):
        return [row for row in rows if row.task > after][:ROWS_MAX]

    local = MagicMock(handoffs_at_work=AsyncMock(return_value=[]))
    links = {"other": SimpleNamespace(connected=True, at_work=at_work)}
    pair = PairReads(local, MagicMock(), MagicMock(), MagicMock(is_sharded=False), MagicMock(), links=links)
    assert await pair.handoffs_at_work() == rows
