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
    bodies = await writer.bodies(seen)
    assert any(body.startswith(b'{"phase":"burst"') for body in bodies)
    assert not any(API_KEY.encode() in body for body in bodies)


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

    async def is_stopped_in_burst():
        local.sidecar.signal(signal.SIGSTOP)
        if (calls := (await local.stage.handoff(seen.task_id)).calls) and calls.bursts:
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
