"""Uses much of asyncpg, and returns all that it sees."""

import asyncio
import json
from datetime import date
from decimal import Decimal

import asyncpg

INSERT = "INSERT INTO orders (item, amount) VALUES ($1, $2) RETURNING id"
TYPES = """SELECT $1::date AS day, $2::numeric AS price, $3::jsonb AS doc, '\\xff'::bytea AS data, 'ü' AS text,
    ARRAY[1, NULL] AS list, int4range(1, 3) AS span, '1 day'::interval AS wait, md5('')::uuid AS id,
    '2020-01-02 03:04+00'::timestamptz AS at, '10.0.0.1'::inet AS host, accounts AS whole, 1 AS twice, 2 AS twice
    FROM accounts WHERE name = 'ann'"""


async def attempt(call):
    try:
        return await call
    except asyncpg.PostgresError as error:
        return type(error), str(error), error.sqlstate, getattr(error, "constraint_name", None)


async def transactions(db):
    yield await db.fetchval("SELECT count(*) FROM orders"), await db.fetchrow("SELECT 1 WHERE false")
    async with db.transaction(isolation="serializable"):
        yield await db.fetch(INSERT, "tea", 1), db.is_in_transaction()
        try:
            async with db.transaction():
                await db.execute(INSERT, "undone", 1)
                await db.execute(INSERT, "tea", 2)
        except asyncpg.UniqueViolationError as error:
            yield error.constraint_name
        yield await db.executemany(INSERT, ((f"many {each}", each) for each in range(2)))
    yield await attempt(db.execute(INSERT, "tea", 3)), await db.execute(INSERT, "by itself", 1)
    yield await db.execute("UPDATE accounts SET balance = balance - 1; UPDATE accounts SET balance = balance * 2")
    try:
        await db.execute("INSERT INTO orders (item) SELECT 'late' FROM pg_sleep(600)", timeout=0.05)
    except TimeoutError:
        yield await db.fetchval("SELECT count(*) FROM orders WHERE item = 'late'")
    try:
        await db.executemany(INSERT, ((f"{each}" * 40_000, 1 // each) for each in range(9, -1, -1)))
    except ZeroDivisionError:
        yield await db.fetchval("SELECT count(*) FROM orders")
    prepared = await db.prepare(INSERT)
    yield await prepared.fetchval("prepared", 1), prepared.get_statusmsg()
    await db.set_type_codec("jsonb", encoder=json.dumps, decoder=json.loads, schema="pg_catalog")
    row = await db.fetchrow(TYPES, date(2020, 1, 2), Decimal("1.10"), {"a": [1]})
    yield row, row["twice"], row["whole"]["name"], isinstance(row, asyncpg.Record)


async def everything(address):
    async with asyncpg.create_pool(address, min_size=2, max_size=2) as pool:
        async with pool.acquire() as db:
            seen = [each async for each in transactions(db)]
        take = "UPDATE accounts SET balance = balance - 1 WHERE name = $1"
        seen += await asyncio.gather(*(pool.execute(take, name) for name in ("ann", "bob", "ann")))
        return [*seen, await pool.fetch("SELECT * FROM accounts ORDER BY name")]


def main(address):
    return asyncio.run(everything(address))
