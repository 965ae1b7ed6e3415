"""The Postgres store's own mechanisms, on real servers. ``test_interface`` holds the contract that it shares."""

from __future__ import annotations

import asyncio
import logging
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import psycopg
import pytest

from bridge.consensus.quorum import Appended, Claim, Granted, Refusal
from bridge.journal import Draft, Fence, Kind, verify
from sidecar.base.config.store_url import PostgresUrl
from sidecar.base.errors import ConfigError, StoreError, StoreRewound, StoreUnavailable
from sidecar.base.records import Caller, KeyRow, ListQuery
from sidecar.store.backends import backend_for, postgres_backend
from sidecar.store.postgres import commits, connection
from sidecar.store.postgres.maintenance import Maintenance
from sidecar.store.postgres.reads import Reads
from sidecar.store.postgres.statements import Statement
from sidecar.testing.postgres import PostgresServer, query
from sidecar.testing.processes import wait_for
from tests.contract.support.cutting_relay import relayed
from tests.contract.support.journals import after, beginning, events, following, view_of

A, B = Fence(1, "aa"), Fence(2, "bb")


@pytest.fixture(scope="module")
def server(postgres_binaries):
    """A server for the tests that restart it or manage its roles."""
    with PostgresServer({"fsync": "off"}) as server:
        yield server


@pytest.fixture
async def open_store():
    stores = []

    async def another(url, **lease):
        stores.append(await backend_for(url).open(url, **lease))
        return stores[-1]

    yield another
    for store in stores:
        await store.close()


@contextmanager
def reconfigured(server, **settings):
    """Changes settings for the block. The server restarts, so that all of its processes have them."""
    for name, value in settings.items():
        server.query(f"ALTER SYSTEM SET {name} = '{value}'")
    server.restart()
    try:
        yield
    finally:
        server.query("ALTER SYSTEM RESET ALL")
        server.restart()


async def begin(store, task="t", by=A, **view):
    first = beginning(task, by, events(3))
    assert isinstance(await store.voter.dispatch(first, view_of(task, **view)), Appended)
    return first


async def extend(store, last):
    more = following(last, last.fence, events(2))
    assert isinstance(await store.voter.append_soon(more), Appended)
    return more


async def claim(store, task="t"):
    answer = await store.voter.claim(Claim(task, B, "bb"))
    return Granted if isinstance(answer, Granted) else answer.reason


async def is_claimable(store):
    return await claim(store) is Granted


# --- the schema and its values ----------------------------------------------------------------------------------


@pytest.mark.parametrize("odd", ["a\0b\1c\x010000", "\ud800 %s :x \\ '", secrets.token_hex(10_000)], ids=len)
async def test_any_text_is_stored_and_found_again(open_store, postgres_url, odd):
    store, task = await open_store(postgres_url), odd[:256]
    view, key = view_of(task, tenant=odd, principal=odd, context_id=odd), KeyRow(task, 0, task, odd, False)
    await store.voter.dispatch(beginning(task.encode(errors="replace").decode(), A), view, [key])
    await store.put_value(odd, odd)
    await store.sessions.register(odd, group=odd)
    (found,), total, _ = await store.list_tasks(ListQuery(context_id=odd), Caller(odd, odd))
    assert (found.tenant, found.context_id, total, await store.view(found.task_id)) == (odd, odd, 1, found)
    assert (await store.keys(task), await store.get_value(odd), await store.value_names(odd)) == ([key], odd, {""})
    assert [(row.name, row.group) for row in await store.sessions.list()] == [(odd, odd)]
    assert await store.view(odd + "x") is None


async def test_a_value_that_cannot_be_stored_fails_only_its_own_task(open_store, postgres_url):
    store = await open_store(postgres_url)
    tasks = ("a", secrets.token_hex(10_000), "z")
    answers = await asyncio.gather(*(begin(store, task) for task in tasks), return_exceptions=True)
    assert [isinstance(answer, StoreError) for answer in answers] == [False, True, False]


def test_reads_and_scans_touch_few_pages_however_many_tasks_have_finished(postgres_url, monkeypatch):
    with closing(backend_for(postgres_url).open_blocking(postgres_url)) as store:
        done = view_of("t", state="completed", task_state="done")
        store.dispatch(beginning("t", A, [Draft(Kind.COMPLETED, b"{}")]), done)
        store.dispatch(beginning("running", A), view_of("running", task_state="working", context_id="rare"))
    clone = """INSERT INTO dhp.{0}
    SELECT (jsonb_populate_record(t, jsonb_build_object('id', n, 'task', n::text))).*
    FROM dhp.{0} t, generate_series(10, 20000) n WHERE task = 't'"""
    query(postgres_url, f"ALTER TABLE dhp.tasks DISABLE TRIGGER counted; {clone.format('tasks')}")
    query(postgres_url, f"{clone.format('handoffs')}; ANALYZE")
    pages = []
    with (
        closing(connection.Database(PostgresUrl.parse(postgres_url))) as database,
        psycopg.connect(postgres_url) as plain,
    ):

        def explained(statement, **values):
            sql = b"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) " + statement.sql("dhp")
            ((plans,),) = plain.execute(sql, statement.constants | values).fetchall()
            pages.append((plans[0]["Plan"]["Shared Hit Blocks"] + plans[0]["Plan"]["Shared Read Blocks"], sql))
            return connection.Database.run(database, statement, **values)

        monkeypatch.setattr(database, "run", explained)
        reads = Reads(database)
        assert (reads.view("t"), len(reads.entries("t", 0, 10))) == (done, 3)
        assert [row.task for row in reads.handoffs_at_work(["bb"], "bb")] == ["running"]
        for filters in ({}, {"task_state": "done"}, {"task_state": "working"}, {"context_id": "rare"}):
            assert reads.list_tasks(ListQuery(page_size=10, **filters), Caller(), None)[0]
        assert reads.list_tasks(ListQuery(page_size=10, page_after=(done.status_at, "5")), Caller(), None)[0]
        assert Maintenance(database).ended_tasks(-1, 100) == []
    assert max(pages)[0] < 30, max(pages)


# --- unknown outcomes and outages -------------------------------------------------------------------------------


async def test_a_commit_whose_reply_is_lost_is_answered_and_stored_once(open_store, postgres_url):
    async with relayed(postgres_url) as relay:
        store = await open_store(relay.url)
        relay.cut = True
        last = await begin(store)
        assert not relay.cut
        relay.cut = True
        last = await extend(store, last)
        assert not relay.cut
        assert verify("t", await store.entries("t")) == after(last)
        await store.close()


async def test_a_repeat_after_an_unknown_outcome_is_settled_by_position_and_hash(
    open_store, postgres_url, monkeypatch
):
    async with relayed(postgres_url) as relay:
        store = await open_store(relay.url)
        monkeypatch.setattr(store._database, "retry_s", -1)
        unsure = following(await begin(store), A, events(2))
        relay.cut = True
        with pytest.raises(StoreUnavailable):
            await store.voter.append_soon(unsure)
        monkeypatch.undo()
        assert verify("t", await store.entries("t")) == after(unsure)
        last = following(unsure, A, events(1))
        answers = await asyncio.gather(*map(store.voter.append_soon, (unsure, last)))
        assert [answer.seq for answer in answers] == [7, 8]
        assert verify("t", await store.entries("t")) == after(last)
        await store.close()


async def test_a_server_that_stops_answering_fails_the_call_and_then_leases_get_a_grace_period(
    open_store, postgres_url, monkeypatch
):
    async with relayed(postgres_url) as relay:
        owner, other = await open_store(postgres_url, ttl_ms=400, margin_ms=0), await open_store(relay.url)
        await begin(owner, by=Fence(1, (await owner.sessions.register("a")).session))
        with monkeypatch.context() as short:
            short.setattr(connection, "DEADLINE_S", 0.5)
            short.setattr(other._database, "retry_s", -1)
            relay.flowing.clear()
            with pytest.raises(StoreUnavailable, match=r"has not answered|connection timeout expired"):
                await other.sessions.list()
        relay.flowing.set()
        assert await claim(other) is Refusal.HELD
        await wait_for(lambda: is_claimable(other))
        await other.close()


async def test_after_a_crash_of_the_server_even_a_new_process_grants_a_grace_period(open_store, server):
    url = server.create_database()
    owner = await open_store(url, ttl_ms=500, margin_ms=0)
    await begin(owner, by=Fence(1, (await owner.sessions.register("a")).session))
    server.query("CHECKPOINT")
    server.stop()
    reading = asyncio.ensure_future(owner.cached_entries("t", 0, 10, 1 << 20))
    await asyncio.sleep(0.5)  # the lease
    server.start()
    other = await open_store(url)
    await other.sessions.register("b")
    assert await claim(other) is Refusal.HELD
    assert len(await reading) == 5
    await wait_for(lambda: is_claimable(other))


async def test_a_commit_that_waits_for_a_standby_is_neither_acknowledged_nor_cancelled(
    open_store, server, monkeypatch
):
    store = await open_store(url := server.create_database())
    more = following(await begin(store), A, events(1))
    with reconfigured(server, synchronous_standby_names="absent"), monkeypatch.context() as short:
        await store.view("t")  # reconnects
        short.setattr(store._database, "retry_s", -1)
        short.setattr(connection, "DEADLINE_S", 0.3)
        for _ in range(2):
            with pytest.raises(StoreUnavailable, match="has not answered"):
                await store.voter.append_soon(more)
        assert query(url, "SELECT count(*) FROM dhp.entries") == [(5,)]
    assert isinstance(await store.voter.append_soon(more), Appended)
    assert verify("t", await store.entries("t")) == after(more)


async def test_a_failover_that_lost_commits_is_reported_and_forks_nothing(
    open_store, postgres_server, monkeypatch, caplog
):
    with postgres_server.standby(synchronous=False) as standby:
        url = postgres_server.url().rsplit("/", 1)[0] + f",127.0.0.1:{standby.port}/postgres"
        keeps, forgets, dies, gateway = [await open_store(url) for _ in range(4)]
        writers = {"kept": keeps, "forgotten": forgets, "orphan": dies}
        early = {task: await begin(store, task) for task, store in writers.items()}
        ((written,),) = postgres_server.query("SELECT pg_current_wal_flush_lsn()")
        await wait_for(lambda: standby.query(f"SELECT pg_last_wal_replay_lsn() >= '{written}'") == [(True,)])
        assert standby.query("SELECT count(*) FROM dhp.entries") == [(15,)]
        standby.stop()
        late = {task: await extend(keeps, early[task]) for task in ["kept"]} | {"new": await begin(keeps, "new")}
        monkeypatch.setattr(commits, "REDO_BYTES_MAX", 0)
        late |= {task: await extend(writers[task], early[task]) for task in ("forgotten", "orphan")}
        late["whole"] = await begin(forgets, "whole")
        shown = await gateway.cached_entries("orphan", 0, 100, 1 << 20)
        await dies.close()
        postgres_server.stop()
        standby.start()
        standby.promote()

        await keeps.check_writable()  # an idle writer notices too
        for task in ("kept", "new"):
            assert verify(task, await gateway.entries(task)) == after(late[task])
        with pytest.raises(StoreRewound):
            await extend(forgets, late["forgotten"])
        for task in ("forgotten", "whole"):
            with pytest.raises(StoreRewound):
                await claim(gateway, task)
            with pytest.raises(StoreRewound):
                await gateway.cached_entries(task, 0, 100, 1 << 20)
        assert [row.task for row in await gateway.handoffs_at_work()] == ["kept", "new", "orphan"]
        await begin(forgets, "later")

        # Its writer is gone, so only a follower can tell that the orphan continues with another history.
        assert await claim(keeps, "orphan") is Granted
        await keeps.voter.append_soon(following(early["orphan"], B, events(5)))
        with pytest.raises(StoreRewound):
            await gateway.cached_entries("orphan", shown[-1].seq, 100, 1 << 20)
    reports = [record.getMessage() for record in caplog.records if record.levelno == logging.CRITICAL]
    assert (len(reports), keeps.rewinds, forgets.rewinds, gateway.rewinds) == (2, 1, 1, 0)
    assert "2 were restored from memory and 0 were stopped" in reports[0]
    assert "0 were restored from memory and 2 were stopped" in reports[1]


# --- wake-ups and connections -----------------------------------------------------------------------------------


async def test_everything_works_through_pgbouncer_in_transaction_mode(open_store, server):
    try:
        port = server.pgbouncer()
    except ConfigError as error:
        if "not installed" not in str(error):
            raise
        pytest.skip(str(error))
    url = server.url(urlsplit(server.create_database()).path[1:], port)
    *owners, follower = [await open_store(url) for _ in range(4)]
    heard = set()
    follower.on_change(lambda tasks, _: heard.update(tasks))

    async def run(store, task):
        last = await begin(store, task, Fence(1, (await store.sessions.register(task)).session))
        for _ in range(10):
            last = await extend(store, last)
            assert verify(task, await follower.entries(task)) == after(last)
        assert await claim(follower, task) is Refusal.HELD
        await store.voter.append_soon(following(last, last.fence, [Draft(Kind.COMPLETED, b"{}")]))

    with follower.watch("t0"):
        await asyncio.gather(*(run(store, f"t{n}") for n, store in enumerate(owners)))
        await wait_for(lambda: heard)
    assert (heard, await follower.purge("t1")) == ({"t0"}, True)


async def test_sidecars_work_with_one_connection_each_on_a_full_server(open_store, server):
    url = server.create_database().replace("//dhp:", "//few:")
    server.query(f"CREATE ROLE few LOGIN CONNECTION LIMIT 2 PASSWORD '{server.password}' IN ROLE dhp")
    postgres_backend().upgrade(url)
    await wait_for(lambda: server.query("SELECT 1 FROM pg_stat_activity WHERE usename = 'few'") == [])
    store = await open_store(url)  # its second connection listens
    await asyncio.gather(*(each for n in range(300) for each in (begin(store, f"t{n}"), store.sessions.list())))
    await asyncio.gather(*(store.list_tasks(ListQuery(), Caller()) for _ in range(300)))


@pytest.mark.matrix
def test_busy_pools_leave_half_of_the_servers_connections_to_further_processes(postgres_binaries):
    with PostgresServer({"max_connections": "12", "fsync": "off"}) as server, ThreadPoolExecutor(20) as threads:
        pools = [connection.Database(PostgresUrl.parse(server.url())) for _ in range(4)]
        slow = Statement("SELECT pg_sleep(0.03)")
        try:
            for pool in pools:
                list(threads.map(pool.run, [slow] * 30))
            others = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'"
            assert len(pools) < server.query(others)[0][0] <= 9
        finally:
            for pool in pools:
                pool.close()


# --- refusals ---------------------------------------------------------------------------------------------------


def refusal(url, kind=StoreError):
    with pytest.raises(kind) as refused:
        backend_for(url).open_blocking(url)
    text = str(refused.value)
    assert "\n" not in text
    assert kind is not StoreError or not refused.value.hint  # a command prints a hint on a second line
    assert urlsplit(url).password not in text
    return text


def test_a_wrong_password_database_or_parameter_is_named_in_one_line(server):
    assert "password authentication failed" in refusal(server.url().replace(server.password, "hunter2"))
    assert 'database "absent" does not exist' in refusal(server.url("absent"))
    assert "unknown parameter: sslmod" in refusal(server.url() + "?sslmod=require", ConfigError)
    assert "does not support SSL" in refusal(server.url() + "?sslmode=require")


def test_each_missing_privilege_is_named_until_the_documented_ones_are_granted(server):
    admin = server.create_database("guarded")
    server.query("CREATE ROLE app LOGIN PASSWORD 'p@ss/w#rd'; REVOKE CONNECT ON DATABASE guarded FROM PUBLIC")
    url = f"postgres://app:p%40ss%2Fw%23rd@127.0.0.1:{server.port}/guarded"
    assert "CONNECT privilege" in refusal(url)
    server.query("GRANT CONNECT ON DATABASE guarded TO app")
    assert "CREATE privilege" in refusal(url)
    postgres_backend().upgrade(admin)
    assert "USAGE privilege" in refusal(url)
    query(admin, "GRANT USAGE ON SCHEMA dhp TO app")
    assert "permission denied for table" in refusal(url)
    query(admin, "GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA dhp TO app")
    assert "privilege DELETE on table" in refusal(url)
    query(admin, "GRANT DELETE ON ALL TABLES IN SCHEMA dhp TO app")
    with closing(backend_for(url).open_blocking(url)) as store:
        assert isinstance(store.dispatch(beginning("t", A), view_of("t")), Appended)
