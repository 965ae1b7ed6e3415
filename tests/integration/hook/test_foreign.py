"""A foreign request's token goes with what it awaits or hands to a thread, and not with a loop that it starts."""

import socket
import struct
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from textwrap import dedent

import httpx
import pytest

from sidecar.testing.processes import free_port
from tests.integration.hook.conftest import COMMANDS
from tests.integration.hook.test_background import SETUP, STARTS
from tests.integration.hook.test_work import HANDLE, SERVERS
from tests.matrix import both_loops

TOKEN = "fr" + "0" * 32
HELPERS = """
def in_a_loop():
    for _ in range(1): post("call")
async def in_a_loop_async():
    for _ in range(1): await asyncio.to_thread(post, "call")
"""
AWAITED = [
    "post('call')",
    "await asyncio.to_thread(in_a_loop)",
    "await asyncio.gather(in_a_loop_async())",
    "await asyncio.create_task(in_a_loop_async())",
    "await asyncio.wait_for(asyncio.create_task(in_a_loop_async()), 60)",
    "await asyncio.wait([asyncio.create_task(in_a_loop_async())])",
    "await loop.run_in_executor(None, in_a_loop)",
    "pool.submit(in_a_loop).result()",
    "(thread := threading.Thread(target=in_a_loop)).start(); thread.join()",
    "import anyio; await anyio.to_thread.run_sync(in_a_loop)",
    "import queue; (free := queue.Queue()).put(1); free.get(); post('call')",
]
NODE_WORKERS = {
    "loop": "(async () => { for (;;) { await sleep(5); await step(); } })()",
    "interval": "setInterval(step, 5)",
    "timeout": "(function tick() { setTimeout(() => step().then(tick), 5); })()",
    "immediate": "(function tick() { setImmediate(() => step().then(tick)); })()",
}


@pytest.fixture(autouse=True)
def _foreign(proxy):
    proxy.foreign_token = TOKEN


@both_loops()
def test_what_a_request_awaits_has_its_token(python, proxy):
    python(None, SETUP + HELPERS)
    for code in AWAITED:
        python(None, code)
    assert dict(zip(AWAITED, (each.run for each in proxy.seen), strict=True)) == dict.fromkeys(AWAITED, TOKEN)


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.sampled
def test_a_loop_has_no_token_even_while_its_request_is_open(python, proxy, start):
    python(None, SETUP)
    python(None, STARTS[start] + "\njobs.append('during')\nawait asyncio.to_thread(done.acquire)")
    python("a1", "jobs.append('after')\nawait asyncio.to_thread(done.acquire)")
    assert proxy.runs() == {"during": None, "after": None}


@pytest.mark.parametrize("start", NODE_WORKERS)
def test_a_loop_in_node_has_no_token_even_while_its_request_is_open(node, proxy, start):
    setup = """
        Object.assign(globalThis, { jobs: new Set(), sleep: require('timers/promises').setTimeout });
        globalThis.step = async () => {
          for (const job of jobs) jobs.delete(job), job.done(await post(job.name));
        };
        globalThis.queue = (name) => new Promise((done) => jobs.add({ name, done }));
    """
    node(None, f"{setup}{NODE_WORKERS[start]}; await queue('during'); await post('own');")
    node("a1", "await queue('after')")
    assert proxy.runs() == {"during": None, "own": TOKEN, "after": None}


def test_a_request_keeps_its_token_after_using_a_pool_that_a_task_has_filled(python, proxy):
    python("a1", "import queue; (free := queue.Queue()).put('connection')")
    python(None, "free.put(free.get()); free.put(free.get()); post('call')")
    assert proxy.runs() == {"call": TOKEN}


def test_mcp_calls_on_a_shared_session_have_their_own_callers_tokens(python, proxy):
    code = """
        import asyncio
        from mcp import ClientSession
        from mcp.client.streamable_http import streamable_http_client
        opened = asyncio.get_running_loop().create_future()
        async def keep():
            async with streamable_http_client("https://shop.test/mcp") as streams:
                async with ClientSession(*streams[:2]) as session:
                    await session.initialize()
                    opened.set_result(session)
                    await asyncio.Future()
        kept = asyncio.create_task(keep())
        session = await opened
    """
    python(None, code)
    for run in (None, "a1", None):
        python(run, "await session.call_tool('pay', {})")
    assert [each.run for each in proxy.seen if b"tools/call" in each.body] == [TOKEN, "a1", TOKEN]


MESSAGES = [{}, {"dhp-run": "a1"}, {}, {"a2a-version": "1.0"}, {"dhp-run": "b2", "a2a-version": "0.3"}, {}]
EXPECTED = [TOKEN, "a1", TOKEN, None, "b2", None]
"""The last request is at a path that has had a message."""


@pytest.mark.parametrize("server", SERVERS)
@both_loops()
def test_servers_tell_the_requests_on_one_connection_apart(python, proxy, server):
    port = python("c3", HANDLE + dedent(SERVERS[server]) + "result = port")
    with httpx.Client(trust_env=False, timeout=60) as client:
        for headers in MESSAGES:
            client.get(f"http://127.0.0.1:{port}", headers=headers).raise_for_status()
    assert [each.run for each in proxy.seen] == EXPECTED


def tokens_named_from_one_port(proxy, port):
    """Returns the hook's ``after`` for two requests on one connection, and for one on the next from that port."""
    own = "127.0.0.1", free_port()
    for count in (2, 1):
        with closing(HTTPConnection("127.0.0.1", port, timeout=60, source_address=own)) as client:
            client.connect()
            client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # frees the port
            for _ in range(count):
                client.request("GET", "/")
                client.getresponse().read()
    return [each.get("after") for each in proxy.foreign_questions]


@both_loops()
def test_a_connections_last_token_is_not_named_for_a_new_one_from_its_port(python, proxy):
    port = python("c3", HANDLE + dedent(SERVERS["uvicorn"]) + "result = port")
    assert tokens_named_from_one_port(proxy, port) == [None, TOKEN, None]


def test_in_node_a_connections_last_token_is_not_named_for_a_new_one_from_its_port(node, proxy):
    code = """
        const server = require('http').createServer(async (request, response) => response.end(await post('call')));
        await new Promise((done) => server.listen(0, '127.0.0.1', done));
        return server.address().port;
    """
    assert tokens_named_from_one_port(proxy, node("c3", code)) == [None, TOKEN, None]


WSGI_SERVERS = {
    "gunicorn": ["-m", "gunicorn", "--threads", "2", "--bind", "127.0.0.1:{port}", "wsgi:app"],
    "waitress": ["-m", "waitress", "--listen", "127.0.0.1:{port}", "wsgi:app"],
}
WSGI_APP = """
import flask, urllib.request
app = flask.Flask("agent")
chunks = lambda: (urllib.request.urlopen("https://shop.test/call", b"").read() for _ in range(1))
app.route("/")(lambda: chunks())
"""


@pytest.mark.parametrize("server", WSGI_SERVERS)
def test_wsgi_servers_tell_streamed_responses_apart(hooked, proxy, tmp_path, server):
    python, port = COMMANDS["python"][0], free_port()
    if subprocess.run([python, "-c", f"import flask, {server}"], capture_output=True, check=False).returncode:
        pytest.skip(f"Flask or {server} is not installed")
    (tmp_path / "wsgi.py").write_text(WSGI_APP)
    words = [each.format(port=port) for each in WSGI_SERVERS[server]]
    transport = httpx.HTTPTransport(retries=8)
    with subprocess.Popen([python, *words], env=hooked(), cwd=tmp_path) as process:
        try:
            with httpx.Client(transport=transport, trust_env=False, timeout=60) as client:
                for headers in MESSAGES:
                    client.get(f"http://127.0.0.1:{port}", headers=headers).raise_for_status()
        finally:
            process.terminate()
    assert [each.run for each in proxy.seen] == EXPECTED


@pytest.mark.parametrize("module", ["http", "http2"])
def test_nodes_servers_tell_the_requests_on_one_connection_apart(node, proxy, module):
    code = f"""
        const handle = async (request, response) => response.end(await post('call'));
        const server = require('{module}').createServer(handle);
        await new Promise((done) => server.listen(0, '127.0.0.1', done));
        const url = `http://127.0.0.1:${{server.address().port}}`;
        const session = '{module}' === 'http2' && require('http2').connect(url);
        for (const headers of {MESSAGES}) {{
          if (session) await new Promise((done) => session.request(headers).resume().on('close', done));
          else await (await fetch(url, {{ headers }})).text();
        }}
    """
    node("c3", code)
    assert [each.run for each in proxy.seen] == EXPECTED


@pytest.mark.parametrize(
    "stream",
    [
        "Readable.from((async function* () { await sleep(1); yield await post('call'); })())",
        """Readable.fromWeb(new ReadableStream({
          async pull(controller) { await sleep(1); await post('call'); controller.close(); } }))""",
    ],
    ids=["generator", "web"],
)
def test_the_producer_of_a_streamed_response_in_node_has_the_token(node, proxy, stream):
    code = f"""
        const {{ Readable }} = require('stream'), sleep = require('timers/promises').setTimeout;
        const server = require('http').createServer((request, response) => {stream}.pipe(response));
        await new Promise((done) => server.listen(0, '127.0.0.1', done));
        await (await fetch(`http://127.0.0.1:${{server.address().port}}`)).text();
    """
    node("c3", code)
    assert proxy.runs() == {"call": TOKEN}


@pytest.mark.parametrize("parameters", ["{ url }, response", "/** @type {any} */ _, /** @type {any} */ response"])
def test_a_handler_in_node_is_known_by_its_response(node, proxy, parameters):
    code = f"""
        const sleep = require('timers/promises').setTimeout;
        const handle = async ({parameters}) => {{ await sleep(1); response.end(await post('call')); }};
        const server = require('http').createServer(handle);
        await new Promise((done) => server.listen(0, '127.0.0.1', done));
        await (await fetch(`http://127.0.0.1:${{server.address().port}}`)).text();
    """
    node("c3", code)
    assert proxy.runs() == {"call": TOKEN}
