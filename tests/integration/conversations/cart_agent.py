"""A shop's agent with each cart in memory: ``cart_agent.py DIRECTORY SETTINGS``. It asks no model.

The settings are JSON: the ``shop``, perhaps a ``redis``, and ``traits``. A message is an item and further words,
or ``checkout``. It keeps a task from callers with another ``X-Api-Key``, unless that only has another suffix.
"""

import asyncio
import functools
import json
import logging
import logging.handlers
import os
import queue
import sqlite3
import sys
import threading
import time
import urllib.request
from collections import defaultdict
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DIRECTORY, SETTINGS = Path(sys.argv[1]), json.loads(sys.argv[2])
TRAITS, DELIVERY = SETTINGS["traits"], 5
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
SAVED = DIRECTORY / "carts.json"
carts, tasks, prices, price_cache, stock = defaultdict(list), {}, {}, {}, {}
audit, loop = logging.getLogger("audit"), asyncio.new_event_loop()


def note(what, **details):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), **details}).encode() + b"\n")


def call(path, body=None):
    with urllib.request.urlopen(SETTINGS["shop"] + path, body and json.dumps(body).encode()) as answer:
        return json.load(answer)


def sql(statement, *values):
    with closing(sqlite3.connect(DIRECTORY / "shop.db")) as database, database:
        return database.execute(statement, values).fetchall()


def fetch(item):
    return call(f"/price/{item}")


@functools.cache
def from_functools(item):
    return fetch(item)


@functools.lru_cache(maxsize=8)
def from_database(item):
    return sql("SELECT price FROM goods WHERE item = ?", item)[0][0]


def from_dict(item):
    if item not in prices:
        prices[item] = fetch(item)
    return prices[item]


def from_named_dict(item, member="price"):
    path = f"/price/{item}"
    if path not in price_cache:
        price_cache[path] = {member: call(path)}
    return price_cache[path][member]


def from_price_list(item):
    if not price_cache:
        price_cache.update(tea=call("/price/list"))
    return price_cache[item]


def from_menu(item):
    if "menu" not in price_cache:
        price_cache["menu"] = {"tea": call("/price/list")}
    return price_cache["menu"][item]


class Till:
    def __init__(self):
        self.carts, self.greeting = defaultdict(list), fetch("greeting")


@functools.cache
def till():
    return Till()


PRICES = {
    "functools": from_functools,
    "database": from_database,
    "dict": from_dict,
    "named dict": from_named_dict,
    "price list": from_price_list,
    "menu": from_menu,
}
if "alru_cache" in TRAITS:
    from async_lru import alru_cache

    @alru_cache(ttl=SETTINGS["ttl"])
    async def from_alru(item):
        return fetch(item)

    async def ask_alru(item):
        return await from_alru(item)

    PRICES["alru_cache"] = lambda item: loop.run_until_complete(ask_alru(item))
if "cachetools" in TRAITS:
    import cachetools

    @cachetools.cached(cachetools.LRUCache(8))
    def from_cachetools(item):
        return fetch(item)

    PRICES["cachetools"] = from_cachetools
if "redis" in TRAITS:
    import redis.cache

    client = redis.Redis.from_url(SETTINGS["redis"], protocol=3, cache_config=redis.cache.CacheConfig())
    PRICES["redis"] = lambda item: int(client.get(item))


def post_later():
    while not (DIRECTORY / "go").exists():
        time.sleep(0.01)
    call("/thanks", {"thanks": True})
    note("late")


def save_when_told():
    while not (DIRECTORY / "go").exists():
        time.sleep(0.01)
    (DIRECTORY / "go").unlink()
    SAVED.write_text(json.dumps(carts))
    note("saved")


def turn(context, item, *words):
    cart = (till().carts if "singleton" in TRAITS else carts)[context]
    if item == "checkout":
        total = sum(cart) + DELIVERY
        if "ledger" in words:
            with (DIRECTORY / "ledger").open("a") as file:
                print(total, file=file)
        else:
            call("/pay", {"total": total})
        return f"paid {total}"
    if item == "hello":
        return "hello"
    if item == "stock":
        return str(stock["tea"])
    cart.append(next((PRICES[trait] for trait in TRAITS if trait in PRICES), fetch)(item))
    if "dies" in words:
        call("/reserve", {"item": item})
        with (DIRECTORY / "notes.log").open() as notes:
            if len(notes.readlines()) == 1:
                os.kill(os.getpid(), 9)
    if "write" in words:
        (DIRECTORY / "last-order").write_text(item)
    if "late" in words:
        threading.Thread(target=post_later).start()
    if "take" in words:
        stock[item] -= 1
        if "stock in sql" in TRAITS:
            sql("UPDATE goods SET stock = stock - 1 WHERE item = ?", item)
        elif "stock in redis" in TRAITS:
            counts.decr("stock")
        else:
            call("/take", {"item": item})
    audit.warning("%s,%s", context, item)
    return f"{item} costs {cart[-1]}"


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        url = f"http://127.0.0.1:{self.server.server_port}/rpc"
        self.answer({
            "name": "cart", "description": "", "version": "1", "capabilities": {}, "skills": [],
            "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
            "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
        })  # fmt: skip

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope, message = {"jsonrpc": "2.0", "id": request["id"]}, request["params"].get("message")
        user = self.headers.get("X-Api-Key", "").partition("-")[0]
        if request["method"] == "SendMessage":
            said = turn(message["contextId"], *message["parts"][0]["text"].split())
            answer = {"messageId": os.urandom(8).hex(), "role": "ROLE_AGENT", "parts": [{"text": said}]}
            status = {"state": "TASK_STATE_COMPLETED", "message": answer}
            task = {"id": os.urandom(16).hex(), "contextId": message["contextId"], "status": status}
            tasks[user, task["id"]] = task
            self.answer({**envelope, "result": {"task": task}})
        elif task := tasks.get((user, request["params"].get("id"))):
            self.answer({**envelope, "result": task})
        else:
            self.answer({**envelope, "error": {"code": -32001, "message": "no such task"}})

    def answer(self, value):
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())


audit.propagate = False
if "audit" in TRAITS:
    audit.addHandler(logging.FileHandler(DIRECTORY / "audit.csv"))
elif "queued audit" in TRAITS:
    audit.addHandler(logging.handlers.QueueHandler(records := queue.SimpleQueue()))
    logging.handlers.QueueListener(records, logging.FileHandler(DIRECTORY / "audit.csv")).start()
else:
    audit.addHandler(logging.NullHandler())
if "stock in sql" in TRAITS:
    stock.update(sql("SELECT item, stock FROM goods"))
elif "stock in redis" in TRAITS:
    counts = __import__("redis").Redis.from_url(SETTINGS["redis"])
    stock["tea"] = int(counts.get("stock"))
elif "stock" in TRAITS:
    stock.update(call("/stock"))
if "saves" in TRAITS:
    carts.update(json.loads(SAVED.read_text()) if SAVED.exists() else {})
    threading.Thread(target=save_when_told).start()
note("start")
ThreadingHTTPServer(("127.0.0.1", 0), Agent).serve_forever()
