"""Generated tool loops, with an own store, start-up repairs and unrecorded tools, equal their unbroken runs.

``LOOP_SEEDS=100-200`` runs other programs than CI's.
"""

import os
import random
import sqlite3
from contextlib import closing
from typing import NamedTuple

import pytest

from tests.integration.resume.conftest import said, shop_on
from tests.integration.support.stage import staged

FIRST, LAST = map(int, os.environ.get("LOOP_SEEDS", "0-5").split("-"))
STORES = [(), ("jsonl",), ("sqlite",), ("sqlite", "interrupts"), ("sqlite", "jobs", "continues")]
JOBS = [(), ("jobs", "fails jobs"), ("jobs", "fails jobs", "job by message")]
HABITS = ["pid", "digest", "secret", "title", "stream", "asks"]
RECORDED, UNRECORDED = ["pay", "insert", "stamp"], ["mail", "write"]


class Program(NamedTuple):
    """``turns`` has rounds of calls. The agent is killed in the model calls ``kills``, or in a call with ``!``."""

    traits: list
    api: str
    turns: list
    kills: list

    def values(self, *tools):
        calls = (call for turn in self.turns for calls in turn for call in calls)
        return [what for tool, what in calls if tool in tools]


def generate(seed):
    draw, names = random.Random(seed), (f"item{number}" for number in range(100))
    store = draw.choice(STORES)
    traits = [*store, *(() if "jobs" in store else draw.choice(JOBS)), "credits", *draw.sample(HABITS, 2)]
    if "asks" in traits:  # the order's id would be drawn anew, which needs a review: see the resume's limits
        traits.append("no order")

    def calls():
        return [(tool, next(names)) for tool in draw.choices(RECORDED + UNRECORDED, k=draw.choice([1, 1, 2]))]

    turns = [[calls() for _ in range(draw.randint(1, 3))] for _ in range(3)]
    killed = turns[number := draw.randrange(2)]
    before = sum(len(turn) + 1 for turn in turns[:number])
    killed.insert(draw.randint(0, len(killed)), [("add", "cart")])
    killed.append([("checkout", "cart")])
    kills = sorted(draw.sample(range(before + 1, before + len(killed) + 2), draw.choice([0, 1, 1, 2])))
    if not kills:
        killed.insert(draw.randint(0, len(killed)), [(draw.choice(["pay", "insert"]), "held!")])
    return Program(traits, draw.choice(["chat", "responses", "anthropic", "gemini", "converse"]), turns, kills)


@pytest.mark.xdist_group("loops")
@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
async def test_a_loop_behaves_as_it_does_unbroken(tmp_path, monkeypatch, seed):
    program, results, ids, answer = generate(seed), [], {}, ""
    async with staged(tmp_path) as stage, shop_on(stage, monkeypatch.setenv) as shop:
        await shop.begin(*program.traits, api=program.api, reasoning=True)
        shop.kills = program.kills
        for number, turn in enumerate(program.turns, 1):
            text = " ".join(["do", *("&".join(map(":".join, calls)) for calls in turn)])
            task = await shop.open(text, **ids)
            if "!" in text:
                await shop.sidecar.noted("hold")
                shop.kill()
            ids = {"taskId": task} if "asks" in program.traits else {}
            results += [" ".join(call) for calls in turn for call in calls]
            answer = said(await shop.answer(task, after=answer))
            assert answer == f"Turn {number} is done: {', '.join(results)}", program
        ledger = shop.file("ledger").read_text().split() if shop.file("ledger").exists() else []
        with closing(sqlite3.connect(shop.file("app.db"))) as database:
            orders = [item for (item,) in database.execute("SELECT item FROM orders WHERE item NOT LIKE 'do %'")]
            [(credits_left,)] = database.execute("SELECT n FROM credits")
        assert (shop.mails, ledger) == (program.values("mail"), program.values("write")), program
        assert (shop.payments, orders) == (program.values("pay", "stamp", "checkout"), program.values("insert"))
        assert (credits_left, len(shop.calls)) == (7, sum(len(turn) + 1 for turn in program.turns)), program
