"""Quick writes to Redis and SQLite go without waiting. Only a sidecar's death in such a burst costs a review."""

import json
import shutil
import signal
import sqlite3
import time
from contextlib import closing
from pathlib import Path

import pytest

from bridge.advice import COLLIDES
from bridge.steps.kinds.redis import MOVED
from bridge.steps.kinds.transaction import OTHER_DATABASE
from sidecar.testing.processes import wait_for
from tests.frameworks.environments import node_modules, python_of
from tests.integration.local.conftest import AGENT, SLOW_S

WRITES = 300
API_KEY = "sk-proj-Zx81kQpLm29RtYvB47NcWs63HdJf05Ga"
PYTHON = """
import datetime, redis, shutil, sqlite3
URL, FILE, SHOP, KEY = GIVEN
r, db, seen = redis.Redis.from_url(URL), sqlite3.connect(FILE), []
def attempt(act):
    try: return act()
    except (redis.ResponseError, sqlite3.IntegrityError) as error: return type(error).__name__
def insert(text):
    with db: return db.execute("INSERT INTO notes (text) VALUES (?)", (text,)).lastrowid
def write():
    text = f"{uuid.uuid4()} {datetime.datetime.now().isoformat()}"
    seen.append([r.incr("count"), r.pipeline().rpush("list", text).hset("hash", text, 1).execute(), insert(text)])
    seen.append(db.execute("SELECT max(id), count(*) FROM notes").fetchone())
def stumble(): seen.extend([attempt(lambda: r.incr("list")), insert("once"), attempt(lambda: insert("once"))])
def fan_out():
    pipe = r.pipeline(transaction=False)
    for number in range(1100): pipe.incr(number)
    seen.append(sum(pipe.execute()))
def store_key(): r.hset("hash", "api_key", KEY); insert(KEY)
def leave_child(): IS_RESTARTED or os.fork() or (time.sleep(5), os._exit(0))
def copy(): IS_RESTARTED or shutil.copy(FILE, FILE + ".copy")
def die(): note("seen", value=repr(seen)); IS_RESTARTED or os.kill(os.getpid(), 9)
def pay(): post(SHOP + "/pay", {})
def repeat(count):
    for _ in range(count): write()
"""
NODE = """
import { randomUUID } from 'node:crypto';
import { copyFileSync } from 'node:fs';
import Redis from 'ioredis';
import Database from 'libsql';
const [URL, FILE, SHOP, KEY] = GIVEN;
export default async (note, hold, isRestarted) => {
  const [r, db, seen] = [new Redis(URL), new Database(FILE), []];
  const attempt = async (act) => { try { return await act(); } catch (error) { return error.message; } };
  const insert = (text) => db.prepare('INSERT INTO notes (text) VALUES (?)').run(text).lastInsertRowid;
  const write = async () => {
    const text = `${randomUUID()} ${new Date().toISOString()}`;
    seen.push([await r.incr('count'), await r.multi().rpush('list', text).hset('hash', text, 1).exec()]);
    seen.push(insert(text), db.prepare('SELECT max(id), count(*) FROM notes').all());
  };
  const stumble = async () => {
    seen.push(await attempt(() => r.incr('list')), insert('once'), await attempt(() => insert('once')));
  };
  const fan_out = async () => {
    seen.push((await r.pipeline(Array.from({ length: 1100 }, (_, key) => ['incr', key])).exec()).length);
  };
  const store_key = async () => [await r.hset('hash', 'api_key', KEY), insert(KEY)];
  const leave_child = () => {};
  const copy = () => isRestarted || copyFileSync(FILE, `${FILE}.copy`);
  const die = () => note('seen', JSON.stringify(seen)) && (isRestarted || process.kill(process.pid, 9));
  const pay = () => fetch(`${SHOP}/pay`, { method: 'POST' });
  const repeat = async (count) => { for (let each = 0; each < count; each++) await write(); };
  CALLS
};
"""


class Writer:
    """An agent whose task is a list of calls of the functions above."""

    def __init__(self, local, server, shop, language):
        self.local, self.server, self.shop, self.language = local, server, shop, language
        self.file = local.stage.directory / "notes.db"
        with closing(sqlite3.connect(self.file)) as database:
            database.execute("CREATE TABLE notes (id integer PRIMARY KEY, text text UNIQUE)")

    async def send(self, *calls):
        local, directory = self.local, self.local.stage.directory
        options = ["--record-repeatable", f"{self.file}.copy"]
        given = json.dumps([self.server.url, str(self.file), self.shop.url, API_KEY])
        if self.language == "python":
            (directory / "given.json").write_text(given)
            await local.start([python_of("redis"), AGENT[1]], *options)
            return local.send(
                PYTHON.replace("GIVEN", "json.loads((DIRECTORY / 'given.json').read_text())"), *calls
            )
        (directory / "node_modules").symlink_to(
            node_modules(Path(__file__).parents[2] / "generator/node_packages")
        )
        body = "".join(f"await {call};" for call in calls)
        (file := directory / "task.mjs").write_text(NODE.replace("GIVEN", given).replace("CALLS", body))
        await local.start(["node", AGENT[1].with_suffix(".cjs")], *options)
        return local.send(f"await (await import({str(file)!r})).default(note, hold, IS_RESTARTED);")

    def counts(self):
        with closing(sqlite3.connect(self.file, SLOW_S)) as database:
            [(rows,)] = database.execute("SELECT count(*) FROM notes")
        return int(self.server("GET", "count") or 0), int(self.server("LLEN", "list")), rows

    async def review(self, seen):
        async def review():
            return (await self.local.stage.handoff(seen.task_id)).review

        return await wait_for(review, SLOW_S, "the task is in review")

    async def bodies(self, seen):
        return [entry.body or b"" for entry in await self.local.stage.journal(seen.task_id)]

    async def skip_without_burst(self, seen):
        if not any(body.startswith(b'{"phase":"burst"') for body in await self.bodies(seen)):
            pytest.skip("no four writes were quick enough for a burst, so this has tested only single steps")


@pytest.fixture(params=["python", "node"])
def writer(request, local, server, shop):
    return Writer(local, server, shop, request.param)


async def test_a_kill_of_the_agent_right_after_a_burst_loses_nothing(writer, local, shop):
    half = f"repeat({WRITES // 2})"
    seen = await writer.send(
        half, "stumble()", half, "fan_out()", "store_key()", "leave_child()", "die()", "pay()"
    )
    await local.result(seen)

    first, second = local.noted("seen")
    assert (second, writer.counts(), len(shop.seen)) == (first, (WRITES, WRITES, WRITES + 2), 1)
    assert not any(API_KEY.encode() in body for body in await writer.bodies(seen))
    await writer.skip_without_burst(seen)


async def test_a_call_closes_the_burst_so_that_a_lost_host_needs_no_review(writer, local, shop):
    seen = await writer.send("repeat(30)", "pay()", "hold()")
    await local.holding(seen)
    await local.kill_sidecar()
    await local.stage.restart(local.sidecar)

    async def has_stopped():
        handoff = await local.stage.handoff(seen.task_id)
        return handoff.review or handoff.state == "completed"

    assert await wait_for(has_stopped, SLOW_S) is True
    assert (writer.counts(), len(shop.seen)) == ((30, 30, 30), 1)


async def test_a_burst_stops_without_its_sidecar_and_is_in_doubt_after_its_death(writer, local):
    seen = await writer.send("repeat(1000000)")

    async def has_burst():
        return (calls := (await local.stage.handoff(seen.task_id)).calls) and calls.bursts

    async def is_stopped_in_burst():
        await wait_for(has_burst, SLOW_S)  # a sidecar that is mostly stopped is too slow for a burst to begin
        local.sidecar.signal(signal.SIGSTOP)
        if await has_burst():
            return True
        local.sidecar.signal(signal.SIGCONT)
        return False

    def has_stopped_writing():
        before = writer.server("GET", "count")
        time.sleep(0.3)
        return writer.server("GET", "count") == before

    await wait_for(lambda: seen.task_id, SLOW_S)
    await wait_for(is_stopped_in_burst, SLOW_S)
    await wait_for(has_stopped_writing, SLOW_S)
    await local.kill_sidecar()
    counts = writer.counts()
    await local.stage.restart(local.sidecar)

    assert "burst" in json.dumps(await writer.review(seen))
    assert writer.counts() == counts


@pytest.mark.parametrize("store", ["redis", "sqlite"])
async def test_a_store_that_has_lost_the_end_of_a_burst_needs_a_review(writer, local, shop, store):
    seen = await writer.send("repeat(30)", "copy()", "repeat(1)", "pay()", "hold()")
    await local.holding(seen)
    if store == "redis":
        writer.server("RPOP", "list")
    else:
        shutil.copy(f"{writer.file}.copy", writer.file)
    await local.kill_agent(seen)

    # A burst's writes count as lost together, so the first of them may meet its own row.
    causes, review = [MOVED] if store == "redis" else [OTHER_DATABASE, COLLIDES], await writer.review(seen)
    assert any(cause in json.dumps(review) for cause in causes), review
    assert len(shop.seen) == 1


ASYNCIO = """
import redis.asyncio
r = redis.asyncio.from_url(URL)
async def branch(key): return [await r.rpush(key, str(uuid.uuid4())) for _ in range(40)]
seen = await asyncio.gather(branch("a"), branch("b"))
"""
ORM = """
from sqlalchemy import Integer, Text, create_engine, orm
class Base(orm.DeclarativeBase): pass
class Note(Base):
    __tablename__ = "notes"
    id = orm.mapped_column(Integer, primary_key=True)
    text = orm.mapped_column(Text)
seen = []
with orm.Session(create_engine(f"sqlite:///{FILE}")) as session:
    for _ in range(80):
        session.add(row := Note(text=str(uuid.uuid4())))
        session.commit()
        seen.append((row.id, row.text))
"""
NODE_REDIS = """
const { createClient } = require('node:module').createRequire(`${DIRECTORY}/`)('redis');
const r = await createClient({ url: URL }).connect();
const branch = async (key) => {
  const lengths = [];
  while (lengths.length < 40) lengths.push(await r.rPush(key, crypto.randomUUID()));
  return lengths;
};
note('seen', JSON.stringify(await Promise.all([branch('a'), branch('b')])));
IS_RESTARTED || process.kill(process.pid, 9);
"""


@pytest.mark.parametrize("client", ["asyncio", "orm", "node-redis"])
async def test_a_kill_after_a_burst_of_another_client_loses_nothing(local, server, shop, client):
    writer, directory = Writer(local, server, shop, ""), local.stage.directory
    if client == "node-redis":
        (directory / "node_modules").symlink_to(node_modules(Path(__file__).with_name("node_clients")))
        await local.start(["node", AGENT[1].with_suffix(".cjs")])
        seen = local.send(f"const URL = {server.url!r};", NODE_REDIS)
    else:
        await local.start(AGENT if client == "orm" else [python_of("redis"), AGENT[1]])
        given, end = f"URL, FILE = {server.url!r}, {str(writer.file)!r}", 'note("seen", value=repr(seen))'
        seen = local.send(
            given, ORM if client == "orm" else ASYNCIO, end, "IS_RESTARTED or os.kill(os.getpid(), 9)"
        )
    await local.result(seen)

    first, second = local.noted("seen")
    written = int(server("LLEN", "a")) + int(server("LLEN", "b")) + writer.counts()[2]
    assert (second, written) == (first, 80)
    await writer.skip_without_burst(seen)
