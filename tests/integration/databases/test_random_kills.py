"""Tasks that share a database are killed at random moments, and each of their writes happens once."""

import asyncio
import random
import signal

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.matrix import both_loops

pytestmark = pytest.mark.matrix

TASKS, STEPS, KILLS = 4, 60, 4
PROGRAMS = {
    "blocking": """
        db, result = connect(**{"timeout": 60} if "/" == ADDRESS[0] else {}), []
        for step in range(STEPS):
            db.execute("SELECT count(*) FROM orders").fetchall()
            db.execute("UPDATE accounts SET balance = balance + 1 WHERE name = 'ann'")
            result += db.execute(f"INSERT INTO orders (item) VALUES ('{NAME} {step}') RETURNING id").fetchall()[0]
            db.commit()
    """,
    "parallel": """
        import asyncpg
        async def branch(steps):
            return [await pool.fetchval('''WITH x AS (UPDATE accounts SET balance = balance + 1 WHERE name = 'ann')
                INSERT INTO orders (item) VALUES ($1) RETURNING id''', f"{NAME} {step}") for step in steps]
        async with asyncpg.create_pool(ADDRESS, min_size=2, max_size=2) as pool:
            result = sum(await asyncio.gather(*(branch(range(at, STEPS, 3)) for at in range(3))), [])
    """,
}


@pytest.mark.parametrize("victim", ["agent", "sidecar"])
@pytest.mark.parametrize(
    ("kind", "program"), [("file", "blocking"), ("server", "blocking"), ("server", "parallel")]
)
@both_loops()
async def test_each_write_happens_once(tasks, request, kind, program, victim):
    database, dice, reviews = request.getfixturevalue(kind), random.Random(f"{kind} {program} {victim}"), set()
    await tasks.start()
    sent = [tasks.run(database, f"NAME, STEPS = {name}, {STEPS}", PROGRAMS[program]) for name in range(TASKS)]

    async def settle():
        """Answers each review as an operator would, by the rows. Returns whether all tasks have completed."""
        handoffs = [await tasks.handoff(each) for each in sent]
        for name, handoff in enumerate(handoffs):
            if handoff.state == "review" and (key := (name, handoff.attempts)) not in reviews:
                assert (database.is_file, handoff.review["reason"]) == (True, "unknown_effect"), str(
                    handoff.review
                )
                reviews.add(key)
                has_happened = (
                    sum(each.startswith(f"{name} ") for each in database.items)
                    > handoff.calls.recorded + done[name]
                )
                done[name] += has_happened
                await tasks.resolve(
                    sent[name], "--done" if has_happened else "--not-done", handoff.review["effects"][0]["step"]
                )
        return all(each.state == "completed" for each in handoffs)

    async def has_rows(count):
        return await settle() or len(database.items) >= count

    done = [0] * TASKS
    for kills, count in enumerate(sorted(dice.sample(range(1, TASKS * STEPS), KILLS)), 1):
        await tasks.sidecar.noted("start", kills)
        await wait_for(lambda count=count: has_rows(count), SLOW_S)
        await asyncio.sleep(dice.random() / 100)
        if victim == "agent":
            tasks.kill()
        else:
            await asyncio.gather(*(each.close() for each in sent))
            tasks.sidecar.signal(signal.SIGKILL)
            tasks.sidecar.kill()
            tasks.sidecar.start()
            await tasks.stage.ready(tasks.sidecar)
    await wait_for(settle, SLOW_S)

    assert sorted(database.items) == sorted(f"{name} {step}" for name in range(TASKS) for step in range(STEPS))
    assert database.rows[1][0] == ("ann", 100 + TASKS * STEPS)
