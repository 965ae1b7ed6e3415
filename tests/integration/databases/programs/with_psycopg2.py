"""Uses much of psycopg 2, and returns all that it sees."""

from contextlib import closing
from datetime import date
from decimal import Decimal

import psycopg2
from psycopg2 import extras, pool, sql

INSERT = "INSERT INTO orders (item, amount) VALUES (%s, %s) RETURNING id"
TYPES = """SELECT %s AS day, %s AS price, %s::jsonb AS doc, ARRAY[1, NULL] AS list, 'ü' AS text,
    md5('')::uuid AS id, int4range(1, 3) AS span, '1 day'::interval AS wait,
    '2020-01-02 03:04+00'::timestamptz AS at"""


def attempt(call, *arguments):
    try:
        return call(*arguments)
    except psycopg2.Error as error:
        return type(error), str(error), error.pgcode, error.diag.constraint_name


def transactions(db):
    with db, db.cursor() as cursor:
        cursor.execute(INSERT, ("tea", 1))
        yield cursor.fetchall(), cursor.rowcount, cursor.statusmessage, cursor.description, cursor.query
        cursor.execute("SAVEPOINT a")
        yield attempt(cursor.execute, INSERT, ("tea", 2)), db.get_transaction_status()
        cursor.execute("ROLLBACK TO SAVEPOINT a")
        cursor.executemany(INSERT, ((f"many {each}", each) for each in range(2)))
        yield cursor.rowcount, attempt(cursor.fetchall)
        yield extras.execute_values(
            cursor, "INSERT INTO orders (item) VALUES %s RETURNING id", [["v"]], fetch=True
        )
    cursor = db.cursor()
    cursor.execute(sql.SQL("DELETE FROM {}").format(sql.Identifier("orders")))
    yield cursor.rowcount, attempt(cursor.fetchone), db.status
    db.rollback()
    db.autocommit = True
    cursor.execute("UPDATE accounts SET balance = balance - 10 RETURNING balance")
    yield [*cursor], db.status
    yield attempt(cursor.executemany, INSERT, [("kept", 1), ("tea", 1)])
    with db:
        cursor.execute(INSERT, ("in a block", 1))
    cursor.execute("BEGIN")
    cursor.callproc("nextval", ["orders_id_seq"])
    yield cursor.fetchone()
    cursor.execute(INSERT, ("by statements", 1))
    cursor.execute("COMMIT")


def rows(db):
    extras.register_uuid(conn_or_curs=db)
    for kind in (extras.RealDictCursor, extras.DictCursor, extras.NamedTupleCursor, None):
        with db.cursor(cursor_factory=kind) as cursor:
            cursor.execute(TYPES, (date(2020, 1, 2), Decimal("1.10"), extras.Json({"a": [1]})))
            yield cursor.fetchone(), cursor.fetchone()
            cursor.execute("SELECT item FROM orders ORDER BY id")
            yield cursor.fetchmany(2), cursor.scroll(-1), cursor.rownumber, [*cursor], cursor.fetchall()
    with db.cursor() as cursor:
        cursor.execute("SELECT %s::bytea", [b"\xff"])
        yield [(type(each), bytes(each), each[0]) for each in cursor.fetchone()]
    yield isinstance(db, psycopg2.extensions.connection), isinstance(cursor, psycopg2.extensions.cursor)


def main(address):
    with closing(pool.ThreadedConnectionPool(1, 2, address).getconn()) as db:
        return [*transactions(db), *rows(db)]
