"""Node's drivers for SQLite in a real agent that is killed."""

import json
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest

from bridge.a2a.turns.repeats import unrecorded_uses
from bridge.advice import COLLIDES
from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.integration.databases.conftest import HERE, Database
from tests.integration.local.conftest import Local
from tests.integration.support import commands
from tests.matrix import matrix

DRIVERS = ["better-sqlite3", "node:sqlite", "libsql"]
HEAD = """
    const open = (address) => new (require('./with_node_sqlite.cjs').classOf(DRIVER))(address);
    const db = open(ADDRESS);
    db.exec('PRAGMA busy_timeout = 600000');
    const one = (text, ...values) => Object.values(db.prepare(text).all(...values)[0] ?? {})[0];
    const order = (item) => one('INSERT INTO orders (item) VALUES (?) RETURNING id', item);
    const balance = () => one("SELECT balance FROM accounts WHERE name = 'ann'");
"""
HOOK = """
    const partOf = (name) => Object.values(require.cache).find(({ id }) => id.endsWith(`core/${name}.cjs`));
    const [proxy, runs] = ['proxy', 'runs'].map((name) => partOf(name).exports);
    const withoutSidecar = (action) => {
      const { callNow } = proxy;
      proxy.callNow = () => undefined;
      try { return action(); } catch (error) { return error.code; } finally { proxy.callNow = callNow; }
    };
"""
each_driver = pytest.mark.parametrize("driver", matrix(DRIVERS))


@pytest.fixture
def driver():
    return DRIVERS[0]


@pytest.fixture
def agent(tasks):
    """The agent's command, on a Node that has all three drivers."""
    directory = tasks.stage.directory
    (directory / "node_modules").symlink_to(node_modules(HERE / "node_sqlite"))
    shutil.copy(HERE / "programs" / "with_node_sqlite.cjs", directory)
    return [runtimes.node(22), shutil.copy(HERE.with_name("local") / "agent.cjs", directory)]


@pytest.fixture
def program(file, driver):
    return lambda *code: "\n".join([f"const [ADDRESS, DRIVER] = {[file.address, driver]!r};", *code])


@pytest.fixture
async def run(tasks, agent, program):
    """Starts the agent, and returns a function that sends it a program."""
    await Local.start(tasks, agent)
    return lambda *code: tasks.send(program(*code))


async def uses(tasks, seen):
    return {name for _, name in unrecorded_uses((await tasks.handoff(seen)).calls, (), is_hooked=True)}


@pytest.mark.parametrize("driver", DRIVERS)
async def test_a_program_sees_the_same_alone_live_and_replayed(tasks, file, agent, run, driver):
    other = Database(tasks.stage.directory / "alone.db")
    script = "require('./with_node_sqlite.cjs')(...process.argv.slice(1)).then(JSON.stringify).then(console.log)"
    command = [agent[0], "-e", script, driver, other.address]
    alone = json.loads(subprocess.check_output(command, cwd=tasks.stage.directory))

    seen = run("note('seen', await require('./with_node_sqlite.cjs')(DRIVER, ADDRESS)); await hold();")
    await tasks.holding(seen)
    assert tasks.noted("seen")[0] == alone
    assert file.rows == other.rows
    tasks.kill()
    assert await tasks.result(seen) == "None"
    assert tasks.noted("seen")[1] == alone
    assert file.rows == other.rows
    assert await uses(tasks, seen) == set()
    assert (await tasks.handoff(seen)).calls.has_stores


@each_driver
async def test_a_committed_transaction_is_replayed_and_an_open_one_runs_again(tasks, file, run):
    seen = run(HEAD, """
        const result = [balance(), order('tea')];
        db.exec("UPDATE accounts SET balance = 7");
        db.exec('BEGIN');
        result.push(balance(), order('cake'));
        await hold();
        db.exec('COMMIT');
        return result;
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), file.items) == ("[100,1,7,2]", ["tea", "cake"])


@pytest.mark.parametrize(("table", "is_replayed"), matrix([("accounts", True), ("orders", False)]))
async def test_a_new_process_may_clean_up_a_table_if_that_changes_no_row(tasks, file, run, table, is_replayed):
    seen = run(HEAD, f"if (IS_RESTARTED) db.exec('DELETE FROM {table} WHERE 0'); order('tea'); await hold();")
    await tasks.kill_agent(seen)
    await (tasks.result if is_replayed else tasks.review)(seen)  # in orders, it would see a later write
    assert file.items == ["tea"]


async def test_a_library_that_keeps_its_stamps_in_order_writes_the_same_time_again(tasks, file, run):
    (library := tasks.stage.directory / "lib/node_modules/stamps.js").parent.mkdir(parents=True)
    library.write_text("let last = 0; exports.next = () => new Date((last = Math.max(new Date(), last + 1)));")
    seen = run(HEAD, """
        const { next } = require('./lib/node_modules/stamps.js');
        next();
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5); // so that the next one is a reading
        order(next().toISOString());
        await hold();
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), len(file.items)) == ("None", 1)


@pytest.mark.parametrize("decision", matrix(["--not-done", "--done"]))
async def test_an_unanswered_commit_needs_a_review(tasks, file, run, decision):
    with closing(sqlite3.connect(file.address, isolation_level=None)) as reader:
        reader.execute("BEGIN").execute("SELECT * FROM orders").fetchall()
        seen = run(HEAD, "return order('tea');")
        await tasks.sent(seen, 1)
        tasks.kill()
        effect = await tasks.review(seen)

    assert (effect["reason"], effect["call"][:22]) == ("unknown_effect", "SQL INSERT INTO orders")
    await tasks.resolve(seen, decision, effect["step"])
    assert (await tasks.result(seen), file.items) == ("1", ["tea"] * (decision == "--not-done"))


@each_driver
@pytest.mark.parametrize("mode", ["delete", "wal"])
async def test_a_file_that_has_lost_a_write_gets_no_replay(tasks, file, run, mode):
    file.query(f"PRAGMA journal_mode = {mode}")
    sample = shutil.copy(file.address, tasks.stage.directory / "sample.db")
    seen = run(HEAD, "order('tea'); db.exec('PRAGMA wal_checkpoint(TRUNCATE)'); await hold();")
    await tasks.holding(seen)
    shutil.copyfile(sample, file.address)
    tasks.kill()
    assert ("write is missing" in (await tasks.review(seen))["use"], file.items) == (True, [])


@pytest.mark.parametrize(("driver", "code", "use"), matrix([
    ("better-sqlite3", "db.function('ask', () => 1); one('SELECT ask()');", "sql:"),
    ("better-sqlite3", "for (const _ of db.prepare(ENDLESS).iterate()) break;", "sql:"),
    ("better-sqlite3", "db.exec(`BEGIN; DELETE FROM orders`); db.exec('COMMIT');", "sql:"),
    ("better-sqlite3", "await db.backup(`${ADDRESS}.copy`);", "the driver better-sqlite3"),
    ("better-sqlite3", "open(':memory:').exec(`ATTACH '${ADDRESS}' AS shop`);", "the driver better-sqlite3"),
    ("better-sqlite3", "await once(new Worker(WRITER, { eval: true }), 'exit');", "sql:"),
    ("node:sqlite", "db.applyChangeset(new Uint8Array());", "the driver node:sqlite"),
    ("libsql", "await new (require('libsql/promise'))(ADDRESS).exec('DELETE FROM orders');", "the driver @libsql"),
    ("libsql", "db.authorizer({ orders: 0 }); order('tea');", "sql:"),
]))  # fmt: skip
async def test_what_cannot_be_recorded_works_and_is_reported(tasks, run, code, use):
    seen = run(HEAD, """
        const [{ once }, { Worker }] = [require('node:events'), require('node:worker_threads')];
        const ENDLESS = 'WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n';
        const WRITER = `require('${require.resolve(DRIVER)}')('${ADDRESS}').exec('DELETE FROM accounts')`;
    """, code)  # fmt: skip
    assert await tasks.result(seen) == "None"
    assert [each for each in await uses(tasks, seen) if each.startswith(use)]


async def test_a_worker_reads_the_schema_without_asking_but_reports_a_write_after_that(tasks, file, run):
    seen = run(f"const HOOK = {HOOK!r};", """
        const worker = new (require('node:worker_threads').Worker)(`${HOOK}
            const db = require('${require.resolve(DRIVER)}')('${ADDRESS}');
            db.exec('SELECT 1');
            let asked = 0;
            const { callNow } = proxy;
            proxy.callNow = (...args) => (asked += 1, callNow(...args));
            for (const name of ['table_xinfo', 'main.index_list']) db.exec('PRAGMA ' + name + '(orders)');
            require('node:worker_threads').parentPort.postMessage(asked);
            db.exec('PRAGMA table_info(orders); DELETE FROM accounts');
        `, { eval: true });
        const { once } = require('node:events');
        const [[asked]] = await Promise.all([once(worker, 'message'), once(worker, 'exit')]);
        return asked;
    """)  # fmt: skip
    assert await tasks.result(seen) == "0"
    assert [each for each in await uses(tasks, seen) if each.startswith("sql:")]


@each_driver
async def test_a_database_in_memory_in_the_workspace_or_left_out_is_no_step(tasks, agent, program, tmp_path):
    (tmp_path / "files").mkdir()
    inside, excepted = Database(tmp_path / "files" / "a.db"), Database(tmp_path / "b.db")
    await Local.start(tasks, agent, "--workspace", tmp_path / "files", "--record-except", excepted.address)
    seen = tasks.send(program(HEAD, f"""
        const scratch = `${{fs.mkdtempSync('/tmp/dhp-test-')}}/scratch.db`;
        for (const each of [{inside.address!r}, ':memory:', {excepted.address!r}, scratch].map(open)) {{
          each.exec('CREATE TABLE IF NOT EXISTS orders (amount)');
          each.exec('INSERT INTO orders (amount) VALUES (1)');
          each.close();
        }}
        fs.rmSync(require('node:path').dirname(scratch), {{ recursive: true }});
        await hold();
    """))  # fmt: skip
    await tasks.kill_agent(seen)
    await tasks.allow_repeat(seen)

    assert (await tasks.result(seen), len(inside.items), len(excepted.items)) == ("None", 1, 2)
    assert (await tasks.handoff(seen)).calls.sent == 0
    assert await uses(tasks, seen) - {"a.db"} == {f"sql:{excepted.address}"}  # libsql leaves its files open


@each_driver
async def test_a_test_makes_the_tables_that_its_copy_lacks_and_writes_nothing(
    tasks, agent, run, driver, monkeypatch
):
    directory = tasks.stage.directory
    seen = tasks.send(f"const [ADDRESS, DRIVER] = [`${{__dirname}}/new.db`, {driver!r}];", HEAD, """
        db.exec('CREATE TABLE IF NOT EXISTS orders (id integer PRIMARY KEY, item text)');
        return [order('tea'), one('SELECT count(*) FROM orders')];
    """)  # fmt: skip
    assert await tasks.result(seen) == "[1,1]"
    (export := directory / "task.jsonl").write_text(await tasks.command("export", seen.task_id))
    (directory / "new.db").unlink()
    monkeypatch.setattr(commands, "ROOT", directory)  # the directory that the test copies
    done = await commands.command("test", export, "--", *agent, directory)
    assert ("the same result" in done.out, (directory / "new.db").exists()) == (True, False), done


@each_driver
async def test_a_write_that_collides_with_the_earlier_runs_row_waits_for_a_review(tasks, file, run):
    seen = run(HEAD, """
        db.exec('BEGIN');
        try { one('INSERT INTO orders (item, amount) VALUES (?, ?) RETURNING id', 'job', process.pid); }
        catch (error) { db.exec('ROLLBACK'); throw error; }
        db.exec('COMMIT');
        await hold();
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.review(seen))["use"] == COLLIDES
    await tasks.resolve(seen, "--yes")

    assert (await tasks.result(seen), file.items) == ("None", ["job"])


async def test_a_text_that_was_cut_inside_a_character_is_written_once(tasks, file, run):
    seen = run(HEAD, r"const id = order('tea \u{1f375}'.slice(0, 5)); await hold(); return id;")
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), file.query("SELECT count(*) FROM orders")) == ("1", [(1,)])


async def test_a_late_notice_of_the_last_answer_is_not_taken_for_the_next(tasks, file, run):
    seen = run(HEAD, """
        const { wait } = Atomics;
        Atomics.wait = () => { // as if the hook's thread had been paused between its store and its notify
          Atomics.wait = wait;
          return 'ok';
        };
        return [order('tea'), balance()];
    """)  # fmt: skip
    assert (await tasks.result(seen), file.items) == ("[1,100]", ["tea"])


async def test_a_transaction_is_rolled_back_without_the_sidecar(tasks, file, run):
    seen = run(HEAD, HOOK, """
        db.exec('BEGIN');
        order('undone');
        withoutSidecar(() => db.exec('ROLLBACK'));
        db.exec('BEGIN');
        order('refused');
        const code = withoutSidecar(() => db.exec('COMMIT'));
        db.transaction(order)('tea');
        return code;
    """)  # fmt: skip
    assert (await tasks.result(seen), file.items) == ('"sidecar_unavailable"', ["tea"])


async def test_work_outside_a_task_needs_no_sidecar(tasks, file, run):
    seen = run(HEAD, HOOK, """
        return runs.using(false, () => withoutSidecar(() => one('SELECT 20 AS temperature')));
    """)  # fmt: skip
    assert await tasks.result(seen) == "20"


async def test_a_temporary_table_outside_a_task_needs_no_sidecar_and_ends_the_recording(tasks, file, run):
    seen = run(HEAD, HOOK, """
        const create = () => void db.exec('CREATE TEMP TABLE notes (text)');
        const failure = runs.using(false, () => withoutSidecar(create));
        return failure ?? one('SELECT count(*) FROM notes');
    """)  # fmt: skip
    assert await tasks.result(seen) == "0"
    assert [each for each in await uses(tasks, seen) if each.startswith("sql:")]


async def test_a_backup_leaves_later_tasks_recorded(tasks, file, run):
    await tasks.result(run(HEAD, "await db.backup(`${ADDRESS}.copy`);"))
    seen = run(HEAD, "db.exec('INSERT INTO orders (amount) VALUES (1)'); await hold();")
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), len(file.items)) == ("None", 1)


async def test_a_script_that_failed_inside_its_transaction_needs_a_review(tasks, file, run):
    seen = run(HEAD, """
        try { db.exec("BEGIN; INSERT INTO orders (item) VALUES ('tea'), ('tea'); COMMIT"); }
        catch { db.exec('ROLLBACK'); }
        await hold();
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert "left its transaction open" in (await tasks.review(seen))["use"]
    await tasks.resolve(seen, "--yes")
    assert (await tasks.result(seen), file.items) == ("None", [])


async def test_a_query_that_calls_replace_is_not_read_to_its_end(tasks, run):
    seen = run(HEAD, """
        let last;
        db.function('wide', { deterministic: true }, (at) => { last = at; return 'x'.repeat(1 << 20); });
        const rows = db.prepare(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20)
          SELECT replace(wide(i), 'a', 'b') FROM n`);
        for (const _ of rows.iterate()) break;
        return last;
    """)  # fmt: skip
    assert await tasks.result(seen) == "4"
