"""The commands of ioredis and node-redis are steps. Each case is a task of one agent, and one kill serves all."""

import json
import subprocess
from pathlib import Path

import pytest

from bridge.advice import OWN_QUEUE
from bridge.protection import PROTECTED
from bridge.steps.kinds import redis as rules
from sidecar.testing.processes import wait_for
from tests.frameworks.environments import node_modules
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.integration.redis.test_python import verdicts_of
from tests.matrix import matrix

PASSWORD = "hunter2-correct-horse"
HEAD = """
    import { inspect } from 'node:util';
    import { Queue, QueueEvents } from 'bullmq';
    import Redis from 'ioredis';
    import Valkey from 'iovalkey';
    import * as redis from 'redis';
    import * as redis5 from 'redis5';
    import Redlock from 'redlock';
    const { shared, piped, nodeRedis, pool, url, connection } = globalThis.clients;
    const pay = async () => (await fetch(`${SHOP}/pay/${CASE}`, { method: 'POST' })).text();
"""
PRELOAD = """
    const [Redis, redis] = [require('ioredis'), require('redis')];
    const connection = { host: '127.0.0.1', port: PORT };
    const [shared, piped] = [new Redis(url), new Redis(url, { enableAutoPipelining: true })];
    const nodeRedis = redis.createClient({ url });
    const pool = redis.createClientPool({ url }, { maximum: 1, acquireTimeout: 0 });
    for (const each of [shared, piped, nodeRedis, pool]) each.on('error', () => {});
    globalThis.clients = { shared, piped, nodeRedis, pool, url, connection };
"""
TYPES = """
    const result = [];
    for (const command of commands) {
      try {
        result.push(await command());
      } catch (error) {
        result.push(error);
      }
    }
    const shown = inspect(result, { depth: 9, breakLength: Infinity }).replace(/\\n\\s+at [^{\\n]*/g, '');
    note(CASE, shown.replace(/\\s+/g, ' '));
    await pay(); await hold();
"""
IOREDIS = """
    r.defineCommand('count', { numberOfKeys: 1, lua: `return {redis.call('INCR', KEYS[1]), '${CASE}'}` });
    const commands = [
      () => r.set(CASE, Buffer.from([255, 0])), () => r.getBuffer(CASE), () => r.get('none'),
      () => r.hset(`${CASE}h`, { a: 'é' }), () => r.hgetall(`${CASE}h`), () => r.call('HGETALL', `${CASE}h`),
      () => r.zadd(`${CASE}z`, 1.5, 'a'), () => r.zrange(`${CASE}z`, 0, -1, 'WITHSCORES'),
      () => r.incrby(`${CASE}n`, '1152921504606846977'), () => r.lpush(CASE, 'wrong type'),
      () => new Promise((resolve) => r.lpush(CASE, 'wrong type', resolve)),
      () => r.multi().incr(`${CASE}p`).lpush(CASE, 'x').hgetall(`${CASE}h`).exec(),
      () => r.pipeline().incr(`${CASE}p`).lpush(CASE, 'x').ttl(CASE).exec(), () => r.count(`${CASE}p`),
      () => r.script('FLUSH'), () => r.count(`${CASE}q`),
    ];
"""
NODE_REDIS = """
    const count = library.defineScript({
      NUMBER_OF_KEYS: 1, SCRIPT: `return {redis.call('INCR', KEYS[1]), '${CASE}'}`,
      parseCommand: (parser, key) => parser.pushKey(key), transformReply: (reply) => ({ reply }),
    });
    const r = await library.createClient({ url, scripts: { count }, ...options }).connect();
    const { BLOB_STRING, MAP, NUMBER, SET } = library.RESP_TYPES;
    const mapped = r.withTypeMapping({ [BLOB_STRING]: Buffer, [MAP]: Map, [NUMBER]: String, [SET]: Set });
    const commands = [
      () => r.set(CASE, Buffer.from([255, 0])), () => mapped.get(CASE), () => r.get('none'),
      () => r.hSet(`${CASE}h`, { a: 'é' }), () => r.hGetAll(`${CASE}h`), () => mapped.hGetAll(`${CASE}h`),
      () => r.zAdd(`${CASE}z`, { score: Infinity, value: 'a' }), () => r.zRangeWithScores(`${CASE}z`, 0, -1),
      () => r.sAdd(`${CASE}s`, 'a'), () => mapped.sMembers(`${CASE}s`),
      () => mapped.incrBy(`${CASE}n`, '1152921504606846977'), () => r.lPush(CASE, 'wrong type'),
      () => r.eval("return {big_number='123456789012345678901234567890'}"),
      () => r.multi().incr(`${CASE}p`).lPush(CASE, 'x').exec(), () => r.multi().hGetAll(`${CASE}h`).exec(),
      () => r.multi().incr(`${CASE}p`).ttl(CASE).execAsPipeline(), () => r.count(`${CASE}p`),
    ];
"""
CLIENTS = {
    "ioredis": ["const r = new Redis(url, { lazyConnect: true });", IOREDIS],
    "mapped": ["const r = new Redis(url, { protocol: 3, replyMapping: 'resp3', stringNumbers: true });", IOREDIS],
    "iovalkey": ["const r = new Valkey(url);", IOREDIS],
    "redis6": ["const [library, options] = [redis, { RESP: 3 }];", NODE_REDIS],
    "redis5": ["const [library, options] = [redis5, {}];", NODE_REDIS],
}
ORDER = """
    for (const each of [1, 2, 3]) r.rpush(CASE, each);
    const [list] = await Promise.all([r.lrange(CASE, 0, -1), r.rpush(CASE, 4)]);
    await hold();
    return list.join();
"""
POOLED = """
    const counts = await Promise.all([1, 2, 3].map(() => pool.incr(CASE)));
    await hold();
    return counts.join();
"""
TUTORIALS = {
    "cache": ("paid", """
        let price = await nodeRedis.get('price');
        if (price === null) await nodeRedis.setEx('price', 600, (price = await pay()));
        await hold();
        return price;
    """),
    "history": (2, """
        await shared.rpush('history', JSON.stringify({ at: Date.now(), id: crypto.randomUUID() }));
        await pay();
        await shared.set('large', 'x'.repeat(20000));
        const read = async () => `${await shared.llen('history')} ${(await shared.get('large')).length}`;
        if (await read() + await read() !== '1 200001 20000') return 'misread';
        await shared.rpush('history', 'paid'); await hold();
        return await shared.llen('history');
    """),
    "lock": (1, """
        const token = crypto.randomUUID();
        if (!(await nodeRedis.set('lock', token, { NX: true, PX: 600000 }))) return 'busy';
        await hold(); await pay();
        const script = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])";
        return await nodeRedis.eval(script, { keys: ['lock'], arguments: [token] });
    """),
    "redlock": ("paid", """
        return await new Redlock([shared]).using(['redlock'], 600000, async () => {
          await shared.incr('locked'); await hold();
          return await pay();
        });
    """),
    "watch": (14, """
        const r = await redis.createClient({ url }).connect();
        for (;;) {
          await r.watch('stock');
          const stock = Number(await r.get('stock'));
          if (stock === 5) await hold();
          try {
            return (await r.multi().incrBy('stock', stock).exec())[0];
          } catch (error) {
            if (!(error instanceof redis.WatchError)) throw error;
          }
        }
    """),
    "closed": ("1", """
        const r = new Redis(url);
        await r.ping();
        r.incr('closed').catch(() => {}); r.disconnect();
        await new Promise((resolve) => r.once('end', resolve)); await hold();
        return await shared.get('closed');
    """),
    "job": (1, """
        const [queue, events] = [new Queue('jobs', { connection }), new QueueEvents('jobs', { connection })];
        await events.waitUntilReady();
        const job = await queue.add('count', { key: 'counted' });
        const count = await job.waitUntilFinished(events);
        await pay(); await hold();
        return count;
    """),
    "order": ("1,2,3", f"const r = shared; {ORDER}"),
    "piped1": ("1,2,3", f"const r = piped; {ORDER}"),
    "piped2": ("1,2,3", f"const r = piped; {ORDER}"),
    "pooled1": ("1,2,3", POOLED),
    "pooled2": ("1,2,3", POOLED),
}  # fmt: skip
MIDDLEWARE = """
    const { RateLimiterRedis } = require('rate-limiter-flexible');
    const limiter = new RateLimiterRedis({ storeClient: shared, points: 1e6, duration: 600 });
    const http = require('node:http');
    const { createServer } = http;
    http.createServer = (next) => createServer((request, response) => {
      const caller = request.headers['dhp-run'] ? 'messages' : 'others';
      limiter.consume(caller).then(() => next(request, response), () => response.writeHead(429).end());
    });
"""
WORKER = "new (require('bullmq').Worker)('jobs', (job) => shared.incr(job.data.key), { connection });"


def preload_of(local, server, url):
    """Installs the libraries, and returns the code that makes the clients which all tasks share."""
    (local.stage.directory / "node_modules").symlink_to(node_modules(Path(__file__).with_name("node_clients")))
    return f"const [url, PORT] = {json.dumps([url, server.port])};{PRELOAD}"


async def start(local, preload, *options):
    main, agent = local.stage.directory / "main.cjs", str(AGENT[1].with_suffix(".cjs"))
    main.write_text(
        f"{preload}\nPromise.all([nodeRedis.connect(), pool.connect()]).then(() => require({agent!r}));"
    )
    await local.start(["node", main], *options)


def send(local, shop, case, *code):
    file = local.stage.directory / f"{case}.mjs"  # the hook takes only code in a file for the agent's
    names = f"const [CASE, SHOP] = {json.dumps([case, shop.url])};"
    file.write_text("\n".join([names, HEAD, "export default async (note, hold) => {", *code, "};"]))
    return local.send(f"return await (await import({str(file)!r})).default(note, hold);")


@pytest.mark.parametrize("server", matrix(["redis", "valkey"]), indirect=True)
async def test_a_rerun_gets_its_replies_and_sends_nothing_again(local, server, shop):
    server("SET", "stock", 5)
    server("ACL", "SETUSER", "agent", "on", f">{PASSWORD}", "~*", "&*", "+@all")
    preload = preload_of(local, server, server.url.replace("//", f"//agent:{PASSWORD}@"))
    with subprocess.Popen(["node", "-e", preload + WORKER], cwd=local.stage.directory) as worker:
        try:
            await start(local, preload + MIDDLEWARE, "--unrecorded", "review")
            tasks = {case: send(local, shop, case, *code, TYPES) for case, code in CLIENTS.items()}
            tasks |= {case: send(local, shop, case, code) for case, (_, code) in TUTORIALS.items()}
            await local.holding(*tasks.values())
            server("SET", "stock", 7)
            server("SCRIPT", "FLUSH")
            await local.kill_agent(*tasks.values())
            results = {case: await local.result(each) for case, each in tasks.items()}
        finally:
            worker.kill()

    assert {case: results[case] for case in TUTORIALS} == {
        case: json.dumps(each[0]) for case, each in TUTORIALS.items()
    }
    for case in CLIENTS:
        first, again = local.noted(case)
        assert (again, server("GET", f"{case}p")) == (first, "3")
        assert "WRONGTYPE" in first
        assert "<Buffer ff 00>" in first
        assert "TypeError" not in first
    assert {server("GET", each) for each in ("locked", "counted", "bull:jobs:id")} == {"1"}
    assert {server("LLEN", each) for each in ("order", "piped1", "piped2")} == {"4"}
    assert {server("GET", each) for each in ("pooled1", "pooled2")} == {"3"}
    assert server("GET", "rlflx:messages") == str(len(tasks))
    paid = sorted(path.rpartition("/")[2] for _, path, *_ in shop.seen)
    assert paid == sorted([*CLIENTS, "cache", "history", "job", "lock", "redlock"])
    assert PASSWORD not in repr([await local.stage.journal(each.task_id) for each in tasks.values()])


async def test_a_lapsed_lock_an_own_queue_and_a_write_in_flight_need_a_review(local, server, shop):
    await start(local, preload_of(local, server, server.url) + WORKER)
    await wait_for(lambda: "cmd=bzpopmin" in server("CLIENT", "LIST"), SLOW_S)
    lock = send(
        local, shop, "lock", "await new Redlock([shared]).acquire(['busy'], 600000); await hold(); await pay();"
    )
    queue = send(
        local, shop, "queue", "await new Queue('jobs', { connection }).add('a', { key: 'n' }); await hold();"
    )
    flight = send(local, shop, "flight", "note('hold'); return await nodeRedis.brPop('reply', 0);")
    await local.holding(lock, queue, flight)
    await wait_for(lambda: "cmd=brpop" in server("CLIENT", "LIST"), SLOW_S)
    server("SET", "busy", "another holder's token")
    await local.kill_agent(lock, queue, flight)

    assert (await local.review(lock))["use"] == rules.MOVED
    assert (await local.review(queue))["because"] == [OWN_QUEUE]
    assert (await local.review(flight))["call"] == f"REDIS 127.0.0.1:{server.port}#BRPOP"
    assert not shop.seen
    await local.resolve(flight, "--yes", "--result", '["reply", "7"]')
    assert json.loads(await local.result(flight)) == {"key": "reply", "element": "7"}


async def test_a_kill_before_the_look_at_a_written_key_costs_nothing(local, server, shop):
    await start(local, preload_of(local, server, server.url))
    task = send(local, shop, "cut", """
        note('hold');
        await shared.pipeline().rpush('key', 1).client('PAUSE', 600000, 'WRITE').exec();
        return await shared.llen('key');
    """)  # fmt: skip
    await wait_for(lambda: "cmd=eval" in server("CLIENT", "LIST"), SLOW_S)
    await local.kill_agent(task)
    server("CLIENT", "UNPAUSE")

    assert await local.result(task) == "1"


async def test_a_restart_that_loses_a_write_needs_a_review(local, server, shop):
    await start(local, preload_of(local, server, server.url))
    task = send(local, shop, "lost", "await shared.rpush('history', 'a'); await hold(); await pay();")
    await local.holding(task)
    server.restart()
    await local.kill_agent(task)

    assert (await local.review(task))["use"] == rules.MOVED
    assert not shop.seen


async def test_a_clients_own_traffic_is_not_charged_to_the_first_tasks(local, server):
    await start(local, preload_of(local, server, server.url) + "setInterval(() => shared.ping(), 1);")
    assert await verdicts_of(local, [local.send("return 1;") for _ in range(8)]) == {PROTECTED}
