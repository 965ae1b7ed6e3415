"""The hook's own connections work under any event loop, and when the next user has another or none."""

import pytest

from tests.integration.databases.conftest import HERE
from tests.matrix import both_loops, matrix
from tests.overlay import overlay

RECORDED = """
    from sidecar.worker import recorded
    @recorded
    async def echo(text):
        note("echo")
        return text
"""


@both_loops(ci=["uvloop"])
async def test_a_blocking_driver_follows_an_asynchronous_one_and_a_transaction_may_be_large(tasks, server, file):
    await tasks.start()
    seen = tasks.run(server, f"""
        import asyncpg, sqlite3
        db = await asyncpg.connect(ADDRESS)
        await db.execute("INSERT INTO orders (item) VALUES ('tea')")
        with sqlite3.connect({file.address!r}) as other:
            other.execute("INSERT INTO orders (item) VALUES ('cake')")
        async with db.transaction():
            for each in range(3000):
                await db.execute("INSERT INTO orders (item) VALUES ($1)", f"{{each:1500}}")
        hold()
    """)  # fmt: skip
    await tasks.kill_agent(seen)

    assert (await tasks.result(seen), len(server.items), file.items) == ("None", 3001, ["cake"])


@both_loops()
async def test_a_transaction_that_is_cancelled_at_any_point_leaves_the_next_one_working(tasks, server, file):
    await tasks.start()
    seen = tasks.run(server, f"""
        import asyncpg, sqlite3
        async def order(db, item):
            await db.execute("INSERT INTO orders (item) VALUES ($1)", item * 1500)
        result, other = 0, sqlite3.connect({file.address!r}, isolation_level=None)
        for turns in range(12):
            db = await asyncpg.connect(ADDRESS)
            task = asyncio.ensure_future(order(db, f"{{turns:02}}"))
            for _ in range(turns):
                await asyncio.sleep(0.001)
            task.cancel()
            await asyncio.wait([task])
            result += other.execute("INSERT INTO orders (amount) VALUES (1)").rowcount
            db.terminate()
    """)  # fmt: skip

    assert (await tasks.result(seen), len(file.items)) == ("12", 12)


LOOPS = {
    "asyncio": "result = asyncio.run(main())",
    "uvloop": "import uvloop; result = uvloop.run(main())",
    "trio": "import trio; result = trio.run(main)",
    "anyio on trio": "import anyio; result = anyio.run(main, backend='trio')",
    "no loop": "try: main().send(None)\nexcept StopIteration as stop: result = stop.value",
}


@pytest.mark.parametrize("loop", matrix(LOOPS, ci=["trio"]))
async def test_a_large_call_of_a_function_and_a_write_are_replayed_under_any_loop(tasks, file, loop):
    await tasks.start()
    seen = tasks.run(file, f"sys.path.append({str(overlay(HERE / 'loops.txt'))!r})", RECORDED, """
        async def main():
            size = len(await echo("x" * 3_000_000))
            with connect() as db:
                db.execute("INSERT INTO orders (item) VALUES ('tea')")
            return size
    """, LOOPS[loop], "hold()")  # fmt: skip
    await tasks.kill_agent(seen)

    assert (await tasks.result(seen), len(tasks.noted("echo")), file.items) == ("3000000", 1, ["tea"])
