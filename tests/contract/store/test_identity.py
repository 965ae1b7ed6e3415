"""A store's voter identity: a copy is a different voter, and only one process may use it."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from sidecar.base.errors import StoreUnavailable
from sidecar.store.sqlite.database import prepare
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, fence

HOLDER = """
import asyncio, sys
from sidecar.store.sqlite.store import SqliteStore

async def main():
    store = await SqliteStore.open(sys.argv[1], alone=sys.argv[2] == "alone")
    print("open", flush=True)
    await asyncio.sleep(60)

asyncio.run(main())
"""


def test_a_file_keeps_its_id_and_every_fresh_one_has_its_own(tmp_path: Path) -> None:
    one, other = tmp_path / "one.db", tmp_path / "other.db"
    id_ = prepare(one)
    assert prepare(one) == id_
    assert prepare(other) != id_
    one.rename(tmp_path / "moved.db")  # the very file, under another name
    assert prepare(tmp_path / "moved.db") == id_


@pytest.mark.parametrize("how", ["beside", "over it", "under the same name"])
def test_a_copy_is_another_voter(tmp_path: Path, how: str, caplog: pytest.LogCaptureFixture) -> None:
    path, copy = tmp_path / "journal.db", tmp_path / "copy.db"
    id_ = prepare(path)
    shutil.copy(path, copy)
    if how == "over it":
        copy.replace(path)
    elif how == "under the same name":  # a file system may give the same inode number again
        path.unlink()
        shutil.copy(copy, path)
    copied = prepare(copy if how == "beside" else path)
    assert copied != id_
    assert f"copy of voter {id_}" in caplog.text
    assert prepare(copy if how == "beside" else path) == copied


def test_a_copy_of_a_store_without_peers_is_not_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Workers that start on a copied store get no warning, since they could not act on it."""
    id_ = prepare(tmp_path / "one.db", alone=True)
    shutil.copy(tmp_path / "one.db", tmp_path / "copy.db")
    assert prepare(tmp_path / "copy.db", alone=True) != id_
    assert caplog.text == ""


@pytest.mark.parametrize(("theirs", "mine"), [("peers", False), ("peers", True), ("alone", False)])
async def test_a_store_of_a_sidecar_with_peers_is_its_own(url: str, theirs: str, mine: bool) -> None:
    holder = subprocess.Popen([sys.executable, "-c", HOLDER, url, theirs], stdout=subprocess.PIPE)
    assert holder.stdout is not None
    assert holder.stdout.readline() == b"open\n"
    with pytest.raises(StoreUnavailable) as refused:
        await SqliteStore.open(url, alone=mine)
    assert "a store of its own" in refused.value.hint
    holder.kill()
    holder.communicate()
    store = await SqliteStore.open(url, alone=mine)  # the kernel has freed it
    await store.close()
    store = await SqliteStore.open(url, alone=not mine)
    await store.close()


async def test_a_voter_whose_file_was_replaced_stops_answering(peer_store: SqliteStore, tmp_path: Path) -> None:
    await peer_store.voter.append_soon(beginning("t", fence(1, "aa")))
    prepare(tmp_path / "other.db")
    (tmp_path / "other.db").replace(peer_store.path)
    for _ in range(2):
        with pytest.raises(StoreUnavailable, match="lacks the voter's promises"):
            await peer_store.voter.append_soon(beginning("t2", fence(1, "aa")))
