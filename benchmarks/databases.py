"""Measures SQL inside a recorded task against the same program alone, in one run.

    python -m benchmarks.databases [--rounds N]

A write is a transaction of one INSERT. Reads are 1,000 queries by primary key, and then one write, which has them
journalled. SQLite and Postgres have their default settings. The exit status is 1 if a budget is missed.
"""

from __future__ import annotations

import argparse
import ast
import asyncio
import io
import subprocess
import sys
import tempfile
from contextlib import redirect_stderr
from pathlib import Path
from statistics import median

from sidecar.testing.postgres import PostgresServer
from sidecar.testing.stage import Stage
from tests.integration.databases.conftest import Database, Tasks

BUDGETS = {"a write": 3.0, "1,000 reads": 1.5}
PROGRAM = """
import time
from {driver} import connect
db = connect({address!r})
def write():
    db.execute("INSERT INTO orders (amount) VALUES ({mark})", [1])
    db.commit()
def reads():
    for _ in range(1000):
        db.execute("SELECT * FROM accounts WHERE name = {mark}", ["ann"]).fetchall()
    write()
def seconds(work, count):
    began = time.perf_counter()
    for _ in range(count):
        work()
    return (time.perf_counter() - began) / count
write()
result = [seconds(write, 100), seconds(reads, 2)]
"""


async def compare(tasks: Tasks, database: Database, rounds: int) -> bool:
    """Prints the figures of one database, and returns whether they keep their budgets."""
    driver, mark = ("sqlite3", "?") if database.is_file else ("psycopg", "%s")
    source, alone, inside = PROGRAM.format(driver=driver, mark=mark, address=database.address), [], []
    for _ in range(rounds):
        command = [sys.executable, "-c", f"{source}print(result)"]
        alone.append(ast.literal_eval(await asyncio.to_thread(subprocess.check_output, command, text=True)))
        await (seen := tasks.send(source)).ended(600)
        inside.append(ast.literal_eval(seen.text))
    holds = True
    for at, (name, budget) in enumerate(BUDGETS.items()):
        before, after = (1000 * median(each[at] for each in runs) for runs in (alone, inside))
        times = f"{after:.2f} ms, alone {before:.2f} ms"
        print(f"{driver}, {name}: {times}, ratio {after / before:.1f} (budget {budget})")
        holds &= after <= budget * before
    return holds


async def main(rounds: int) -> int:
    with tempfile.TemporaryDirectory() as directory, PostgresServer() as server, redirect_stderr(io.StringIO()):
        async with Stage(Path(directory)) as stage:
            await (tasks := Tasks(stage)).start()
            databases = Database(Path(directory, "shop.db")), Database(server.create_database())
            return int(not all([await compare(tasks, each, rounds) for each in databases]))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    sys.exit(asyncio.run(main(parser.parse_args().rounds)))
