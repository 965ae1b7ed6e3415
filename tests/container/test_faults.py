"""One table of faults for every shape: each costs what docs/recovery.md says, and no stream at the gateway breaks.

A fault hits one conversation at each moment at once. Then a standby takes over, or the same pair comes back.
An idle agent is a case of its own, because it outlives its sidecar with its memory.
"""

import asyncio
import signal
from functools import partial

import httpx
import pytest

from sidecar.testing.processes import free_port, shared_key_file
from tests.container.conversation import TURN_S, Conversation
from tests.container.shapes import ContainerPair, ExecPair, RunPair, get, until_ready
from tests.integration.support.processes import SidecarProcess, wait_for
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(900)

#: The finished turns before each moment, and the step that is then in flight.
MOMENTS = {
    "model": (0, "summary"),
    "payment": (0, "payment"),
    "command": (0, "command"),
    "turn2": (1, "summary"),
    "between": (1, None),
}
REVIEW, PAID_AGAIN = ["review"], ["2 of summary"]
WITH_THE_SIDECAR = {"model": PAID_AGAIN, "payment": REVIEW, "command": REVIEW, "turn2": PAID_AGAIN}
#: A moment that is not named costs nothing.
COSTS = {
    "process": {},
    "container": {"command": REVIEW},
    "oom": {"command": REVIEW},
    "sidecar": WITH_THE_SIDECAR,
    "host": WITH_THE_SIDECAR,
    "replacement": {},
}
#: Under `run --` the agent ends with its sidecar, as with its host. Under `exec` its service is its container.
FAULTS = {
    "run": ("process", "host", "replacement"),
    "exec": ("process", "container", "sidecar", "host", "replacement"),
    "containers": tuple(COSTS),
}
IN_CI = [
    ("containers", "python", "oom", "alone"),
    ("containers", "python", "replacement", "standby"),
    ("containers", "node", "sidecar", "alone"),
    ("containers", "python", "sidecar", "idle"),
    ("containers", "node", "host", "standby"),
]


def rows():
    """Yields each fault of each shape in one language, with the cases in turn. Containers get all three cases."""
    cases = ("standby", "alone", "idle")
    for shape, faults in FAULTS.items():
        for number, fault in enumerate(faults):
            for case in cases if shape == "containers" else [cases[number % len(cases)]]:
                yield shape, ("node", "python")[number % 2], fault, case


TABLE = sorted({*rows(), *IN_CI})  # consecutive rows share a deployment
# The kernel picks process 1, so the whole container ends, as it does in Kubernetes.
USE_A_GIGABYTE = "echo 1000 > /proc/1/oom_score_adj; for i in {1..100}; do printf -v v$i %10000000s; done"


class Deployment:
    """A gateway and its pairs on one Postgres store. Between rows there is one pair."""

    def __init__(self, world, directory, make_pair):
        self.pairs, store = [], world.postgres.create_database()
        (key := shared_key_file(directory)).chmod(0o644)  # a container has another user
        options = [f"--store={store}", "--group=shop", f"--secret-key-file={key}"]
        self._make_pair = partial(make_pair, world, directory, options)
        ports = {"port": str(free_port()), "control_port": str(free_port()), "grpc_port": "0"}
        self.gateway = SidecarProcess(
            "gateway", {"gateway": "true", "store": store, "group": "shop", **ports}, directory
        )

    async def add_pair(self):
        self.pairs.append(self._make_pair())
        await self.pairs[-1].start()
        await until_ready(self.gateway)

    async def confirm(self, task, result):
        """Answers a task's review: its one open effect has happened."""
        reviews = (await get(f"{self.gateway.control}/reviews")).json()["reviews"]
        [[effect]] = (each["effects"] for each in reviews if each["task"] == task)
        order = {"action": "resolve", "task": task, "done": {effect["step"]: result}}
        async with httpx.AsyncClient(trust_env=False, timeout=TURN_S) as web:
            answer = await web.post(f"{self.gateway.control}/tasks", json=order)
        assert answer.is_success, answer.text

    def close(self):
        self.gateway.kill()
        for each in self.pairs:
            each.close()


@pytest.fixture(scope="module")
def kept(world, agents):  # they must outlive it
    """The last row's deployment, by shape and language, if that row has passed."""
    yield (found := {})
    for each in found.values():
        each.close()


@pytest.fixture
def deployment(kept, world, agents, logs, request):
    shape, language = key = tuple(map(request.getfixturevalue, ("shape", "language")))
    if (found := kept.pop(key, None)) is None:
        while kept:
            kept.popitem()[1].close()
        kind = {"run": RunPair, "exec": ExecPair}.get(shape) or partial(
            ContainerPair, request.getfixturevalue("engine")
        )
        found = Deployment(world, logs, partial(kind, agents(language)))
    failures = request.session.testsfailed
    yield found
    if request.session.testsfailed == failures:
        kept[key] = found
    else:
        found.close()


async def strike(pair, fault, world):
    """Causes a fault. The steps in flight get their answers only afterwards."""
    sidecar, agent = pair.parts[0], pair.parts[-1]

    async def is_stopping():
        return not sidecar.alive or not (await get(sidecar.probe)).is_success

    if fault == "process":
        await pair.kill_agent()
    elif fault == "oom":
        await asyncio.to_thread(agent.run, "bash", "-c", USE_A_GIGABYTE)
        assert await agent.exited() == 128 + signal.SIGKILL
    elif fault == "replacement":
        for each in pair.parts:
            await asyncio.to_thread(each.signal, signal.SIGTERM)
        await wait_for(is_stopping)
        world.release()
        assert [await each.exited(TURN_S) for each in pair.parts] == [0] * len(pair.parts)
    else:
        await asyncio.to_thread(pair.kill, {"container": [agent], "sidecar": [sidecar], "host": pair.parts}[fault])
    world.release()


async def reach(conversation, moment):
    turns, step = MOMENTS[moment]
    if turns:
        await conversation.take_turn()
    if step:
        await conversation.send_until(step)


async def finish(conversation, moment, deployment, world):
    seen = conversation.seen
    await wait_for(lambda: seen.done or "review" in conversation.notices(), TURN_S, f"{moment} {seen}")
    if not seen.done:
        assert moment in ("payment", "command"), (await get(f"{deployment.gateway.control}/reviews")).text
        [answer] = world.answers[moment, conversation.order]
        await deployment.confirm(seen.task_id, {"receipt": answer} if moment == "payment" else None)
    await seen.ended(TURN_S)
    if len(conversation.turns) == 1:
        await conversation.take_turn()


@pytest.mark.parametrize(("shape", "language", "fault", "case"), matrix(TABLE, IN_CI))
@pytest.mark.usefixtures("shape", "language")
async def test_a_fault_costs_what_the_manual_says(deployment, world, fault, case):
    if not deployment.pairs:
        await deployment.add_pair()
    [victim] = deployment.pairs
    moments = ["between"] if case == "idle" else MOMENTS
    talks = {each: Conversation(world, deployment.gateway.url, each) for each in moments}
    await asyncio.gather(*(reach(talks[each], each) for each in moments))
    if case == "standby":
        await deployment.add_pair()  # only now, so that the victim has every conversation

    await strike(victim, fault, world)
    if case != "standby":  # while its group has no agent, a gateway refuses a new message after 4 s
        await (deployment.add_pair() if fault == "replacement" else victim.start())
    talks["between"].send()
    await asyncio.gather(*(finish(talks[each], each, deployment, world) for each in moments))

    assert {each: talks[each].cost() for each in moments} == {each: COSTS[fault].get(each, []) for each in moments}
    if deployment.pairs[1:]:
        deployment.pairs.pop(0).close()
