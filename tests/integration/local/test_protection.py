"""The verdict on a task, and the notice or the review before a re-run that repeats an unrecorded use."""

import json
import os
import shutil
import signal
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from bridge.a2a.protocol.extension import UNRECORDED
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
    return await local.stage.handoff(task)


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
