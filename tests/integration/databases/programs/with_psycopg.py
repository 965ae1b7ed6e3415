"""Uses much of psycopg 3, and returns all that it sees."""

import asyncio
from datetime import date
from decimal import Decimal

import psycopg
from psycopg import sql
from psycopg.rows import dict_row, namedtuple_row
from psycopg.types.json import Jsonb
from psycopg_pool import AsyncConnectionPool, ConnectionPool

INSERT = "INSERT INTO orders (item, amount) VALUES (%s, %s) RETURNING id"
TYPES = """SELECT %s AS day, %s AS price, %s AS doc, '\\xff'::bytea AS data, ARRAY[1, NULL] AS list, 'ü' AS text,
    int4range(1, 3) AS span, '1 day'::interval AS wait, md5('')::uuid AS id, NULL AS nothing"""


def attempt(call, *arguments):
    try:
        return call(*arguments)
    except psycopg.Error as error:
        return type(error), str(error), error.sqlstate, error.diag.constraint_name


def transactions(address):
    with psycopg.connect(address) as db:
        yield db.execute("SELECT count(*) FROM orders").fetchone(), db.info.transaction_status.name
        cursor = db.execute(INSERT, ("tea", 1))
        yield cursor.fetchall(), cursor.rowcount, cursor.statusmessage, cursor.description
        try:
            with db.transaction():
                db.execute(INSERT, ("undone", 1))
                db.execute(INSERT, ("tea", 2))
        except psycopg.errors.UniqueViolation as error:
            yield error.diag.constraint_name
        cursor.executemany(INSERT, ((f"many {each}", each) for each in range(2)), returning=True)
        yield cursor.fetchone(), cursor.nextset(), cursor.fetchone(), cursor.nextset()
        db.commit()
        yield attempt(db.execute, INSERT, ("tea", 3)), db.info.transaction_status.name
        yield attempt(db.execute, "SELECT 1")
        db.commit()
        with db.transaction(force_rollback=True):
            db.execute(INSERT, ("rolled back", 1))
        with db.transaction():
            cursor.executemany("UPDATE accounts SET balance = balance - 1 WHERE name = %s", [("ann",), ("bob",)])
            yield cursor.rowcount
        db.execute(sql.SQL("INSERT INTO {} (item) VALUES ({})").format(sql.Identifier("orders"), "at the exit"))


def autocommit(address):
    with psycopg.connect(address, autocommit=True, row_factory=dict_row) as db:
        db.execute("""CREATE FUNCTION take() RETURNS integer LANGUAGE sql
            AS $$ UPDATE accounts SET balance = balance - 5 WHERE name = 'ann' RETURNING balance; $$""")
        yield db.execute("SELECT take()").fetchall(), db.execute(INSERT, ("by itself", 1)).fetchone()
        yield attempt(db.execute, INSERT, ("tea", 3)), db.info.transaction_status.name
        yield db.execute("DO $$ BEGIN INSERT INTO orders (item) VALUES ('block'); COMMIT; END $$").statusmessage
        yield db.execute("SELECT pg_try_advisory_lock(7)").fetchone(), db.execute("VACUUM orders").statusmessage
        for is_binary in (False, True):
            given = date(2020, 1, 2), Decimal("1.10"), Jsonb({"a": [1]})
            yield db.cursor(binary=is_binary).execute(TYPES, given).fetchone()
        cursor = db.cursor(row_factory=namedtuple_row).execute("SELECT item FROM orders ORDER BY id; SELECT 2")
        yield cursor.fetchmany(2), cursor.scroll(-1), [*cursor], cursor.nextset(), cursor.fetchall()


async def in_pool(address, *, begin_alike=False):
    async with AsyncConnectionPool(address, min_size=2, open=False) as pool:

        async def take(name):
            async with pool.connection() as db, db.transaction():
                locked = "%" if begin_alike else name
                await db.execute(
                    "SELECT balance FROM accounts WHERE name LIKE %s ORDER BY name FOR UPDATE", [locked]
                )
                cursor = await db.execute("UPDATE accounts SET balance = balance - 1 WHERE name = %s", [name])
                return cursor.rowcount

        return await asyncio.gather(take("ann"), take("bob"), take("ann"))


def main(address):
    seen = [*transactions(address), *autocommit(address), asyncio.run(in_pool(address))]
    with ConnectionPool(address, min_size=1, open=False) as pool, pool.connection() as db:
        return [*seen, db.execute("SELECT * FROM accounts ORDER BY name").fetchall()]
