"""Transactions for the generated agents: the Python hook's own ``Link``, on a model of a Postgres server."""

import asyncio
import json
import re
import sys
from collections import Counter
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import count
from pathlib import Path
from unittest import mock

from sidecar import hook
from sidecar.recorder.proxy.kinds.transactions import DatabaseSession, take_reads

with mock.patch.object(sys, "path", [*sys.path, str(Path(hook.__file__).with_name("python"))]):
    from _dhp_hook import runs
    from _dhp_hook.database import databases, drivers, statements, transactions

_current = ContextVar("hook")


class Server:
    """Has a table with one value for each node. A commit's position in the log is its transaction's id.

    Attributes:
        has_interfered: something has happened that may cost a review or a paid call.
        loss, stale_write: describe a lost commit, and a write that has broken the promise.
    """

    def __init__(self, receipts, dice):
        self._receipts, self._dice, self.serials = receipts, dice, count(1)
        self.values, self.uncommitted, self._commits = Counter(), {}, {}
        self.xid, self._switches = 0, []
        self.has_interfered, self.loss, self.stale_write = False, "", ""

    @property
    def timeline(self):
        return f"{len(self._switches) + 1:08X}"

    @property
    def recovered(self):
        return f"0/{[0, *self._switches][-1]:X}"

    def commit(self, xid, name, serial, values):
        self._commits[xid] = f"{name}#{serial}"
        self._receipts[self._commits[xid]] = name, "sql", [*values]
        del self.uncommitted[name]

    def after_kill(self):
        """Other clients change some values, and the server may fail over."""
        changed = [each for each in self.values if self._dice.random() < 0.3]
        self.values.update(changed)
        for name, node in self.uncommitted.items():
            self.has_interfered |= name in changed or (node["shows_id"] and node["writes"] == "first")
        if (fate := self._dice.random()) < 0.15 and self._commits and not self._switches:
            lost = max(self._commits)  # its id stays committed, because another client reuses it
            self.loss, self.has_interfered = f"{self._receipts.pop(self._commits[lost])} was lost unnoticed", True
            self._switches.append(lost - 1)
        elif fate < 0.4:
            self._switches.append(self.xid)

    def facts(self, query):
        if "'history'" in query:
            return {"history": "".join(f"{at}\t0/{each:X}\t\n" for at, each in enumerate(self._switches, 1))}
        xids = re.search(r"\{([\d,]*)\}", query)[1].split(",")
        wal = {"timeline": self.timeline, "end": self.recovered, "recovered": self.recovered}
        return {
            "started": self.timeline, "next": self.xid + 1, "creators": None,
            "statuses": {each: "committed" if int(each) in self._commits else "aborted" for each in xids},
            "wal": wal | {"was_standby": True, "may_read": True},
        }  # fmt: skip


class Connection(drivers.Driver):
    is_async = True

    def __init__(self, server, node):
        self._server, self._node, self._is_open, self._row, self._xid = server, node, False, None, 0

    def in_transaction(self):
        return self._is_open

    async def query(self, text, values=()):
        await asyncio.sleep(0.001)
        row = self._answer(text, values)
        await asyncio.sleep(0.001)
        return [row]

    def _answer(self, text, values):
        server, name = self._server, self._node["name"]
        if text in ("BEGIN", "COMMIT", "ROLLBACK"):
            if text == "COMMIT" and self._row:
                server.commit(self._xid, name, *self._row)
            self._is_open, self._row = text == "BEGIN", None
            return [None]
        if text.startswith("INSERT"):
            if values[-1] != server.values[name]:
                server.stale_write = f"{name} has written on a stale read"
            self._row = next(server.serials), values
            return self._row
        if text.startswith("SELECT value"):
            server.uncommitted |= {} if self._node["writes"] == "never" else {name: self._node}
            return [server.values.setdefault(name, 0)]
        if "txid_current()" in text:
            self._xid = server.xid = server.xid + 1
            return self._xid, server.timeline, f"{server.timeline} 0/{self._xid:X};{server.recovered}"
        return [json.dumps(server.facts(text))] if "json_build_object" in text else ["cluster", "1", "user"]


class Operation(drivers.Operation):
    is_async = True

    def __init__(self, connection, text, values):
        self.text, self._values = text, values
        self.in_transaction, self.query = connection.in_transaction, connection.query

    def parameters(self):
        return self._values

    async def run(self):
        return (await self.query(self.text, self._values))[0][0]


class Channel:
    """Stands for the hook's connection to the sidecar, and for the sidecar's end of it."""

    def __init__(self, *, is_async):
        self._hook, self._is_async = _current.get(), is_async
        self._reader, self._answers, self._is_closed = asyncio.StreamReader(), asyncio.Queue(), False
        if is_async:
            world = self._hook.world
            session = DatabaseSession(self._hook.config, world.recorder, (self._reader, self))
            world.work.add(asyncio.ensure_future(session.serve()))
            self._hook.channels.append(self)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self._is_closed = True
        self._reader.feed_eof()

    def is_closing(self):
        return self._is_closed

    def write(self, data):
        self._answers.put_nowait(json.loads(data))

    def tell(self, request):
        self._request = request
        if not self._is_async:  # nothing can block here, so ``Hook.flush`` sends the reads
            self._hook.reads.append(request)

    async def answer(self):
        if not self._is_async:
            return {}
        if self._request.get("op") == "commit":
            await self._hook.world.process.report()
        self._reader.feed_data(json.dumps(self._request).encode() + b"\n")
        if "refused" in (answer := await self._answers.get()):
            await asyncio.Event().wait()  # the run is being stopped
        return answer


class Hook:
    """The hook in one life of the agent."""

    def __init__(self, world, config):
        self.world, self.config, self.reads, self.channels = world, config, [], []
        self._run, self._links, self._flushing = runs.Run("token"), [], asyncio.Lock()
        _current.set(self)

    @staticmethod
    @contextmanager
    def installed():
        with (
            mock.patch.object(databases, "Channel", Channel),
            mock.patch.object(transactions, "Channel", Channel),
            mock.patch.object(statements, "Channel", Channel),
        ):
            yield

    async def connect(self, node):
        connection = Connection(self.world.database, node)
        self._links.append(link := await transactions.Link.to_postgres(connection, "db", 1, "shop"))

        async def execute(text, values=()):
            with runs.using(self._run):
                return await link.execute(Operation(connection, text, values))

        return execute

    async def flush(self):
        databases.RunDatabases.of(self._run).flush()
        async with self._flushing:
            while self.reads:
                await take_reads(self.config, self.world.recorder, self.reads.pop(0))

    def die(self):
        for each in self.channels:
            each.close()
