"""The verdict on a task, and the notice or the review before a re-run that repeats an unrecorded use."""

import json
import os
import shutil
import signal
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from bridge.a2a.protocol.extension import UNRECORDED
from bridge.lifecycle.handoff import Handoff
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import AGENT, SLOW_S

UNHOOKED = [sys.executable, "-S", AGENT[1]]
NODE = ["node", Path(__file__).with_name("agent.cjs")]
REVIEW = ("--unrecorded", "review")


class Counter:
    """Counts the bytes that it is sent, and answers each."""

    def __init__(self, path=None):
        family = socket.AF_UNIX if path else socket.AF_INET
        self.listener = socket.create_server(path or ("127.0.0.1", 0), family=family)
        self.port, self.count = 0 if path else self.listener.getsockname()[1], 0
        self.address = path or f"127.0.0.1:{self.port}"
        self.connect = f"import socket; c = socket.socket({family:d}); c.connect({self.listener.getsockname()!r})"
        self.use = f"{self.connect}; c.send(b'x'); c.recv(1)"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError), self.listener:
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, connection):
        with suppress(OSError), connection:
            while data := connection.recv(1):
                self.count += 1
                connection.send(data)


@pytest.fixture
def counter():
    made = []
    yield lambda path=None: made.append(Counter(path)) or made[-1]
    for each in made:
        each.listener.shutdown(socket.SHUT_RDWR)


async def handoff_of(local, task):
    return Handoff.fold(task, await local.stage.journal(task))


async def review_of(local, task):
    async def review():
        return (await handoff_of(local, task)).review

    return await wait_for(review, SLOW_S, "the task is in review")


async def protection_of(local, seen):
    found = json.loads(await local.command("show", seen.task_id, "--json"))["protection"]
    return found["verdict"], sorted(each["name"] for each in found["uses"])


async def notice_of(local, seen):
    return (await local.stage.task(local.sidecar, seen.task_id)).get("metadata", {}).get(UNRECORDED)


async def test_only_an_undeclared_use_holds_a_rerun_for_a_review(local, counter):
    store, cache = counter(), counter()
    await local.start(AGENT, *REVIEW, "--record-repeatable", f"localhost:{cache.port}")
    paying, caching = local.send(store.use, "hold()"), local.send(cache.use, "hold()")
    await local.kill_agent(paying, caching)

    await local.result(caching)
    assert (cache.count, await notice_of(local, caching)) == (2, None)
    assert await protection_of(local, caching) == ("protected", [])
    review = await review_of(local, paying.task_id)
    assert (review["reason"], review["places"], store.count) == ("unrecorded", [store.address], 1)
    assert await protection_of(local, paying) == ("protected_except", [store.address])

    await local.resolve(paying)
    await local.result(paying)
    assert (store.count, (await notice_of(local, paying))["reason"]) == (2, "used")
    assert store.address not in json.dumps((await local.stage.task(local.sidecar, paying.task_id))["metadata"])
    [line] = local.sidecar.logged("is not recorded, so")
    assert f"--record-repeatable {store.address}" in line["message"]


@pytest.mark.parametrize("how", ["no_hook", pytest.param("no_record", marks=pytest.mark.matrix)])
async def test_without_the_hook_sockets_are_listed_and_prove_nothing(local, counter, how):
    pooled = counter()
    await (local.start(UNHOOKED) if how == "no_hook" else local.start(AGENT, "--no-record"))
    own = "server = socket.create_server(('127.0.0.1', 0)); own = socket.create_connection(server.getsockname())"
    await local.result(local.send(pooled.connect, own, "sys.kept = c, server, own"))
    seen = local.send("hold()")
    await local.holding(seen)

    async def is_listed():
        return (await handoff_of(local, seen.task_id)).coverage.further

    await wait_for(is_listed, SLOW_S, "the connection is journalled")
    await local.kill_agent(seen)
    await local.result(seen)
    assert await protection_of(local, seen) == ("not_observed", [pooled.address])
    assert (await notice_of(local, seen))["reason"] == "not_observed"
    assert len(local.sidecar.logged(f"has a connection to {pooled.address}")) == 1
    assert not local.sidecar.logged("of every task")


@pytest.mark.matrix
@pytest.mark.parametrize("agent", [AGENT, UNHOOKED], ids=["hooked", "unhooked"])
async def test_unix_sockets_udp_and_excepted_hosts_are_named(local, counter, tmp_path_factory, agent):
    unix, excepted = counter(str(tmp_path_factory.mktemp("unix") / "s")), counter()
    await local.start(agent, "--record-except", excepted.address)
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))
        expected = sorted([unix.address, excepted.address, f"127.0.0.1:{udp.getsockname()[1]}"])
        seen = local.send(unix.use, f"""
            u = socket.socket(type=socket.SOCK_DGRAM); u.connect({udp.getsockname()}); u.send(b'x')
            try: post("http://{excepted.address}/", 1)
            except Exception: pass
            hold()
        """)  # fmt: skip
        await local.holding(seen)

        async def are_listed():
            return (await protection_of(local, seen))[1] == expected

        await wait_for(are_listed, SLOW_S, "all are listed")
    page = httpx.get(f"http://127.0.0.1:{local.sidecar.control_port}/console/tasks/{seen.task_id}").text
    assert f'data-verdict="{"protected_except" if agent is AGENT else "not_observed"}"' in page
    assert f"not recorded: {unix.address}" in page


@pytest.mark.matrix
async def test_a_grpc_call_is_named_by_its_address(local):
    grpc = pytest.importorskip("grpc")
    server, handler = grpc.server(ThreadPoolExecutor(2)), grpc.unary_unary_rpc_method_handler(lambda *_: b"ok")
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("s", {"m": handler})])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    try:
        await local.start()
        for code in (
            f"import grpc; sys.c = grpc.insecure_channel('{address}'); result = sys.c.unary_unary('/s/m')(b'')",
            "result = sys.c.unary_unary('/s/m')(b'')",
            f"import grpc; result = await grpc.aio.insecure_channel('dns:///{address}').unary_unary('/s/m')(b'')",
        ):
            assert await local.result(seen := local.send(code)) == "b'ok'"
            assert await protection_of(local, seen) == ("protected_except", [address])
    finally:
        server.stop(0)


@pytest.mark.matrix
@pytest.mark.parametrize("language", ["python", "node", "unhooked"])
async def test_a_sidecar_without_the_option_asks_for_its_killed_predecessor(local, counter, language):
    if language == "node" and not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    store, agent = counter(), {"python": AGENT, "node": NODE, "unhooked": UNHOOKED}[language]
    in_node = (
        f"await new Promise((r) => require('net').connect({store.port}, '127.0.0.1').on('data', r).end('x'));"
    )
    declared = ("--record-repeatable", store.address) * (language == "unhooked")
    await local.start(agent, *REVIEW, *declared)
    seen = local.send(*((in_node, "await hold()") if language == "node" else (store.use, "hold()")))
    await local.holding(seen)
    os.kill(local.sidecar.pid, signal.SIGKILL)
    local.stage.processes.remove(local.sidecar)
    local.sidecar.kill()

    await local.start(agent, *declared)
    review = await review_of(local, seen.task_id)
    assert (review["reason"], "unobserved" in review, store.count) == ("unrecorded", language == "unhooked", 1)
    await local.resolve(seen)

    async def has_ended():
        return (await handoff_of(local, seen.task_id)).terminal

    assert (await wait_for(has_ended, SLOW_S, "the task ends"), store.count) == ("completed", 2)


@pytest.mark.matrix
@pytest.mark.parametrize("order", [("dlq", "retry"), ("fork",)], ids=["retry", "fork"])
async def test_a_retry_or_a_fork_waits_before_it_repeats_a_use(local, counter, order):
    store = counter()
    await local.start(AGENT, *REVIEW)
    seen, control = local.send(store.use, "hold()"), ("--control-port", str(local.sidecar.control_port))
    await local.kill_agent(seen)
    await review_of(local, seen.task_id)
    assert f"--record-repeatable {store.address}" in await local.command("review", "show", seen.task_id)
    await local.command("fail", seen.task_id, "--why", "test", *control)
    await local.command(*order, seen.task_id, *control)

    [task] = json.loads(await local.command("show", seen.task_id, "--json"))["forks"]
    assert ((await review_of(local, task))["places"], store.count) == ([store.address], 1)
    await local.command("review", "resolve", task, *control)
    await wait_for(lambda: store.count == 2, SLOW_S, "it runs")


def start_beside(stage, *before, **options):
    """Starts an agent by itself, and a sidecar beside it."""
    agent = stage.start_agent(
        [*before, *map(str, AGENT), str(stage.directory)], rpc_path="/rpc", env={"LOCAL_AGENT_PORT": "{port}"}
    )
    return agent, stage.sidecar(agent, **options)


@pytest.mark.matrix
async def test_a_standby_asks_after_a_sidecar_that_records_nothing(local, counter):
    store, stage = counter(), local.stage
    agent, sidecar = start_beside(stage, unrecorded="review")
    await stage.ready()
    start_beside(stage)
    await stage.ready()
    seen = stage.send(sidecar, f"{store.use}; hold()")

    async def is_listed():
        return seen.frames and (await handoff_of(local, seen.task_id)).coverage.further

    await wait_for(is_listed, SLOW_S, "the connection is journalled")
    sidecar.kill()
    agent.kill()
    review = await review_of(local, seen.task_id)
    assert (review["places"], review["unobserved"], store.count) == ([store.address], True, 1)
