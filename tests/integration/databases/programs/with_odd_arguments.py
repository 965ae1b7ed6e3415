"""Calls patched functions with unusual and with wrong arguments, and returns each result or error."""

import ast
import asyncio
import inspect
import os
import sqlite3

import asyncpg
import psycopg
import psycopg2

CALLS = """
lite.execute()
lite.execute(sql=ONE)
lite.execute(ONE, (), 3)
lite.execute(ONE, None)
lite.execute(5)
lite.executemany(INSERT)
lite.executemany(INSERT, None)
lite.executemany(INSERT, [1])
lite.executemany(INSERT, Indexed()).rowcount
lite.execute("SELECT ?", iter([1]))
lite.executescript(b"")
lite.commit(1)
lite.cursor(None)
lite.execute(ONE).fetchmany(size=1)
lite.execute(ONE).fetchmany(None)
lite.execute(ONE).fetchmany("1")
lite.execute(ONE).fetchall(1)
lite.backup()
three.cursor().execute()
three.cursor().execute(query="SELECT %s", params=[1]).fetchall()
three.cursor().execute(ONE, None, True)
three.cursor().execute(ONE, other=1)
three.cursor().execute(None)
three.cursor().execute("SELECT %s", iter([1]))
three.cursor().executemany(ONE, None)
three.cursor().executemany(query=ONE, params_seq=[])
three.commit(1)
psycopg.Connection.commit(self=three)
two.execute()
two.execute(query="SELECT %s", vars=[1]) or two.fetchmany(size=None)
two.execute(5)
two.execute(None)
two.executemany(ONE, None)
two.executemany(5, [])
two.callproc(b"abs", [-1]) and two.fetchall()
two.callproc(procname="now")
two.scroll(0, mode="sideways")
two.connection.commit(1)
await apg.fetchval(query=ONE)
await apg.fetchval(command=ONE)
await apg.fetchval("SELECT $1::int", args=1)
await apg.executemany(command="SELECT $1::int", args=[[1]])
await apg.executemany(ONE, None)
await apg.execute(ONE, timeout="1")
await apg.execute(None)
await apg.close(1)
await (await apg.prepare(ONE)).fetchval(query=ONE)
await (await apg.prepare("SELECT $1::int")).fetchval(args=1)
await asyncio.get_running_loop().create_task(coro=asyncio.sleep(0))
asyncio.get_running_loop().call_later(1)
__import__("threading").Thread().start(1)
__import__("smtplib").SMTP().sendmail("a")
__import__("http.client").client.HTTPConnection("unused.test").endheaders(None, True)
"""
ONE, INSERT = "SELECT 1", "INSERT INTO numbers VALUES (?)"


class Indexed:
    def __getitem__(self, index):
        return [[1], [2]][index]


async def outcomes(address, lite):
    lite.execute("CREATE TABLE numbers (n)")
    names = globals() | {"lite": lite, "three": psycopg.connect(address, autocommit=True)}
    names |= {"two": psycopg2.connect(address).cursor(), "apg": await asyncpg.connect(address)}
    found = []
    for line in CALLS.strip().splitlines():
        try:
            value = eval(compile(line, "call", "eval", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
            value = await value if inspect.iscoroutine(value) else value
        except Exception as error:  # noqa: BLE001
            value = error
        found.append(f"{line}: {value!r}".replace("'", "`"))
    return found


def main(address):
    path = f"{os.environ['NUMBERS']}.{os.getpid()}"
    return asyncio.run(outcomes(address, sqlite3.connect(path)))
