"""An unrecorded use is journalled once in each round in which it happens. A model call begins a round."""

import json
import os

import pytest

from bridge.journal import Kind
from tests.integration.launch.conftest import Attached

pytestmark = pytest.mark.skipif(not os.access("/proc/self/io", os.R_OK), reason="it needs Linux's I/O counters")

AT_START = {
    "python": """
        import contextvars, itertools
        numbers, kept = itertools.count(), {}
        def prompt(): return {"model": "m", "messages": [{"role": "user", "content": str(next(numbers))}]}
        async def ask(): post(MODEL, prompt())
        async def track(): post(MODEL.replace("chat/completions", "track"), {})
        async def talk():
            if "socket" not in kept: kept["socket"] = socket.create_connection(("127.0.0.1", PORT))
            kept["socket"].send(b"x"); kept["socket"].recv(1)
        async def append(name="rows.csv"):
            with open(name, "a") as file: file.write("x")
        async def append_without_run(): contextvars.Context().run(lambda: open("lost.csv", "a").close())
        async def write_kept():
            if "file" not in kept: kept["file"] = open("kept.csv", "wb", 0)
            kept["file"].write(b"x")
        async def log(): acme.save("acme.log", "a")
        async def send_natively():
            if "native" not in kept: kept["native"] = native_connect(PORT)
            libc.send(kept["native"], b"x", 1, 0)
        async def send_past_hook():
            if "past" not in kept: kept["past"] = socket.create_connection(("127.0.0.1", PORT))
            libc.send(kept["past"].fileno(), b"x", 1, 0)
    """,
    "node": """
        let [number, socket, kept] = [0];
        const prompt = () => JSON.stringify({ model: 'm', messages: [{ role: 'user', content: `${number++}` }] });
        const options = { method: 'POST', headers: { 'content-type': 'application/json' } };
        const ask = async () => (await fetch(MODEL, { ...options, body: prompt() })).text();
        const track = () => fetch(MODEL.replace('chat/completions', 'track'), { ...options, body: '{}' });
        const talk = () => new Promise((done) =>
            (socket ??= require('net').connect(PORT, '127.0.0.1')).once('data', done).write('x'));
        const append = (name = 'rows.csv') => fs.appendFileSync(name, 'x');
        const without_run = require('async_hooks').AsyncLocalStorage.snapshot();
        const append_without_run = () => without_run(append, 'lost.csv');
        const write_kept = () => fs.writeSync((kept ??= fs.openSync('kept.csv', 'w')), 'x');
        const log = () => require('acme').save('acme.log', 'a');
    """,
}  # fmt: skip


async def start(gated, model, port, language="python"):
    at_start = AT_START[language].replace("MODEL", repr(model)).replace("PORT", port)
    await gated.start(gated.agent(language, at_start), "--unrecorded=rerun")


def program(*calls):
    return "\n".join(f"await {call}{'()' * ('(' not in call)};" for call in calls)


async def rounds(gated, seen, run=-1):
    """Returns the rounds of a run's entries, by the last part of their target. The prelude is round 0."""
    await gated.result(seen)
    assert seen.text == "None"
    runs, number, model_calls = [], 0, set()
    for entry in await gated.stage.journal(seen.task_id):
        body = json.loads(entry.body) if entry.kind in (Kind.CALL, Kind.BOUND) else {}
        phase = body.get("phase")
        if body.get("fresh"):
            runs.append({})
            number = 0
        elif phase == "intent" and body.get("api") == "openai_chat":
            model_calls.add(body["call"])
            number += 1
        elif phase == "replayed" and body["call"] in model_calls:
            number += 1
        elif phase in ("unrecorded", "outside"):
            target = body.get("address") or body["use"][1]
            runs[-1].setdefault(target.replace(":", "/").rpartition("/")[2], []).append(number)
    return runs[run]


@pytest.mark.parametrize("language", AT_START)
async def test_a_use_is_journalled_in_just_the_rounds_that_make_it(gated, bench, counter, language):
    await start(gated, bench.model, port := str(counter().port), language)
    uses = "talk", "append", "append_without_run", "write_kept", "log"
    seen = gated.send(
        program(*uses, "ask", "ask", *uses, "track", *uses, "ask", "ask", "talk", "ask", "write_kept")
    )

    assert await rounds(gated, seen) == {
        port: [0, 2, 4], "rows.csv": [0, 2], "lost.csv": [0, 2], "kept.csv": [0, 2, 5],
    }  # fmt: skip


@pytest.mark.parametrize("language", AT_START)
async def test_a_replayed_model_call_begins_a_round_too(gated, bench, counter, language):
    await start(gated, bench.model, str(counter().port), language)
    hold = "await hold()" if language == "node" else "hold()"
    await gated.kill_agent(seen := gated.send(program("ask", "append", "ask", "ask", "append"), hold))

    assert (await rounds(gated, seen), len(bench.calls)) == ({"rows.csv": [1, 3]}, 3)


@pytest.mark.parametrize("use", ["send_natively", "send_past_hook"])
async def test_data_that_the_hook_cannot_see_counts_for_its_round(gated, bench, counter, use):
    await start(gated, bench.model, port := str(counter().port))

    assert await rounds(gated, gated.send(program("ask", use, "ask", "ask", use, "ask"))) == {port: [1, 3]}


@pytest.mark.parametrize("language", AT_START)
async def test_files_beyond_the_limit_count_in_each_round(gated, bench, counter, language):
    await start(gated, bench.model, str(counter().port), language)
    many = [f"append('row{number}')" for number in range(40)]
    found = await rounds(gated, gated.send(program(*many, "ask", "ask", "append('late')")))

    assert (len(found), found["further files"]) == (33, [0, 2])


SLOW_BODY = """
    import aiohttp, httpx
    body = json.dumps(prompt()).encode()
    headers = {"Content-Type": "application/json", "Content-Length": str(len(body))}
    def parts(): yield body[:1]; open("rows.csv", "a").close(); yield body[1:]
    async def async_parts():
        for part in parts(): yield part
    def by_urllib(): urllib.request.urlopen(urllib.request.Request(MODEL, parts(), headers)).read()
    def by_httpx(): httpx.post(MODEL, content=parts(), headers=headers)
    async def by_async_httpx():
        async with httpx.AsyncClient() as client: await client.post(MODEL, content=async_parts(), headers=headers)
    async def by_aiohttp():
        async with aiohttp.ClientSession() as client: await client.post(MODEL, data=async_parts(), headers=headers)
"""
ASKS_AND_APPENDS = {
    "python": ["by_urllib()", "by_httpx()", "await by_async_httpx()", "await by_aiohttp()"],
    "node": ["""
        await new Promise((done) => {
          const body = prompt();
          const headers = { ...options.headers, expect: '100-continue', 'content-length': body.length };
          const request = require('http').request(MODEL, { ...options, headers });
          request.once('continue', () => (append(), request.end(body)));
          request.once('response', (answer) => answer.resume().on('end', done));
        });
    """],
}  # fmt: skip


@pytest.mark.parametrize("language", AT_START)
async def test_a_use_while_the_request_leaves_hides_none_after_the_answer(gated, bench, counter, language):
    await start(gated, bench.model, str(counter().port), language)

    for code in ASKS_AND_APPENDS[language]:
        parts = SLOW_BODY * (language == "python"), code, "await append()"
        seen = gated.send(*(part.replace("MODEL", repr(bench.model)) for part in parts))
        assert await rounds(gated, seen) == {"rows.csv": [0, 1]}, code


UNHOOKED = """
    import itertools, socket, urllib.parse
    numbers, kept, started = itertools.count(), open("kept.csv", "wb", 0), open("started.csv", "wb", 0)
    started.write(b"x")
    link = socket.create_connection(("127.0.0.1", PORT))
    link.send(b"x")
    async def ask(): post(MODEL, {"model": "m", "messages": [{"role": "user", "content": str(next(numbers))}]})
    async def talk(): link.send(b"x")
    async def write_kept(): kept.write(b"x")
    async def append():
        with open("rows.csv", "a") as file: file.write("x")
    async def excepted():
        try: post("http://127.0.0.1:EXCEPTED/", {})
        except Exception: pass
    async def die():
        if not IS_RESTARTED: os.kill(os.getpid(), 9)
"""


def unhooked(gated, model, port, excepted=0):
    code = UNHOOKED.replace("MODEL", repr(model)).replace("PORT", str(port)).replace("EXCEPTED", str(excepted))
    *words, script = gated.agent(at_start=code)
    return [*words, "-S", script]


@pytest.mark.parametrize("shape", ["run", "attached"])
async def test_the_system_shows_the_rounds_of_an_agent_without_the_hook(gated, bench, counter, shape):
    port, excepted = counter().port, counter().port
    agent, options = unhooked(gated, bench.model, port, excepted), ["--record-except", f"127.0.0.1:{excepted}"]
    if shape == "run":
        await gated.start(agent, *options)
    else:
        stage = gated.stage
        gated.sidecar = Attached(stage, [*agent, stage.directory], ["--store", stage.store_url, *options])
        await stage.ready()
    uses = "talk", "write_kept", "append", "excepted"

    for _ in range(2):
        seen = gated.send(program("ask", *uses, "ask", "ask", *uses, "ask"))
        expected = {name: [1, 3] for name in (str(port), str(excepted), "kept.csv", "rows.csv")}
        assert await rounds(gated, seen) == expected
        assert (await gated.protection(seen)).verdict == "not_observed"


async def test_its_last_write_is_found_after_its_death_and_its_next_process_is_checked(gated, bench, counter):
    await gated.start(unhooked(gated, bench.model, counter().port), "--unrecorded=rerun")
    seen = gated.send(program("ask", "ask", "append", "die", "ask", "write_kept"))

    assert await rounds(gated, seen) == {"rows.csv": [2], "kept.csv": [3]}
    assert await rounds(gated, seen, run=0) == {"rows.csv": [2]}


async def test_a_child_without_the_hook_is_checked_beside_a_node_server(gated, bench, counter):
    child = "require('child_process').spawn('sh', ['-c', 'while read x; do echo >> child.csv; echo; done'])"
    tell = "const tell = () => new Promise((done) => (child.stdout.once('data', done), child.stdin.write('\\n')))"
    at_start = AT_START["node"].replace("MODEL", repr(bench.model)) + f"const child = {child}; {tell};"
    await gated.start(gated.agent("node", at_start))

    seen = gated.send(program("ask", "tell", "ask", "ask", "tell", "ask"))
    assert await rounds(gated, seen) == {"child.csv": [1, 3]}
