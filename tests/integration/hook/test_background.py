"""A worker on a queue that the hook cannot see doubts its first run's token. A task's own code does not."""

import sys
from textwrap import dedent

import pytest

from tests.matrix import both_loops

SETUP = """
import asyncio, collections, concurrent.futures, threading, time
jobs, done, tasks = collections.deque(), threading.Semaphore(0), []
pool, loop = concurrent.futures.ThreadPoolExecutor(4), asyncio.get_running_loop()
def send(job):
    post(job)
    done.release()
def step():
    if jobs: send(jobs.popleft())
def work():
    while True:
        step()
        time.sleep(0.005)
async def work_async(hand_over):
    while True:
        if jobs: await hand_over(jobs.popleft())
        await asyncio.sleep(0.005)
async def directly(job): send(job)
async def in_a_task(job): tasks.append(asyncio.create_task(directly(job)))
def tick():
    step()
    loop.call_later(0.005, tick)
def tick_in_a_thread():
    step()
    threading.Timer(0.005, tick_in_a_thread).start()
class Worker(threading.Thread):
    def run(self): work()
"""
GROUP = """
import anyio
from _dhp_hook import runs
opened = loop.create_future()
async def lifespan():
    async with NEW as group:
        opened.set_result(group)
        await asyncio.Future()
with runs.using(None): tasks.append(loop.create_task(lifespan()))
group = await opened
"""
STARTS = {
    "thread": "threading.Thread(target=work).start()",
    "subclass": "Worker().start()",
    "pool": "pool.submit(work)",
    "executor": "loop.run_in_executor(None, work)",
    "task": "tasks.append(asyncio.create_task(work_async(directly)))",
    "to_thread": "tasks.append(asyncio.ensure_future(asyncio.to_thread(work)))",
    "to_thread-pool": """
def hand_out():
    while True:
        [*pool.map(send, [jobs.popleft()] if jobs else [])]
        time.sleep(0.005)
tasks.append(asyncio.ensure_future(asyncio.to_thread(hand_out)))""",
    "gather": "tasks.append(loop.create_task(work_async(lambda job: asyncio.gather(directly(job)))))",
    "task-thread": "tasks.append(loop.create_task(work_async(lambda job: asyncio.to_thread(send, job))))",
    "task-task": "tasks.append(loop.create_task(work_async(in_a_task)))",
    "own loop": "threading.Thread(target=lambda: asyncio.run(work_async(in_a_task))).start()",
    "threadsafe": "asyncio.run_coroutine_threadsafe(work_async(directly), loop)",
    "threadsafe under run": """
began = concurrent.futures.Future()
async def server():
    began.set_result(asyncio.get_running_loop())
    await asyncio.Future()
from _dhp_hook import runs
with runs.using(None): threading.Thread(target=asyncio.run, args=[server()]).start()
asyncio.run_coroutine_threadsafe(work_async(directly), began.result())""",
    "callback under run": """
began = concurrent.futures.Future()
async def server():
    began.set_result(asyncio.get_running_loop())
    await asyncio.Future()
from _dhp_hook import runs
with runs.using(None): threading.Thread(target=asyncio.run, args=[server()]).start()
began.result().call_soon_threadsafe(asyncio.ensure_future, work_async(directly))""",
    "the server's task group": GROUP.replace("NEW", "asyncio.TaskGroup()")
    + "group.create_task(work_async(directly))",
    "the server's anyio group": GROUP.replace("NEW", "anyio.create_task_group()")
    + "group.start_soon(work_async, directly)",
    "call_later": "loop.call_later(0, tick)",
    "timer": "threading.Timer(0, tick_in_a_thread).start()",
}


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.sampled
@both_loops()
def test_a_worker_on_an_unseen_queue_doubts_its_first_run(python, proxy, start):
    python(None, SETUP)
    python("a1", STARTS[start])
    for run in ("a1", "b2"):
        python(run, f"jobs.append('job-{run}')\nawait asyncio.to_thread(done.acquire)")
        python(run, f"post('own-{run}')")

    assert proxy.runs() == {"job-a1": "a1?", "job-b2": "a1?", "own-a1": "a1", "own-b2": "b2"}


def test_a_task_that_only_makes_one_call_in_a_thread_keeps_its_run(python, proxy):
    start = "tasks.append(asyncio.create_task(asyncio.to_thread(send, 'once')))"
    python("a1", f"{SETUP}\n{start}\nawait asyncio.to_thread(done.acquire)")

    assert proxy.runs() == {"once": "a1"}


@pytest.mark.parametrize(
    ("wait", "token"),
    [
        ("await task", "a1"),
        ("await asyncio.wait({task}, timeout=60)", "a1"),
        ("await asyncio.wait_for(task, 60)", "a1"),
        ("await asyncio.gather(task, asyncio.sleep(0))", "a1"),
        ("await asyncio.shield(task)", "a1?"),
        ("await asyncio.wait({task, loop.create_future()}, return_when='FIRST_COMPLETED')", "a1?"),
    ],
)
@both_loops()
def test_a_loop_in_a_task_keeps_its_run_while_that_waits_for_its_end(python, proxy, wait, token):
    code = """
        async def steps():
            for _ in range(2): await directly('own')
        task = asyncio.create_task(steps())
    """
    python("a1", SETUP + dedent(code) + wait)

    assert proxy.runs() == {"own": token}


@both_loops()
def test_a_worker_that_two_runs_await_stays_in_doubt(python, proxy):
    code = """
        async def watch(): await tasks[0]
        tasks.append(asyncio.create_task(work_async(directly)))
    """
    python("a1", SETUP + dedent(code))
    for run in ("a1", "b2"):
        python(run, "tasks.append(asyncio.create_task(watch()))\nawait asyncio.sleep(0)")
    python("b2", "jobs.append('job')\nawait asyncio.to_thread(done.acquire)")

    assert proxy.runs() == {"job": "a1?"}


@both_loops()
def test_a_helper_that_starts_each_tasks_own_work_does_not_vouch_for_a_worker(python, proxy):
    python(None, SETUP + "async def logged(job): await job")
    for run in ("a1", "b2"):
        python(run, "tasks.append(asyncio.create_task(logged(asyncio.sleep(600))))")
    python("a1", "tasks.append(asyncio.create_task(logged(work_async(directly))))")
    python("b2", "jobs.append('job')\nawait asyncio.to_thread(done.acquire)")

    assert proxy.runs() == {"job": "a1?"}


@both_loops()
def test_unusual_threads_and_jobs_run_as_without_the_hook(python):
    code = """
        class Remote:
            def __getattr__(self, name): return Remote()
            def __call__(self): return 1
        class Own(threading.Thread):
            def run(self): result.append(2)
        result = [pool.submit(Remote()).result()]
        own = Own()
        own._args, own._kwargs = object(), None
        for thread in (own, threading.Thread(target=result.append, args=iter([3]))):
            thread.start(), thread.join()
    """
    assert python("a1", SETUP + dedent(code)) == [1, 2, 3]


def test_a_child_process_that_polls_for_work_doubts_its_first_run(python, proxy, tmp_path):
    (tmp_path / "child.py").write_text(
        "import sys, urllib.request as r\nfor name in sys.argv[1:]:\n    r.urlopen('https://shop.test/' + name)"
    )
    command = f"[{sys.executable!r}, 'child.py', NAME]"
    python("a1", "import subprocess\n" + f"subprocess.Popen({command}).wait()".replace("NAME", "'started'"))
    python("a1", f"subprocess.run({command})".replace("NAME", "'awaited'"))

    assert proxy.runs() == {"started": "a1?", "awaited": "a1"}


NODE_SETUP = """
    const jobs = new Set();
    globalThis.submit = (name) => new Promise((resolve) => jobs.add({name, resolve}));
    globalThis.take = () => { const [job] = jobs; jobs.delete(job); return job; };
    globalThis.step = async (send = post) => { const job = take(); job?.resolve(await send(job.name)); };
    globalThis.pause = () => new Promise((resolve) => setTimeout(resolve, 5));
    globalThis.request = (name) => new Promise((done) =>
      require('https').get(`https://shop.test/${name}`, (answer) => answer.resume().on('end', done)));
"""
NODE_LIBRARIES = {
    "jobs": """
        const sleep = require('timers/promises').setTimeout;
        exports.poll = async (step) => { for (;;) { await sleep(5); await step(); } };
        exports.every = (step) => setInterval(() => step(), 5);
        exports.subscribe = (step) => {
          const server = require('net').createServer((peer) => setInterval(() => peer.write('.'), 5));
          server.listen(0, '127.0.0.1', () =>
            require('net').connect(server.address().port, '127.0.0.1').on('data', () => step()));
        };
    """,
    "client": """
        async function request(name) {
          await 'a cached token';
          clearTimeout(setTimeout(() => abort(), 1000));
          return fetch(`https://shop.test/${name}`);
        }
        exports.send = async (name) => request(name);
    """,
    "stripe": """
        exports.later = (send, name) => new Promise((resolve) => setTimeout(() => send(name).then(resolve), 1));
    """,
}


@pytest.fixture
def node(node, tmp_path):
    for name, source in NODE_LIBRARIES.items():
        (tmp_path / "node_modules" / name).mkdir(parents=True)
        (tmp_path / "node_modules" / name / "index.js").write_text(source)
    return node


@pytest.mark.parametrize(
    "start",
    [
        "(async function work() { for (;;) { await pause(); await step(); } })()",
        "(async () => { while (true) { await pause(); await step(request); } })()",
        "setInterval(step, 5)",
        "(function tick() { setTimeout(() => step().then(tick), 5); })()",
        "(function tick() { pause().then(() => step()).then(tick); })()",
        "(async () => { for (;;) { await pause(); step(async (name) => { await null; await post(name); }); } })()",
        "require('jobs').poll(step)",
        "require('jobs').poll(() => step(require('client').send))",
        "require('jobs').subscribe(() => step(require('client').send))",
        "require('jobs').every(step)",
        "require('jobs').subscribe(step)",
        "require('jobs').poll(() => step((name) => require('stripe').later(request, name)))",
    ],
)
@pytest.mark.sampled
def test_a_worker_on_an_unseen_queue_in_node_doubts_its_first_run(node, proxy, start):
    node(None, NODE_SETUP)
    node("a1", start)
    for run in ("a1", "b2"):
        node(run, f"await submit('job-{run}'); await post('own-{run}')")

    assert proxy.runs() == {"job-a1": "a1?", "job-b2": "a1?", "own-a1": "a1", "own-b2": "b2"}


def test_a_job_that_a_worker_in_node_finds_at_its_first_wake_up_is_in_doubt(node, proxy):
    node(None, NODE_SETUP)
    node(
        "a1",
        "require('jobs').poll(() => step((name) => require('stripe').later(request, name))); await submit('job')",
    )

    assert proxy.runs() == {"job": "a1?"}


@pytest.mark.parametrize(
    ("start", "token"),
    [
        ("(async function proxy(body, request, reply) { BODY })()", "a1"),
        ("({ setRequestHandler: (_, handle) => handle() })\n.setRequestHandler(URL, async () => { BODY })", "a1"),
        ("(async function work(job, request) { BODY })()", "a1?"),
    ],
)
def test_a_function_in_node_that_answers_a_request_keeps_its_run_although_no_frame_awaits_it(
    node, proxy, start, token
):
    body = "await null; await post('own'); done();"
    node("a1", f"await new Promise((done) => {{ {start.replace('BODY', body)}; }});")

    assert proxy.runs() == {"own": token}


@pytest.mark.parametrize(
    "code",
    [
        "await pause(); await post('own')",
        "await Promise.all([1].map(async () => { await pause(); await post('own'); }))",
        "await Promise.allSettled([pause().then(async () => { await null; await post('own'); })])",
        "await pause(); await require('client').send('own')",
        "await Promise.race([(async () => { await pause(); await post('own'); })()])",
        "await pause().then(() => post('own')).catch(() => {}).finally(() => {})",
        "for await (const _ of (async function* () { await pause(); yield await post('own'); })());",
        "await require('stripe').later(request, 'own')",
        "await require('util').promisify(setTimeout)(1); await post('own')",
    ],
)
@pytest.mark.sampled
def test_code_that_a_handler_in_node_awaits_keeps_its_run(node, proxy, code):
    node(None, NODE_SETUP)
    node("a1", code)

    assert proxy.runs() == {"own": "a1"}
