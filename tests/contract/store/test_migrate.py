"""``dhp-sidecar migrate`` creates the schema, and copies a SQLite store in, whole and verified."""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing

import pytest

from sidecar.base.errors import StoreError
from sidecar.cli import main
from sidecar.store.backends import postgres_backend
from sidecar.testing.postgres import query
from sidecar.worker import Store, claim, dispatch, resume, status


@pytest.fixture
def cli(capsys):
    def run(*words):
        code = main([str(word) for word in words])
        return code, "".join(capsys.readouterr())

    return run


@pytest.fixture
def source(tmp_path, cli):
    """A workers' store with a purged, an erased, a finished and an unfinished handoff; and the id of the last."""
    url = f"sqlite:///{tmp_path}/handoffs.db"

    def finished(key):
        with Store(url) as store, claim(store, handoff := dispatch(store, "do", key=key), "w") as work:
            work.complete({"text": f"{key} \0"})
        return handoff

    finished("purged")
    assert cli("purge", "--older-than", "1e-10", "--store", url)[0] == 0
    assert cli("erase", finished("erased"), "--yes", "--store", url)[0] == 0
    finished("done")
    with Store(url) as store, claim(store, unfinished := dispatch(store, "do"), "w") as work:
        work.checkpoint({"step": 1})
    with closing(sqlite3.connect(tmp_path / "handoffs.db")) as file, file:
        file.execute("INSERT INTO keys VALUES ('k', 0, 't', 'intent', 1)")
        file.execute("INSERT INTO inbox (task, kind, body) SELECT max(task), 'cancel', x'7b7d' FROM tasks")
    return url, unfinished


def test_migrate_creates_the_schema_once(cli, postgres_url):
    assert cli("tasks", "--store", postgres_url)[0] == 3
    outputs = [cli("migrate", "--store", postgres_url) for _ in range(2)]
    assert [(code, "created" in text) for code, text in outputs] == [(0, True), (0, False)]
    assert cli("tasks", "--store", postgres_url)[0] == 0


def test_the_sql_is_printed_without_a_server(cli):
    code, text = cli("migrate", "--sql", "--store", "postgresql://?schema=mine")
    assert (code, text.split()[0], text.split()[-1]) == (0, "BEGIN;", "COMMIT;")
    assert 'CREATE SCHEMA IF NOT EXISTS "mine"' in text


def test_the_printed_sql_makes_the_same_working_store_as_migrate(cli, postgres_url):
    printed, made = (f"{postgres_url}{'&' if '?' in postgres_url else '?'}schema={each}" for each in ("aa", "bb"))
    query(postgres_url, cli("migrate", "--sql", "--store", printed)[1])
    assert cli("migrate", "--store", made)[0] == 0
    functions = (
        "SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = '{}'::regnamespace ORDER BY proname"
    )
    first, second = (
        [re.sub(rf"\b{name}\b", "", text) for (text,) in query(postgres_url, functions.format(name))]
        for name in ("aa", "bb")
    )
    assert first == second != []
    with Store(printed) as store, claim(store, dispatch(store, "x"), "w") as work:
        work.complete("done")


def test_a_damaged_schema_is_refused_with_the_next_step(cli, postgres_url):
    query(postgres_url, cli("migrate", "--sql")[1].replace(" % ", " %% "))
    with pytest.raises(StoreError, match="run dhp-sidecar migrate"):
        Store(postgres_url)
    assert cli("migrate", "--store", postgres_url)[0] == 0
    Store(postgres_url).close()
    query(postgres_url, "DROP TABLE dhp.probes")
    assert cli("migrate", "--store", postgres_url)[0] == 3


def test_a_copy_reads_like_the_original_and_its_work_continues(cli, source, postgres_url, tmp_path):
    url, unfinished = source
    (tmp_path / "handoffs.db-key").write_text("k" * 40 + "\n")
    assert cli("migrate", "--from", url, "--store", postgres_url)[0] == 2
    key = "--secret-key-file", tmp_path / "key"
    assert "verified 4 tasks" in cli("migrate", "--from", url, "--store", postgres_url, *key)[1]
    for command in ("tasks", "verify"):
        assert cli(command, "--json", "--store", postgres_url) == cli(command, "--json", "--store", url)
    assert query(postgres_url, "SELECT key_hash, body FROM dhp.keys, dhp.inbox") == [("k", b"{}")]
    assert postgres_backend().stored_keys(postgres_url) == []
    with Store(postgres_url) as store:
        resume(store, unfinished, "other").complete("late")
        assert status(store, unfinished)["status"] == "completed"
    assert "4 tasks were there already" in cli("migrate", "--from", tmp_path, "--store", postgres_url, *key)[1]
    assert (tmp_path / "key").read_text() == "k" * 40 + "\n"
    assert '"purged":3' in cli("purge", "--older-than", "1e-10", "--json", "--store", postgres_url)[1]


def test_a_store_that_is_in_use_or_damaged_is_not_copied(cli, source, postgres_url, tmp_path):
    with Store(source[0]):
        code, text = cli("migrate", "--from", source[0], "--store", postgres_url)
    assert (code, "stop its sidecars" in text) == (3, True)
    with closing(sqlite3.connect(tmp_path / "handoffs.db")) as file, file:
        file.execute("UPDATE entries SET body = x'7b7d' WHERE kind = 'step'")
    code, text = cli("migrate", "--from", source[0], "--store", postgres_url)
    assert (code, "is damaged" in text) == (3, True)
    assert query(postgres_url, "SELECT count(*) FROM dhp.handoffs") == [(0,)]


def test_another_history_of_a_task_is_never_overwritten(cli, source, postgres_url):
    with Store(postgres_url) as store:
        dispatch(store, "do", key="done")
    code, text = cli("migrate", "--from", source[0], "--store", postgres_url)
    assert (code, "another history" in text) == (3, True)
    assert query(postgres_url, "SELECT count(*) FROM dhp.handoffs") == [(1,)]
