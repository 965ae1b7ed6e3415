"""The commands of redis-py are steps. Each case is a task of one agent, so one kill serves them all."""

import signal
import subprocess

import pytest

from bridge.advice import OWN_QUEUE
from bridge.protection import PROTECTED, Protection
from bridge.steps.kinds import redis as rules
from sidecar.testing.processes import wait_for
from tests.frameworks.environments import python_of
from tests.integration.launch.conftest import running
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.integration.local.test_named_functions import agent_with
from tests.matrix import matrix

PASSWORD = "hunter2-correct-horse"
API_KEY = "sk-proj-Zx81kQpLm29RtYvB47NcWs63HdJf05Ga"
HEAD = """
    import redis, redis.asyncio, valkey
    r = redis.Redis.from_url(URL)
    def pay(): return post(SHOP + "/pay/" + CASE.replace(" ", "-"), {})
"""
TYPES = """
    client = CLIENT
    async def call(returned): return await returned if inspect.isawaitable(returned) else returned
    result = []
    for command in [
        lambda: client.set(CASE, b"\\xff\\x00" if RAW else "é"), lambda: client.get(CASE),
        lambda: client.get("none"),
        lambda: client.hset(CASE + "h", mapping={"a": 1}), lambda: client.hgetall(CASE + "h"),
        lambda: client.zadd(CASE + "z", {"a": 1.5}), lambda: client.zrange(CASE + "z", 0, -1, withscores=True),
        lambda: client.sadd(CASE + "s", "a"), lambda: client.smembers(CASE + "s"),
        lambda: client.incrby(CASE + "n", 2**60), lambda: client.lpush(CASE, "wrong type"),
        lambda: client.xadd(CASE + "x", {"a": 1}), lambda: client.xinfo_stream(CASE + "x")["length"] if RAW else 1,
        lambda: client.pipeline().incr(CASE + "p").lpush(CASE, "x").get(CASE).execute(raise_on_error=False),
        lambda: client.pipeline(transaction=False).incr(CASE + "p").ttl(CASE).execute(),
        lambda: client.register_script(f"return {{redis.call('INCR', KEYS[1]), '{CASE}'}}")([CASE + "p"]),
    ]:
        try:
            result.append(await call(command()))
        except Exception as error:
            result.append(error)
    note(CASE, value=repr(result))
    pay(); hold()
"""
CLIENTS = {
    "blocking": "CLIENT, RAW = redis.Redis.from_url(URL, protocol=2), True",
    "resp3": "CLIENT, RAW = redis.Redis.from_url(URL, protocol=3), True",
    "asyncio": "CLIENT, RAW = redis.asyncio.Redis.from_url(URL, decode_responses=True), False",
    "valkey": "CLIENT, RAW = valkey.Valkey.from_url(URL), True",
}
TUTORIALS = {
    "cache": """
        if (result := r.get("price")) is None:
            r.setex("price", 600, result := pay())
        hold()
    """,
    "history": """
        r.rpush("history", json.dumps({"at": time.time(), "id": str(uuid.uuid4())}))
        pay()
        r.rpush("history", "paid"); hold()
        result = r.llen("history")
    """,
    "lock": """
        with r.lock("conversation", timeout=600, blocking=False):
            r.incr("locked"); hold()
            result = pay()
    """,
    "limiter": """
        import limits
        limiter = limits.strategies.MovingWindowRateLimiter(limits.storage.storage_from_string(URL))
        result = limiter.hit(limits.parse("1/hour"), "caller")
        pay(); hold()
    """,
    "reads": """
        r.set("large", "x" * 20_000)
        seen = [(r.incr("read"), r.get("read"), r.get("read"), len(r.get("large"))) for _ in range(2)]
        result = seen == [(1, b"1", b"1", 20_000), (2, b"2", b"2", 20_000)]
        pay(); hold()
    """,
    "watch": """
        def double(pipe):
            value = int(pipe.get("stock"))
            if value == 5: hold()
            pipe.multi()
            pipe.set("stock", 2 * value)
        r.transaction(double, "stock")
    """,
    "secret": f"""
        r.set("key", {API_KEY!r}); r.hset("user", "password", {PASSWORD!r}[::-1]); r.hgetall("login")
        r.hget("login", "password")
        result = r.get("key") == {API_KEY.encode()!r}; hold()
    """,
}


async def start(local, *options):
    await local.start([python_of("redis"), AGENT[1]], *options)


def send(local, server, shop, case, *code):
    return local.send(f"CASE, URL, SHOP = {(case, server.url, shop.url)!r}", HEAD, *code)


def payments(shop):
    return sorted(path.rpartition("/")[2] for _, path, *_ in shop.seen)


@pytest.mark.parametrize("server", matrix(["redis", "valkey"]), indirect=True)
async def test_a_rerun_gets_its_replies_and_sends_nothing_again(local, server, shop, monkeypatch):
    server("SET", "stock", 5)
    server("HSET", "login", "password", PASSWORD.upper())
    server("ACL", "SETUSER", "agent", "on", f">{PASSWORD}", "~*", "&*", "+@all")
    monkeypatch.setenv("REDIS_URL", server.url.replace("//", f"//agent:{PASSWORD}@"))
    await start(local, "--unrecorded", "review")
    head = "URL = os.environ['REDIS_URL']; r = redis.Redis.from_url(URL)"
    tasks = {case: send(local, server, shop, case, head, client, TYPES) for case, client in CLIENTS.items()}
    tasks |= {case: send(local, server, shop, case, head, code) for case, code in TUTORIALS.items()}
    await local.holding(*tasks.values())
    server("SET", "stock", 7)
    server("SCRIPT", "FLUSH")
    await local.kill_agent(*tasks.values())

    results = {case: await local.result(each) for case, each in tasks.items()}
    for case in CLIENTS:
        first, again = local.noted(case)
        assert (again, server("GET", f"{case}p")) == (first, "3")
        assert first.count("Error") == 2, first
    assert [results[each] for each in TUTORIALS] == ["'paid'", "2", "'paid'", "True", "True", "None", "True"]
    assert [server("GET", each) for each in ("locked", "conversation", "stock")] == ["1", "", "14"]
    assert payments(shop) == sorted([*CLIENTS, "cache", "history", "limiter", "lock", "reads"])
    stored = repr([await local.stage.journal(tasks[each].task_id) for each in ("cache", "history")])
    assert "REDIS" in stored
    assert PASSWORD not in stored
    calls = [each for each in await local.stage.journal(tasks["secret"].task_id) if each.kind == "call"]
    assert calls
    assert not [each for each in (API_KEY, PASSWORD[::-1], PASSWORD.upper()) if each in repr(calls)]
    assert '"format":12' in stored


async def test_a_lapsed_lock_an_own_queue_and_a_write_in_flight_need_a_review(local, server, shop):
    await start(local)
    lock = send(local, server, shop, "lock", "with r.lock('busy', timeout=600): hold(); pay()")
    queue = send(local, server, shop, "queue", """
        import contextvars, threading
        done = vars(sys).setdefault("done", threading.Event())  # a stopped run's worker may take the job
        def work():
            redis.Redis.from_url(URL, socket_timeout=None).blpop("jobs")
            done.set()
        import _thread
        _thread.start_new_thread(contextvars.Context().run, (work,))
        while "cmd=blpop" not in str(r.execute_command("CLIENT", "LIST")): time.sleep(0.01)
        r.rpush("jobs", "job")
        done.wait(); hold()
    """)  # fmt: skip
    flight = send(local, server, shop, "flight", "note('hold'); result = r.brpop('reply')")
    early = send(local, server, shop, "early", "IS_RESTARTED and r.get('count'); r.incr('count'); hold()")
    await local.holding(lock, queue, flight, early)
    await wait_for(lambda: "cmd=brpop" in server("CLIENT", "LIST"), SLOW_S)
    server("SET", "busy", "another holder's token")
    await local.kill_agent(lock, queue, flight)

    assert (await local.review(lock))["use"] == rules.MOVED
    assert (await local.review(queue))["because"] == [OWN_QUEUE]
    assert (await local.review(flight))["call"] == f"REDIS 127.0.0.1:{server.port}#BRPOP"
    assert (await local.review(early))["use"] == rules.LATER_WRITE
    assert not shop.seen
    await local.resolve(queue, "--yes")
    await local.resolve(flight, "--yes", "--result", '["reply", "7"]')
    assert (await local.result(queue), await local.result(flight)) == ("None", "(b'reply', b'7')")


@pytest.mark.parametrize("write", ["rpush('key', 1)", "set('key', 'token', nx=True, ex=600)"])
async def test_a_kill_before_the_look_at_a_written_key_needs_a_review_only_for_a_lock(local, server, shop, write):
    await start(local)
    task = send(local, server, shop, "cut", f"""
        note("hold")
        r.pipeline(transaction=False).{write}.client_pause(600_000, all=False).execute()
        result = r.llen("key")
    """)  # fmt: skip
    await wait_for(lambda: "cmd=eval" in server("CLIENT", "LIST"), SLOW_S)
    await local.kill_agent(task)
    server("CLIENT", "UNPAUSE")

    if "nx" in write:
        assert (await local.review(task))["use"] == rules.MOVED
    else:
        assert await local.result(task) == "1"


async def test_a_restart_that_loses_a_lasting_write_needs_a_review(local, server, shop):
    await start(local)
    saved = send(local, server, shop, "saved", "r.rpush('a', 1); r.hset('h', 'f', 1); r.delete('c'); hold()")
    expired = send(local, server, shop, "expired", "r.set('d', 1, px=50); hold(); r.get('d')")
    lost = send(local, server, shop, "lost", """
        r.rpush("e", 1); note("pushed")
        while not (DIRECTORY / "saved").exists(): time.sleep(0.01)
        r.rpush("e", 2); hold()
        result = r.llen("e")
    """)  # fmt: skip
    await wait_for(lambda: local.noted("pushed") and len(local.noted("hold")) == 2, SLOW_S)
    server("SAVE")
    (local.stage.directory / "saved").touch()
    await local.holding(saved, expired, lost)
    server.restart()
    await local.kill_agent(saved, expired, lost)

    assert await local.result(saved) == "None"
    assert (await local.review(expired))["use"] == rules.MOVED
    assert (await local.review(lost))["use"] == rules.MOVED
    server("RPUSH", "e", 2)
    await local.resolve(lost, "--yes")
    assert await local.result(lost) == "2"


@pytest.mark.parametrize(("option", "count"), matrix([("--record-repeatable", "1"), ("--record-except", "2")]))
async def test_declarations_name_a_redis_address(local, server, shop, option, count):
    await start(local, option, f"localhost:{server.port}" if count == "1" else f"127.0.0.1:{server.port}")
    task = send(local, server, shop, "declared", "r.incr('n'); note('hold'); result = r.brpop('reply')")
    await wait_for(lambda: "cmd=brpop" in server("CLIENT", "LIST"), SLOW_S)
    await local.kill_agent(task)
    if option == "--record-except":
        await local.allow_repeat(task)
    await wait_for(lambda: len(local.noted("hold")) == 2, SLOW_S)
    server("RPUSH", "reply", 7)
    assert (await local.result(task), server("GET", "n")) == ("(b'reply', b'7')", count)


async def test_a_task_that_has_used_redis_unrecorded_goes_on_that_way(local, server, shop):
    """Its commands would be new effects before a recorded one."""
    await start(local, "--record-except", f"127.0.0.1:{server.port}")
    task = send(local, server, shop, "old", "result = r.incr('n'); pay(); hold()")
    await local.holding(task)
    family = local.sidecar.family()
    local.sidecar.kill()
    for each in running(family):
        each.kill()
    local.stage.processes.remove(local.sidecar)
    await start(local, "--unrecorded=rerun")
    await wait_for(lambda: local.sidecar.logged("completed after 2 runs"), SLOW_S)
    assert (server("GET", "n"), payments(shop)) == ("2", ["old"])


LIMITER = """
    import redis
    limiter, serve = redis.Redis.from_url(%r), Agent.do_POST

    def limited(self):
        if "DHP-Run" not in self.headers or limiter.incr("rate") < 100:
            return serve(self)
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(429)
        self.send_header("Retry-After", "1")
        self.end_headers()
        note("limited")

    Agent.do_POST = limited
"""


async def test_a_limiter_that_has_turned_a_queued_task_away_is_asked_again(local, server, shop):
    agent = agent_with(local.stage.directory, LIMITER % server.url)
    await local.start([python_of("redis"), agent[1]], "--max-running", "1")
    first = local.send("note('hold')", "while not (DIRECTORY / 'go').exists(): time.sleep(0.01)", "result = 1")
    await local.holding(first)
    queued = send(local, server, shop, "queued", "r.incr('n'); pay(); hold()")
    await wait_for(lambda: queued.frames, SLOW_S)
    server("SET", "rate", 100)
    (local.stage.directory / "go").touch()
    await wait_for(lambda: len(local.noted("limited")) > 2, SLOW_S)
    server("DEL", "rate")
    await wait_for(lambda: len(local.noted("hold")) == 2, 20, "the queued task runs")
    await local.kill_agent()
    await local.result(queued)
    assert (server("GET", "n"), payments(shop)) == ("1", ["queued"])


JOBS = """
import celery, redis
app = celery.Celery("jobs", broker=URL, backend=URL)

@app.task
def count(key):
    return redis.Redis.from_url(URL).incr(key)
"""


async def test_a_celery_job_runs_once(local, server, shop):
    directory = local.stage.directory
    (directory / "jobs.py").write_text(f"URL = {server.url!r}\n{JOBS}")
    command = [python_of("redis"), "-m", "celery", "-A", "jobs", "worker", "--pool", "solo", "--without-mingle"]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as worker:
        try:
            await start(local, "--unrecorded", "review")
            head = "sys.path.append(str(DIRECTORY)); import jobs"
            first = send(local, server, shop, "first", head, "result = jobs.count.delay('first').get()")
            assert await local.result(first) == "1"
            task = send(local, server, shop, "job", head, "result = jobs.count.delay('n').get(); pay(); hold()")
            await local.kill_agent(task)
            assert (await local.result(task), server("GET", "n"), payments(shop)) == ("1", "1", ["job"])
        finally:
            worker.send_signal(signal.SIGKILL)


HEARTBEAT = """
    import redis, threading

    def beat(client=redis.Redis.from_url(%r)):
        while client.ping():
            time.sleep(0.001)

    threading.Thread(target=beat, daemon=True).start()
"""


async def verdicts_of(local, tasks):
    for seen in tasks:
        await local.result(seen)
    return {Protection.of(await local.stage.handoff(seen.task_id)).verdict for seen in tasks}


async def test_a_clients_own_traffic_is_not_charged_to_the_first_tasks(local, server):
    agent = agent_with(local.stage.directory, HEARTBEAT % server.url)
    await local.start([python_of("redis"), agent[1]])
    assert await verdicts_of(local, [local.send("result = 1") for _ in range(8)]) == {PROTECTED}
