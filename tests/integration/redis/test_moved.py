"""A replay does not go on against a Redis that has moved. Each case is a task, beside one whose keys stay."""

import json
import os
import signal
import threading
from contextlib import contextmanager
from textwrap import dedent

import pytest

from bridge.steps.kinds import redis as rules
from sidecar.testing.processes import wait_for
from tests.frameworks.environments import python_of
from tests.integration.local.conftest import SLOW_S
from tests.integration.local.test_named_functions import agent_with
from tests.integration.redis import test_node, test_python
from tests.integration.redis.test_python import payments
from tests.matrix import matrix
from tests.providers import Call, Provider, Reply

LANGUAGES = ["python", "node"]
SELECTING = "redis.call('SELECT', 2) return redis.call('SET', KEYS[1], 'tea')"
LIMITING = "redis.call('SET', KEYS[1], 0, 'EX', 600, 'NX') return redis.call('INCR', KEYS[1])"


class Agent:
    """Runs the same tasks in either language. ``KEY`` in a command stands for its task's name."""

    def __init__(self, language, local, server, shop):
        self.language, self.local, self.server, self.shop = language, local, server, shop

    async def start(self, deleted_at_start="nothing"):
        local, server = self.local, self.server
        if self.language == "python":
            script = f"import redis; redis.Redis.from_url({server.url!r}).delete({deleted_at_start!r})"
            await local.start([python_of("redis"), agent_with(local.stage.directory, script)[1]])
        else:
            preload = test_node.preload_of(local, server, server.url)
            deleting = f"nodeRedis.connect = ((connect) => () => shared.del({deleted_at_start!r}).then(connect))"
            await test_node.start(local, f"{preload}{deleting}(nodeRedis.connect.bind(nodeRedis));")

    def run(self, case, python, node):
        if self.language == "python":
            return test_python.send(self.local, self.server, self.shop, case, python)
        return test_node.send(self.local, self.shop, case, node)

    def with_names(self, sources, **values):
        """Returns the source for this language, after some constants."""
        line = "{} = json.loads({!r})\n" if self.language == "python" else "const {} = JSON.parse({!r});"
        constants = (line.format(name, json.dumps(value)) for name, value in values.items())
        return "".join(constants) + dedent(sources[self.language])

    def send(self, case, commands):
        """The task sends commands on a connection of its own, holds, and pays."""
        text = json.dumps([[*map(str, command)] for command in commands]).replace('KEY"', f'{case}"')
        python = f"for command in {text}: r.execute_command(*command)\nhold(); pay()"
        node = f"const r = new Redis(url); for (const command of {text}) await r.call(...command);"
        return self.run(case, python, f"{node} await hold(); await pay();")

    @contextmanager
    def down(self):
        """The agent is dead in this block, and has not been started again."""
        os.kill(self.local.sidecar.pid, signal.SIGSTOP)
        try:
            os.kill(self.local.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)
            yield
        finally:
            os.kill(self.local.sidecar.pid, signal.SIGCONT)

    async def ends(self, tasks):
        """Returns for each task the reason of its review, or "completed"."""

        async def end_of(task):
            if review := (await self.local.stage.handoff(task.task_id)).review:
                effect = review["effects"][0]
                return effect.get("use") or effect.get("because", [effect])[0]
            return task.completed and "completed"

        return {case: await wait_for(lambda: end_of(task), SLOW_S, case) for case, task in tasks.items()}  # noqa: B023


@pytest.fixture(params=LANGUAGES)
def agent(request, local, server, shop):
    return Agent(request.param, local, server, shop)


async def test_a_key_that_has_changed_needs_a_review(agent, server, shop):
    lock, cart = [["SET", "KEY", 1, "NX", "EX", 600]], [["RPUSH", "KEY", "tea"]]
    moved = {
        "deleted-at-start": (cart, []),
        "lock-taken": (lock, [["DEL", "KEY"], *lock]),
        "refilled": (cart, [["DEL", "KEY"], ["RPUSH", "KEY", "a", "b"]]),
        "restocked": ([["DECRBY", "KEY", 1]], [["SET", "KEY", 10]]),
        "marked-failed": ([["HSET", "KEY", "state", "busy"]], [["HSET", "KEY", "state", "failed", "by", "x"]]),
        "in-two-databases": ([["SELECT", 1], *cart, ["SELECT", 0], *cart], [["-n", 1, "DEL", "KEY"]]),
        "counted-keys": ([["MSETEX", 1, "KEY", "tea", "EX", 600]], [["DEL", "KEY"]]),
    }
    kept = {f"{case}-control": (commands, []) for case, (commands, _) in moved.items()}
    kept |= {
        "shared-counter": ([["INCR", "KEY"], ["EXPIRE", "KEY", 600]], [["INCR", "KEY"], ["EXPIRE", "KEY", 700]]),
        "shared-stock": ([["DECRBY", "KEY", 1]], [["DECRBY", "KEY", 2]]),
        "shared-list": (cart, cart),
        "shared-limiter": ([["EVAL", LIMITING, 1, "KEY"]], [["INCR", "KEY"]]),
        "released-lock": ([*lock, ["DEL", "KEY"]], lock),
        "awaited-lock": (lock, [["DEL", "KEY"]]),
        "long-list": ([["RPUSH", "KEY", *range(300)]], []),
    }
    server("SET", "awaited-lock", "another's")
    await agent.start("deleted-at-start")
    tasks = {case: agent.send(case, commands) for case, (commands, _) in (moved | kept).items()}
    tasks["binary"] = agent.run(
        "binary",
        "r.set(b'\\xff', 1); hold(); pay()",
        "await shared.set(Buffer.of(255), 1); await hold(); await pay();",
    )
    moved["binary"] = [], [["EVAL", "redis.call('DEL', '\\255')", 0]]
    await agent.local.holding(*tasks.values())
    with agent.down():
        for case, (_, changes) in (moved | kept).items():
            for change in changes:
                server(*(case if word == "KEY" else word for word in change))

    assert await agent.ends(tasks) == dict.fromkeys(moved, rules.MOVED) | dict.fromkeys(kept, "completed")
    assert payments(shop) == sorted(kept)
    await agent.local.resolve(tasks["refilled"], "--yes")
    await agent.local.result(tasks["refilled"])
    assert (payments(shop).count("refilled"), server("LLEN", "refilled")) == (1, "2")


async def test_a_key_that_has_expired_since_the_last_step_needs_a_review(agent, server, shop):
    await agent.start()
    tasks = {
        "expired": agent.send("expired", [["SET", "KEY", "tea", "PX", 1500]]),
        "lasting": agent.send("lasting", [["SET", "KEY", "tea", "EX", 600]]),
        "outlived": agent.send("outlived", [["SET", "KEY", "tea", "PX", 1], ["BLPOP", "none", 0.1], ["DEL", "a"]]),
    }
    await agent.local.holding(*tasks.values())
    with agent.down():
        await wait_for(lambda: server("EXISTS", "expired") == "0", SLOW_S)

    assert await agent.ends(tasks) == {"expired": rules.MOVED, "lasting": "completed", "outlived": "completed"}
    assert payments(shop) == ["lasting", "outlived"]


async def test_a_lock_that_expires_after_the_check_holds_the_next_effect(agent, server, shop):
    """The first run had more time left than the re-run, which pays just after the expiry."""
    await agent.start()
    python = """
        r.set("lock", 1, nx=True, px=8000); hold()
        while not (DIRECTORY / "go").exists(): pass
        pay()
    """
    node = f"""
        await shared.set('lock', 1, 'PX', 8000, 'NX'); await hold();
        while (!(await import('node:fs')).existsSync({str(agent.local.stage.directory / "go")!r}));
        await pay();
    """
    task = agent.run("late", python, node)
    await agent.local.holding(task)
    with agent.down():
        await wait_for(lambda: int(server("PTTL", "lock")) < 5000, SLOW_S)
    await wait_for(lambda: server("EXISTS", "lock") == "0", SLOW_S)
    (agent.local.stage.directory / "go").touch()

    assert (await agent.ends({"late": task}), payments(shop)) == ({"late": rules.MOVED}, [])


@pytest.mark.parametrize("server", matrix(["redis", "valkey"]), indirect=True)
async def test_a_write_that_a_restart_has_lost_needs_a_review(agent, server, shop):
    writes = {
        "pushed": [["RPUSH", "KEY", "tea"]],
        "counted-keys": [["MSETEX", 1, "KEY", "tea", "EX", 600]],
        "selected": [["SELECT", 1], ["SET", "KEY", "tea"], ["SELECT", 0], ["DEL", "KEY"]],
    }
    await agent.start()
    saved = {f"{case}-saved": agent.send(f"{case}-saved", commands) for case, commands in writes.items()}
    await agent.local.holding(*saved.values())
    server("SAVE")
    writes["selected-by-script"] = [["EVAL", SELECTING, 1, "KEY"]]
    lost = {case: agent.send(case, commands) for case, commands in writes.items()}
    await agent.local.holding(*saved.values(), *lost.values())
    with agent.down():
        server.restart()
        server("RPUSH", "pushed", "another's", "order")

    assert await agent.ends(saved | lost) == dict.fromkeys(saved, "completed") | dict.fromkeys(lost, rules.MOVED)
    assert payments(shop) == sorted(saved)


TOOL = {"type": "function", "function": {"name": "pay", "parameters": {"type": "object", "properties": {}}}}
LOOPS = {
    "python": """
        messages = [{"role": "user", "content": "pay"}]
        while True:
            answer = json.loads(post(MODEL, {"model": "m", "messages": messages, "tools": [TOOL]}))
            messages.append(message := answer["choices"][0]["message"])
            r.rpush(CASE, json.dumps(message) if CASE == "history" else "tea")
            if not message.get("tool_calls"): break
            messages.append({"role": "tool", "tool_call_id": message["tool_calls"][0]["id"], "content": pay()})
            hold()
    """,
    "node": """
        const [messages, headers] = [[{ role: 'user', content: 'pay' }], { 'Content-Type': 'application/json' }];
        for (;;) {
          const body = JSON.stringify({ model: 'm', messages, tools: [TOOL] });
          const { message } = (await (await fetch(MODEL, { method: 'POST', headers, body })).json()).choices[0];
          await shared.rpush(CASE, CASE === 'history' ? JSON.stringify(message) : 'tea');
          if (!message.tool_calls) break;
          messages.push(message, { role: 'tool', tool_call_id: message.tool_calls[0].id, content: await pay() });
          await hold();
        }
    """,
}


async def test_a_tool_loop_resumes_if_only_its_bookkeeping_is_lost(agent, server, shop):
    await agent.start()
    with Provider(lambda asked: Reply("It is paid") if asked.results else Reply(calls=[Call("pay", {})])) as model:
        code = agent.with_names(LOOPS, MODEL=f"{model.url}/v1/chat/completions", TOOL=TOOL)
        tasks = {case: agent.run(case, code, code) for case in ("history", "cart")}
        await agent.local.holding(*tasks.values())
        with agent.down():
            server.restart()

        assert await agent.ends(tasks) == {"history": "completed", "cart": rules.MOVED}
    assert (payments(shop), server("LLEN", "history"), len(model.log)) == (["cart", "history"], "2", 3)


CLOSING = """
    messages = [{"role": "user", "content": "pay"}]
    while True:
        answer = json.loads(post(MODEL, {"model": "m", "messages": messages, "tools": [TOOL]}))
        messages.append(message := answer["choices"][0]["message"])
        r.hset("session", "messages", json.dumps(messages))
        if not message.get("tool_calls"): break
        (DIRECTORY / "note.txt").write_text("unrecorded")
        messages.append({"role": "tool", "tool_call_id": message["tool_calls"][0]["id"], "content": "ok"})
    r.hincrby("session", "credits", -1); r.lpush("outbox", message["content"])
    hold()
"""


async def test_a_resume_repeats_no_count_in_its_history_and_no_mail_with_the_answer(local, server, shop):
    await (agent := Agent("python", local, server, shop)).start()
    done = Reply("Your order is paid")
    with Provider(lambda asked: done if asked.results else Reply(calls=[Call("pay", {})])) as model:
        code = agent.with_names({"python": CLOSING}, MODEL=f"{model.url}/v1/chat/completions", TOOL=TOOL)
        tasks = {"order": agent.run("order", code, code)}
        await local.holding(*tasks.values())
        await local.kill_agent(*tasks.values())
        assert await agent.ends(tasks) == {"order": "completed"}
    assert (server("HGET", "session", "credits"), server("LLEN", "outbox")) == ("-1", "1")


MAILING = """
    messages = [{"role": "user", "content": "pay"}]
    while True:
        answer = json.loads(post(MODEL, {"model": "m", "messages": messages, "tools": TOOLS}))
        messages.append(message := answer["choices"][0]["message"])
        if not message.get("tool_calls"): break
        (DIRECTORY / "note.txt").write_text("unrecorded")
        messages.append({"role": "tool", "tool_call_id": message["tool_calls"][0]["id"], "content": "ok"})
    note("hold"); r.lpush("outbox", message["content"])
"""


@pytest.mark.parametrize("has_tools", [True, False], ids=["resumed", "no tools"])
@pytest.mark.parametrize(
    ("answer", "count"), [(["--no"], "1"), (["--yes", "--result", "1"], "0")], ids=["no", "yes"]
)
async def test_a_mail_in_flight_needs_a_review(local, server, shop, has_tools, answer, count):
    def reply(asked):
        return Reply(calls=[Call("pay", {})]) if has_tools and not asked.results else Reply("Your order is paid")

    await (agent := Agent("python", local, server, shop)).start()
    server("CLIENT", "PAUSE", 600_000, "WRITE")
    with Provider(reply) as model:
        names = {"MODEL": f"{model.url}/v1/chat/completions", "TOOLS": [TOOL] * has_tools}
        code = agent.with_names({"python": MAILING}, **names)
        task = agent.run("order", code, code)
        await wait_for(lambda: "cmd=lpush" in server("CLIENT", "LIST"), SLOW_S)
        await local.kill_agent(task)
        await wait_for(lambda: "cmd=lpush" not in server("CLIENT", "LIST"), SLOW_S)  # so that write is lost
        server("CLIENT", "UNPAUSE")
        assert (await local.review(task))["call"].endswith("#LPUSH")
        await local.resolve(task, *answer)
        await local.result(task)
    assert server("LLEN", "outbox") == count


TWICE = """
    kills = (DIRECTORY / "notes.log").read_text().count('"hold"')
    def die_once(place):
        if place == [FIRST_KILL, "after the mail", ""][kills]: note("hold"); time.sleep(600)

    messages = [{"role": "user", "content": "pay"}]
    while True:
        answer = json.loads(post(MODEL, {"model": "m", "messages": messages, "tools": [TOOL]}))
        messages.append(message := answer["choices"][0]["message"])
        r.hset("session", "messages", json.dumps(messages))
        if not message.get("tool_calls"): break
        if len(messages) == 2 and not kills: (DIRECTORY / "note.txt").write_text("unrecorded")
        else: die_once("in a later round")
        messages.append({"role": "tool", "tool_call_id": message["tool_calls"][0]["id"], "content": "ok"})
    die_once("after the answer")
    r.lpush("outbox", message["content"])
    die_once("after the mail")
"""


def pays_twice(asked):
    return Reply(calls=[Call("pay", {})]) if len(asked.results) < 2 else Reply("Your order is paid")


@pytest.mark.parametrize("first_kill", ["in a later round", "after the answer"])
async def test_a_mail_of_a_resumed_run_is_not_repeated_after_a_second_kill(local, server, shop, first_kill):
    await (agent := Agent("python", local, server, shop)).start()
    with Provider(pays_twice) as model:
        names = {"MODEL": f"{model.url}/v1/chat/completions", "TOOL": TOOL, "FIRST_KILL": first_kill}
        code = agent.with_names({"python": TWICE}, **names)
        task = agent.run("order", code, code)
        await local.kill_agent(task)
        await wait_for(lambda: len(local.noted("hold")) == 2, SLOW_S)
        await local.kill_agent(task)
        assert await agent.ends({"order": task}) == {"order": "completed"}
    assert server("LLEN", "outbox") == "1"


async def test_a_mail_in_flight_of_a_resumed_run_needs_a_review(local, server, shop):
    source = TWICE.replace('    r.hset("session", "messages", json.dumps(messages))\n    ', "")

    def reply(asked):
        if len(asked.results) == 2:
            server("CLIENT", "PAUSE", 600_000, "WRITE")
        return pays_twice(asked)

    await (agent := Agent("python", local, server, shop)).start()
    with Provider(reply) as model:
        names = {"MODEL": f"{model.url}/v1/chat/completions", "TOOL": TOOL, "FIRST_KILL": "in a later round"}
        code = agent.with_names({"python": source}, **names)
        task = agent.run("order", code, code)
        await local.kill_agent(task)
        await wait_for(lambda: "cmd=lpush" in server("CLIENT", "LIST"), SLOW_S)
        await local.kill_agent(task)
        await wait_for(lambda: "cmd=lpush" not in server("CLIENT", "LIST"), SLOW_S)
        server("CLIENT", "UNPAUSE")
        assert (await local.review(task))["call"].endswith("#LPUSH")
    assert server("LLEN", "outbox") == "0"


SKIPPING = """
    messages = [{"role": "user", "content": "pay"}]
    r.set(CASE, "empty")
    while True:
        answer = json.loads(post(MODEL, {"model": "m", "messages": messages, "tools": [TOOL]}))
        messages.append(message := answer["choices"][0]["message"])
        if not message.get("tool_calls"): break
        (DIRECTORY / f"{CASE}.txt").write_text("unrecorded"); r.set(CASE, "tea")
        messages.append({"role": "tool", "tool_call_id": message["tool_calls"][0]["id"], "content": "ok"})
    pay()
"""


async def test_a_resume_compares_the_keys_of_a_skipped_round(local, server, shop):
    await (agent := Agent("python", local, server, shop)).start()
    is_killed = threading.Event()

    def script(asked):
        if not asked.results:
            return Reply(calls=[Call("pay", {})])
        waiting.append(is_killed)
        is_killed.wait(SLOW_S)
        return Reply("It is paid")

    with Provider(script) as model:
        code, waiting = (
            agent.with_names({"python": SKIPPING}, MODEL=f"{model.url}/v1/chat/completions", TOOL=TOOL),
            [],
        )
        tasks = {case: agent.run(case, code, code) for case in ("kept", "emptied")}
        await wait_for(lambda: len(waiting) == 2 and all(task.frames for task in tasks.values()), SLOW_S)
        with agent.down():
            server("SET", "emptied", "empty")
            is_killed.set()

        assert await agent.ends(tasks) == {"kept": "completed", "emptied": rules.MOVED}
    assert payments(shop) == ["kept"]
