"""Given an unusable store, a sidecar explains why, exits with status 3 and leaves the file unchanged."""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from sidecar.store.sqlite.schema import REVISION
from tests.integration.support.agents import free_port
from tests.integration.support.broken_disk import full_disk, read_only_disk
from tests.integration.support.commands import Done, command
from tests.integration.support.processes import ROOT
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.raw_scripts import good
from tests.integration.support.stage import Stage, message

EXIT_STORE = 3
ON_NFS = """
import sys
from pathlib import Path
from sidecar.store.sqlite import database
from sidecar.util import host
database.check_filesystem.__defaults__ = (host.parse_mountinfo(Path(sys.argv[1]).read_text()),)
from sidecar.cli import main
sys.exit(main(["run"]))
"""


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


def test_a_network_file_system(tmp_path: Path) -> None:
    """The mount table is a file, and so can be another one."""
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "21 1 8:1 / / rw - ext4 /dev/sda rw\n"
        f"33 21 0:40 / {tmp_path} rw,relatime shared:1 - nfs4 server:/export rw\n"
    )
    store = tmp_path / "journal.db"
    env = {name: value for name, value in os.environ.items() if not name.startswith("DHP_")} | settings(store)
    line = [sys.executable, "-c", ON_NFS, str(mounts)]
    done = subprocess.run(line, env=env, cwd=ROOT, capture_output=True, text=True, check=False)
    said = refusal(store, Done(done.returncode, done.stdout, done.stderr))
    assert "a nfs4 file system" in said
    assert "local disk" in said
    assert not store.exists()


@pytest.fixture
def full(tmp_path: Path) -> Iterator[Path]:
    with full_disk(tmp_path / "disk") as disk:
        disk.fail()
        yield disk.store


@pytest.fixture
def read_only(tmp_path: Path, used: Path) -> Iterator[Path]:
    with read_only_disk(tmp_path / "disk") as disk:
        for path in used.parent.glob("journal.db*"):
            path.rename(disk.store.with_name(path.name))
        disk.fail()
        yield disk.store


async def test_a_disk_that_is_full_at_start(full: Path) -> None:
    assert "free some space" in await refused(full)


async def test_a_store_that_is_read_only_at_start(read_only: Path) -> None:
    before = read_only.read_bytes()
    said = await refused(read_only)
    assert "not permitted" in said or "readonly" in said
    assert read_only.read_bytes() == before
