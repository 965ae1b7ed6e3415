"""Tasks that depend on random values and on the time follow their journals after a kill.

All scenarios of one language share an agent and its kill.
"""

import asyncio
import json
import shutil
import sys
import time
from collections import defaultdict
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
import pytest_asyncio

from bridge.lifecycle.states import FINAL, State
from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Launched, running
from tests.integration.support.commands import command
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import staged

pytestmark = pytest.mark.asyncio(loop_scope="module")

HERE = Path(__file__).parent
AGENTS = {"python": [sys.executable, HERE / "drawing_agent.py"], "node": ["node", HERE / "drawing_agent.cjs"]}
SCENARIOS = (
    "invoice",
    "branches",
    "lottery",
    "password",
    "nonce",
    "sealed",
    "voucher",
    "keeper",
    "processes",
    "approval",
)


class World(SimpleNamespace):
    async def rests(self, task):
        """Returns a task once it has ended or is in review."""
        while (handoff := await self.stage.handoff(task)).state not in (*FINAL, State.REVIEW):
            await asyncio.sleep(0.05)
        return handoff

    async def completes(self, name):
        """Returns the paths and bodies that the shop has got from a scenario."""
        handoff = await self.rests(self.seen[name].task_id)
        assert handoff.state is State.COMPLETED, handoff.review
        return self.requests[name]

    async def ends(self, text, **options):
        """Sends a new task, and returns it once it has ended or is in review."""
        seen = self.stage.send(self.sidecar, text, **options)
        await wait_for(lambda: seen.task_id)
        return await self.rests(seen.task_id)

    async def shown(self, task):
        """Returns all that a task's journal holds in clear."""
        return b"".join(each.body or b"" for each in await self.stage.journal(task)).decode()

    async def order(self, *words):
        done = await command(*words, "--store", self.stage.store_url, "--control-port", self.sidecar.control_port)
        assert done.status == 0, done
        return done.out


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=AGENTS)
async def world(request, tmp_path_factory):
    if not shutil.which(AGENTS[request.param][0]):
        pytest.skip("Node.js is not installed")
    requests = defaultdict(list)

    async def shop(exchange):
        _, name, *rest = exchange.path.split("/")
        requests[name].append(("/".join(rest), exchange.body.decode()))
        await exchange.head(200, "application/json")
        await exchange.chunk(exchange.body or b"{}")
        await exchange.end()

    async with staged(directory := tmp_path_factory.mktemp("draws")) as stage, RawAgent(shop) as target:
        stage.store_url = f"sqlite:///{directory}/dhp-sidecar/journal.db"
        sidecar = Launched(directory, "run", [*AGENTS[request.param], directory], ["--unrecorded=rerun"])
        stage.processes.append(sidecar)
        await stage.ready()
        names = [*SCENARIOS, *["closures"] * (request.param == "python")]
        seen = {name: stage.send(sidecar, f"{name} {target.url}/{name}") for name in names}
        asked = seen["approval"]
        await wait_for(lambda: all(each.text for each in seen.values() if each is not asked))
        await wait_for((directory / "late").exists)
        await asked.ended()
        second = int(time.time())
        await wait_for(lambda: int(time.time()) > second)
        agent = psutil.Process(int((directory / "pid").read_text()))
        (directory / "die").touch()  # the lottery draws once more, and kills its process
        await wait_for(lambda: not running([agent]))
        (directory / "go").touch()
        yield World(
            stage=stage, sidecar=sidecar, seen=seen, requests=requests, directory=directory, url=target.url
        )


@pytest.mark.matrix
async def test_a_reference_from_the_clock_is_mailed_as_it_was_posted(world):
    (_, posted), (_, mailed) = await world.completes("invoice")
    assert posted == mailed


@pytest.mark.sampled
async def test_branches_on_chance_on_the_time_and_on_the_order_of_a_set_are_taken_again(world):
    assert len(await world.completes("branches")) == 13
    assert not world.sidecar.logged(f"task {world.seen['branches'].task_id}: 'POST")


@pytest.mark.sampled
async def test_a_sent_secret_is_replayed_and_reaches_neither_an_export_nor_a_fork(world):
    (_, greeting), (_, mailed) = await world.completes("password")
    task, word = world.seen["password"].task_id, json.loads(mailed)
    assert word in greeting
    assert word not in (await command("export", task, "--store", world.stage.store_url)).out
    assert word not in "".join(world.sidecar.lines())
    fork = await world.rests((await world.order("fork", task)).strip())
    assert (fork.state, len(world.requests["password"])) == (State.REVIEW, 2)


async def test_a_nonce_is_never_sent_with_other_content(world):
    task = world.seen["nonce"].task_id
    assert (await world.rests(task)).review["reason"] == "secret_reused"
    assert len(world.requests["nonce"]) == 1
    await world.order("review", "resolve", task, "--not-done", "secret_reused")
    first, second = (path.partition("&")[0] for path, _ in await world.completes("nonce"))
    assert first != second


@pytest.mark.sampled
async def test_a_secret_that_the_process_keeps_reaches_only_its_conversation_and_tasks_that_are_told_it(world):
    ((_, key),) = await world.completes("keeper")
    context = (await world.stage.task(world.sidecar, world.seen["keeper"].task_id))["contextId"]
    caller, teller, later, told = await asyncio.gather(
        world.ends(f"keeper {world.url}/other"),
        world.ends("teller -"),
        world.ends(f"keeper {world.url}/later", context_id=context),
        world.ends(f"keeper {world.url}/told {key}"),
    )

    assert (later.state, told.state) == (State.COMPLETED, State.COMPLETED)
    assert caller.review["reason"] == teller.review["reason"] == "secret_shared"
    assert not world.requests["other"]
    assert json.loads(key) not in await world.shown(teller.task_id) + await world.shown(caller.task_id)
