"""What the hook reads from a text of SQL."""

import importlib.util
from pathlib import Path

import pytest

from sidecar import hook

spec = importlib.util.spec_from_file_location(
    "sql", Path(hook.__file__).parent / "python" / "_dhp_hook" / "database" / "sql.py"
)
spec.loader.exec_module(sql := importlib.util.module_from_spec(spec))

BOTH = {
    sql.READ: [
        "select 'insert; update' -- delete", '/* x; */ SELECT "update me" FROM t;', "(SELECT count(*) FROM t)",
        "SELECT * FROM t FOR UPDATE", "create table if not exists t (a)",
        "CREATE UNIQUE INDEX IF NOT EXISTS i ON t",
    ],
    sql.WRITE: [
        "\ufeff insert into t values (1)", "WITH x AS (DELETE FROM t RETURNING *) SELECT * FROM x", "DROP TABLE t",
        "CREATE TABLE IF NOT EXISTS t AS SELECT 1", "EXPLAIN ANALYZE UPDATE t SET a = 1",
    ],
    sql.SCRIPT: ["VACUUM", "BEGIN; DELETE FROM t; COMMIT;", "frobnicate t"],
    sql.STREAM_IN: ["BEGIN; DELETE FROM t", "DELETE FROM t; COMMIT", "COMMIT; BEGIN"],
    sql.COMMIT: ["commit;", "END TRANSACTION"],
    sql.UNDO: ["ROLLBACK TRANSACTION TO SAVEPOINT a"],
    sql.SESSION: ["", "-- nothing"],
}  # fmt: skip
POSTGRES = {
    sql.READ: ["SELECT $a$ ; delete $$ $a$, E'\\'; delete'", "SHOW all"],
    sql.MAY_WRITE: ["SELECT charge(1)", "SELECT s.nextval ('s')", "EXECUTE p(1)", 'SELECT "Take"()'],
    sql.WRITE: ["SELECT pg_notify('a', 'b')", "SELECT 1 INTO t", "DELETE FROM a; DELETE FROM b"],
    sql.SCRIPT: ["CALL p()", "CREATE INDEX CONCURRENTLY IF NOT EXISTS i ON t (a)"],
    sql.SESSION: ["SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;"],
    sql.TRY_LOCK: ["SELECT pg_try_advisory_lock(hashtext('a'))"],
    sql.BEGIN: ["BEGIN; SET LOCAL role = a"],
    sql.STREAM: ["COPY (SELECT a FROM t) TO STDOUT", "LISTEN a", "DECLARE c CURSOR FOR SELECT 1"],
    sql.STREAM_IN: ["COPY t FROM STDIN", "PREPARE TRANSACTION 'a'", "SELECT set_config('a.b', 'c', true), pay()"],
}
SQLITE = {
    sql.READ: ["PRAGMA main.table_info('t')", "PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS t (a)"],
    sql.WRITE: ["CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT CASE WHEN a THEN 1 END; DELETE FROM u; END;"],
    sql.SCRIPT: ["PRAGMA user_version = 2", "DELETE FROM a; DELETE FROM b"],
    sql.SESSION: ["PRAGMA foreign_keys = ON", "ATTACH 'b.db' AS b"],
}


@pytest.mark.parametrize(
    ("is_postgres", "cases"), [(True, BOTH), (False, BOTH), (True, POSTGRES), (False, SQLITE)]
)
def test_each_text_has_its_kind(is_postgres, cases):
    expected = {text: kind for kind, texts in cases.items() for text in texts}
    assert {text: sql.parse(text, is_postgres).kind for text in expected} == expected


def test_a_write_names_its_tables_and_shows_no_literal():
    found = sql.parse(
        """INSERT INTO shop."Orders" VALUES ('it''s', 4111, $1) ON CONFLICT DO UPDATE SET a = 1""", True
    )
    assert found.tables == ("orders",)
    assert found.shown == "INSERT INTO shop.Orders VALUES (?, ?, $1) ON CONFLICT DO UPDATE SET a = ?"


def test_a_foreign_key_empties_no_table():
    assert not sql.parse("CREATE TABLE a (b REFERENCES c (d) ON DELETE CASCADE)", False).empties
    assert sql.parse("DELETE FROM a", False).empties
