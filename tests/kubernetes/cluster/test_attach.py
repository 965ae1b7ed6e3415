"""An unchanged image in the chart: a fault costs what docs/recovery.md says, and breaks no stream."""

from __future__ import annotations

import asyncio
import re
import time

import httpx
import pytest
import yaml

from sidecar.testing import wait_for
from tests.container.conversation import Conversation
from tests.container.world import running_world
from tests.hosts.support.release import checked_out
from tests.kubernetes.cluster.deployments import NAME, image_values
from tests.kubernetes.cluster.namespace import WAIT_S, setting
from tests.kubernetes.cluster.shop import GET_PID, OWN_LIBRARY, Shop
from tests.kubernetes.tools import CHART, DEPLOY

pytestmark = pytest.mark.timeout(3600)
WITH_THE_SIDECAR = {"summary": ["2 of summary"], "payment": ["review"]}
COSTS = {"process": {}, "agent": {}, "dhp-sidecar": WITH_THE_SIDECAR, "pod": WITH_THE_SIDECAR}


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with running_world(tmp_path_factory.mktemp("world"), setting("NODE_ADDRESS")) as world:
        yield world


async def occupy(shop, pods):
    """Begins conversations until some pods each wait for a model and a payment. Returns them with pod and step."""
    talks = {}
    for step in ("summary", "payment"):
        while not {(pod, step) for pod in pods} <= {*talks.values()}:
            talk = await shop.talk_until(step)
            talks[talk] = shop.pod_of(talk), step
    return talks


async def assert_cost_of_kill(shop, part):
    await shop.settle()
    pods = sorted(shop.pods().values())
    victim = pods[[*COSTS].index(part) % len(pods)]
    talks = await occupy(shop, [victim])
    await asyncio.to_thread(shop.kill, victim, part)
    shop.world.release()
    await asyncio.gather(*map(shop.finish, talks))
    expected = [COSTS[part].get(step, []) if pod == victim else [] for pod, step in talks.values()]
    assert [each.cost() for each in talks] == expected


async def answer_in_drain(shop, talk):
    """Answers a turn's call in flight once its pod drains, and waits for the turn's end."""
    url = f"http://{shop.world.callers[talk.order]}:8472/readyz"
    async with asyncio.timeout(WAIT_S), httpx.AsyncClient(timeout=WAIT_S) as web:
        while "draining" not in (await web.get(url)).text:
            await asyncio.sleep(1)
    shop.world.release(talk.order)
    await shop.finish(talk)


async def restart_during(shop, talks):
    shop.namespace.kubectl("rollout", "restart", "statefulset" if shop.has_peers else "deployment", NAME)
    await asyncio.gather(*(answer_in_drain(shop, each) for each in talks))
    await shop.settle()


class Faults:
    @pytest.fixture(scope="class")
    @classmethod
    def shop(cls, world, namespace):
        shop = Shop(namespace, world, cls.language, has_peers=cls.has_peers)
        shop.apply()
        namespace.settle()
        yield shop
        world.release()

    def test_the_agent_has_its_own_preload_and_no_secret(self, shop):
        pod = min(shop.pods().values())
        environment = shop.in_agent(pod, f"grep -a '' /proc/$({GET_PID})/environ").split("\0")
        assert f"LD_PRELOAD={OWN_LIBRARY}" in environment
        assert not [each for each in environment if re.match("DHP_SIDECAR_.*(STORE|SECRET|OPERATOR)", each)]
        mounts = shop.in_agent(pod, "grep -oP '^\\S+ \\K\\S*dhp\\S* \\S+ r.' /proc/mounts")
        assert re.fullmatch(r"/dhp \S+ ro", mounts)
        assert not shop.in_agent(pod, "grep -rlx -e '-----BEGIN.*PRIVATE KEY-----' /dhp /dev/shm /tmp; true")

    async def test_an_idle_agent_outlives_its_sidecars_container(self, shop):
        await (talk := Conversation(shop.world, shop.url)).take_turn()
        process = shop.in_agent(pod := shop.pod_of(talk), GET_PID)
        shop.kill(pod, "dhp-sidecar")
        await shop.settle()
        await talk.take_turn()
        assert (talk.cost(), shop.in_agent(pod, GET_PID)) == ([], process)

    @pytest.mark.parametrize("part", COSTS)
    async def test_a_kill(self, shop, part):
        await assert_cost_of_kill(shop, part)

    async def test_a_rolling_restart_costs_nothing(self, shop):
        await shop.settle()
        talks = await occupy(shop, shop.pods().values())
        await restart_during(shop, talks)
        for each in talks:
            await each.take_turn()
            assert each.cost() == []


class TestPythonOnPeers(Faults):
    language, has_peers = "python", True


class TestNodeOnPostgres(Faults):
    language, has_peers = "node", False


async def test_rollouts_beside_ten_conversations_need_no_review(world, namespace, monkeypatch):
    shop = Shop(namespace, world, "python", has_peers=False)
    shop.values["agent"]["env"] = [prompt := {"name": "PROMPT", "value": "You take orders."}]
    shop.apply()
    await shop.settle()
    monkeypatch.setattr(world, "pause", lambda: time.sleep(4))
    talks, is_over = [Conversation(world, shop.url) for _ in range(10)], asyncio.Event()

    async def keep_talking(talk):
        while not is_over.is_set():
            talk.send()
            await wait_for(lambda: talk.seen.done or "review" in talk.notices(), WAIT_S, talk.order)
            show = ("exec", f"deploy/{NAME}", "--", "dhp-sidecar", "review", "show", talk.seen.task_id)
            assert talk.seen.completed, namespace.kubectl(*show, check=False)

    async with asyncio.TaskGroup() as group:
        for each in talks:
            group.create_task(keep_talking(each))
        for _ in range(5):
            await asyncio.to_thread(namespace.kubectl, "rollout", "restart", "deployment", NAME)
            await shop.settle()
        prompt["value"] = "You take orders, and are brief."
        await asyncio.to_thread(shop.apply)
        await shop.settle()
        is_over.set()
    print(f"\n{sum(len(each.turns) for each in talks)} turns")  # noqa: T201
    # The new prompt applies to the model call after a task's last effect.
    assert {cost for each in talks for cost in each.cost()} <= {"2 of plan", "2 of summary"}


async def test_a_workspace_outlives_its_pods(world, namespace):
    page = (DEPLOY.parent / "docs" / "kubernetes.md").read_text()
    documented = yaml.safe_load(re.search(r"```yaml\n(volumes:.*?)```", page, re.DOTALL)[1])
    shop, file = Shop(namespace, world, "node", has_peers=True), f"{documented['options']['workspace']}/orders"
    shop.values["volumes"] += documented["volumes"]
    shop.values["options"] |= documented["options"]
    shop.values["agent"]["volumeMounts"] += documented["agent"]["volumeMounts"]
    shop.values["agent"]["env"] = [{"name": "SHIP", "value": f"echo $0 >> {file} && {world.env['SHIP']}"}]
    shop.apply(volumeMounts=documented["volumeMounts"])
    await shop.settle()

    talk = await shop.talk_until("summary")
    await asyncio.to_thread(shop.kill, shop.pod_of(talk), "pod")
    world.release()
    await shop.finish(talk)
    await shop.settle()
    await talk.send_until("payment")
    await restart_during(shop, [talk])
    await talk.take_turn()
    assert talk.cost() == ["2 of summary"]
    assert shop.in_agent(shop.pod_of(talk), f"grep . {file}").split() == [*talk.turns]


async def test_an_upgraded_release_attaches_with_the_value_in_its_notes(world, namespace, tmp_path_factory):
    shop, old_image = Shop(namespace, world, "python", has_peers=False), setting("OLD_IMAGE")
    released = checked_out(old_image.rpartition(":")[2], tmp_path_factory, ["deploy"])
    shop.apply(old_image, released / CHART.relative_to(DEPLOY.parent))
    await shop.settle()
    await (talk := Conversation(world, shop.url)).take_turn()
    assert talk.cost() == []

    upgrade = ("upgrade", NAME, CHART, "--reuse-values")
    notes = namespace.helm(*upgrade, "-f", "-", given={"image": image_values(setting("IMAGE"))})
    await shop.settle()
    await (talk := Conversation(world, shop.url)).send_until("payment")
    assert shop.in_agent(shop.pod_of(talk), "echo $LD_PRELOAD") == OWN_LIBRARY

    [value] = re.findall(r"--set (\S+)", notes)
    assert "WARNING" not in namespace.helm(*upgrade, "--set", value)
    await answer_in_drain(shop, talk)  # nothing of it is recorded, so it must finish where it is
    assert talk.cost() == []
    await assert_cost_of_kill(shop, "agent")
