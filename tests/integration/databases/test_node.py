"""Node's ``pg`` in a real agent that is killed, with a real server."""

import json
import shutil
import subprocess

import psycopg
import pytest

from bridge.advice import COLLIDES
from sidecar.testing.processes import wait_for
from tests.frameworks.environments import node_modules
from tests.integration.databases.conftest import HERE
from tests.integration.databases.test_kills import SLOW_COMMIT, WAITING
from tests.integration.local.conftest import SLOW_S, Local

LOCAL = HERE.with_name("local")
HEAD = """
    const pg = require('pg');
    const db = new pg.Client({ connectionString: ADDRESS });
    await db.connect();
    const one = async (text, values, on = db) => Object.values((await on.query(text, values)).rows[0] ?? {})[0];
    const order = (item, on) => one('INSERT INTO orders (item) VALUES ($1) RETURNING id', [item], on);
    const balance = () => one("SELECT balance FROM accounts WHERE name = 'ann'");
"""


@pytest.fixture
async def run(tasks, server):
    """Starts the agent, and returns a function that sends it a program."""
    directory = tasks.stage.directory
    (directory / "node_modules").symlink_to(node_modules(LOCAL / "node_drivers"))
    shutil.copy(HERE / "programs" / "with_pg.cjs", directory)
    await Local.start(tasks, ["node", "--no-deprecation", shutil.copy(LOCAL / "agent.cjs", directory)])
    return lambda *code: tasks.send(f"const ADDRESS = {server.address!r};", *code)


async def test_a_program_sees_the_same_alone_live_and_replayed(tasks, server, run):
    script = f"require('./with_pg.cjs')({server.address!r}).then((found) => console.log(JSON.stringify(found)))"
    command = ["node", "--no-deprecation", "-e", script]
    alone = json.loads(subprocess.check_output(command, cwd=tasks.stage.directory))
    rows = server.rows
    server.query("DROP TABLE orders, accounts, once")
    server.create()

    seen = run("note('seen', await require('./with_pg.cjs')(ADDRESS)); await hold();")
    await tasks.holding(seen)
    assert (tasks.noted("seen"), server.rows) == ([alone], rows)
    tasks.kill()
    await tasks.allow_repeat(seen)  # for the queries before and after its connection
    assert await tasks.result(seen) == "None"
    assert (tasks.noted("seen"), server.rows) == ([alone, alone], rows)


@pytest.mark.matrix
async def test_a_committed_transaction_is_replayed_and_an_open_one_runs_again(tasks, server, run):
    seen = run(HEAD, """
        const result = [await balance(), await order('tea')];
        await db.query('BEGIN');
        result.push(await balance(), await order('cake'));
        await hold();
        await db.query('COMMIT');
        return result;
    """)  # fmt: skip
    await tasks.holding(seen)
    server.query("UPDATE accounts SET balance = 7")
    tasks.kill()
    assert (await tasks.result(seen), server.items) == ("[100,1,7,3]", ["tea", "cake"])
    assert (await tasks.handoff(seen)).calls.unrecorded == set()


@pytest.mark.matrix
@pytest.mark.parametrize("has_happened", [True, False])
async def test_postgres_says_whether_an_unanswered_commit_has_happened(tasks, server, run, has_happened):
    server.query(SLOW_COMMIT)
    with psycopg.connect(server.address, autocommit=True) as locker:
        locker.execute("SELECT pg_advisory_lock(1)")
        seen = run(HEAD, "return [await order('tea'), await order('cake')];")
        [(backend,)] = await wait_for(lambda: server.query(WAITING))
        tasks.kill()
        await tasks.sidecar.noted("start", 2)
        if not has_happened:
            server.query(f"SELECT pg_terminate_backend({backend}, 60000)")
    assert (await tasks.result(seen), server.items) == ("[1,2]" if has_happened else "[2,3]", ["tea", "cake"])


@pytest.mark.matrix
async def test_state_is_brought_back_and_whatever_is_unsure_needs_a_review(tasks, server, run):
    state = run(HEAD, """
        await db.query("SET app.tenant = 'ann'; SELECT pg_advisory_lock(7)");
        await db.query('CREATE TEMP TABLE cart (item text)');
        await db.query("INSERT INTO cart VALUES ('tea')");
        await hold();
        const locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";
        return [await one('SELECT item FROM cart'), await one('SHOW app.tenant'), await one(locks)];
    """)  # fmt: skip
    other = run(HEAD, "await order(`other ${IS_RESTARTED}`); await hold();")
    cold = run(
        HEAD, "if (IS_RESTARTED) await one('SELECT count(*) FROM orders'); await order('cold'); await hold();"
    )
    last = run(HEAD, "await order('last'); await hold(); await one('SELECT lastval()');")
    cursor = HEAD, "const cursor = db.query(new (require('pg-cursor'))('SELECT name FROM accounts ORDER BY 1'));"
    reading = run(*cursor, "const rows = await cursor.read(1); await cursor.close(); await hold(); return rows;")
    writing = run(HEAD, """
        await db.query('BEGIN');
        const insert = 'INSERT INTO orders (item) VALUES (random()) RETURNING id';
        await db.query(new (require('pg-cursor'))(insert)).read(9);
        await db.query('COMMIT');
        await hold();
    """)  # fmt: skip
    await tasks.kill_agent(state, other, cold, last, reading, writing)
    for seen in (reading, writing):  # cursors are not recorded
        await tasks.allow_repeat(seen)

    assert (await tasks.result(state), await tasks.result(reading)) == ('["tea","ann","1"]', '[{"name":"ann"}]')
    assert [each for each in (await tasks.handoff(reading)).calls.unrecorded if each.startswith("sql:")]
    for each in (other, cold, last, writing):
        await tasks.review(each)
    assert len(server.items) == 4


@pytest.mark.matrix
async def test_a_rerun_gets_the_time_that_a_library_has_written(tasks, server, run):
    (library := tasks.stage.directory / "lib/node_modules/orm.js").parent.mkdir(parents=True)
    library.write_text("exports.save = (db) => db.query('INSERT INTO orders (item) VALUES ($1)', [new Date()]);")
    seen = run(HEAD, "await require('./lib/node_modules/orm.js').save(db); await hold();")
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), len(server.items)) == ("None", 1)


@pytest.mark.matrix
async def test_the_replay_of_an_earlier_turn_sends_nothing_that_cannot_be_recorded(tasks, server, run):
    program = f"const ADDRESS = {server.address!r};" + HEAD + """
        await order('tea');
        const copy = "COPY orders (item) FROM PROGRAM 'echo cake'";
        if (IS_RESTARTED) note('copy', await db.query(copy).then(() => 'sent', () => 'refused'));
    """  # fmt: skip
    await tasks.result(tasks.stage.send(tasks.sidecar, program, contextId="c"))
    tasks.kill()
    await wait_for(lambda: len(tasks.sidecar.logged("the agent answers")) == 2)
    await tasks.stage.send(tasks.sidecar, "return 1;", contextId="c").ended(SLOW_S)
    assert ({*tasks.noted("copy")}, server.items) == ({"refused"}, ["tea"])


@pytest.mark.parametrize("load", ["await import", "require"])
async def test_the_sql_of_the_agents_own_task_store_is_no_step(tasks, server, run, load):
    seen = run(HEAD, f"const {{ DefaultRequestHandler }} = {load}('@a2a-js/sdk/server');", """
        const store = { save: (task) => order(task.id) };
        new DefaultRequestHandler({}, store, {});
        await store.save({ id: `${process.pid}` });
        await order('tea');
        await hold();
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), len(server.items), server.items.count("tea")) == ("None", 3, 1)
    calls = (await tasks.handoff(seen)).calls
    assert (calls.sent, calls.unrecorded) == (1, set())


@pytest.mark.matrix
async def test_a_cursors_write_does_not_run_again_after_a_replayed_truncate(tasks, server, run):
    seen = run(HEAD, """
        await db.query('TRUNCATE orders');
        await db.query(new (require('pg-cursor'))('INSERT INTO orders (amount) VALUES (1) RETURNING id')).read(9);
        await balance();
        await hold();
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    await tasks.allow_repeat(seen)
    assert ("TRUNCATE" in (await tasks.review(seen))["use"], len(server.items)) == (True, 1)


async def test_a_write_that_collides_with_the_earlier_runs_row_waits_for_a_review(tasks, server, run):
    claim = "one('INSERT INTO orders (item, amount) VALUES ($1, $2) RETURNING id', ['job', process.pid])"
    await tasks.kill_agent(seen := run(HEAD, f"note('id', await {claim}.catch(String)); await hold();"))
    assert (await tasks.review(seen))["use"] == COLLIDES
    await tasks.resolve(seen, "--yes")
    await tasks.result(seen)

    assert (tasks.noted("id")[-1], server.items) == (1, ["job"])
