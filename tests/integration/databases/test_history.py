"""Open transactions, lost writes and cold caches, as one table of programs for both hooks."""

import json
import os
import re
import shutil
import signal
from contextlib import closing, suppress
from textwrap import dedent

import psycopg
import pytest

from sidecar.testing.postgres import PostgresServer
from sidecar.testing.processes import wait_for
from tests.frameworks.environments import node_modules
from tests.integration.databases.conftest import Database
from tests.integration.databases.test_kills import SLOW_COMMIT, WAITING
from tests.integration.databases.test_node import HEAD, LOCAL
from tests.integration.local.conftest import SLOW_S, Local
from tests.integration.support.origin import Handler, origin
from tests.matrix import matrix

PYTHON = """
    db, PID = connect(autocommit=True), os.getpid()
    def one(text):
        cursor = db.execute(text)
        return (cursor.fetchone() or [None])[0] if cursor.description else None
    def order(item): return one(f"INSERT INTO orders (item) VALUES ('{item}') RETURNING id")
    def balance(): return one("SELECT balance FROM accounts WHERE name = 'ann'")
    def pay(value): post(URL + "/pay", value)
    def ask(value): post(URL + "/v1/chat/completions", {"messages": [value]})
    def cold(text): return IS_RESTARTED and one(text)
    def warm(text): return IS_RESTARTED or one(text)
"""
NODE = """
    let a, b, result; const [PID, str] = [process.pid, String];
    db.on('error', () => {});
    const headers = { 'content-type': 'application/json' };
    const post = async (path, body) =>
        (await fetch(URL + path, { method: 'POST', headers, body: JSON.stringify(body) })).text();
    const pay = async (value) => await post('/pay', value);
    const ask = async (value) => await post('/v1/chat/completions', { messages: [value] });
    const [cold, warm] = [(text) => IS_RESTARTED && one(text), (text) => IS_RESTARTED || one(text)];
"""
SPEND = """one("UPDATE accounts SET balance = " + str(a - 10) + " WHERE name = 'ann'")"""
COPY = """one("COPY orders (amount) FROM PROGRAM 'seq 2'")"""
both = pytest.mark.parametrize("hook", ["python", "node"])
python_in_ci = pytest.mark.parametrize("hook", matrix(["python", "node"], ci=["python"]))


class Api(Handler):
    def answer(self):
        self.respond(b"{}", content_type="application/json")


@pytest.fixture
def api():
    with origin(Api) as found:
        found.bodies = lambda: [json.loads(each[3]) for each in found.seen]
        yield found


@pytest.fixture
async def run(tasks, api, hook):
    """Starts an agent, and returns a function that sends it a program that is both Python and JavaScript."""
    if hook == "python":
        await tasks.start()
        return lambda database, code: tasks.run(database, f"URL = {api.url!r}", PYTHON, code)
    directory = tasks.stage.directory
    (directory / "node_modules").symlink_to(node_modules(LOCAL / "node_drivers"))
    await Local.start(tasks, ["node", shutil.copy(LOCAL / "agent.cjs", directory)])

    def send(database, code):
        code = re.sub(r"\b(one|order|balance|pay|ask|cold|warm|hold)\(", r"await \1(", dedent(code))
        return tasks.send(
            f"const ADDRESS = {database.address!r}, URL = {api.url!r};", HEAD, NODE, code, "return result"
        )

    return send


async def kill_after(tasks, seen, database, change):
    await tasks.holding(seen)
    database.query(change)
    tasks.kill()


@both
async def test_a_transaction_that_only_reads_and_never_ends_is_replayed(tasks, server, api, run):
    seen = run(server, """
        one("BEGIN"); a = balance(); one("SELECT initcap('a')"); ask(a); hold()
        result = [a, balance()]
    """)  # fmt: skip
    await kill_after(tasks, seen, server, "UPDATE accounts SET balance = 7")
    assert (json.loads(await tasks.result(seen)), len(api.seen)) == ([100, 7], 1)


@both
@pytest.mark.parametrize(("now", "paid_calls"), matrix([(50, 2), (100, 1)], ci=[(50, 2)]))
async def test_a_write_never_follows_stale_rows(tasks, server, api, run, now, paid_calls):
    seen = run(server, f"one('BEGIN'); a = balance(); ask(a); hold(); {SPEND}; one('COMMIT'); result = a")
    await kill_after(tasks, seen, server, f"UPDATE accounts SET balance = {now}")
    assert (await tasks.result(seen), server.rows[1][0], len(api.seen)) == (
        str(now),
        ("ann", now - 10),
        paid_calls,
    )


@pytest.mark.parametrize("hook", ["python"])
@pytest.mark.parametrize("is_alone", [True, False])
async def test_stale_rows_do_not_stay_in_the_agents_memory(tasks, server, run, is_alone):
    others = [] if is_alone else [run(server, "hold(); (DIRECTORY / 'go').touch()")]
    seen = run(server, f"""
        one('BEGIN'); a = vars(sys).setdefault('balance', balance()); ask(a); hold()
        while not ({is_alone} or (DIRECTORY / 'go').exists()): time.sleep(0.01)
        {SPEND}; one('COMMIT'); result = a
    """)  # fmt: skip
    await tasks.holding(seen, *others)
    await kill_after(tasks, seen, server, "UPDATE accounts SET balance = 50")
    if not is_alone:
        with pytest.raises(AssertionError, match="restart the agent"):
            await tasks.result(seen)
        assert (await tasks.result(*others), len(tasks.noted("start"))) == ("None", 2)
        tasks.kill()
        await tasks.sidecar.noted("start", 3)
        await tasks.resolve(seen, "--not-done", (await tasks.review(seen))["step"])
    assert (await tasks.result(seen), server.rows[1][0]) == ("50", ("ann", 40))


@both
async def test_a_rerun_may_differ_in_comments_queries_and_inserts_that_change_nothing(tasks, server, run):
    ensure = "INSERT INTO accounts VALUES ('{}', 0) ON CONFLICT DO NOTHING".format
    seen = run(server, f"""
        warm("{ensure("ann")}"); cold("{ensure("bob")}")
        one("BEGIN"); warm("SELECT 1"); cold("SELECT 2"); a = order("tea")
        warm("SELECT 3"); cold("SELECT * FROM accounts")
        b = one("INSERT INTO orders (item) VALUES ('cake') RETURNING id /*traceparent='" + str(PID) + "'*/")
        warm("SELECT 4"); one("COMMIT"); hold(); result = [a, b]
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (json.loads(await tasks.result(seen)), server.items) == ([1, 2], ["tea", "cake"])


@python_in_ci
async def test_a_copy_does_not_run_again_after_a_replayed_truncate(tasks, server, run):
    await tasks.kill_agent(seen := run(server, f"one('TRUNCATE orders'); {COPY}; hold()"))
    await tasks.allow_repeat(seen)
    effect = await tasks.review(seen)
    assert ("TRUNCATE orders" in effect["use"], len(server.items)) == (True, 2)
    server.query("TRUNCATE orders")
    await tasks.resolve(seen, "--not-done", effect["step"])
    assert (await tasks.result(seen), len(server.items)) == ("None", 2)


@pytest.mark.parametrize(
    ("hook", "then"), matrix([("python", ""), ("node", ""), ("python", "restart")], ci=[("python", "")])
)
async def test_a_failover_needs_a_review_only_for_the_commit_that_it_has_lost(tasks, postgres_server, run, then):
    database = Database(postgres_server.create_database())
    if not then:  # an ordinary user cannot read the server's history file
        database.query(
            f"CREATE USER shop PASSWORD '{postgres_server.password}' IN ROLE pg_write_all_data, pg_read_all_data"
        )
        database.address = database.address.replace("//dhp:", "//shop:")
    await tasks.holding(kept := run(database, "result = order('tea'); hold()"))
    with postgres_server.standby(synchronous=False) as standby:
        standby.query(f"ALTER SYSTEM SET port = {postgres_server.port}")
        standby.stop()
        await tasks.holding(kept, lost := run(database, "order('cake'); hold()"))
        postgres_server.stop()
        standby.start()
        standby.promote()
        for _ in range(10):  # these reuse the lost transaction's id
            database.query("UPDATE accounts SET balance = balance + 1")
        if then:
            standby.restart()
        tasks.kill()

        assert "has lost a commit" in (await tasks.review(lost))["use"]
        assert (await tasks.result(kept), database.items) == ("1", ["tea"])


@python_in_ci
async def test_a_timeout_does_not_change_a_databases_identity(tasks, server, run):
    for each in (
        "CREATE SEQUENCE tries",
        """CREATE FUNCTION public.pg_control_system(OUT system_identifier bigint) LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('tries') < 3 THEN RAISE query_canceled; END IF; system_identifier = 7; END $$""",
        f"ALTER DATABASE {server.query('SELECT current_database()')[0][0]} SET search_path = public, pg_catalog",
    ):
        server.query(each)
    seen = run(server, "a = order('tea'); hold(); result = a")
    await kill_after(tasks, seen, server, "SELECT 1")
    assert (await tasks.result(seen), server.items) == ("1", ["tea"])


def stop_if_idle(server, writer):
    """Stops the WAL writer, so that only a synchronous commit reaches the disk. It must hold no lock."""
    os.kill(writer, signal.SIGSTOP)
    is_idle = server.query(f"SELECT wait_event = 'WalWriterMain' FROM pg_stat_activity WHERE pid = {writer}")[0][0]
    return is_idle or os.kill(writer, signal.SIGCONT)


def crash(server, pid):
    """Kills one of a server's processes, and waits until the postmaster has recovered from that."""
    os.kill(pid, signal.SIGKILL)

    def is_back():
        with suppress(psycopg.OperationalError):
            return server.query("SELECT pg_last_wal_replay_lsn()")[0][0]

    return wait_for(is_back, SLOW_S, "the server has recovered")


@pytest.mark.parametrize(
    ("hook", "commit"),
    matrix([("python", "open"), ("node", "open"), ("python", "asynchronous")], ci=[("python", "open")]),
)
async def test_a_commit_that_crash_recovery_has_lost_needs_a_review(tasks, postgres_binaries, run, commit):
    tasks.freezes_sidecar = True
    with PostgresServer({"autovacuum": "off"}) as server:
        database = Database(server.create_database())
        database.query(SLOW_COMMIT)
        await tasks.holding(kept := run(database, "result = order('tea'); hold()"))
        [(writer,)] = server.query("SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'")
        await wait_for(lambda: stop_if_idle(server, writer))
        with closing(psycopg.connect(database.address, autocommit=True)) as other:
            if commit == "open":
                other.execute("SELECT pg_advisory_lock(1)")
                lost = run(database, "order('cake')")
                await wait_for(lambda: database.query(WAITING), SLOW_S)
            else:
                lost = run(database, "one('SET synchronous_commit = off'); order('cake'); hold()")
                await tasks.holding(kept, lost)
            tasks.stage.stop_between_commits(tasks.sidecar)
            tasks.kill()
            await crash(server, writer)
        for _ in range(10):  # these reuse the lost transaction's id
            database.query("UPDATE accounts SET balance = balance + 1")
        tasks.sidecar.signal(signal.SIGCONT)

        with pytest.raises(AssertionError, match="unknown_effect" if commit == "open" else "has lost a commit"):
            await tasks.result(lost)
        assert (await tasks.result(kept), database.items) == ("1", ["tea"])
