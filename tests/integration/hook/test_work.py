"""The run follows the work: into servers, threads, pools, queues and processes. It is never another's."""

import sys
from textwrap import dedent

import pytest

from sidecar import hook
from tests.matrix import both_loops


@both_loops(ci=["asyncio", "uvloop"])
def test_threads_and_pools(python, proxy):
    python("a1", "import concurrent.futures as f, multiprocessing.pool as m")
    python(
        "a1",
        "pool, old = f.ThreadPoolExecutor(1), m.ThreadPool(1)",
    )
    code = """
        import asyncio, threading
        thread = threading.Thread(target=post, args=["thread-RUN"])
        thread.start(), thread.join()
        pool.submit(post, "pool-RUN").result()
        old.map(post, ["old-RUN"])
        await asyncio.get_running_loop().run_in_executor(None, post, "executor-RUN")
    """
    for run in ("a1", "b2", None):
        python(run, code.replace("RUN", str(run)))

    assert len(proxy.seen) == 12
    assert all(name.endswith(f"-{run}") for name, run in proxy.runs().items())


@both_loops()
def test_collecting_an_abandoned_request_does_not_change_the_run(python, proxy):
    abandon = """
        import asyncio, contextvars, gc
        from _dhp_hook import runs
        async def request():
            with runs.using(None):
                await asyncio.sleep(0)
        abandoned = request()
        contextvars.copy_context().run(abandoned.send, None)
    """
    python("a1", abandon)
    python("b2", "del abandoned\ngc.collect()\npost('later')")

    assert proxy.runs() == {"later": "b2"}


def test_a_connection_that_a_shielded_task_returns_to_its_pool_does_not_change_the_run(python, proxy):
    """SQLAlchemy's asynchronous sessions close in this way."""
    use = """
        try: connection = pool.get_nowait()
        except asyncio.QueueEmpty: connection = object()
        post("RUN")
        async def close(): pool.put_nowait(connection)
        await asyncio.shield(asyncio.create_task(close()))
    """
    python(None, "import asyncio; pool = asyncio.Queue()")
    for run in ("a1", "b2"):
        python(run, use.replace("RUN", run))

    assert proxy.runs() == {"a1": "a1", "b2": "b2"}


WORKERS = {
    "queue": """
        import queue, threading
        jobs = queue.{kind}()
        def work():
            while True:
                post(jobs.get())
                done.release()
        start = threading.Thread(target=work, daemon=True).start
        async def put(job): jobs.put(job)
    """,
    "asyncio": """
        jobs = asyncio.Queue(1)
        async def work():
            while True:
                post(await {kind})
                done.release()
        start, put = lambda: tasks.append(asyncio.ensure_future(work())), jobs.put
    """,
    "bridged": """
        import queue
        jobs = queue.Queue()
        async def work():
            while True:
                post(await asyncio.{kind}jobs.get))
                done.release()
        start = lambda: tasks.append(asyncio.ensure_future(work()))
        async def put(job): jobs.put(job)
    """,
    "anyio": """
        import anyio
        sender, receiver = anyio.create_memory_object_stream({kind})
        async def work():
            async for job in receiver:
                post(job)
                done.release()
        start, put = lambda: tasks.append(asyncio.ensure_future(work())), sender.send
    """,
}


@pytest.mark.parametrize(
    ("library", "kind"),
    [
        *(("queue", kind) for kind in ("Queue", "PriorityQueue", "SimpleQueue")),
        *(("asyncio", kind) for kind in ("jobs.get()", "asyncio.wait_for(jobs.get(), 60)")),
        ("asyncio", "asyncio.ensure_future(jobs.get())"),
        *(("bridged", kind) for kind in ("to_thread(", "get_running_loop().run_in_executor(None, ")),
        *(("anyio", size) for size in (0, 4)),
    ],
)
@pytest.mark.sampled
@both_loops()
def test_a_worker_takes_the_run_of_each_item(python, proxy, library, kind):
    """The worker is started at start-up, and then by a first task."""
    python(None, "import asyncio, threading\ndone, tasks = threading.Semaphore(0), []")
    for starter in (None, "a1"):
        proxy.seen.clear()
        python(starter, dedent(WORKERS[library].format(kind=kind)).replace("jobs", f"jobs_{starter}") + "start()")
        for run in ("a1", "b2", None, "c3", "a1"):
            python(run, f"await put('job-{run}')\nawait asyncio.to_thread(done.acquire)")
        first = "a1?" if starter else "a1"  # only the first task has used the queue so far
        assert [each.run for each in proxy.seen] == [first, "b2", None, "c3", "a1"]


@pytest.mark.parametrize("take", ["jobs.get_nowait()", "await asyncio.wait_for(jobs.get(), 60)"])
@both_loops()
def test_a_call_for_the_items_of_several_runs_has_no_run(python, proxy, take):
    code = f"""
        import asyncio
        jobs = asyncio.Queue()
        async def work():
            for _ in range(3):
                batch = [await jobs.get()]
                batch.append({take})
                post("batch", batch)
    """
    python(None, code)
    for number, run in enumerate(["a1", "b2", "c3", "c3", "b2", "a1"]):
        python(run, f"jobs.put_nowait({number})")
    python(None, "await work()")

    assert [each.run for each in proxy.seen] == [None, "c3", None]


@pytest.mark.parametrize("opener", [None, "a1"])
@pytest.mark.sampled
@both_loops(ci=["asyncio", "uvloop"])
def test_an_mcp_session_that_tasks_share(python, proxy, opener):
    code = """
        import asyncio, uuid
        from mcp import ClientSession
        from mcp.client.streamable_http import streamable_http_client
        opened, go, tasks = asyncio.Future(), asyncio.Event(), []
        async def keep_open():
            async with streamable_http_client("https://shop.test/mcp") as streams, ClientSession(*streams) as own:
                await own.initialize()
                opened.set_result(own)
                await asyncio.Future()
        async def pay(run):
            await go.wait()
            for _ in range(2):
                await session.call_tool("pay", {"run": run, "reference": str(uuid.uuid4())})
            post("after", f'"{run}"')
        keeper = asyncio.ensure_future(keep_open())
        session = await opened
    """
    python(opener, code)
    for run in ("b2", "a1", None, "c3"):
        python(run, f"tasks.append(asyncio.ensure_future(pay('{run}')))")
    python(None, "go.set()\nawait asyncio.gather(*tasks)")

    calls = [each for each in proxy.seen if b"tools/call" in each.body or each.target.endswith("after")]
    assert len(calls) == 12
    assert all(f'"{each.run}"'.encode() in each.body for each in calls)
    assert sum(len({*each.fresh["ids"].values()}) for each in calls) == 6


@pytest.mark.parametrize(
    ("starter", "expected"), [(None, ["a1", "b2", None, "a1"]), ("a1", ["a1?", None, None, "a1"])]
)
def test_a_worker_in_node_never_keeps_another_run(node, proxy, starter, expected):
    code = """
        const jobs = [];
        let wake;
        globalThis.submit = (name) => new Promise((resolve) => { jobs.push({name, resolve}); wake?.(); });
        (async () => {
          for (;;) {
            const job = jobs.shift();
            if (job) job.resolve(await post(job.name));
            else await new Promise((resolve) => (wake = resolve));
          }
        })();
    """
    node(starter, code)
    for run in ("a1", "b2", None, "a1"):
        node(run, "await submit('job')")

    assert [each.run for each in proxy.seen] == expected


def test_the_error_handler_of_a_request_on_a_reused_connection_keeps_its_run(node, proxy):
    code = """
        const request = require('https').get('https://shop.test/first');
        await new Promise((done) => request.on('response', (answer) => answer.resume().on('end', done)));
    """
    node("a1", code)
    code = """
        const request = require('https').request('https://shop.test/broken');
        const retried = new Promise((done) => request.on('error', () => done(post('retry'))));
        request.end();
        await retried;
        return request.reusedSocket;
    """
    assert node("b2", code)
    assert proxy.runs()["retry"].rstrip("?") == "b2"


def test_a_lock_or_a_pool_in_node_does_not_change_the_run(node, proxy):
    node("a1", "Object.assign(globalThis, {waiters: [], keys: ['key'], pool: [{}]}); waiters.shift()")
    for run in ("a1", "b2", "c3"):
        code = """
            waiters.shift()?.();
            for (const each of [keys, pool]) each.push(each.shift());
            new Promise((resolve) => waiters.push(resolve));
            await post('call');
        """
        node(run, code)

    assert [each.run for each in proxy.seen] == ["a1", "b2", "c3"]


CHILD = "import sys, urllib.request as r; r.urlopen('https://shop.test/' + (sys.argv[1:] or [input()])[0]).close()"


@both_loops()
def test_child_processes(python, proxy, tmp_path):
    (tmp_path / "child.py").write_text(CHILD)
    (tmp_path / "jobs.py").write_text(
        "import urllib.request as r\ndef get(name): r.urlopen(f'https://shop.test/{name}')"
    )
    code = """
        import asyncio, concurrent.futures, multiprocessing, os, subprocess, sys
        sys.path.append(".")
        import jobs
        subprocess.run([sys.executable, "child.py"], input=b"run")
        os.system(f"{sys.executable} child.py system")
        await (await asyncio.create_subprocess_exec(sys.executable, "child.py", "asyncio")).wait()
        for method in ("fork", "spawn"):
            process = multiprocessing.get_context(method).Process(target=jobs.get, args=[method])
            process.start(), process.join()
        server = subprocess.Popen([sys.executable, "child.py"], stdin=subprocess.PIPE)
        pool = concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
        pool.submit(jobs.get, "first").result()
    """
    python("a1", code)
    python("b2", "server.communicate(b'served')\npool.submit(jobs.get, 'second').result()\npool.shutdown()")

    own = dict.fromkeys(["run", "system", "asyncio", "fork", "spawn", "first"], "a1")
    assert proxy.runs() == own | {"second": "b2", "served": None}


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_child_with_a_copy_of_the_environment_gets_the_proxy(python, proxy, loop):
    code = f"""
        import anyio, asyncio, os, {loop}
        child = anyio.run_process(["printenv", "HTTPS_PROXY", "DHP_HOOK_RUN"], env=dict(os.environ), stdin=-3)
        result = [os.environ.get("HTTPS_PROXY"), (await asyncio.to_thread({loop}.run, child)).stdout.decode()]
    """
    own, childs = python("a1", code)

    assert own is None
    assert childs.startswith(f"http://agent:secret@127.0.0.1:{proxy.port}\na1.")


def test_child_processes_of_node(node, proxy, tmp_path):
    (tmp_path / "child.py").write_text(CHILD)
    code = """
        const children = require('child_process'), {promisify} = require('util');
        children.execFileSync(PYTHON, ['child.py', 'sync']);
        await promisify(children.exec)(`${PYTHON} child.py exec`);
        await promisify(children.execFile)(process.execPath, ['-e', 'fetch("https://shop.test/node")']);
        const server = children.spawn(PYTHON, ['child.py']);
        server.stdin.end('served');
        await new Promise((done) => server.on('exit', done));
    """
    node("a1", code.replace("PYTHON", repr(sys.executable)))

    assert proxy.runs() == {"sync": "a1", "exec": "a1", "node": "a1", "served": None}


SERVERS = {
    "uvicorn": """
        import uvicorn
        async def app(scope, receive, send):
            handle()
            await send({"type": "http.response.start", "status": 204})
            await send({"type": "http.response.body"})
        task = asyncio.ensure_future(uvicorn.Server(uvicorn.Config(app, lifespan="off")).serve([listener]))
    """,
    "hypercorn": """
        import hypercorn.asyncio, starlette.applications, starlette.responses, starlette.routing
        route = starlette.routing.Route("/", lambda request: handle() or starlette.responses.Response())
        app, config = starlette.applications.Starlette(routes=[route]), hypercorn.Config()
        config.bind = [f"fd://{listener.fileno()}"]
        task = asyncio.ensure_future(hypercorn.asyncio.serve(app, config, shutdown_trigger=asyncio.Future))
    """,
    "flask": """
        import flask, threading, werkzeug.serving
        app = flask.Flask("agent")
        app.route("/")(lambda: handle() or "")
        server = werkzeug.serving.make_server("127.0.0.1", port, app, fd=listener.fileno())
        threading.Thread(target=server.serve_forever, daemon=True).start()
    """,
    "aiohttp": """
        from aiohttp import web
        async def answer(request):
            handle()
            return web.Response()
        app = web.Application()
        app.router.add_get("/", answer)
        await (runner := web.AppRunner(app)).setup()
        await web.SockSite(runner, listener).start()
    """,
}
HANDLE = """
import asyncio, socket, uuid
handle = lambda: post("handled", uuid.uuid4())
listener = socket.create_server(("127.0.0.1", 0))
port = listener.getsockname()[1]
MESSAGES = [{"dhp-run": "a1"}, {}, {"dhp-run": "b2", "dhp-rerun": "1"}]
"""


def check_messages(proxy):
    first, untagged, again = proxy.seen
    assert (first.run, untagged.run, again.run) == ("a1", None, "b2")
    assert first.body == again.body != untagged.body


@pytest.mark.parametrize("server", SERVERS)
@both_loops()
def test_servers_take_the_run_from_each_request(python, proxy, server):
    python("c3", HANDLE + dedent(SERVERS[server]))
    code = """
        import httpx
        async with httpx.AsyncClient() as client:
            for headers in MESSAGES:
                (await client.get(f"http://127.0.0.1:{port}", headers=headers)).raise_for_status()
    """
    python(None, code)
    check_messages(proxy)


def test_the_users_start_up_code_is_kept(agent_of, proxy, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("OWN = 1")
    (tmp_path / "own.cjs").write_text("globalThis.own = 1")
    variables = {"PYTHONPATH": str(tmp_path), "NODE_OPTIONS": "--require ./own.cjs", "SET": "new", "UNSET": "new"}
    variables["DHP_PROXY_RESTORE"] = '{"SET": "old", "UNSET": null}'

    code = """
        import os, sitecustomize, sys
        post("python")
        assert not [each for each in sys.path if each.endswith("hook/python")]
        result = [sitecustomize.OWN, os.environ["SET"], os.environ.get("UNSET")]
    """
    assert agent_of("python", **variables)("a1", code) == [1, "old", None]
    code = "await post('node'); return [own, process.env.SET, process.env.UNSET]"
    assert agent_of("node", **variables)("a1", code) == [1, "old", None]
    assert proxy.runs() == {"python": "a1", "node": "a1"}
    assert hook.environment(once := hook.environment(variables)) == once


def test_a_launcher_that_puts_its_own_sitecustomize_first_does_not_hide_the_hook(agent_of, proxy, tmp_path):
    """This is what ``opentelemetry-instrument`` does."""
    (tmp_path / "sitecustomize.py").write_text("OWN = 1")
    launcher = "import os, sys; os.environ['PYTHONPATH'] = '.:' + os.environ['PYTHONPATH']"
    launcher += "; os.execl(sys.argv[1], *sys.argv[1:])"
    agent = agent_of("python", [sys.executable, "-c", launcher])

    assert agent("a1", "import sitecustomize\npost('call')\nresult = sitecustomize.OWN") == 1
    assert proxy.runs() == {"call": "a1"}


def test_a_framework_that_sets_every_saved_context_variable_again_does_not_change_the_run(python, proxy):
    """NeMo Agent Toolkit does so for each request. Its own variables must still come back."""
    python(None, "import contextvars\nown, saved = contextvars.ContextVar('own'), {}")
    for run in (None, "a1"):
        python(run, f"own.set('{run}')\nsaved['{run}'] = contextvars.copy_context()")
    for name in ("None", "a1"):
        python("b2", f"for each, value in saved['{name}'].items(): each.set(value)\npost(own.get())")
    python("b2", "saved['a1'].run(post, 'whole')")

    assert proxy.runs() == {"None": "b2", "a1": "b2", "whole": "a1"}
