"""A large first snapshot reaches the voters, and comes back on another host. ``WORKSPACE_MIB`` sets its size."""

import os
from contextlib import AsyncExitStack
from random import Random

import pytest

from sidecar.testing.processes import free_port
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import wait_for

MIB = int(os.environ.get("WORKSPACE_MIB", "8"))


@pytest.mark.matrix
@pytest.mark.timeout(400)
@pytest.mark.parametrize("hosts", os.environ.get("WORKSPACE_HOSTS", "3").split())
async def test_a_large_workspace_follows_its_task(stage, hosts):
    ports, stage.ready_s = [free_port() for _ in range(int(hosts))], 90
    shared = {"peers": ",".join(f"http://127.0.0.1:{port}" for port in ports), "cluster_secret": "s" * 48}
    async with AsyncExitStack() as stack:
        server, started = await stack.enter_async_context(RawAgent(upstream := Upstream())), []
        for port in ports:
            (files := stage.directory / str(port) / "files").mkdir(parents=True)
            own = {"workspace": files, "workspace__state_directory": files.parent / "state", "peer_port": port}
            behind = puppet_behind_sidecar(stage, server.url, store=files.parent / "j.db", **own, **shared)
            started.append((*await stack.enter_async_context(behind), files))
        await stage.ready()
        (puppet, owner, files), *others = started
        saved = {f"file{number}": Random(number).randbytes(1 << 20) for number in range(MIB)}
        for name, content in saved.items():
            (files / name).write_bytes(content)
        seen = stage.send(owner, "work")
        await wait_for(lambda: puppet.runs and seen.task_id, 120)
        answer = (await (await puppet.next_run()).ask("one")).content
        await seen.close()
        if len(others) > 1:
            owner.kill()
        else:  # a pair needs both hosts
            puppet.runs.clear()
            for name in saved:
                (files / name).unlink()
            owner.kill()
            await stage.restart(owner)
            others = started
        heir, _, there = await wait_for(lambda: next((each for each in others if each[0].runs), None), 120)
        assert {each.name: each.read_bytes() for each in there.iterdir()} == saved
        assert ((await (await heir.next_run()).ask("one")).content, len(upstream.calls)) == (answer, 1)
