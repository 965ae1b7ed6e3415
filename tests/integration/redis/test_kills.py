"""A write waits for the commit of its intent, but not for that of its outcome. A kill in between fails closed."""

import os
import signal

import pytest

from sidecar.testing.processes import wait_for
from tests.frameworks.environments import python_of
from tests.integration.gate.test_rounds import rounds
from tests.integration.launch.conftest import Attached
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.integration.redis import test_node, test_python

languages = pytest.mark.parametrize("language", ["python", "node"])
BLOCKED = {
    "python": "for _ in range(20): r.incr('count')\nr.brpop('reply'); note('hold'); pay()",
    "node": """
        for (let each = 0; each < 20; each++) await shared.incr('count');
        await shared.brpop('reply', 0); note('hold'); await pay();
    """,
}


async def blocked_task(local, server, shop, language):
    """Returns a task that has made many writes, and waits for the reply to another. It pays after that."""
    if language == "python":
        await test_python.start(local)
        seen = test_python.send(local, server, shop, "task", BLOCKED[language])
    else:
        await test_node.start(local, test_node.preload_of(local, server, server.url))
        seen = test_node.send(local, shop, "task", BLOCKED[language])
    await wait_for(lambda: "cmd=brpop" in server("CLIENT", "LIST") and seen.task_id, SLOW_S)

    async def has_closed_its_burst():
        return not (await local.stage.handoff(seen.task_id)).calls.bursts

    await wait_for(has_closed_its_burst, SLOW_S)
    return seen


@languages
async def test_a_kill_of_the_agent_loses_no_outcome_that_awaits_its_commit(local, server, shop, language):
    seen = await blocked_task(local, server, shop, language)
    with local.stalled_store():
        server("RPUSH", "reply", "first", "second")
        await local.kill_agent(seen)
        assert not shop.seen

    async def has_stopped():
        handoff = await local.stage.handoff(seen.task_id)
        return handoff.review or handoff.state == "completed"

    assert await wait_for(has_stopped, SLOW_S) is True
    assert (server("GET", "count"), server("LLEN", "reply"), len(shop.seen)) == ("20", "1", 1)


@languages
async def test_an_outcome_that_is_lost_with_the_sidecar_puts_its_write_in_doubt(local, server, shop, language):
    seen = await blocked_task(local, server, shop, language)
    with local.stalled_store():
        server("RPUSH", "reply", "first", "second")
        await local.holding(seen)
        await local.kill_sidecar()
    await local.stage.restart(local.sidecar)

    assert (await local.review(seen))["call"] == f"REDIS 127.0.0.1:{server.port}#BRPOP"
    assert (server("GET", "count"), server("LLEN", "reply"), shop.seen) == ("20", "1", [])


async def test_a_run_that_outlives_its_sidecar_makes_no_further_write(local, server, shop):
    stage = local.stage
    local.sidecar = Attached(stage, [python_of("redis"), AGENT[1], stage.directory], ["--store", stage.store_url])
    await stage.ready(local.sidecar)
    test_python.send(local, server, shop, "task", """
        try:
            while not IS_RESTARTED: r.incr("count")
        except Exception:
            note("refused")
    """)  # fmt: skip
    await wait_for(lambda: int(server("GET", "count") or 0) > 20, SLOW_S)
    local.sidecar.signal(signal.SIGKILL)
    await local.sidecar.exited()
    before = int(server("GET", "count"))
    await stage.restart(local.sidecar)
    await wait_for(lambda: local.noted("refused") or len(local.noted("start")) > 1, SLOW_S)

    assert int(server("GET", "count")) - before <= 1, "only a write that was allowed before the kill may follow it"


@pytest.mark.skipif(not os.access("/proc/self/io", os.R_OK), reason="it needs Linux's I/O counters")
async def test_a_native_write_beside_redis_writes_counts_for_its_own_round(local, server, shop):
    await test_python.start(local)
    seen = test_python.send(local, server, shop, "task", """
        import ctypes
        libc = ctypes.CDLL(None)
        file = libc.open(bytes(DIRECTORY / "rows.csv"), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        for number in range(1, 5):
            post(SHOP + "/v1/chat/completions", {"model": "m", "messages": [{"role": "user", "content": number}]})
            if number % 2 == 0: libc.write(file, b"row", 3)
            r.incr("count")
        IS_RESTARTED or os.kill(os.getpid(), 9)
    """)  # fmt: skip
    await local.allow_repeat(seen)

    assert await rounds(local, seen, run=0) == {"rows.csv": [2, 4]}
