"""The contract of a storage backend, checked only through the protocols in ``sidecar.base.ports``.

To test another backend, add its scheme to the ``store_url`` fixture. Tests of SQLite's own mechanisms (files,
locks, query plans) are in the other modules.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Draft, Fence, Kind, genesis, verify
from bridge.lifecycle.work import PRINCIPAL
from sidecar.base.errors import ConfigError, StoreUnavailable
from sidecar.base.ports import BlockingStore, Store, StoreInspector
from sidecar.base.records import Caller, DeadlineRow, KeyRow, ListQuery, OrphanRow, RenewalResult, TaskView
from sidecar.store.backends import backend_for
from tests.contract.store.conftest import Opener
from tests.contract.support.journals import after, at, beginning, events, following, view_of

A, B = Fence(1, "aa"), Fence(2, "bb")
KEY = KeyRow("k", 0, "t", "intent", False)
COMPLETED = [Draft(Kind.COMPLETED, b"{}")]


@pytest.fixture
async def store(open_store: Opener) -> Store:
    return await open_store()


@pytest.fixture
async def inspector(store_url: str, store: Store) -> AsyncIterator[StoreInspector]:
    inspector = backend_for(store_url).open_inspector(store_url)
    yield inspector
    await inspector.close()


@pytest.fixture
def blocking(store_url: str) -> Iterator[BlockingStore]:
    with closing(backend_for(store_url).open_blocking(store_url)) as blocking:
        yield blocking


async def begin(store: Store, task: str = "t", by: Fence = A, **view: object) -> Append:
    first = beginning(task, by, events(3))
    assert isinstance(await store.voter.dispatch(first, view_of(task, **view)), Appended)
    return first


async def finish(store: Store, task: str = "t", status_at: int = 10) -> Append:
    last = following(await begin(store, task), A, COMPLETED)
    view = view_of(task, state="completed", status_at=status_at, finished=b'{"id":"t"}')
    assert isinstance(await store.voter.append_soon(last, view, [replace(KEY, task_id=task)]), Appended)
    return last


def refusal(answer: object) -> Refusal | None:
    return answer.reason if isinstance(answer, Refused) else None


def worker_view(task: str, state: str = "running") -> TaskView:
    return view_of(task, principal=PRINCIPAL, listed=False, state=state)


# --- journals ---------------------------------------------------------------------------------------------------


async def test_an_unknown_task_reads_as_empty(store: Store) -> None:
    assert (await store.view("t"), await store.handoff_row("t")) == (None, None)
    assert await store.entries("t") == await store.keys("k") == await store.inbox_take("t") == []


async def test_writes_and_the_voter_id_survive_reopening(store: Store, open_store: Opener) -> None:
    first = beginning("t", A, [Draft(Kind.EVENT, '{"text":"käse \\u0000","n":12345678901234567890123}'.encode())])
    await store.voter.dispatch(first, view_of("t"), [KEY])
    await store.inbox_put("t", "input", b"{}")
    await store.put_value("name", "value")
    await store.close()
    again = await open_store()
    assert await again.entries("t") == first.entries
    assert (await again.view("t"), await again.keys("k")) == (view_of("t"), [KEY])
    assert (await again.inbox_waiting(), await again.get_value("name")) == (["t"], "value")
    assert again.voter_id == store.voter_id


async def test_entries_are_paged_by_count_and_by_size(store: Store) -> None:
    entries = (await begin(store)).entries
    assert await store.entries("t", 1, 2) == await store.voter.read("t", 1, 2) == entries[1:3]
    assert await store.entries("t", 2, 10, 1) == entries[2:3]
    assert await store.cached_entries("t", 2, 10, 1 << 20) == entries[2:]


async def test_pipelined_appends_are_stored_in_order_and_a_repeat_once(store: Store) -> None:
    appends = [await begin(store)]
    for _ in range(20):
        appends.append(following(appends[-1], A, events(1)))
    answers = await asyncio.gather(*map(store.voter.append_soon, [*appends[1:], appends[-1]]))
    assert all(isinstance(answer, Appended) for answer in answers)
    assert verify("t", await store.entries("t")) == after(appends[-1])


async def test_only_one_of_two_concurrent_dispatches_succeeds(store: Store, open_store: Opener) -> None:
    racers = ((store, A), (await open_store(), Fence(1, "bb")))
    answers = await asyncio.gather(*(each.voter.dispatch(beginning("t", by), view_of("t")) for each, by in racers))
    assert sorted(isinstance(answer, Appended) for answer in answers) == [False, True]


async def test_a_fenced_append_changes_nothing(store: Store, open_store: Opener) -> None:
    first = await begin(store)
    await store.inbox_put("t", "input", b"{}")
    (item,) = await store.inbox_take("t")
    assert await (await open_store()).voter.claim(Claim("t", B, "bb")) == Granted(after(first), 5)
    late = await store.voter.append_soon(
        following(first, A, events(1)), view_of("t", status_at=9), [KEY], [item.id]
    )
    assert refusal(late) is Refusal.FENCED
    assert (await store.entries("t"), await store.view("t")) == (first.entries, view_of("t"))
    assert (await store.keys("k"), await store.inbox_take("t")) == ([], [item])
    row = await store.handoff_row("t")
    assert row is not None
    assert (store.is_outbid(row, A), store.is_outbid(row, B)) == (True, False)


async def test_message_keys_are_replaced_by_generation(store: Store) -> None:
    first = beginning("t", A)
    await store.voter.dispatch(first, view_of("t"), [KEY])
    keys = [replace(KEY, answered=True), replace(KEY, generation=1)]
    await store.voter.append_soon(following(first, A, events(1)), keys=keys)
    assert await store.keys("k") == keys


# --- lists and sweeps -------------------------------------------------------------------------------------------


async def test_pages_list_a_callers_tasks_once_while_new_ones_arrive(store: Store) -> None:
    for n in range(5):
        await begin(store, f"t{n}", status_at=n // 2)
    await begin(store, "foreign", tenant="other")
    await begin(store, "unlisted", listed=False)
    page, total, cursor = await store.list_tasks(ListQuery(page_size=3), Caller())
    await begin(store, "new", status_at=99)
    rest, _, end = await store.list_tasks(ListQuery(page_size=3, page_after=cursor), Caller())
    assert ([view.task_id for view in (*page, *rest)], total, end) == (["t4", "t3", "t2", "t1", "t0"], 5, None)


@pytest.mark.parametrize(
    "query", [ListQuery(context_id="x"), ListQuery(task_state="TASK_STATE_FAILED"), ListQuery(status_after_ms=5)]
)
async def test_lists_are_filtered(store: Store, query: ListQuery) -> None:
    await begin(store, "other")
    await begin(store, "wanted", context_id="x", task_state="TASK_STATE_FAILED", status_at=9)
    page, total, _ = await store.list_tasks(query, Caller())
    assert ([view.task_id for view in page], total) == (["wanted"], 1)


async def test_a_sweep_finds_only_handoffs_that_need_an_owner(store: Store) -> None:
    running = await begin(store, "running")
    await finish(store, "done")
    asks = [Draft(Kind.BOUND, b"{}"), Draft(Kind.SUSPENDED, b"{}")]
    await store.voter.append_soon(following(await begin(store, "waiting"), A, asks))
    assert sorted(row.task for row in await store.open_handoffs()) == ["running", "waiting"]
    assert [(row.task, row.owner) for row in await store.handoffs_at_work()] == [("running", "aa")]
    assert await store.handoffs_at_work(but_of=["aa"]) == []
    await store.voter.append_soon(following(running, A, [Draft(Kind.ORPHANED, b"{}")]))
    assert [(row.task, row.released) for row in await store.handoffs_at_work(but_of=["aa"])] == [("running", True)]


# --- inbox, values and notifications ----------------------------------------------------------------------------


async def test_inbox_items_stay_in_order_until_an_append_names_them(store: Store) -> None:
    first = await begin(store)
    assert [await store.inbox_put("t", kind, b"{}") for kind in ("input", "cancel")] == [0, 0]
    one, two = await store.inbox_take("t")
    assert (one.kind, two.kind, await store.inbox_waiting()) == ("input", "cancel", ["t"])
    await store.voter.append_soon(following(first, A, events(1)), inbox=[one.id])
    assert await store.inbox_take("t") == [two]


async def test_values_are_replaced_and_found_by_a_literal_prefix(store: Store) -> None:
    for name, value in (("a%one", "1"), ("a%one", "2"), ("abtwo", "3")):
        await store.put_value(name, value)
    assert (await store.get_value("a%one"), await store.get_value("missing")) == ("2", None)
    assert await store.value_names("a%") == {"one"}


async def test_a_watcher_is_notified_of_another_sidecars_append(store: Store, open_store: Opener) -> None:
    other, heard = await open_store(), asyncio.Event()
    await other.sessions.register("b")
    await store.sessions.register("a")
    other.on_change(lambda tasks, _: heard.set() if tasks is None or "t" in tasks else None)
    with other.watch("t"):
        first = await begin(store)
        async with asyncio.timeout(30):
            await heard.wait()
    assert await other.cached_entries("t", 0, 10, 1 << 20) == first.entries


# --- leases -----------------------------------------------------------------------------------------------------


async def test_a_renewal_is_visible_to_other_sidecars(store: Store, open_store: Opener) -> None:
    session = await store.sessions.register("a", group="g", role="voter", url="http://a")
    assert await store.sessions.renew(session, draining=True, capacity=7) is RenewalResult.RENEWED
    (row,) = await (await open_store()).sessions.list()
    assert (row.session, row.name, row.group, row.url) == (session.session, "a", "g", "http://a")
    assert (row.ready, row.draining, row.capacity, row.evidence) == (True, True, 7, None)


async def test_a_newer_session_of_the_same_name_fences_the_older(store: Store, open_store: Opener) -> None:
    older = await store.sessions.register("a")
    newer = await (await open_store()).sessions.register("a")
    assert newer.boot > older.boot
    assert await store.sessions.renew(older) is RenewalResult.FENCED


async def test_a_live_owner_blocks_a_claim_until_it_releases_its_session(open_store: Opener) -> None:
    store, other, died = await open_store(ttl_ms=60_000), await open_store(ttl_ms=60_000), asyncio.Event()
    owner = await store.sessions.register("a")
    other.sessions.on_death(died.set)
    await other.sessions.register("b")
    await begin(store, by=Fence(1, owner.session))
    assert isinstance(await other.voter.claim(Claim("t", B, "bb")), Refused)
    await store.sessions.release(owner)
    await asyncio.wait_for(died.wait(), 30)
    assert isinstance(await other.voter.claim(Claim("t", B, "bb")), Granted)
    assert await store.sessions.renew(owner) is RenewalResult.FENCED


async def test_an_expired_lease_does_not_block_a_claim(open_store: Opener) -> None:
    store = await open_store(ttl_ms=50, margin_ms=10)
    owner = await store.sessions.register("a")
    await begin(store, by=Fence(1, owner.session))
    await asyncio.sleep(0.1)
    assert isinstance(await store.voter.claim(Claim("t", B, "bb")), Granted)


# --- maintenance ------------------------------------------------------------------------------------------------


async def test_a_healthy_store_takes_work_and_counts_its_commits(store: Store) -> None:
    await store.wait_started()
    await store.check_writable()
    before = store.commits
    await store.once_started(lambda: begin(store))
    await store.in_reach("t")
    assert store.commits > before


async def test_purging_leaves_a_tombstone_and_the_message_keys(store: Store) -> None:
    await finish(store, "young", 30)
    await finish(store)
    await begin(store, "running", context_id="d")
    assert await store.purgeable_tasks(20, 10) == ["t"]
    assert [await store.purge(task) for task in ("t", "t", "running", "unknown")] == [True, True, False, False]
    assert (await store.view("t"), await store.entries("t"), await store.keys("k")) == (None, [], [KEY])
    assert refusal(await store.voter.claim(Claim("t", B, "bb"))) is Refusal.PURGED
    assert isinstance(await store.voter.dispatch(beginning("t", B), view_of("t")), Refused)


async def test_an_open_task_keeps_the_others_of_its_own_conversation(store: Store) -> None:
    await finish(store)
    await begin(store, "of another caller", principal="bob")
    assert await store.purgeable_tasks(20, 10) == ["t"]
    await begin(store, "open")
    assert await store.purgeable_tasks(20, 10) == []


async def test_erasing_removes_the_content_and_keeps_the_chain(store: Store, inspector: StoreInspector) -> None:
    last = await finish(store)
    hashes = [entry.hash for entry in await store.entries("t")]
    assert await store.erase(Tombstone("t", after(last))) == ()
    assert (await store.view("t"), await store.entries("t")) == (None, [])
    left = await inspector.erased_entries("t")
    assert [entry.hash for entry in left] == hashes
    assert [entry.body for entry in left if entry.kind == Kind.EVENT] == [None] * 3


async def test_an_idle_task_is_reported_once(store: Store, open_store: Opener) -> None:
    await begin(store, "old", state="suspended", status_at=10)
    await begin(store, "young", state="suspended", status_at=30)
    count, found = await store.idle_tasks(20, 10)
    assert (count, [(each.task, each.since) for each in found]) == (1, [("old", 10)])
    assert await store.report_idle(found) == found
    assert await (await open_store()).report_idle(found) == []
    assert await store.idle_tasks(20, 10) == (1, [])


# --- commands, workers and the supervisor -----------------------------------------------------------------------


async def test_an_inspector_sees_every_callers_tasks(store: Store, inspector: StoreInspector) -> None:
    first = await begin(store, "b", tenant="other")
    await finish(store, "a")
    assert (await inspector.task_ids(), await inspector.task_ids("a")) == (["a", "b"], ["b"])
    assert set(await inspector.callers()) == {Caller(), Caller("other")}
    assert await inspector.entries("b") == first.entries
    assert await inspector.open_handoffs() == [await inspector.handoff_row("b")]
    assert await inspector.list_tasks(ListQuery(), Caller("other")) == ([await inspector.view("b")], 1, None)


@pytest.mark.parametrize("store_url", ["sqlite", "postgres"], indirect=True)
def test_an_inspector_does_not_create_a_store(store_url: str) -> None:
    for _ in range(2):
        with pytest.raises(StoreUnavailable):
            backend_for(store_url).open_inspector(store_url)


def test_an_unknown_scheme_is_a_configuration_error() -> None:
    with pytest.raises(ConfigError):
        backend_for("unknown://store").open_blocking("unknown://store")


def test_a_live_workers_handoff_can_be_seized_but_not_claimed(store_url: str, blocking: BlockingStore) -> None:
    with closing(backend_for(store_url).open_blocking(store_url)) as owner:
        old, new = Fence(1, owner.session), Fence(2, blocking.session)
        first = beginning("t", old)
        assert isinstance(owner.dispatch(first, worker_view("t")), Appended)
        claim, claimed = Claim("t", new, new.session), following(first, new, [Draft(Kind.CLAIMED, b"{}")])
        assert (owner.renew(), blocking.gone(owner.session)) == (True, "")
        assert isinstance(blocking.claim(claim, claimed), Refused)
        assert isinstance(blocking.seize(lambda: (claim, claimed, None)), Appended)
        assert refusal(owner.append(following(first, old, events(1)))) is Refusal.FENCED
    assert blocking.gone(owner.session)
    assert blocking.read("t", 2) == claimed.entries


async def test_finished_worker_handoffs_are_purged_only_on_command(
    store: Store, inspector: StoreInspector, blocking: BlockingStore
) -> None:
    blocking.dispatch(beginning("w", A, COMPLETED), worker_view("w", "completed"))
    assert (await inspector.ended_work(), await store.purgeable_tasks(20, 10)) == (["w"], [])
    assert (blocking.purge(0), blocking.purge(20)) == ((0, 0), (1, 0))
    assert blocking.read("w") == []


def test_a_monitor_finds_deadlines_and_a_dead_workers_handoff(store_url: str, blocking: BlockingStore) -> None:
    by, intent = Fence(1, blocking.session), b'{"intent":{"contract":{"deadline":"2030-01-01T00:00:00Z"}}}'
    first = at("w", genesis("w"), by, [Draft(Kind.DISPATCHED, intent), Draft(Kind.CLAIMED, b"{}")])
    blocking.dispatch(first, worker_view("w"))
    with closing(backend_for(store_url).open_monitor(store_url, "one")) as monitor:
        assert (monitor.first(), monitor.orphans()) == (True, [])
        assert (monitor.deadlines(), monitor.deadlines()) == ([DeadlineRow("w", "2030-01-01T00:00:00Z")], [])
        blocking.close()
        assert (monitor.first(), monitor.orphans()) == (True, [OrphanRow("w", 2)])


def test_only_the_oldest_live_monitor_acts(store_url: str, blocking: BlockingStore) -> None:
    backend = backend_for(store_url)
    older = backend.open_monitor(store_url, "a")
    with closing(backend.open_monitor(store_url, "b")) as younger:
        assert (older.first(), younger.first()) == (True, False)
        older.close()
        assert younger.first()
