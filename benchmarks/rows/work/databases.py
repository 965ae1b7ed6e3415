"""Reads and writes a database with its driver's default settings, and takes an order as a small agent does."""

from __future__ import annotations

import functools
import json
import socket
import sqlite3
import time
import uuid
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

import httpx
import psycopg
from a2a.server.tasks import TaskUpdater

ACCOUNTS = 1000
INSTRUCTIONS = "You take the orders of a shop. Answer briefly, and never promise a date.\n" * 20

_web = functools.cache(httpx.AsyncClient)


class Shop:
    """A connection to a SQLite file or to Postgres."""

    def __init__(self, address: str) -> None:
        self._connection: Any = psycopg.connect(address) if "://" in address else sqlite3.connect(address)
        mark = "%s" if "://" in address else "?"
        self._select = "SELECT * FROM accounts WHERE id = ?".replace("?", mark)
        self._insert = "INSERT INTO orders VALUES (?, ?, ?)".replace("?", mark)
        self._open_account = "INSERT INTO accounts VALUES (?, ?, 100)".replace("?", mark)

    def create(self) -> None:
        self._connection.execute("CREATE TABLE orders (id text, at text, note text)")
        self._connection.execute("CREATE TABLE accounts (id integer PRIMARY KEY, name text, balance integer)")
        rows = [(each, f"customer {each}") for each in range(ACCOUNTS)]
        self._connection.cursor().executemany(self._open_account, rows)
        self._connection.commit()

    def read(self, account: int) -> Any:
        [row] = self._connection.execute(self._select, (account,)).fetchall()
        return row

    def insert(self, *row: str) -> None:
        self._connection.execute(self._insert, row)
        self._connection.commit()

    def close(self) -> None:
        self._connection.close()


class LoggedShop(Shop):
    """The floor: another process syncs the results before each commit, and a note after it."""

    def __init__(self, address: str, port: int) -> None:
        super().__init__(address)
        self._log, self._results = socket.create_connection(("127.0.0.1", port)), list[object]()

    def read(self, account: int) -> Any:
        self._results.append((self._select, account, row := super().read(account)))
        return row

    def insert(self, *row: str) -> None:
        self._sync([self._results, row])
        self._results = []
        super().insert(*row)
        self._sync("committed")

    def close(self) -> None:
        super().close()
        self._log.close()

    def _sync(self, entry: object) -> None:
        self._log.sendall(json.dumps(entry).encode() + b"\n")
        assert self._log.recv(1)


def _opened(address: str, log_port: int) -> closing[Shop]:
    return closing(LoggedShop(address, log_port) if log_port else Shop(address))


async def transact(_updater: TaskUpdater, address: str, reads: int, inserts: int, log_port: int) -> float:
    """Reads by key, and then commits inserts, which has the reads journalled. Returns the seconds per insert."""
    with _opened(address, log_port) as shop:
        shop.insert("first", "today", "tea")
        began = time.perf_counter()
        for account in range(reads):
            shop.read(account)
        for number in range(inserts):
            shop.insert(str(number), "today", "tea")
        return (time.perf_counter() - began) / inserts


async def take_order(_updater: TaskUpdater, address: str, model: str, account: int, log_port: int) -> str:
    """Makes two model calls with a shared client, and between them a transaction with a new id and the time."""
    messages = [{"role": "system", "content": INSTRUCTIONS}, {"role": "user", "content": f"I am {account}."}]
    note = await _ask(model, messages)
    with _opened(address, log_port) as shop:
        customer = shop.read(account)
        shop.insert(str(uuid.uuid4()), datetime.now(UTC).isoformat(), note)
    messages += ({"role": "assistant", "content": note}, {"role": "user", "content": f"Booked for {customer}."})
    return await _ask(model, messages)


async def _ask(model: str, messages: list[dict[str, str]]) -> str:
    url = f"{model}/chat/completions"
    response = await _web().post(url, json={"model": "m", "messages": messages}, timeout=60)
    return str(response.raise_for_status().json()["choices"][0]["message"]["content"])
