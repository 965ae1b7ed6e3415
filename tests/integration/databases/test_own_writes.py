"""The sidecar knows the tables that code without a run has changed in its agent's present process."""

import json
import os
import shutil
import signal
import sys
from pathlib import Path
from textwrap import dedent
from urllib.parse import urlsplit

import pytest

from bridge.journal import Kind
from sidecar.testing.processes import wait_for
from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.integration.databases.conftest import HERE, head
from tests.integration.launch.conftest import Launched
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.matrix import matrix

STATEMENTS = [
    'CREATE TABLE "Job Rows" (status text)',
    "CREATE TABLE untouched (status text)",
    "/* delete from orders */ INSERT INTO \"Job Rows\" VALUES ('update orders set')",
    "UPDATE accounts SET balance = 0 WHERE name = 'ann'",
    "DELETE FROM accounts WHERE name = 'bob'",
    "UPDATE untouched SET status = 'failed' WHERE status = 'running'",
    "DELETE FROM untouched",
    "SELECT * FROM orders",
]  # fmt: skip
CHANGED = {"job_rows": ["insert"], "accounts": ["delete", "update"]}
PYTHON = {
    "sqlite3": "import sqlite3; db = sqlite3.connect(ADDRESS); [*map(db.execute, STATEMENTS)]; db.commit()",
    "aiosqlite": """
        import aiosqlite, asyncio
        async def repair():
            async with aiosqlite.connect(ADDRESS, isolation_level=None) as db:
                for text in STATEMENTS: await db.execute(text)
        asyncio.run(repair())
    """,
    "psycopg": "import psycopg; db = psycopg.connect(ADDRESS); [*map(db.execute, STATEMENTS)]; db.commit()",
    "psycopg2": """
        import psycopg2
        with psycopg2.connect(ADDRESS) as db: [*map(db.cursor().execute, STATEMENTS)]
    """,
    "asyncpg": """
        import asyncpg, asyncio
        async def repair():
            db = await asyncpg.connect(ADDRESS)
            for text in STATEMENTS[:-2]: await db.execute(text)
            for text in STATEMENTS[-2:]: await (await db.prepare(text)).fetch()
        asyncio.run(repair())
    """,
}
NODE_SQLITE = """
    const db = new (require('./with_node_sqlite.cjs').classOf(DRIVER))(ADDRESS);
    STATEMENTS.forEach((text, at) => (at % 2 ? db.exec(text) : db.prepare(text).run()));
"""
NODE_PG = """
    const pool = new (require('pg').Pool)({ connectionString: ADDRESS });
    const client = await pool.connect();
    for (const [at, text] of STATEMENTS.entries()) await (at % 2 ? pool : client).query(text);
"""


async def start(local, program, source):
    """Starts an agent whose first process runs some code before it serves."""
    stage, agent = local.stage, str(AGENT[1])
    log = str(stage.directory / "notes.log")
    if is_python := "python" in Path(program).name:
        source = f"import os, runpy\nif not os.path.exists({log!r}): exec({source!r})\n"
        source += f"runpy.run_path({agent!r})"
    else:
        source = f"(async () => {{ if (!require('fs').existsSync({log!r})) {{ {source} }} }})()"
        source += f".then(() => require({agent.replace('.py', '.cjs')!r}));"
    (main := stage.directory / ("main.py" if is_python else "main.cjs")).write_text(source)
    showing = [sys.executable, HERE / "showing_sidecar.py", stage.directory / "own_writes.json"]
    command, options = [program, main, stage.directory], ["--store", stage.store_url]
    local.sidecar = Launched(stage.directory, "launched", command, options, showing)
    stage.processes.append(local.sidecar)
    stage.ready_s = SLOW_S
    await stage.ready()


async def own_writes(local):
    (file := local.stage.directory / "own_writes.json").unlink(missing_ok=True)
    os.kill(local.sidecar.pid, signal.SIGUSR2)
    await wait_for(file.exists, SLOW_S)
    return json.loads(file.read_text())


def at(database, tables):
    url = urlsplit(database.address)
    target = database.address if database.is_file else f"{url.hostname}:{url.port}{url.path}"
    return {f"sql:{target}#{table}": verbs for table, verbs in tables.items()}


@pytest.mark.parametrize("driver", matrix(PYTHON, ["sqlite3", "psycopg"]))
async def test_pythons_start_up_writes_are_known_when_it_serves(tasks, request, driver):
    database = request.getfixturevalue("file" if "sqlite" in driver else "server")
    await start(tasks, sys.executable, f"{head(database)}; STATEMENTS = {STATEMENTS}\n{dedent(PYTHON[driver])}")

    assert await own_writes(tasks) == at(database, CHANGED)
    assert database.query("SELECT * FROM accounts") == [("ann", 0)]


@pytest.mark.parametrize(
    "driver", matrix(["better-sqlite3", "pg", "node:sqlite", "libsql"], ["better-sqlite3", "pg"])
)
async def test_nodes_start_up_writes_are_known_when_it_serves(tasks, request, driver):
    database, directory = request.getfixturevalue("server" if driver == "pg" else "file"), tasks.stage.directory
    packages = HERE.with_name("local") / "node_drivers" if driver == "pg" else HERE / "node_sqlite"
    (directory / "node_modules").symlink_to(node_modules(packages))
    shutil.copy(HERE / "programs" / "with_node_sqlite.cjs", directory)
    names = f"const [ADDRESS, DRIVER, STATEMENTS] = {json.dumps([database.address, driver, STATEMENTS])};"
    await start(tasks, runtimes.node(22), names + (NODE_PG if driver == "pg" else NODE_SQLITE))

    assert await own_writes(tasks) == at(database, CHANGED)
    assert database.query("SELECT * FROM accounts") == [("ann", 0)]


async def test_a_write_counts_only_without_a_run_and_only_for_its_process(tasks, file):
    await start(tasks, sys.executable, "")
    order = "db = connect(isolation_level=None); db.execute('INSERT INTO Orders (amount) VALUES (1)')"
    await tasks.result(seen := tasks.run(file, order))
    assert await own_writes(tasks) == {}

    lost = "import contextvars; contextvars.Context().run(db.execute, 'DELETE FROM main.Orders')"
    await tasks.result(tasks.run(file, order, lost))
    calls = [
        json.loads(entry.body) for entry in await tasks.stage.journal(seen.task_id) if entry.kind is Kind.CALL
    ]
    [step] = [call for call in calls if "transaction" in call and call["phase"] == "intent"]
    assert await own_writes(tasks) == {f"{step['target']}#{step['transaction']['tables'][0]}": ["delete"]}

    tasks.kill()
    await tasks.sidecar.noted("start", 2)
    assert await own_writes(tasks) == {}
