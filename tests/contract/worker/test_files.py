"""Store files under workers: tampered rows, forks, threads and operator commands."""

from __future__ import annotations

import os
import sqlite3
import threading
from contextlib import closing
from pathlib import Path

import pytest

from sidecar.base.errors import StoreCorrupt, StoreUnavailable
from sidecar.cli import main
from sidecar.store.sqlite.blocking import DirectVoter
from sidecar.worker import Store, claim, dispatch, last_checkpoint, status


def change(where: Path, statement: str, *values: object) -> None:
    with closing(sqlite3.connect(where / "handoffs.db")) as connection, connection:
        assert connection.execute(statement, values).rowcount == 1


def test_changed_inputs_are_never_run(where: Path) -> None:
    """Kind 11, guarantee G2."""
    with Store(where) as store:
        handoff = dispatch(store, "pay", {"to": "ada", "usd": 5})
    change(where, "UPDATE entries SET body = replace(body, 'ada', 'eve') WHERE kind = 'dispatched'")
    with Store(where) as store:
        for call in (lambda: claim(store, handoff, "w"), lambda: status(store, handoff)):
            with pytest.raises(StoreCorrupt, match="changed"):
                call()


@pytest.mark.parametrize(
    "statement",
    [
        'UPDATE entries SET body = \'{"state":{"n":9},"receipts":[]}\' WHERE seq = 5',
        "UPDATE entries SET body = (SELECT body FROM entries WHERE seq = 4) WHERE seq = 5",
        "DELETE FROM entries WHERE seq = 4",
    ],
)
def test_a_changed_checkpoint_is_no_resume_point(where: Path, statement: str) -> None:
    """Kind 12: nor is one that stands in another's place."""
    with Store(where) as store:
        handoff = dispatch(store, "count")
        with claim(store, handoff, "w") as work:
            work.checkpoint({"n": 1})
            work.checkpoint({"n": 2})
    change(where, statement)
    with Store(where) as store:
        for call in (lambda: last_checkpoint(store, handoff), lambda: claim(store, handoff, "w")):
            with pytest.raises(StoreCorrupt, match="changed"):
                call()


def test_operators_commands_read_a_workers_store(where: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Store(where) as store:
        handoff = dispatch(store, "count", {"message": "not an agent's"}, key="one")
        with claim(store, handoff, "w1") as work:
            work.checkpoint({"n": 1})
            work.note_spend(0.25)
            work.complete({"n": 1})
        dispatch(store, "count", {"message": {"parts": 5}}, key="two")
        task = status(store, handoff)["task"]
    url = f"sqlite:///{where / 'handoffs.db'}"
    assert main(["verify", "--store", url]) == 0
    assert main(["show", "--store", url, task[:8]]) == 0
    output = capsys.readouterr().out
    assert "2 journals" in output
    assert "by w1: accepted" in output
    assert "checkpoint {'n': 1}" in output


def test_threads_share_disk_writes(where: Path) -> None:
    with Store(where) as store:
        handoffs = [dispatch(store, "count", key=str(number)) for number in range(8)]

        def work_on(handoff: str) -> None:
            with claim(store, handoff, "w") as work:
                for number in range(40):
                    work.checkpoint({"n": number})
                work.complete(handoff)

        threads = [threading.Thread(target=work_on, args=(handoff,)) for handoff in handoffs]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert [status(store, each)["result"] for each in handoffs] == handoffs
        assert isinstance(store.voter, DirectVoter)
        assert store.voter._transactions.commits < 8 * 42
        assert store.voter._transactions.changes == [], "something adds up with every checkpoint"


def test_a_store_is_not_used_beyond_its_process_or_its_end(where: Path) -> None:
    store = Store(where)
    handoff = dispatch(store, "count")
    child = os.fork()
    if not child:
        try:
            status(store, handoff)
        except StoreUnavailable as error:
            os._exit(17 if "fork" in str(error) else 1)
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 17
    work = claim(store, handoff, "w")
    store.close()
    store.close()
    with pytest.raises(StoreUnavailable):
        status(store, handoff)
    with pytest.raises(Exception, match="closed"):
        work.checkpoint({})
    with Store(where) as again:
        assert status(again, handoff)["status"] == "orphaned"
