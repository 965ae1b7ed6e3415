"""A read in a background loop may be another task's. It is recorded if only its own task is at work."""

import sqlite3
from contextlib import closing

from tests.integration.redis.conftest import shop  # noqa: F401

KEEPS_ITS_RUN = """
    import contextvars
    sys.kept = contextvars.copy_context()
"""
READS = """
    import sqlite3, threading
    found, has_read = [], threading.Event()
    def work():
        while not found:
            found.extend(sqlite3.connect(DIRECTORY / "stock.db").execute("SELECT count FROM stock").fetchall())
        has_read.set()
    threading.Thread(target=work).start()
    has_read.wait()
    result = found
    post(SHOP, found); hold()
"""


async def test_a_task_that_has_ended_keeps_no_background_read_from_being_replayed(local, shop):  # noqa: F811
    with closing(sqlite3.connect(local.stage.directory / "stock.db")) as stock:
        stock.executescript("CREATE TABLE stock (count); INSERT INTO stock VALUES (5)")
        await local.start()
        await local.result(local.send(KEEPS_ITS_RUN))
        await local.holding(task := local.send(f"SHOP = {shop.url!r}", READS))
        stock.executescript("UPDATE stock SET count = 4")
    await local.kill_agent(task)
    assert (await local.result(task), len(shop.seen)) == ("[(5,)]", 1)
