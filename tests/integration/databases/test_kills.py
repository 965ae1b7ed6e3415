"""What a re-run does with a transaction that a kill has met, or with a database that is not as it was."""

import shlex
import shutil
import signal
import sqlite3
from contextlib import closing

import httpx
import psycopg
import pytest

from bridge.advice import COLLIDES
from sidecar.testing.processes import wait_for
from tests.integration.databases.conftest import Database
from tests.integration.launch.conftest import Attached
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.integration.support import commands
from tests.matrix import both_loops, matrix

ORDER = """
    db = connect()
    def order(item):
        cursor = db.execute(f"INSERT INTO orders (item) VALUES ('{item}') RETURNING id")
        [(number,)] = cursor.fetchall()
        db.commit()
        return number
    def balance():
        [(found,)] = db.execute("SELECT balance FROM accounts WHERE name = 'ann'").fetchall()
        return found
"""
SLOW_COMMIT = """
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()
"""
WAITING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'advisory' AND datname = current_database()"
both = pytest.mark.parametrize("kind", matrix(["file", "server"]))


@pytest.fixture
def database(request, kind):
    return request.getfixturevalue(kind)


@both
async def test_a_committed_transaction_is_replayed_and_an_open_one_runs_again(tasks, database):
    await tasks.start()
    seen = tasks.run(database, ORDER, """
        result = [balance()]
        db.execute("UPDATE accounts SET balance = balance - 10")
        result += [order("tea")]
        db.execute("DELETE FROM accounts WHERE name = 'bob'")
        result += [balance()]
        hold()
        order("cake")
    """)  # fmt: skip
    await tasks.holding(seen)
    tasks.sidecar.signal(signal.SIGSTOP)
    tasks.kill()
    database.query("UPDATE accounts SET balance = 7")
    tasks.sidecar.signal(signal.SIGCONT)

    assert await tasks.result(seen) == "[100, 1, 7]"
    assert (database.items, database.rows[1]) == (["tea", "cake"], [("ann", 7)])
    assert (await tasks.handoff(seen)).calls.has_stores
    assert "SQL UPDATE accounts SET balance = balance - ?" in await tasks.command("calls", seen.task_id)
    entries = [each.body for each in await tasks.stage.journal(seen.task_id) if each.kind == "call"]
    assert not [each for each in entries if b"'bob'" in each or b"'tea'" in each]


@pytest.mark.parametrize("has_happened", [True, False])
async def test_postgres_says_whether_an_unanswered_commit_has_happened(tasks, server, has_happened):
    server.query(SLOW_COMMIT)
    await tasks.start()
    with psycopg.connect(server.address, autocommit=True) as locker:
        locker.execute("SELECT pg_advisory_lock(1)")
        seen = tasks.run(server, ORDER, "result = [order('tea'), order('cake')]")
        [(backend,)] = await wait_for(lambda: server.query(WAITING))
        tasks.kill()
        await tasks.sidecar.noted("start", 2)
        if not has_happened:
            server.query(f"SELECT pg_terminate_backend({backend}, 60000)")

    numbers = await tasks.result(seen)
    assert (server.items, numbers) == (["tea", "cake"], "[1, 2]" if has_happened else "[2, 3]")


async def test_postgres_settles_a_commit_whose_outcome_is_lost_with_the_sidecar(tasks, server):
    server.query(SLOW_COMMIT)
    await tasks.start()
    with psycopg.connect(server.address, autocommit=True) as locker:
        locker.execute("SELECT pg_advisory_lock(1)")
        seen = tasks.run(server, ORDER, "order('tea'); note('hold'); order('cake')")
        await wait_for(lambda: server.query(WAITING) and seen.task_id)
        with tasks.stalled_store():
            locker.execute("SELECT pg_advisory_unlock(1)")
            await tasks.holding(seen)
            await tasks.kill_sidecar()
    assert server.items == ["tea"]
    await tasks.stage.restart(tasks.sidecar)

    async def has_ended():
        handoff = await tasks.handoff(seen)
        return (handoff.review or handoff.state == "completed") and handoff

    assert ((await wait_for(has_ended, SLOW_S)).review, server.items) == (None, ["tea", "cake"])


@pytest.mark.parametrize("victim", ["agent", "sidecar"])
async def test_an_uncommitted_outcome_of_sqlite_is_lost_only_with_the_sidecar(tasks, file, victim):
    await tasks.start()
    with closing(sqlite3.connect(file.address, isolation_level=None)) as reader:
        reader.execute("BEGIN").execute("SELECT * FROM orders").fetchall()
        code = "order('tea'); hold(); result = order('cake')"
        seen = tasks.run(file, ORDER.replace("connect()", "connect(timeout=600)"), code)
        await tasks.sent(seen, 1)
        with tasks.stalled_store():
            reader.execute("ROLLBACK")
            await (tasks.kill_agent(seen) if victim == "agent" else tasks.holding(seen))
            if victim == "sidecar":
                await tasks.kill_sidecar()
            assert file.items == ["tea"]

    if victim == "agent":
        assert (await tasks.result(seen), file.items) == ("2", ["tea", "cake"])
    else:
        await tasks.stage.restart(tasks.sidecar)
        assert ((await tasks.review(seen))["reason"], file.items) == ("unknown_effect", ["tea"])


@pytest.mark.parametrize("decision", matrix(["--not-done", "--done"]))
async def test_an_unanswered_commit_of_sqlite_needs_a_review(tasks, file, decision):
    await tasks.start()
    with closing(sqlite3.connect(file.address, isolation_level=None)) as reader:
        reader.execute("BEGIN").execute("SELECT * FROM orders").fetchall()
        seen = tasks.run(file, ORDER.replace("connect()", "connect(timeout=600)"), "result = order('tea')")
        await tasks.sent(seen, 1)
        tasks.kill()
        effect = await tasks.review(seen)

    assert (effect["reason"], effect["call"][:22]) == ("unknown_effect", "SQL INSERT INTO orders")
    await tasks.resolve(seen, decision, effect["step"])
    assert (await tasks.result(seen), file.items) == ("1", ["tea"] * (decision == "--not-done"))


@pytest.mark.parametrize("change", matrix(["replaced", "emptied"]))
async def test_a_file_that_lacks_the_rows_gets_no_replay(tasks, file, change):
    empties = f"import sqlite3; sqlite3.connect({file.address!r}).executescript('DELETE FROM orders')"
    starts = f"import runpy; runpy.run_path({str(AGENT[1])!r})"
    await tasks.start(agent=[AGENT[0], "-c", f"{empties}; {starts}"] if change == "emptied" else AGENT)
    seen = tasks.run(file, ORDER, "result = order('tea'); hold()")
    await tasks.holding(seen)
    if change == "replaced":
        shutil.move(Database(tasks.stage.directory / "new.db").address, file.address)
    tasks.kill()

    if change == "replaced":  # a table that start-up code empties is bookkeeping, which is written again
        effect = await tasks.review(seen)
        assert file.items == []
        await tasks.resolve(seen, "--not-done", effect["step"])
    assert (await tasks.result(seen), file.items) == ("1", ["tea"])


@both
async def test_a_new_query_never_sees_the_runs_own_later_writes(tasks, database):
    await tasks.start()
    seen = tasks.run(database, ORDER, """
        before = balance() if IS_RESTARTED else 100  # a cache that is cold now
        db.commit()
        db.execute("UPDATE accounts SET balance = balance - 10")
        db.commit()
        result = before, balance()
        db.commit()
        order("tea")
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)

    assert "wrote to accounts further on" in (await tasks.review(seen))["use"]
    assert database.rows[1] == [("ann", 90), ("bob", 90)]


async def test_a_review_names_the_column_that_differs_and_its_command_can_be_pasted(tasks, file):
    await tasks.start()
    insert = f"INSERT INTO orders (item) VALUES (?) RETURNING {', '.join(['item'] * 20)}, id"
    order = f"db.execute({insert!r}, ['cake' if IS_RESTARTED else 'tea']).fetchall(); db.commit(); hold()"
    await tasks.kill_agent(seen := tasks.run(file, ORDER, order))
    await tasks.review(seen)

    shown = await tasks.command("review", "show", seen.task_id)
    assert f"May it be sent? (the commit of SQL {insert})" in shown
    assert "the value for the column item" in shown
    async with httpx.AsyncClient() as client:
        [listed] = (await client.get(f"http://127.0.0.1:{tasks.sidecar.control_port}/reviews")).json()["reviews"]
    keep = listed["advice"]["questions"][0]["choices"][0]["command"]
    assert keep in shown
    assert "not committed" in (await commands.command(*shlex.split(keep)[1:])).out
    await tasks.result(seen)
    assert file.items == ["tea"]


@pytest.mark.parametrize("database", ["file", "server"])
@pytest.mark.parametrize("answer", ["--yes", "--no"])
async def test_a_write_that_collides_with_the_earlier_runs_row_waits_for_a_review(
    tasks, request, database, answer
):
    database = request.getfixturevalue(database)
    await tasks.start()
    seen = tasks.run(database, """
        import os
        def claim(item):
            with connect() as db:
                db.execute(f"INSERT INTO orders (item, amount) VALUES ('{item}', {os.getpid()})")
        try: result = claim("job")
        except driver.IntegrityError: result = "taken"
        hold(); claim("next")
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.review(seen))["use"] == COLLIDES
    await tasks.resolve(seen, answer)

    assert await tasks.result(seen) == repr(None if answer == "--yes" else "taken")
    assert database.items == ["job", "next"]


async def test_settings_locks_and_temporary_tables_are_brought_back(tasks, server):
    await tasks.start()
    seen = tasks.run(server, ORDER, """
        db.execute("SET search_path = nowhere, public; SET timezone = 'Asia/Tokyo'")
        db.execute("SELECT pg_advisory_lock(%s)", [5])
        db.execute("CREATE TEMP TABLE basket (item text)")
        db.execute("INSERT INTO basket VALUES (%s)", ["tea"])
        order("cake")
        hold()
        db.execute("INSERT INTO orders (item) SELECT item FROM basket")
        result = db.execute('''SELECT current_setting('timezone'), current_setting('search_path'), objid::int
            FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()''').fetchall()
        db.commit()
    """)  # fmt: skip
    await tasks.kill_agent(seen)

    assert await tasks.result(seen) == "[('Asia/Tokyo', 'nowhere, public', 5)]"
    assert server.items == ["cake", "tea"]


@both_loops()
async def test_parallel_transactions_that_begin_alike_are_replayed_or_reviewed(tasks, server):
    """Their first statements cannot tell which recording is whose, so a re-run in another order stops."""
    await tasks.start()
    seen = tasks.run(
        server, "import with_psycopg", "result = await with_psycopg.in_pool(ADDRESS, begin_alike=True)", "hold()"
    )
    await tasks.kill_agent(seen)

    async def ended():
        return (handoff := await tasks.handoff(seen)).state in ("completed", "review") and handoff

    if (handoff := await wait_for(ended)).review:
        assert "began like a recorded one" in handoff.review["detail"]
    else:
        assert await tasks.result(seen) == "[1, 1, 1]"
    assert server.rows[1] == [("ann", 98), ("bob", 99)]


@pytest.mark.matrix
async def test_what_cannot_be_recorded_passes_and_is_never_repeated_silently(tasks, server, file):
    await tasks.start()
    copied = tasks.run(server, ORDER, """
        with db.cursor().copy("COPY orders (amount) FROM STDIN") as copy:
            copy.write_row([1])
        db.commit()
        hold()
    """)  # fmt: skip
    large = tasks.run(file, ORDER, """
        rows = db.execute("WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 9000) "
                          "SELECT i, zeroblob(1000) FROM n")
        result = sum(row[0] for row in rows)
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(copied, large)
    for seen in (copied, large):
        await tasks.allow_repeat(seen)

    assert "rows could not be recorded" in (await tasks.review(copied))["use"]
    assert (await tasks.result(large), server.items) == (str(sum(range(9001))), [None])
    assert [len((await tasks.handoff(each)).calls.unrecorded) for each in (copied, large)] == [1, 1]


TIMED = """
    import json
    library = {}
    exec(compile("import time\\ndef now(): return int(time.time())", "site-packages/a.py", "exec"), library)
    db, began, now = connect(), time.perf_counter(), library["now"]()
    def run(text, *values):
        db.execute(text if driver.__name__ == "sqlite3" else text.replace("?", "%s"), values)
        db.commit()
    def store(**more):
        took = time.perf_counter() - began
        item = json.dumps({"created_at": now, "duration": took, "log": f"done in {took:.6f}s.", **more})
        run("INSERT INTO orders (item, amount) VALUES (?, ?)", item, now)
        while library["now"]() == now:
            time.sleep(0.05)
        hold()
"""


@both
async def test_a_write_is_replayed_although_it_has_a_duration_and_a_librarys_second(tasks, database):
    await tasks.start()
    seen = tasks.run(
        database,
        TIMED,
        "store(); run('UPDATE accounts SET name = ? WHERE name = ?', json.dumps({'at': now}), 'bob')",
    )
    await tasks.kill_agent(seen)
    await tasks.result(seen)
    assert len(database.items) == 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("code", "words"),
    [
        ("store(price=0.123456789 + IS_RESTARTED)", "the column item"),
        ("store(due=1700000000 + IS_RESTARTED)", "the column item"),
        ("store(); run('UPDATE orders SET item = ? WHERE amount = ?', 'paid', now)", "selects rows by a time"),
        ("store(); run('UPDATE accounts SET balance = ? WHERE name = ?', now, 'bob')", "refer to a row by a time"),
        ("store(note=f'retry after {int(IS_RESTARTED)} seconds')", "the column item"),
    ],
)
async def test_other_numbers_count_and_a_new_time_selects_no_old_row(tasks, file, code, words):
    await tasks.start()
    seen = tasks.run(file, TIMED, code)
    await tasks.kill_agent(seen)
    assert (words in str(await tasks.review(seen)), len(file.items)) == (True, 1)


async def test_a_database_stays_recorded_when_an_attached_agent_outlives_its_sidecar(tasks, server):
    stage = tasks.stage
    tasks.sidecar = Attached(stage, [*AGENT, stage.directory], ["--store", stage.store_url])
    await stage.ready(tasks.sidecar)
    await tasks.result(tasks.run(server, ORDER, "order('tea')"))
    tasks.sidecar.signal(signal.SIGTERM)
    await tasks.sidecar.exited()
    await stage.restart(tasks.sidecar)

    looks = "import subprocess; subprocess.run('date')"  # the system check looks before a command
    seen = tasks.run(server, ORDER, looks, "result = order('jam')", looks, "hold()")
    await tasks.kill_agent(seen)

    assert (await tasks.result(seen), server.items, len(tasks.noted("start"))) == ("2", ["tea", "jam"], 2)
