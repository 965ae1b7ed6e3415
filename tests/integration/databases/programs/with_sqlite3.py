"""Uses much of ``sqlite3`` and aiosqlite, and returns all that it sees."""

import asyncio
import sqlite3
from contextlib import closing
from decimal import Decimal

import aiosqlite

INSERT = "INSERT INTO orders (item, amount) VALUES (?, ?)"


class Counting(sqlite3.Connection):
    commits = 0

    def commit(self):
        self.commits += 1
        super().commit()


def attempt(call, *arguments):
    try:
        return call(*arguments)
    except sqlite3.Error as error:
        return error, getattr(error, "sqlite_errorname", None)


def transactions(address):
    with closing(sqlite3.connect(address, factory=Counting)) as db:
        db.executescript("PRAGMA foreign_keys = ON; CREATE TABLE IF NOT EXISTS notes (text, data blob);")
        yield db.execute("PRAGMA foreign_keys").fetchone(), db.execute("SELECT count(*) FROM orders").fetchone()
        cursor = db.execute(INSERT, ("tea", 1))
        yield cursor.lastrowid, cursor.rowcount, cursor.description, db.in_transaction
        yield attempt(db.execute, INSERT, ("tea", 2)), db.in_transaction
        db.execute("SAVEPOINT a")
        yield db.executemany(INSERT, ((f"undone {each}", each) for each in range(3))).rowcount
        db.execute("ROLLBACK TO a")
        db.commit()
        with db:
            yield db.execute("UPDATE accounts SET balance = balance - 10 RETURNING name, balance").fetchall()
        db.execute(INSERT, ("rolled back", 1))
        db.rollback()
        db.execute(INSERT, ("lost with the next", 1))
        yield attempt(db.execute, "INSERT OR ROLLBACK INTO orders (item) VALUES ('tea')"), db.in_transaction
        db.execute(INSERT, ("before a script", 1))
        db.executescript("BEGIN; INSERT INTO orders (item) VALUES ('script; one'); COMMIT;")
        db.execute("INSERT INTO notes VALUES (:text, :data)", {"text": "ü\0", "data": memoryview(b"\xff")})
        db.isolation_level = None
        yield db.commits, db.in_transaction, db.execute("SELECT * FROM notes").fetchall()
        yield attempt(db.executemany, INSERT, [("kept", 1), ("tea", 1)]), db.in_transaction
        yield db.execute(INSERT, ("by itself", 1)).lastrowid, db.execute("SELECT last_insert_rowid()").fetchone()
        db.execute("SAVEPOINT outer")
        db.execute(INSERT, ("released", 1))
        db.execute("RELEASE outer")
        db.execute("BEGIN IMMEDIATE")
        db.execute("DELETE FROM orders WHERE item = 'kept'")
        db.execute("END")


def rows(address):
    sqlite3.register_converter("money", lambda data: Decimal(data.decode()))
    with closing(sqlite3.connect(f"file:{address}", uri=True, detect_types=sqlite3.PARSE_COLNAMES)) as db:
        db.row_factory = sqlite3.Row
        cursor = db.execute('SELECT item, id * 1.5 AS "price [money]", 9e999 AS large FROM orders ORDER BY id')
        yield cursor.description, dict(cursor.fetchone()), [*map(tuple, cursor.fetchmany(2))]
        yield [each["item"] for each in cursor], cursor.fetchall(), cursor.fetchone(), cursor.rowcount
        yield attempt(db.execute, "SELECT missing"), attempt(db.execute, "SELECT ?", (object(),))[0].args[0][:5]
        yield isinstance(db, sqlite3.Connection), type(cursor) is sqlite3.Cursor
    yield attempt(cursor.fetchone), attempt(db.execute, "SELECT 1")


async def with_aiosqlite(address):
    async with aiosqlite.connect(address) as db:
        before = await db.execute_fetchall("SELECT count(*) FROM orders")
        number = await db.execute_insert(INSERT, ("async", 1))
        await db.commit()
        async with db.execute("SELECT item FROM orders ORDER BY id") as cursor:
            return before, number, [each async for each in cursor]


def main(address):
    return [*transactions(address), *rows(address), asyncio.run(with_aiosqlite(address))]
