"""Python's libraries around a database: copies of files, caches, arrays, defaults and shared connections."""

import shutil
from itertools import product

import pytest

from sidecar.host.agent_side.files import change_counter
from tests.integration.databases.conftest import HERE
from tests.integration.local.conftest import AGENT
from tests.matrix import matrix
from tests.overlay import overlay

RESTORES = {
    "copy": "[os.remove(each) for each in glob.glob(FILE + '-*')]; shutil.copy(SAMPLE, FILE)",
    "backup": "sqlite3.connect(SAMPLE).backup(sqlite3.connect(FILE))",
}
STATES = {
    "authorizer": "db.set_authorizer(lambda action, *_: int(action == driver.SQLITE_PRAGMA))",
    "temporary": "db.execute('CREATE TEMP TABLE seen (a)')",
    "trigger": """db.executescript('''
        CREATE TEMP TABLE seen (item);
        CREATE TEMP TRIGGER copy AFTER INSERT ON seen BEGIN INSERT INTO orders (item) VALUES (new.item); END
    ''')""",
    "attached": "db.execute('ATTACH ? AS sample', [str(DIRECTORY / 'sample.db')])",
}

OLD_ADK = {
    "events/event_actions.py": "class EventActions: model_fields = {}",
    "sessions/base_session_service.py": """if True:
        import random
        from ..events import event_actions
        class BaseSessionService: pass
        class Event:
            new_id = staticmethod(lambda: "".join(random.choice("abcdefghij") for _ in range(8)))
            def id(self): return self.new_id()
    """,
}


def libraries():
    return f"sys.path.append({str(overlay(HERE.with_name('tutorials') / 'tutorials.txt'))!r})"


async def start_overwriting(tasks, file, tmp_path, how="copy", mode="wal"):
    file.query(f"PRAGMA journal_mode = {mode}")
    names = f"FILE, SAMPLE = {file.address!r}, {str(shutil.copy(file.address, tmp_path / 'sample.db'))!r}"
    start = f"import glob, os, runpy, shutil, sqlite3; {names}; {RESTORES[how]}; runpy.run_path({str(AGENT[1])!r})"
    await tasks.start(agent=[AGENT[0], "-c", start])


@pytest.mark.parametrize(("state", "method"), matrix([*product(STATES, ["execute", "executescript"])]))
async def test_no_state_of_a_connection_hides_an_overwritten_file(tasks, file, tmp_path, state, method):
    await start_overwriting(tasks, file, tmp_path)
    table = "seen" if state == "trigger" else "orders"
    write = f"""db.{method}("INSERT INTO {table} (item) VALUES ('tea'); {"SELECT 1" * ("script" in method)}")"""
    await tasks.holding(seen := tasks.run(file, "db = connect()", STATES[state], write, "db.commit(); hold()"))
    assert change_counter(file.address) > change_counter(str(tmp_path / "sample.db"))
    await tasks.kill_agent(seen)
    assert ("needs seen" if state == "trigger" else "is missing") in (await tasks.review(seen))["use"]


async def test_a_write_to_a_temporary_table_does_not_wait_for_the_files_lock(tasks, file):
    file.query("PRAGMA journal_mode = wal")
    await tasks.start()
    seen = tasks.run(file, """
        db, other = connect(timeout=600), connect()
        other.execute("BEGIN IMMEDIATE")
        db.execute("CREATE TEMP TABLE seen (a)")
        db.execute("INSERT INTO seen VALUES (1)")
        db.commit()
        db.executescript("INSERT INTO seen VALUES (2); INSERT INTO seen VALUES (3)")
        db.execute("CREATE TEMP TABLE orders (a)")  # the file has a table of this name too
        db.execute("INSERT INTO orders VALUES (1)")
        db.commit()
        result = db.execute("SELECT count(*) FROM seen").fetchall(), db.in_transaction
    """)  # fmt: skip
    assert await tasks.result(seen) == "([(3,)], False)"
    assert not (await tasks.handoff(seen)).calls.unrecorded


@pytest.mark.matrix
async def test_a_write_to_an_attached_file_is_an_unrecorded_use(tasks, file):
    await tasks.start()
    seen = tasks.run(file, """
        db = driver.connect(DIRECTORY / "first.db")
        db.execute("ATTACH ? AS shop", [ADDRESS])
        db.execute("INSERT INTO orders (item) VALUES ('tea')")
        db.commit(), db.close()
    """)  # fmt: skip
    await tasks.result(seen)
    assert (await tasks.handoff(seen)).calls.rules["wrote", file.address] == ""


async def test_a_rerun_need_not_create_the_tables_that_its_first_process_found_missing(tasks, file):
    await tasks.start()
    seen = tasks.run(file, """
        with connect(isolation_level=None) as db:
            if not IS_RESTARTED:  # in the next process, another task has come first
                db.execute("CREATE TABLE notes (text text)")
            result = db.execute("INSERT INTO notes VALUES ('one') RETURNING rowid").fetchall()
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), file.query("SELECT * FROM notes")) == ("[(1,)]", [("one",)])


async def test_the_sql_sessions_of_an_adk_without_rewinds_are_replayed(tasks, file, tmp_path):
    adk = tmp_path / "site-packages" / "google" / "adk"
    for name, source in OLD_ADK.items():
        (adk / name).parent.mkdir(parents=True)
        (adk / name).write_text(source)
    await tasks.start()
    seen = tasks.run(file, f"sys.path.insert(0, {str(adk.parents[1])!r})", """
        from google.adk.sessions.base_session_service import BaseSessionService, Event
        class DatabaseSessionService(BaseSessionService):
            def create_session(self, *, app_name, user_id, session_id):
                with connect() as db:
                    db.execute("INSERT INTO orders (item) VALUES (?)", [item := Event().id()])
                return item
        result = DatabaseSessionService().create_session(app_name="a", user_id="u", session_id="s")
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert [await tasks.result(seen)] == [*map(repr, file.items)]


async def test_arrays_an_orms_defaults_and_a_librarys_order_are_the_same_again(tasks, file):
    await tasks.start()
    seen = tasks.run(file, libraries(), """
        import array, numpy, secrets, sqlalchemy as sa
        library = {}
        source = "import random\\ndef mixed(a): random.shuffle(a); return random.Random().sample(a, 20)"
        exec(compile(source, "site-packages/a.py", "exec"), library)
        with connect() as db:
            for each in (numpy.ones(3, "f4"), array.array("d", [1]), str(library["mixed"]([*range(50)]))):
                db.execute("INSERT INTO orders (item) VALUES (?)", [each])
        orders = sa.Table("orders", sa.MetaData(), sa.Column("item", sa.Text, default=secrets.token_hex))
        with sa.create_engine(f"sqlite:///{ADDRESS}").begin() as db:
            db.execute(orders.insert())
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), len(file.items)) == ("None", 4)


@pytest.mark.matrix
@pytest.mark.parametrize("kind", ["file", "server"])
async def test_a_transaction_that_a_shielded_task_commits_belongs_to_its_run(tasks, request, kind):
    database = request.getfixturevalue(kind)
    url = (
        f"sqlite+aiosqlite:///{database.address}"
        if database.is_file
        else database.address.replace(":", "+psycopg:", 1)
    )
    await tasks.start()
    started = []
    for _ in range(2):
        started.append(tasks.run(database, f"""
            import sqlalchemy as sa, sqlalchemy.ext.asyncio as aio, sqlalchemy.orm as orm
            class Order(orm.declarative_base()):
                __tablename__, id = "orders", sa.Column(sa.Integer, primary_key=True)
            sessions = aio.async_sessionmaker(aio.create_async_engine({url!r}))
            async with sessions.begin() as session:
                session.add(Order())
            hold()
        """))  # fmt: skip
        await tasks.holding(*started)
    tasks.kill()
    assert ([await tasks.result(each) for each in started], len(database.items)) == (["None"] * 2, 2)


@pytest.mark.parametrize("mode", matrix(["wal", "delete"], ci=["wal"]))
async def test_writes_at_the_start_do_not_hide_an_overwritten_file(tasks, file, tmp_path, mode):
    file.query(f"PRAGMA journal_mode = {mode}")
    start = f"""if True:
        import glob, os, runpy, shutil, sqlite3, sys
        FILE, SAMPLE = {file.address!r}, {str(shutil.copy(file.address, tmp_path / "sample.db"))!r}
        {RESTORES["copy"]}
        sys.db = sqlite3.connect(FILE, check_same_thread=False, isolation_level=None)
        sys.db.execute("CREATE TABLE IF NOT EXISTS notes (text)")
        sys.db.execute("UPDATE accounts SET balance = 5")
        runpy.run_path({str(AGENT[1])!r})
    """
    await tasks.start(agent=[AGENT[0], "-c", start])
    order = "sys.db.execute('INSERT INTO orders (amount) VALUES (1)'); hold()"
    await tasks.holding(first := tasks.run(file, order))
    await tasks.kill_agent(first, second := tasks.run(file, order))
    for seen in (first, second):
        with pytest.raises(AssertionError, match="is missing"):
            await tasks.result(seen)


async def test_a_statement_that_changes_nothing_writes_nothing(tasks, file):
    file.query("PRAGMA journal_mode = wal")
    await tasks.start()
    seen = tasks.run(file, """
        db = connect(isolation_level=None)
        db.execute("DELETE FROM orders WHERE id = 7")
        db.execute("DROP TABLE IF EXISTS missing")
        db.executescript("DELETE FROM orders WHERE id = 7; DROP TABLE IF EXISTS missing")
        result = os.path.getsize(ADDRESS + "-wal")
    """)  # fmt: skip
    assert await tasks.result(seen) == "0"


async def test_a_commit_fails_if_the_hooks_own_write_has_rolled_it_back(tasks, file):
    file.query("PRAGMA journal_mode = wal")
    await tasks.start()
    seen = tasks.run(file, """
        db, values = connect(), [None]
        db.execute("INSERT INTO orders (item) VALUES ('tea')")
        watch = type(db).__base__.set_authorizer  # the native one, which sees the hook's pragmas
        watch(db, lambda _, name, value, *rest: values.append(name == "user_version" and value) or 0)
        db.set_progress_handler(lambda: bool(values[-1]), 1)
        try: result = db.commit()
        except driver.OperationalError as error: result = str(error)
    """)  # fmt: skip
    assert (await tasks.result(seen), file.items) in [("None", ["tea"]), ("'interrupted'", [])]


async def test_an_insert_that_may_be_ignored_and_returns_its_row_is_a_write(tasks, file):
    await tasks.start()
    seen = tasks.run(file, """
        with connect() as db:
            result = db.execute("INSERT OR IGNORE INTO orders (item) VALUES ('tea') RETURNING id").fetchall()
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    assert (await tasks.result(seen), (await tasks.handoff(seen)).calls.sent) == ("[(1,)]", 1)
