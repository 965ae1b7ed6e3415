"""Each driver gives a task the same results alone, recorded and replayed, and its rows are written once."""

import pytest

from sidecar.testing.postgres import query
from tests.integration.databases.conftest import Database, alone
from tests.matrix import matrix

PROGRAMS = [
    ("with_sqlite3", "file"), ("with_psycopg", "server"), ("with_psycopg2", "server"), ("with_asyncpg", "server"),
    ("with_sqlalchemy", "file"), ("with_sqlalchemy", "server"),
]  # fmt: skip


@pytest.mark.parametrize(("module", "kind"), matrix(PROGRAMS, ci=PROGRAMS[:5]))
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
