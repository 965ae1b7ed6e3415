"""A re-run does not serve a wait again, and its monotonic clocks tell the truth.

Each case is a task of one agent, so one kill serves them all. ``spent`` notes how long a block has taken, by a
clock that the hook leaves alone. The tests compare that only with the length of a wait, which no load can shorten.
"""

import json
import os
import shutil
import signal
import time
from pathlib import Path

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.support.origin import Handler, origin
from tests.matrix import both_loops

WAIT_S = 9
CUT_S = 16
NODE = ["node", Path(__file__).with_name("agent.cjs")]

PYTHON_HEAD = """
    import anyio, contextlib, httpx, threading
    def call(path): return post(URL + path, {})
    def later(path): return asyncio.to_thread(call, path)
    @contextlib.contextmanager
    def spent():
        began = os.times().elapsed
        yield
        note(CASE, value=[began, os.times().elapsed])
"""
NODE_HEAD = """
    const { setTimeout: pause, scheduler } = require('node:timers/promises');
    const call = async (path) => (await fetch(URL + path, { method: 'POST', body: '{}' })).text();
    const sleep = (seconds) => new Promise((resolve) => setTimeout(resolve, seconds * 1000));
    const real = () => require('node:os').uptime();
    const spent = async (action) => {
      const began = real();
      const result = await action();
      note(CASE, [began, real()]);
      return result;
    };
"""

SKIPPED = {
    "sleep": (
        "with spent(): await asyncio.sleep(WAIT)\ncall('/pay'); hold()",
        "await spent(() => sleep(WAIT)); await call('/pay'); await hold();",
    ),
    "other sleep": (
        "with spent(): time.sleep(WAIT)\ncall('/pay'); hold()",
        "await spent(() => pause(WAIT * 1000)); await call('/pay'); await hold();",
    ),
    "third sleep": (
        "with spent(): threading.Event().wait(WAIT)\ncall('/pay'); hold()",
        "await spent(() => scheduler.wait(WAIT * 1000)); await call('/pay'); await hold();",
    ),
    "polling": (
        """
        with spent():
            for _ in range(3):
                call('/poll')
                await asyncio.sleep(WAIT / 3)
        call('/pay'); hold()
        """,
        """
        await spent(async () => { for (const _ of 'abc') { await call('/poll'); await sleep(WAIT / 3); } });
        await call('/pay'); await hold();
        """,
    ),
    "rate limit": (
        """
        with spent():
            for _ in range(2):
                try:
                    result = call('/limited')
                except urllib.error.HTTPError as error:
                    time.sleep(int(error.headers['Retry-After']))
        call('/pay'); hold()
        """,
        """
        await spent(async () => {
          const ask = async () => (await fetch(`${URL}/limited`, { method: 'POST' })).headers.get('retry-after');
          for (let wait; (wait = await ask()); ) await sleep(wait);
        });
        await call('/pay'); await hold();
        """,
    ),
    "parallel sleeps": (
        """
        async def branch(seconds):
            await anyio.sleep(seconds)
            return await later(f'/poll{seconds}')
        with spent(): await asyncio.gather(branch(WAIT), branch(3), asyncio.sleep(5))
        call('/pay'); hold()
        """,
        """
        const branch = (seconds) => sleep(seconds).then(() => call(`/poll${seconds}`));
        await spent(() => Promise.all([branch(WAIT), branch(3), sleep(5)]));
        await call('/pay'); await hold();
        """,
    ),
    "time-out of a call": (
        """
        async with httpx.AsyncClient(timeout=None) as client:
            with spent(), contextlib.suppress(TimeoutError):
                await asyncio.wait_for(client.get(URL + '/never'), WAIT)
        call('/pay'); hold()
        """,
        """
        await spent(() => fetch(`${URL}/never`, { signal: AbortSignal.timeout(WAIT * 1000) }).catch(() => {}));
        await call('/pay'); await hold();
        """,
    ),
    "heartbeat": (
        """
        beats = []
        async def beat():
            while True:
                await asyncio.sleep(2)
                beats.append(1)
        beating = asyncio.create_task(beat())
        with spent(): await asyncio.sleep(WAIT)
        result = len(beats)
        await later(f'/pay{result}'); hold()
        """,
        """
        let beats = 0;
        const beating = setInterval(() => (beats += 1), 2000);
        await spent(() => sleep(WAIT));
        clearInterval(beating);
        await call(`/pay${beats}`); await hold();
        return beats;
        """,
    ),
    "budget": (
        """
        began, result = time.monotonic(), 0
        with spent():
            while time.monotonic() - began < WAIT:
                call('/poll')
                result += 1
                await asyncio.sleep(WAIT / 2 + 0.1)
        call(f'/pay{time.monotonic() - began}'); hold()
        """,
        """
        const began = performance.now();
        let count = 0;
        await spent(async () => {
          for (; performance.now() - began < WAIT * 1000; count += 1) {
            await call('/poll');
            await sleep(WAIT / 2 + 0.1);
          }
        });
        await call(`/pay${performance.now() - began}`); await hold();
        return count;
        """,
    ),
    "time-out that fired": (
        """
        with spent():
            try:
                await asyncio.wait_for(asyncio.Event().wait(), WAIT)
            except TimeoutError:
                result = 'late'
        call('/pay'); hold()
        """,
        """
        const signal = AbortSignal.timeout(WAIT * 1000);
        await spent(() => require('node:events').once(signal, 'abort'));
        await call('/pay'); await hold();
        return signal.reason.name;
        """,
    ),
}
KEPT = {
    "sleep after more readings than are recorded": (
        """
        for _ in range(2000): time.monotonic()
        began = time.monotonic()
        await asyncio.sleep(3)
        result = time.monotonic() - began > 2.9
        hold()
        """,
        """
        for (const _ of Array(2000)) performance.now();
        const began = performance.now();
        await sleep(3);
        const slept = performance.now() - began;
        await hold();
        return slept > 2900;
        """,
    ),
    "sleep after a reading that only a new process takes": (
        """
        IS_RESTARTED and time.monotonic()
        began = time.monotonic()
        await asyncio.sleep(3)
        result = time.monotonic() - began > 2.9
        call('/pay'); hold()
        """,
        """
        if (IS_RESTARTED) performance.now();
        const began = performance.now();
        await sleep(3);
        const slept = performance.now() - began;
        await call('/pay'); await hold();
        return slept > 2900;
        """,
    ),
    "sleep that lost": (
        """
        sleeping, calling = asyncio.create_task(asyncio.sleep(3)), asyncio.create_task(later('/slow'))
        done, _ = await asyncio.wait([sleeping, calling], return_when='FIRST_COMPLETED')
        result = calling in done and sleeping not in done
        await sleeping
        call('/pay'); hold()
        """,
        """
        const sleeping = sleep(3);
        const first = await Promise.race([sleeping.then(() => false), call('/slow').then(() => true)]);
        await sleeping; await call('/pay'); await hold();
        return first;
        """,
    ),
    "sleep that won": (
        """
        sleeping, calling = asyncio.create_task(asyncio.sleep(0.2)), asyncio.create_task(later('/slower'))
        done, _ = await asyncio.wait([sleeping, calling], return_when='FIRST_COMPLETED')
        result = sleeping in done and calling not in done
        await later('/pay'); await calling; hold()
        """,
        """
        const calling = call('/slower');
        const first = await Promise.race([sleep(0.2).then(() => true), calling.then(() => false)]);
        await call('/pay'); await calling; await hold();
        return first;
        """,
    ),
    "sleep that lost against a thread": (
        """
        import hashlib
        hashing = asyncio.create_task(asyncio.to_thread(hashlib.pbkdf2_hmac, 'sha256', b'', b'', 100_000))
        sleeping = asyncio.create_task(asyncio.sleep(WAIT - 1))
        done, _ = await asyncio.wait([sleeping, hashing], return_when='FIRST_COMPLETED')
        result = sleeping not in done
        await sleeping
        call('/pay'); hold()
        """,
        """
        const hashing = require('node:util').promisify(require('node:crypto').pbkdf2)('', '', 1e5, 32, 'sha256');
        const sleeping = sleep(WAIT - 1);
        const first = await Promise.race([sleeping.then(() => false), hashing.then(() => true)]);
        await sleeping; await call('/pay'); await hold();
        return first;
        """,
    ),
    "time-out that did not fire": (
        """
        async with asyncio.timeout_at(asyncio.get_running_loop().time() + WAIT) as limit:
            limit.reschedule(limit.when() + WAIT * 2)
            await later('/slow')
            await asyncio.sleep(WAIT - 2)
        result = True
        call('/pay'); hold()
        """,
        """
        let isInTime = true;
        const timer = setTimeout(() => (isInTime = false), WAIT * 3000);
        await call('/slow'); await sleep(WAIT - 2);
        clearTimeout(timer);
        await call('/pay'); await hold();
        return isInTime;
        """,
    ),
    "age": (
        """
        clocks = time.monotonic, time.perf_counter, asyncio.get_running_loop().time
        login = [each() for each in clocks]
        await asyncio.sleep(WAIT)
        call('/pay'); hold()
        result = all(WAIT - 0.01 <= clock() - then < 600 for clock, then in zip(clocks, login))
        """,
        """
        const read = () => [performance.now() / 1e3, Number(process.hrtime.bigint()) / 1e9, process.uptime()];
        const [login, pair] = [read(), process.hrtime()];
        await sleep(WAIT + 0.1); await call('/pay'); await hold();
        const ages = [...read().map((each, at) => each - login[at]), process.hrtime(pair)[0]];
        const isToday = Math.abs(performance.timeOrigin + performance.now() - Date.now()) < 5000;
        return isToday && login.every((each) => each > 0) && ages.every((each) => each >= WAIT && each < 600);
        """,
    ),
}
PAUSES = {
    "new pause": (
        "call('/poll'); await asyncio.sleep(1); call('/pay'); hold()\nwith spent(): await asyncio.sleep(2)",
        "await call('/poll'); await sleep(1); await call('/pay'); await hold(); await spent(() => sleep(2));",
    ),
    "cut": (
        """
        call('/pay'); note('hold'); note('cut began', value=os.times().elapsed)
        with spent(): await asyncio.sleep(CUT)
        """,
        "await call('/pay'); note('hold'); note('cut began', real()); await spent(() => sleep(CUT));",
    ),
}


class World(Handler):
    def answer(self):
        name = self.path.rpartition("/")[2]
        time.sleep({"slow": 0.5, "slower": 4}.get(name, 0))
        if name == "never":
            self.rfile.read()
        elif name == "limited" and [path for _, path, *_ in self.server.seen].count(self.path) == 1:
            self.respond(b"", 429, retry_after=WAIT_S)
        else:
            self.respond(b"ok")


@pytest.fixture
def world():
    with origin(World) as server:
        yield server


def send(local, world, case, code, *, is_node):
    url = f"{world.url}/{case.replace(' ', '-')}"
    names = {"URL": url, "CASE": case, "WAIT": WAIT_S, "CUT": CUT_S}
    lines = [f"{'const ' * is_node}{name} = {json.dumps(value)};" for name, value in names.items()]
    if not is_node:
        return local.send(*lines, PYTHON_HEAD, code[0])
    file = local.stage.directory / f"{case}.cjs"  # the hook takes only code in a file for the agent's
    file.write_text(
        "\n".join(["module.exports = async (note, hold, IS_RESTARTED) => {", *lines, NODE_HEAD, code[1], "};"])
    )
    return local.send(f"return await require({str(file)!r})(note, hold, IS_RESTARTED);")


async def kill_all_cases(local, world, *, is_node):
    local.freezes_sidecar = True
    cases = SKIPPED | KEPT | PAUSES
    tasks = {case: send(local, world, case, code, is_node=is_node) for case, code in cases.items()}
    await local.kill_agent(*tasks.values())
    before = [path for _, path, *_ in world.seen]
    results = {case: (await local.result(task)).lower().strip("'\"") for case, task in tasks.items()}

    assert [path for _, path, *_ in world.seen] == before
    assert {case: results[case] for case in KEPT} == dict.fromkeys(KEPT, "true")
    assert (results["heartbeat"], results["budget"]) == (str(WAIT_S // 2), "2")
    assert results["time-out that fired"] in ("late", "timeouterror")
    spent = {case: [end - begin for begin, end in local.noted(case)] for case in SKIPPED | PAUSES}
    assert {case: spent[case] for case in SKIPPED if not spent[case][0] > WAIT_S - 0.1 > spent[case][1]} == {}
    assert spent["new pause"][0] > 1.9
    if len(spent["cut"]) == 1:  # on a slow machine, the wait ends before the kill
        assert local.noted("cut")[0][1] - local.noted("cut began")[0] > CUT_S - 0.1
    assert spent["cut"][-1] < CUT_S - 1


@both_loops()
async def test_a_python_rerun_skips_served_waits_and_keeps_every_outcome(local, world):
    await local.start()
    await kill_all_cases(local, world, is_node=False)


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
async def test_a_node_rerun_skips_served_waits_and_keeps_every_outcome(local, world):
    await local.start(NODE)
    await kill_all_cases(local, world, is_node=True)


SLOWER = (
    """
    made, late = [], []
    call("/login")
    async def flush():
        await asyncio.sleep(2.2)
        await later(f'/flush{len(made)}')
    flushing, limit = asyncio.create_task(flush()), asyncio.get_running_loop().call_later(2.3, late.append, 1)
    for number in range(3):
        for _ in range(90 * os.path.exists(MARKER)): await asyncio.sleep(0.01)
        made.append(await later(f'/poll{number}'))
    limit.cancel()
    await flushing
    call(f'/pay{len(late)}'); hold()
    """,
    """
    const [made, late] = [[], []];
    await call('/login');
    const flushing = sleep(2.2).then(() => call(`/flush${made.length}`));
    const limit = setTimeout(() => late.push(1), 2300);
    for (const number of 'abc') {
      for (const _ of Array(90 * require('node:fs').existsSync(MARKER))) await sleep(0.01);
      made.push(await call(`/poll${number}`));
    }
    clearTimeout(limit);
    await flushing; await call(`/pay${late.length}`); await hold();
    """,
)
STALLED = (
    """
    sleeping = asyncio.create_task(asyncio.sleep(0.5))
    if os.path.exists(MARKER): await sleeping
    await later('/pay'); await sleeping; await later('/poll'); hold()
    """,
    """
    const sleeping = sleep(0.5);
    if (require('node:fs').existsSync(MARKER)) await sleeping;
    await call('/pay'); await sleeping; await call('/poll'); await hold();
    """,
)


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
@pytest.mark.parametrize("is_node", [False, True], ids=["python", "node"])
async def test_a_timer_waits_for_a_slow_replay_but_not_for_one_that_awaits_it(local, world, is_node):
    await local.start(*[NODE] * is_node)
    marker = local.stage.directory / "restarted"
    tasks = []
    for case, code in {"slower": SLOWER, "stalled": STALLED}.items():
        written = [each.replace("MARKER", repr(str(marker))) for each in code]
        tasks.append(send(local, world, case, written, is_node=is_node))
    await local.holding(*tasks)
    marker.touch()
    before = [path for _, path, *_ in world.seen]
    await local.kill_agent(*tasks)
    for each in tasks:
        await local.result(each)
    assert [path for _, path, *_ in world.seen] == before


INTERVAL = """
    await call('/login');
    let timer;
    const ticked = new Promise((resolve) => (timer = setInterval(resolve, 4000)));
    for (const number of 'abcde') {
      for (const _ of Array(80 * require('node:fs').existsSync(MARKER))) await sleep(0.01);
      await call(`/poll${number}`);
    }
    await spent(() => ticked);
    clearInterval(timer);
    await call('/pay'); await hold();
"""


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
async def test_a_held_interval_ticks_at_its_release_and_not_a_period_later(local, world):
    await local.start(NODE)
    marker = local.stage.directory / "restarted"
    task = send(local, world, "interval", ("", INTERVAL.replace("MARKER", repr(str(marker)))), is_node=True)
    await local.holding(task)
    marker.touch()
    await local.kill_agent(task)
    await local.result(task)
    began, ended = local.noted("interval")[-1]
    assert ended - began < 2


async def test_a_cut_wait_keeps_its_end_through_two_kills(local, world):
    local.freezes_sidecar = True
    await local.start()
    code = """
        with spent(): await asyncio.sleep(4)
        call('/pay')
        note('began', value=os.times().elapsed)
        sleeping = asyncio.create_task(asyncio.sleep(CUT + 4))
        await asyncio.sleep(3)
        call('/poll'); note('slept')
        await sleeping
        note('ended', value=os.times().elapsed)
    """
    task = send(local, world, "twice", [code], is_node=False)
    for count in (1, 2):
        await wait_for(lambda: len(local.noted("slept")) == count, SLOW_S)  # noqa: B023
        os.kill(local.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)
    await local.result(task)
    [first, _, last], [ended] = local.noted("began"), local.noted("ended")
    assert first + CUT_S + 3.9 < ended < last + CUT_S + 4
    assert [end - begin < 3.9 for begin, end in local.noted("twice")] == [False, True, True]
    assert len(world.seen) == 2


async def test_waits_that_only_a_replay_has_served_are_skipped_after_a_second_kill(local, world):
    """The first run has no waits here, like one that no hook has watched."""
    await local.start()
    code = """
        for number in range(3):
            if IS_RESTARTED:
                with spent(): await asyncio.sleep(2)
            call(f'/pay{number}')
        kills = (DIRECTORY / 'notes.log').read_text().count('"hold"')
        if kills < 2: note('hold'); threading.Event().wait()
    """
    task = send(local, world, "late", [code], is_node=False)
    for count in (1, 2):
        await wait_for(lambda: len(local.noted("hold")) == count, SLOW_S)  # noqa: B023
        os.kill(local.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)
    await local.result(task)
    assert [end - begin < 1.9 for begin, end in local.noted("late")] == [False] * 3 + [True] * 3
    assert len(world.seen) == 3
