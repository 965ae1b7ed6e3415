"""A conversation that was not given back does not act, and one that was changes no other's result."""

import json
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from sidecar.testing.processes import wait_for
from sidecar.testing.stage import V1
from tests.frameworks.environments import node_modules, python_of
from tests.integration.conversations.conftest import Talk, notices, said
from tests.integration.databases.conftest import query
from tests.integration.local.conftest import SLOW_S
from tests.integration.redis.conftest import server  # noqa: F401
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message
from tests.matrix import matrix

AGENT = Path(__file__).with_name("cart_agent.py")
NODE_PACKAGES = Path(__file__).parents[2] / "generator" / "node_packages"
IN_LIBRARIES = ("alru_cache", "cachetools", "redis")
CACHES = ("functools", "dict", "named dict", "price list", "menu", "database", *IN_LIBRARIES, "none")
NODE_CACHES = ("map", "promise", "catalog", "redis", "none")
or_control = pytest.mark.parametrize("kills", matrix([True, False]), ids=["kill", "control"])


class Store(Talk):
    """The agent's sidecar, and the shop behind it. With ``keeps_count``, taking an item lowers its stock."""

    def __init__(self, stage):
        self.stage, self.price, self.stock, self.paid, self.keeps_count = stage, 10, 5, [], True
        self.sql("CREATE TABLE goods AS SELECT 'tea' AS item, 10 AS price, 5 AS stock")

    def sql(self, statement):
        with closing(sqlite3.connect(self.stage.directory / "shop.db")) as database, database:
            database.execute(statement)

    def respond(self, exchange):
        self.stock -= exchange.path == "/take" and self.keeps_count
        self.paid += [json.loads(exchange.body)["total"]] if exchange.path == "/pay" else []
        return exchange.answer(
            json.dumps({"tea": self.stock} if exchange.path == "/stock" else self.price).encode()
        )

    async def open(self, *traits, **settings):
        python = sys.executable if {*traits}.isdisjoint([*IN_LIBRARIES, "stock in redis"]) else python_of("caches")
        await self.start([python, AGENT], arguments=[json.dumps({"shop": self.url, "traits": traits} | settings)])

    async def open_node(self, trait, **settings):
        settings |= {"shop": self.url, "traits": [trait], "modules": str(node_modules(NODE_PACKAGES))}
        await self.start(["node", AGENT.with_suffix(".cjs")], arguments=[json.dumps(settings)])

    async def restart(self, kills=True):
        if kills:
            await self.kill()

    async def tell(self, text, context="c", key=""):
        """Returns a task once it has completed, or its id if it waits for a review."""
        params = message(text, contextId=context) | {"configuration": {"returnImmediately": True}}
        task = (await self._rpc("SendMessage", params, key))["task"]["id"]
        return await wait_for(lambda: self.outcome(task, key), SLOW_S, "the task has ended or is in review")

    async def outcome(self, task, key=""):
        handoff = await self.stage.handoff(task)
        if handoff.terminal:
            return await self._rpc("GetTask", {"id": task}, key)
        return task if handoff.review else None

    async def allow(self, task):
        await self.command("review", "resolve", task, "--yes", "--control-port", str(self.sidecar.control_port))

        async def completed():
            return isinstance(found := await self.outcome(task), dict) and found

        return await wait_for(completed, SLOW_S, "the task has completed")

    async def _rpc(self, method, params, key):
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        headers = V1 | ({"X-Api-Key": key} if key else {})
        url = self.sidecar.url + self.sidecar.rpc_path
        return (await self.stage.web.post(url, json=call, headers=headers, timeout=SLOW_S)).json()["result"]


@pytest.fixture
async def store(stage):
    made = Store(stage)
    async with RawAgent(made.respond) as shop:
        made.url = shop.url
        yield made


@or_control
async def test_a_lost_cart_is_not_checked_out_without_a_review(store, tmp_path, kills):
    await store.open()
    for context in ("c", "later", "file"):
        await store.tell("tea write", context)
    await store.restart(kills)
    assert said(await store.tell("hello", "later")) == "hello"
    turns = [("checkout", "c"), ("checkout", "later"), ("checkout ledger", "file")]
    tasks = [await store.tell(*turn) for turn in turns]
    if not kills:
        assert [*map(said, tasks)] == ["paid 15"] * 3
        return
    for task in tasks:
        assert "is not recorded" in (await store.in_review(task))["effects"][0]["call"]
    assert (store.paid, (tmp_path / "ledger").exists()) == ([], False)

    allowed = await store.allow(tasks[0])
    assert (said(allowed), bool(notices(allowed)[1]), store.paid) == ("paid 5", True, [5])
    assert said(await store.tell("checkout")) == "paid 5"


@or_control
async def test_a_late_effect_counts_only_against_its_own_task(store, tmp_path, kills):
    await store.open()
    innocent = await store.tell("tea")
    await store.tell("tea late", "other")
    (tmp_path / "go").touch()
    await store.sidecar.noted("late")
    assert "verdict: protected\n" in await store.command("show", innocent["id"])
    await store.restart(kills)
    assert said(await store.tell("checkout")) == "paid 15"
    other = await store.tell("checkout", "other")
    if kills:
        assert "after it ended" in (await store.in_review(other))["effects"][0]["call"]
    assert store.paid == ([15] if kills else [15, 15])


@or_control
async def test_a_conversation_goes_back_only_to_the_same_credentials(store, kills):
    await store.open()
    for context in ("same", "renewed"):
        await store.tell("tea", context, key="ann-1")
    await store.restart(kills)
    assert said(await store.tell("checkout", "same", key="ann-1")) == "paid 15"
    renewed = await store.tell("checkout", "renewed", key="ann-2")
    if kills:
        assert "nothing proves" in (await store.in_review(renewed))["effects"][0]["call"]
    assert store.paid == ([15] if kills else [15, 15])


@pytest.mark.parametrize(
    ("cache", "is_node"),
    [
        *matrix([(cache, False) for cache in CACHES], ci=["functools", "dict", "redis"]),
        *matrix([(cache, True) for cache in NODE_CACHES], ci=["map", "promise"]),
    ],
)
async def test_a_new_customer_does_not_pay_a_restored_price(store, request, cache, is_node):
    redis = request.getfixturevalue("server") if cache == "redis" else None
    if redis:
        redis("SET", "tea", 10)
    await (store.open_node if is_node else store.open)(cache, ttl=600, redis=redis and redis.url)
    assert said(await store.tell("tea")) == "tea costs 10"
    await store.kill()
    store.price = 20
    store.sql("UPDATE goods SET price = 20")
    if redis:
        redis("SET", "tea", 20)
    assert said(await store.tell("checkout")) == "paid 15"
    await store.tell("tea", "new")
    assert said(await store.tell("checkout", "new")) == "paid 25"
    assert said(await store.tell("checkout")) == "paid 15"


@pytest.mark.parametrize("cache", matrix(["named dict", "functools", "price list", "menu"]))
async def test_a_new_customer_does_not_pay_the_price_of_an_interrupted_task(store, cache):
    await store.open(cache)
    assert said(await store.tell("tea dies")) == "tea costs 10"
    assert len(store.sidecar.notes("start")) == 2
    store.price = 20
    assert said(await store.tell("tea", "new")) == "tea costs 20"


@pytest.mark.matrix
@or_control
async def test_a_restored_turn_does_not_renew_an_expired_price(store, kills):
    await store.open("alru_cache", ttl=3)
    await store.tell("tea")
    store.price = 20

    async def has_expired():
        return said(await store.tell("tea", "probe")) == "tea costs 20"

    await wait_for(has_expired, SLOW_S, "the price has expired")
    await store.restart(kills)
    assert said(await store.tell("checkout")) == "paid 15"
    assert said(await store.tell("tea", "new")) == "tea costs 20"


@or_control
@pytest.mark.parametrize(
    ("place", "is_node"),
    [("stock", False), *((f"stock in {kind}", is_node) for kind in ("sql", "redis") for is_node in (False, True))],
)
async def test_stock_that_is_loaded_at_the_start_is_lowered_once(store, request, place, is_node, kills):
    settings = {}
    if place == "stock in redis":
        (redis := request.getfixturevalue("server"))("SET", "stock", 5)
        settings["redis"] = redis.url
    elif is_node:
        settings["postgres"] = request.getfixturevalue("postgres_url")
        query(settings["postgres"], "CREATE TABLE goods AS SELECT 5 AS stock")
    await (store.open_node if is_node else store.open)(place, **settings)
    await store.tell("tea take")
    await store.tell("tea", "browsing")
    await store.restart(kills)
    await store.tell("hello")
    assert said(await store.tell("stock", "new")) == "4"
    assert said(await store.tell("checkout", "browsing")) == "paid 15"
    task = await store.tell("checkout")
    if kills:
        assert "loads when it starts" in (await store.in_review(task))["effects"][0]["call"]
    assert store.paid == ([15] if kills else [15, 15])


@or_control
@pytest.mark.parametrize("is_node", [False, True], ids=["python", "node"])
async def test_a_cart_that_was_saved_in_the_background_is_not_filled_again(store, tmp_path, is_node, kills):
    await (store.open_node if is_node else store.open)("saves")
    await store.tell("tea again", "saved")
    (tmp_path / "go").touch()
    await store.sidecar.noted("saved")
    await store.tell("tea again", "unsaved")
    await store.restart(kills)
    assert said(await store.tell("checkout", "unsaved")) == "paid 15"
    task = await store.tell("checkout", "saved")
    if kills:  # no prompt shows that the file has the newest turn
        assert "has saved the conversation" in (await store.in_review(task))["effects"][0]["call"]
        task = await store.allow(task)
    assert (said(task), store.paid) == ("paid 15", [15, 15])


@or_control
@pytest.mark.parametrize("handler", matrix(["audit", "queued audit"]))
async def test_a_restored_turn_logs_no_row_again(store, tmp_path, handler, kills):
    await store.open(handler)
    await store.tell("tea")
    await wait_for((tmp_path / "audit.csv").read_text)
    await store.restart(kills)
    await store.tell("milk")
    assert said(await store.tell("checkout")) == "paid 25"
    await wait_for(lambda: "milk" in (tmp_path / "audit.csv").read_text())
    assert (tmp_path / "audit.csv").read_text() == "c,tea\nc,milk\n"
