"""A restarted agent has only its first refresh token. The server must never see a spent one."""

import sqlite3
from contextlib import closing

import pytest

from bridge.lifecycle.states import State
from sidecar.testing.processes import wait_for


@pytest.mark.parametrize("language", [pytest.param("python", marks=pytest.mark.matrix), "node"])
async def test_a_spent_token_is_not_sent_by_a_rerun_or_by_another_task(shop, language):
    await shop.start(language)
    await shop.completes(shop.send("refresh pay"))
    tasks = [await shop.waiting("refresh pay wait pay") for _ in range(2)]
    await shop.kill_agent()
    for seen in tasks:
        await shop.completes(seen)
    await shop.kill_all()
    await shop.start(language)
    await shop.completes(shop.send("refresh pay"))
    assert (shop.presented, shop.payments) == ([*range(len(shop.presented))], 6)
    files = [each for each in shop.directory.rglob("*") if each.is_file() and each.name != "agent.mjs"]
    assert not [each for each in files for text in (b"secret+", b"access-secret") if text in each.read_bytes()]


@pytest.mark.matrix
@pytest.mark.parametrize("answer", ["--done", "--not-done"])
async def test_a_refresh_whose_answer_is_lost_needs_a_review(shop, answer):
    await shop.start("node")
    shop.may_answer.clear()
    seen = shop.send("refresh pay")
    await wait_for(lambda: shop.presented and seen.frames)
    await shop.kill_all()
    shop.may_answer.set()
    await shop.start("node")
    [effect] = (await shop.rests(seen)).review["effects"]
    assert (effect["reason"], shop.presented) == ("unknown_effect", [0])
    shop.presented.clear()
    await shop.order("review", "resolve", seen.task_id, answer, effect["step"])
    expected = (State.FAILED, []) if answer == "--done" else (State.COMPLETED, [0])
    assert ((await shop.rests(seen)).state, shop.presented) == expected


@pytest.mark.parametrize("refused", ["oauth-grant/%", pytest.param("oauth-%", marks=pytest.mark.matrix)])
async def test_a_successor_that_the_store_has_refused_still_counts(shop, refused):
    await shop.start("node")
    await shop.completes(shop.send("refresh"))
    shop.may_answer.clear()
    seen = shop.send("refresh wait refresh")
    await wait_for(lambda: shop.presented == [0, 1])
    with closing(sqlite3.connect(shop.stage.store_url.removeprefix("sqlite:///"))) as store:
        fails = "BEGIN SELECT abs(-9223372036854775807 - 1); END"
        store.execute(f"CREATE TRIGGER outage BEFORE INSERT ON meta WHEN new.name LIKE '{refused}' {fails}")
        shop.may_answer.set()
        await wait_for(lambda: seen.texts)
        store.execute("DROP TRIGGER outage")
    (shop.directory / "go").touch()
    await shop.rests(seen)
    assert shop.presented == [0, 1, 2]
    await shop.kill_agent()
    await shop.completes(shop.send("refresh"))
