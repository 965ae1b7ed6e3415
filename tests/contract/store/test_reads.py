"""Views, lists, the orphan scan, message keys and the inbox are committed together with their entries."""

from __future__ import annotations

import asyncio
import sqlite3

import pytest

from bridge.consensus.quorum import Appended, Claim, Refused, VoterView
from bridge.journal import Draft, Fence, Kind, Tip
from bridge.lifecycle.push import DeliveryStatus
from bridge.lifecycle.states import State
from bridge.lifecycle.summary import HandoffSummary
from sidecar.errors import StoreCorrupt
from sidecar.records import Caller, KeyRow, ListQuery
from sidecar.store.sqlite import entries as pieces_module
from sidecar.store.sqlite.batch import COLUMNS, ENDED, HandoffState, row_from_state, state_from_row
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, events, following, view_of

A, B = Fence(1, "aa"), Fence(1, "bb")
ME = Caller()


async def filled(store: SqliteStore, count: int) -> None:
    await asyncio.gather(
        *(
            store.voter.append_soon(
                beginning(f"t{n:02}", A),
                view_of(f"t{n:02}", status_at=n // 2, context_id=f"c{n % 3}"),
            )
            for n in range(count)
        )
    )


async def test_the_row_for_reads_is_as_old_as_the_entries(store: SqliteStore) -> None:
    first = beginning("t", A)
    await store.voter.append_soon(first, view_of("t"))
    assert await store.view("t") == view_of("t")
    done = view_of("t", state="completed", finished=b'{"id":"t"}')
    await store.voter.append_soon(following(first, A, events(1, Kind.COMPLETED, b"{}")), done)
    assert await store.view("t") == done
    assert await store.view("unknown") is None


async def test_a_refused_append_writes_no_row_and_no_key(store: SqliteStore) -> None:
    first = beginning("t", A)
    await store.voter.append_soon(first, view_of("t"))
    await store.voter.claim(Claim("t", Fence(2, "bb"), "bb"))
    key = KeyRow("k", 0, "t", "i", False)
    late = await store.voter.append_soon(following(first, A, events(1)), view_of("t", state="completed"), [key])
    assert isinstance(late, Refused)
    assert await store.view("t") == view_of("t")
    assert await store.keys("k") == []


async def test_pages_hold_every_task_once_newest_status_first(store: SqliteStore) -> None:
    await filled(store, 23)
    seen, cursor = [], None
    while True:
        page, total, cursor = await store.list_tasks(ListQuery(page_size=5, page_after=cursor), ME)
        assert total == 23
        seen += [(view.status_at, view.task_id) for view in page]
        if cursor is None:
            break
    assert seen == sorted(seen, reverse=True)
    assert len(set(seen)) == 23


async def test_a_page_is_stable_while_others_arrive(store: SqliteStore) -> None:
    await filled(store, 10)
    first, _, cursor = await store.list_tasks(ListQuery(page_size=4), ME)
    await store.voter.append_soon(beginning("new", A), view_of("new", status_at=99))
    second, _, _ = await store.list_tasks(ListQuery(page_size=4, page_after=cursor), ME)
    assert [view.task_id for view in first + second] == [f"t{n:02}" for n in range(9, 1, -1)]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (ListQuery(context_id="c1"), 4),
        (ListQuery(task_state="TASK_STATE_WORKING"), 11),
        (ListQuery(task_state="TASK_STATE_FAILED"), 0),
        (ListQuery(status_after_ms=4), 3),
        (ListQuery(context_id="c1", status_after_ms=4), 1),
    ],
)
async def test_filters(store: SqliteStore, query: ListQuery, expected: int) -> None:
    await filled(store, 11)
    page, total, _ = await store.list_tasks(query, ME)
    assert (len(page), total) == (expected, expected)


async def test_others_tasks_and_unlisted_ones_do_not_exist(store: SqliteStore) -> None:
    await store.voter.append_soon(beginning("mine", A), view_of("mine"))
    await store.voter.append_soon(beginning("theirs", A), view_of("theirs", principal="other"))
    await store.voter.append_soon(beginning("tenant", A), view_of("tenant", tenant="other"))
    await store.voter.append_soon(beginning("reply", A), view_of("reply", listed=False))
    page, total, _ = await store.list_tasks(ListQuery(), ME)
    assert [view.task_id for view in page] == ["mine"]
    assert total == 1


async def test_the_sweep_sees_open_handoffs_with_their_owner_and_no_finished_one(store: SqliteStore) -> None:
    open_, done = beginning("open", A), beginning("done", A)
    await store.voter.append_soon(open_, view_of("open"))
    await store.voter.append_soon(done)
    await store.voter.append_soon(following(done, A, events(1, Kind.FAILED, b"{}")))
    await store.voter.claim(Claim("only-claimed", A, "aa"))
    rows = await store.open_handoffs()
    assert [(row.task, row.owner, row.state, row.released) for row in rows] == [("open", "aa", "claimed", False)]
    await store.voter.append_soon(following(open_, A, events(1, Kind.ORPHANED, b"{}")))
    (row,) = await store.open_handoffs()
    assert row.released
    assert row.voter.tip.seq == 3
    finished = await store.handoff_row("done")
    assert finished is not None
    assert finished.terminal


async def test_the_sweep_skips_waiting_tasks_and_those_with_live_owners(store: SqliteStore) -> None:
    bound, asked = Draft(Kind.BOUND, b"{}"), Draft(Kind.SUSPENDED, b"{}")
    begun = {
        "at-work": beginning("at-work", A, [bound]),
        "asked": beginning("asked", A, [bound, asked]),
        "answered": beginning("answered", A, [bound, asked]),
        "set-aside": beginning("set-aside", A, events(1, Kind.REVIEW, b"{}")),
        "other": beginning("other", B),
    }
    for begin in begun.values():
        await store.voter.append_soon(begin)  # no row for reads came with it, as at a voter of several

    async def at_work(*but_of: str) -> list[tuple[str, str]]:
        return [(row.task, row.state) for row in await store.handoffs_at_work(but_of)]

    assert await at_work() == [("at-work", "running"), ("other", "claimed")]
    assert await at_work("aa") == [("other", "claimed")]
    await store.voter.append_soon(following(begun["answered"], A, events(1, Kind.INPUT, b"{}")))
    assert await at_work("bb") == [("answered", "claimed"), ("at-work", "running")]
    await store.voter.append_soon(following(begun["at-work"], A, events(1, Kind.ORPHANED, b"{}")))
    assert await at_work("aa", "bb") == [("at-work", "orphaned")]
    assert len(await store.open_handoffs()) == 5


async def test_an_ended_task_is_swept_while_it_has_pending_notifications(store: SqliteStore) -> None:
    begin = beginning("t", A)
    push, pushed = (Draft(kind, b"{}") for kind in (Kind.PUSH, Kind.PUSHED))
    end = following(begin, A, [pushed, Draft(Kind.COMPLETED, b"{}")])
    await store.voter.append_soon(begin)
    await store.voter.append_soon(end)
    (row,) = await store.handoffs_at_work()
    assert (row.task, row.state, row.terminal) == ("t", "completed", True)
    assert await store.open_handoffs() == []
    told = following(end, A, [push])
    await store.voter.append_soon(told)
    assert len(await store.handoffs_at_work()) == 1
    await store.voter.append_soon(following(told, A, [pushed]))
    assert await store.handoffs_at_work() == []


def test_an_ended_task_with_new_pending_notifications_is_swept_at_once() -> None:
    """One voter of several: the end is committed, what came after it is not known to be."""
    held = HandoffState(1, "t", VoterView(A, Tip(A, 5, "00" * 32), 4), 3, HandoffSummary(State.COMPLETED))
    assert row_from_state(held, "boot")[COLUMNS.split(", ").index("waits")] == ENDED
    again = state_from_row(row_from_state(held, "boot"), "boot")
    assert (again.is_finished, again.elsewhere) == (True, False)
    again.summary = again.summary._replace(push=DeliveryStatus.PENDING)
    assert (again.is_finished, again.is_skipped_by_sweeps) == (False, False)


async def test_keys_are_kept_by_generation_and_replaced_when_answered(store: SqliteStore) -> None:
    first, second = KeyRow("k", 0, "t", "i", False), KeyRow("k", 1, "t2", "i", False)
    begin = beginning("t", A)
    await store.voter.append_soon(begin, keys=[first])
    await store.voter.append_soon(beginning("t2", A), keys=[second])
    answered = KeyRow("k", 0, "t", "i", True)
    await store.voter.append_soon(following(begin, A, events(1, Kind.ANSWERED, b"{}")), keys=[answered])
    assert await store.keys("k") == [answered, second]


async def test_the_inbox_is_emptied_by_the_append_that_takes_it_in(store: SqliteStore) -> None:
    begin = beginning("t", A)
    await store.voter.append_soon(begin)
    await store.inbox_put("t", "input", b'{"id":1}')
    await store.inbox_put("t", "cancel", b"{}")
    assert await store.inbox_waiting() == ["t"]
    rows = await store.inbox_take("t")
    assert [(row.kind, row.body) for row in rows] == [("input", b'{"id":1}'), ("cancel", b"{}")]
    assert await store.inbox_take("t") == rows
    ids = [row.id for row in rows]
    stale = following(begin, Fence(0, "old"), events(1))
    assert isinstance(await store.voter.append_soon(stale, inbox=ids), Refused)
    assert await store.inbox_take("t") == rows
    taken = await store.voter.append_soon(following(begin, A, events(1, Kind.INPUT)), inbox=ids)
    assert isinstance(taken, Appended)
    assert await store.inbox_waiting() == []
    await store.inbox_put("t", "input", b"{}")
    assert (await store.inbox_take("t"))[0].id not in ids


async def test_bodies_that_were_changed_in_the_file_are_read_as_they_are(store: SqliteStore) -> None:
    await store.voter.append_soon(beginning("t", A, events(1)))
    with sqlite3.connect(store.path) as connection:
        connection.execute("UPDATE entries SET body = x'ff00fe' WHERE seq = 3")
        connection.execute("UPDATE entries SET body = NULL WHERE seq = 2")
    connection.close()
    assert [entry.body for entry in await store.entries("t", 1)] == [None, b"\xff\x00\xfe"]
    with sqlite3.connect(store.path) as connection:
        connection.execute("UPDATE entries SET kind = 'unheard of' WHERE seq = 3")
    connection.close()
    with pytest.raises(StoreCorrupt):
        await store.entries("t")


async def test_a_piece_of_a_journal_is_cut_by_bytes_and_holds_one_entry_at_least(store: SqliteStore) -> None:
    begin = beginning("t", A)
    await store.voter.append_soon(begin)
    bodies = [b'{"x":"' + b"y" * size + b'"}' for size in (500, 500, 5000, 500)]
    await store.voter.append_soon(following(begin, A, [Draft(Kind.EVENT, body) for body in bodies]))
    pieces, after = [], 2
    while piece := await store.entries("t", after, 100, 1200):
        pieces.append([entry.seq for entry in piece])
        after = piece[-1].seq
    assert pieces == [[3, 4], [5], [6]]
    assert len(await store.entries("t", 2, 3, 1 << 20)) == 3


async def test_a_whole_journal_is_read_piece_by_piece(store: SqliteStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces_module, "PIECE_BYTES", 300)
    begin = beginning("t", A, events(20))
    await store.voter.append_soon(begin)
    assert await store.entries("t") == list(begin.entries)
    assert await store.entries("t", 3, 7) == list(begin.entries)[3:10]


async def test_a_list_may_leave_large_bodies_out(store: SqliteStore) -> None:
    for task, size in (("small", 10), ("large", 1000)):
        begin = beginning(task, A)
        await store.voter.append_soon(begin)
        done = view_of(task, state="completed", finished=b'"' + b"x" * size + b'"')
        await store.voter.append_soon(following(begin, A, events(1, Kind.COMPLETED, b"{}")), done)
    views, _, _ = await store.list_tasks(ListQuery(), ME, 100)
    assert {view.task_id: view.finished is None for view in views} == {"small": False, "large": True}
    views, _, _ = await store.list_tasks(ListQuery(), ME)
    assert [view for view in views if view.finished is None] == []
