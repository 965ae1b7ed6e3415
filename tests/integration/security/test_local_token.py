"""A sidecar that authenticates callers serves only operators who can read its token's file."""

import asyncio
import os
import re
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import httpx
import pytest

from sidecar.base.errors import StoreError
from sidecar.worker import Store
from tests.integration.security.test_scoping import BY_HEADER, named
from tests.integration.support.agents import free_port
from tests.integration.support.commands import command
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import wait_for
from tests.integration.support.users_agent import Users

GUARDED = (
    ("GET", "/console"), ("GET", "/v1/handoffs"), ("POST", "/v1/handoffs"), ("POST", "/tasks"), ("POST", "/drain"),
)  # fmt: skip


def at(sidecar):
    return "--control-port", sidecar.control.rpartition(":")[2]


async def statuses(stage, sidecar):
    return {(await stage.web.request(method, sidecar.control + path)).status_code for method, path in GUARDED}


async def logs_in(link):
    async with httpx.AsyncClient(follow_redirects=True, timeout=30) as browser:
        return (await browser.get(link.strip())).status_code == 200


async def test_commands_workers_and_the_console_find_the_token_also_after_a_restart(stage):
    async with RawAgent(Users(None)) as agent:
        a, b = (stage.sidecar(agent.url, **BY_HEADER) for _ in range(2))
        await stage.ready()
        task = (await named(stage, a, "alice").send("hello"))["id"]
        file = Path(f"{stage.store}-{at(a)[1]}.token")
        first = file.read_text().strip()
        assert await statuses(stage, a) == {401}
        assert (await stage.web.get(f"{a.control}/metrics")).status_code == 200
        for sidecar, status in ((a, 200), (b, 401)):
            headers = {"Authorization": f"Bearer {first}"}
            assert (await stage.web.get(f"{sidecar.control}/v1/handoffs", headers=headers)).status_code == status

        with pytest.raises(StoreError, match="401"):
            await asyncio.to_thread(Store, a.control, token="w" * 32)
        with closing(await asyncio.to_thread(Store, a.control.replace("127.0.0.1", "localhost"))) as store:
            a.kill()
            await stage.restart(a)
            assert await asyncio.to_thread(store.remote.call, "health")
        second = file.read_text().strip()
        assert second != first

        erased, link = await asyncio.gather(
            command("erase", task, "--yes", "--store", stage.store_url, *at(b)),
            command("console", "--link", *at(a)),
        )
        assert (erased.status, link.status) == (0, 0)
        assert [await logs_in(link.out), await logs_in(link.out)] == [True, False]
        a.signal(15)
        assert (await a.exited(), file.exists()) == (0, False)
    shown = a.log.read_text() + link.out
    assert str(file) in shown
    assert not any(each.rpartition("_")[2] in shown for each in (first, second))
    assert "ticket" not in a.log.read_text()


async def test_the_cluster_secret_stays_valid_beside_it(stage):
    (secret := stage.directory / "secret").write_text("s" * 40)
    async with RawAgent(Users(None)) as agent:
        a = stage.sidecar(agent.url, cluster_secret_file=secret, **BY_HEADER)
        await stage.ready()
        assert await statuses(stage, a) == {401, 403}
        done = await asyncio.gather(
            command("drain", *at(a)), command("drain", *at(a), "--cluster-secret-file", secret)
        )
        assert [each.status for each in done] == [0, 0]


@pytest.mark.matrix
async def test_every_process_of_the_store_closes_its_port_and_a_terminal_gets_a_link(stage):
    async with RawAgent(Users(None)) as agent:
        other = stage.sidecar(agent.url, group="open")
        await stage.ready()
        assert (await stage.web.get(f"{other.control}/v1/handoffs")).status_code == 200
        stage.sidecar(agent.url, **BY_HEADER)

        async def is_closed():
            return (await stage.web.get(f"{other.control}/v1/handoffs")).status_code == 401

        await wait_for(is_closed)
        ports = ["--port", str(free_port()), "--store", stage.store_url]
        run = ["run", "--gateway", "--group", "open", "--control-port", str(free_port())]
        for arguments in (["console"], run):
            with ExitStack() as stack:
                screen, terminal = os.openpty()
                os.set_blocking(screen, False)
                reader, shown = stack.enter_context(os.fdopen(screen, "rb", 0)), bytearray()
                stack.callback(os.close, terminal)
                line = [sys.executable, "-m", "sidecar.cli", *arguments, *ports]
                process = stack.enter_context(subprocess.Popen(line, stdout=terminal, stderr=terminal))
                stack.callback(process.kill)

                def link(reader=reader, shown=shown):
                    shown += reader.read() or b""
                    return re.search(rb"(http\S+/console\S*)\s", shown)

                url = (await wait_for(link))[1].decode()
                assert [await logs_in(url.partition("?")[0]), await logs_in(url)] == [False, True]
