"""Given an unusable store, a sidecar explains why, exits with status 3 and leaves the file unchanged."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest

from sidecar.store.sqlite.schema import REVISION
from tests.integration.support.agents import free_port
from tests.integration.support.commands import Done, command
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.raw_scripts import good
from tests.integration.support.stage import Stage, message

EXIT_STORE = 3


def settings(store: Path) -> dict[str, str]:
    given = {
        "AGENT": f"http://127.0.0.1:{free_port()}", "STORE": f"sqlite:///{store}", "NAME": "a",
        "PORT": str(free_port()), "CONTROL_PORT": "0",
    }  # fmt: skip
    return {f"DHP_SIDECAR_{name}": value for name, value in given.items()}


def refusal(store: Path, done: Done) -> str:
    assert done.status == EXIT_STORE, done.err
    assert "Traceback" not in done.err
    assert str(store) in done.err
    return done.err


async def refused(store: Path) -> str:
    """Start a sidecar on a store that it must refuse; what it says."""
    return refusal(store, await command("run", **settings(store)))


@pytest.fixture
async def used(stage: Stage) -> Path:
    """A store that a sidecar has used and left."""
    async with RawAgent(good) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        await stage.rpc(sidecar, "SendMessage", message("hello"))
        sidecar.signal(15)
        assert await sidecar.exited() == 0
    return stage.store


async def test_a_store_of_a_newer_release(used: Path, stage: Stage) -> None:
    connection = sqlite3.connect(used)
    connection.execute("UPDATE alembic_version SET version_num = 'from_the_future'")
    connection.commit()
    connection.close()
    before = used.read_bytes()
    said = await refused(used)
    assert "from_the_future" in said
    assert "newer release" in said
    assert used.read_bytes() == before
    connection = sqlite3.connect(used)
    connection.execute("UPDATE alembic_version SET version_num = ?", (REVISION,))
    connection.commit()
    connection.close()
    await stage.verify()


async def test_a_file_that_is_no_store_is_refused(tmp_path: Path) -> None:
    text = tmp_path / "notes.txt"
    text.write_text("not a database, and somebody's only copy")
    assert "is not a database" in await refused(text)
    assert text.read_text() == "not a database, and somebody's only copy"
    other = tmp_path / "other.db"
    connection = sqlite3.connect(other)
    connection.execute("CREATE TABLE precious (x)")
    connection.close()
    before = other.read_bytes()
    assert "not a store" in await refused(other)
    assert other.read_bytes() == before
    (tmp_path / "handoffs.db").mkdir()
    assert "is a directory" in await refused(tmp_path)
