"""Each driver gives a task the same results alone, recorded and replayed, and its rows are written once."""

import ast
import importlib.util
import subprocess
import sys

import pytest

from sidecar.testing.postgres import query
from tests.integration.databases.conftest import Database, alone, head
from tests.matrix import both_loops, matrix

PROGRAMS = [
    ("with_sqlite3", "file"), ("with_psycopg", "server"), ("with_psycopg2", "server"), ("with_asyncpg", "server"),
    ("with_sqlalchemy", "file"), ("with_sqlalchemy", "server"),
]  # fmt: skip


@pytest.mark.parametrize(("module", "kind"), matrix(PROGRAMS, ci=PROGRAMS[:5]))
@both_loops()
async def test_a_program_sees_the_same_alone_live_and_replayed(tasks, request, module, kind):
    database = request.getfixturevalue(kind)
    expected, rows = alone(database, module), database.rows
    if database.is_file:
        database = Database(tasks.stage.directory / "second.db")
    else:
        query(database.address, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        database.create()
    await tasks.start()

    seen = tasks.run(database, f"import {module}", f"""
        note("seen", value=repr(result := {module}.main(ADDRESS)))
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)

    assert await tasks.result(seen) == expected
    assert (tasks.noted("seen"), database.rows) == ([expected] * 2, rows)
    calls = (await tasks.handoff(seen)).calls
    assert (calls.replayed, calls.unrecorded, calls.missed) == (calls.sent, set(), 0)


@pytest.mark.parametrize("kind", matrix(["file", "server"]))
@both_loops()
async def test_the_times_and_ids_that_libraries_put_into_rows_are_made_again(tasks, request, kind):
    database = request.getfixturevalue(kind)
    await tasks.start()
    seen = tasks.run(database, "import with_defaults", """
        note("seen", value=repr(result := with_defaults.main(ADDRESS)))
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)

    assert [await tasks.result(seen)] * 2 == tasks.noted("seen")
    assert database.query("SELECT count(*) FROM events") == [(4 if database.is_file else 6,)]


@pytest.mark.parametrize("kind", matrix(["file", "server"]))
async def test_the_rows_have_one_id_of_a_task_and_each_run_sees_its_own(tasks, request, kind):
    database = request.getfixturevalue(kind)
    await tasks.start()
    seen = tasks.run(database, f"""
        from a2a.server.id_generator import UUIDGenerator
        _, task = (UUIDGenerator().generate(None) for _ in range(2))  # a re-run would get the first one again
        db, mark = connect(), {"?" if database.is_file else "%s"!r}
        note("task", value=task)
        result = db.execute(f"INSERT INTO orders (item) VALUES ({{mark}}) RETURNING item", [task]).fetchall()
        db.commit()
        hold()
        db.execute(f"INSERT INTO orders (item) VALUES ('again {{task}}')")
        result += db.execute(f"UPDATE orders SET amount = 1 WHERE item = {{mark}} RETURNING item", [task])
        db.commit()
    """)  # fmt: skip
    await tasks.kill_agent(seen)

    result, (first, second) = await tasks.result(seen), tasks.noted("task")
    assert (result, first != second) == (repr([(second,)] * 2), True)
    assert database.rows[0] == [(1, first, 1), (2, f"again {first}", None)]
    later = tasks.run(
        database, f"""result = [*connect().execute("SELECT item FROM orders WHERE item = '{second}'")]"""
    )
    assert await tasks.result(later) == repr([(second,)])


async def test_a_tasks_id_is_translated_inside_psycopgs_json(tasks, server):
    await tasks.start()
    seen = tasks.run(server, """
        from a2a.server.id_generator import UUIDGenerator
        from psycopg.types.json import Jsonb
        (_, task), db = [UUIDGenerator().generate(None) for _ in range(2)], connect(autocommit=True)
        note("task", value=task)
        db.execute("INSERT INTO orders (item) VALUES (%s)", [task])
        hold()
        db.execute("INSERT INTO orders (item) VALUES ('in ' || (%s ->> 'task'))", [Jsonb({"task": task})])
    """)  # fmt: skip
    await tasks.kill_agent(seen)
    await tasks.result(seen)

    first, second = tasks.noted("task")
    assert (server.items, first != second) == ([first, f"in {first}"], True)


@pytest.mark.parametrize("name", matrix(["test.test_sqlite3", "aiosqlite.tests.smoke"], ci=[]))
@both_loops()
async def test_a_drivers_own_suite_has_the_same_results_inside_a_task(tasks, file, tmp_path, name):
    if importlib.util.find_spec(name.partition(".")[0]) is None or importlib.util.find_spec(name) is None:
        pytest.skip("this Python comes without its test suite")
    source = f"{head(file)}; import suite; result = suite.run({str(tmp_path)!r}, {name!r})"
    printed = subprocess.check_output([sys.executable, "-c", f"{source}; print('\\n', result)"], text=True)
    await tasks.start()

    inside = ast.literal_eval(await tasks.result(tasks.send(source)))
    assert inside == ast.literal_eval(printed.splitlines()[-1].strip())
    assert inside["ran"] > 20


@pytest.mark.matrix
async def test_a_live_error_keeps_its_native_result(tasks, server):
    await tasks.start()
    seen = tasks.run(server, """
        try:
            connect().execute("SELECT missing")
        except driver.Error as error:
            result = error.pgresult is not None
    """)  # fmt: skip
    assert await tasks.result(seen) == "True"
