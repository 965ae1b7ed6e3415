"""A finished tool does not run again, whatever client and language it has."""

import asyncio
import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.integration.databases.conftest import Database
from tests.integration.local.conftest import SLOW_S
from tests.integration.resume.conftest import APPLICATION, said

SOURCES = Path(__file__).with_name("languages")


def program_in(language, directory, monkeypatch):
    if language == "java":
        return [runtimes.jdk(17) / "java", SOURCES / "Agent.java"]
    if language == "go":
        env = os.environ | {"CGO_ENABLED": "0", "GOTOOLCHAIN": "local", "GOPROXY": "off"}
        build = [runtimes.go(), "build", "-o", directory / "agent", SOURCES / "agent.go"]
        subprocess.run(build, check=True, env=env)
        return [directory / "agent"]
    if language == "bun":
        monkeypatch.setenv("BUN", str(runtimes.bun()))
    return ["node", SOURCES / "agent.mjs"]


def kill_when_all_have(shop, results, conversations):
    """Kills the agent once, when each conversation waits for the model with so many results."""
    together, is_done = threading.Barrier(conversations, lambda: (shop.kill(), is_done.set())), threading.Event()
    shop.on_call = lambda asked: len(asked.results) == results and not is_done.is_set() and together.wait(SLOW_S)


@pytest.mark.parametrize(
    "language", ["node", *(pytest.param(name, marks=pytest.mark.matrix) for name in ("go", "java", "bun"))]
)
async def test_two_conversations_resume(shop, language, tmp_path, monkeypatch):
    await shop.begin(program=program_in(language, tmp_path, monkeypatch))
    kill_when_all_have(shop, 2, conversations=2)
    tasks = await asyncio.gather(*(shop.open(f"do mail:{name}1 mail:{name}2 mail:{name}3", name) for name in "ab"))
    assert [said(await shop.answer(task)) for task in tasks] == [
        f"Turn 1 is done: mail {name}1, mail {name}2, mail {name}3" for name in "ab"
    ]
    assert (sorted(shop.mails), len(shop.calls)) == (["a1", "a2", "a3", "b1", "b2", "b3"], 8)


async def test_a_replayed_id_never_meets_a_database_that_is_not_recorded(shop, postgres_url, monkeypatch):
    database, directory = Database(postgres_url), shop.stage.directory
    for table in ("turns", "items"):
        database.query(f"CREATE TABLE {table} (id TEXT PRIMARY KEY, what TEXT)")
    monkeypatch.setenv("DATABASE", database.address)
    (directory / "node_modules").symlink_to(node_modules(SOURCES / "node_postgres"))
    await shop.begin(program=["node", shutil.copy(SOURCES / "agent.mjs", directory)])
    shop.kills = [3]
    assert (
        await shop.say("do insert:tea insert:jam insert:egg")
        == "Turn 1 is done: insert tea, insert jam, insert egg"
    )
    assert database.query("SELECT what FROM items ORDER BY what") == [("egg",), ("jam",), ("tea",)]
    assert (len(database.query("SELECT id FROM turns")), len(shop.calls)) == (2, 4)


@pytest.mark.parametrize("is_cut", [False, True])
async def test_an_effect_of_unknown_origin_needs_a_review_only_in_a_cut_round(shop, is_cut):
    await shop.begin(program=[sys.executable, "-S", APPLICATION])
    together = threading.Barrier(2)
    shop.on_call = lambda asked: len(asked.results) > 1 or together.wait(SLOW_S)
    texts = [f"do pay:{name} wait:{name}! pay:last" if not is_cut else f"do pay:{name}! pay:last" for name in "ab"]
    tasks = [await shop.open(text, text[7]) for text in texts]
    await shop.sidecar.noted("hold", 2)
    shop.kill()
    if is_cut:
        assert [(await shop.in_review(task))["reason"] for task in tasks] == ["unknown_origin"] * 2
    else:
        assert all([said(await shop.answer(task)).endswith("pay last") for task in tasks])
    assert sorted(shop.payments) == (["a!", "b!"] if is_cut else ["a", "b", "last", "last"])
