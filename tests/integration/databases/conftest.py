"""An agent whose tasks are programs, with real databases and drivers."""

import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from sidecar.testing.postgres import query
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import AGENT, SLOW_S, Local
from tests.overlay import overlay

HERE = Path(__file__).parent
SCHEMA = (
    "CREATE TABLE orders (id {serial} PRIMARY KEY, item text UNIQUE, amount integer)",
    "CREATE TABLE accounts (name text PRIMARY KEY, balance integer)",
    "INSERT INTO accounts VALUES ('ann', 100), ('bob', 100)",
)


class Database:
    """A SQLite file or a database of a Postgres server, with the tables of ``SCHEMA``."""

    def __init__(self, address):
        self.address, self.is_file = str(address), isinstance(address, Path)
        self.create()

    def create(self):
        for each in SCHEMA:
            self.query(each.format(serial="integer" if self.is_file else "serial"))

    def query(self, text):
        if not self.is_file:
            return query(self.address, text)
        with closing(sqlite3.connect(self.address, isolation_level=None, timeout=SLOW_S)) as connection:
            return connection.execute(text).fetchall()

    @property
    def items(self):
        return [item for (item,) in self.query("SELECT item FROM orders ORDER BY id")]

    @property
    def rows(self):
        return [self.query(f"SELECT * FROM {table} ORDER BY 1") for table in ("orders", "accounts")]


def head(database):
    """The first lines of a program, which give it the drivers and its ``ADDRESS``."""
    paths = [str(overlay(HERE / "drivers.txt")), str(HERE / "programs")]
    return f"import sys; sys.path += {paths!r}; ADDRESS = {database.address!r}"


def alone(database, module):
    """Returns what a module of ``programs`` sees without a sidecar."""
    source = f"{head(database)}; import {module}; print(repr({module}.main(ADDRESS)), end='')"
    return subprocess.check_output([sys.executable, "-c", source], text=True)


class Tasks(Local):
    async def start(self, *options, agent=AGENT):
        await super().start(agent, *options)

    def run(self, database, *code):
        """The code may use ``connect()`` of the standard interface."""
        driver = "sqlite3" if database.is_file else "psycopg"
        opening = f"import {driver} as driver; connect = lambda **options: driver.connect(ADDRESS, **options)"
        return self.send(head(database), opening, *code)

    def kill(self):
        os.kill(self.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)

    async def handoff(self, seen):
        await wait_for(lambda: seen.task_id)
        return await self.stage.handoff(seen.task_id)

    async def result(self, seen):
        async def has_ended():
            handoff = await self.handoff(seen)
            assert not handoff.review, str((handoff.review, seen.text))
            return handoff.state in ("completed", "failed")

        await wait_for(has_ended, SLOW_S)
        return await super().result(seen)

    async def sent(self, seen, count):
        """Waits until a task's journal has this many intents."""

        async def has_them():
            calls = (await self.handoff(seen)).calls
            return calls is not None and calls.sent >= count

        await wait_for(has_them, SLOW_S)


@pytest.fixture
def tasks(stage, agent_loop):
    return Tasks(stage)


@pytest.fixture
def file(tmp_path):
    return Database(tmp_path / "shop.db")


@pytest.fixture
def server(postgres_url):
    return Database(postgres_url)
