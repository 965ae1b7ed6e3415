"""What happens to pods in production, while clients keep working.

The tests of a class share one deployment and its clients. Add ``-s`` to see the number of tasks.
"""

from __future__ import annotations

import json
import re
import time
from contextlib import contextmanager
from functools import partial

import pytest

from tests.hosts.support.release import checked_out
from tests.kubernetes.cluster.deployments import CLIENTS, LONG, NAME, Component, Load, Release, database
from tests.kubernetes.cluster.namespace import setting, until

pytestmark = pytest.mark.timeout(3600)
HELD_S = 45
"""Longer than a peer takes to stop, unless it waits for a voter."""


def pods(deployment, selector):
    return [each["metadata"]["name"] for each in deployment.namespace.get("pods", "-l", selector)["items"]]


def metric(deployment, pod, name):
    code = "import urllib.request as r; print(r.urlopen('http://127.0.0.1:8472/metrics').read().decode())"
    page = deployment.namespace.kubectl("exec", pod, "-c", "dhp-sidecar", "--", "python", "-c", code)
    return float(re.search(rf"^dhp_sidecar_{name} (.*)", page, re.MULTILINE)[1])


def busy_pod(deployment):
    """Returns a pod whose agent is running a task."""

    def find():
        names = pods(deployment, deployment.agents)
        return next((each for each in names if metric(deployment, each, "tasks_running")), None)

    return until(find, "an agent is at work")


def evict(namespace, pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/{namespace.name}/pods/{pod}/eviction"
    return namespace.kubectl("create", "--raw", path, "-f", "-", given=eviction, check=False)


def sidecar_runs(pod):
    return any("running" in each["state"] for each in pod["status"].get("initContainerStatuses", ())[:1])


@contextmanager
def one_voter_at_a_time(deployment):
    """Asserts that all three peers are replaced in the block, and that two sidecars run at every moment."""
    if not getattr(deployment, "has_peers", False):
        yield
        return
    with deployment.namespace.watching(deployment.agents) as events:
        yield
        deployment.namespace.settle()
    running, counts = {}, []
    for event in events:
        running[event["object"]["metadata"]["name"]] = event["type"] != "DELETED" and sidecar_runs(event["object"])
        counts += [sum(running.values())] if len(running) == 3 else []
    assert min(counts) == 2
    assert len({each["object"]["metadata"]["name"] for each in events if each["type"] == "DELETED"}) == 3


@contextmanager
def voter_down(namespace, pod, image):
    """Keeps a pod's sidecar from running, by an image name that cannot be parsed."""
    namespace.kubectl("set", "image", f"pod/{pod}", "dhp-sidecar=Invalid")
    try:
        until(lambda: not sidecar_runs(namespace.get("pod", pod)), f"{pod} is down")
        yield
    finally:
        namespace.kubectl("set", "image", f"pod/{pod}", f"dhp-sidecar={image}")


class Peers:
    @pytest.fixture(scope="class")
    @classmethod
    def deployment(cls, namespace):
        return Release(namespace)


class Postgres:
    @pytest.fixture(scope="class")
    @classmethod
    def deployment(cls, namespace):
        with database(namespace) as url:
            yield Release(namespace, url)


class Kustomized:
    @pytest.fixture(scope="class")
    @classmethod
    def deployment(cls, namespace):
        with database(namespace) as url:
            yield Component(namespace, url)


class Loaded:
    @pytest.fixture(scope="class")
    @classmethod
    def load(cls, deployment):
        deployment.apply()
        deployment.namespace.settle()
        return Load(deployment)


class Disruptions(Loaded):
    def test_a_killed_agent(self, deployment, load):
        pod, namespace = busy_pod(deployment), deployment.namespace
        shell = ("exec", pod, "-c", deployment.agent_container, "--", "sh", "-c")
        killed = namespace.kubectl(*shell, "cat /tmp/pid; kill -KILL $(cat /tmp/pid)")
        until(lambda: namespace.kubectl(*shell, "cat /tmp/pid") != killed, "its keeper starts it again")
        load.assert_unharmed("a killed agent")

    def test_a_deleted_pod(self, deployment, load):
        deployment.namespace.kubectl("delete", "pod", busy_pod(deployment))
        load.assert_unharmed("a deleted pod")

    def test_an_eviction(self, deployment, load):
        pod = busy_pod(deployment)
        assert json.loads(evict(deployment.namespace, pod))["status"] == "Success"
        if isinstance(deployment, Release):
            other = next(each for each in pods(deployment, deployment.agents) if each != pod)
            assert not deployment.has_peers or "disruption budget" in evict(deployment.namespace, other)
            gateway = pods(deployment, deployment.gateways)[0]
            assert json.loads(evict(deployment.namespace, gateway))["status"] == "Success"
        load.assert_unharmed("an eviction")

    def test_scaling_up_and_down(self, deployment, load):
        before = len(pods(deployment, deployment.agents))
        for more in (1, -1):
            deployment.scale(more)
            deployment.namespace.settle()
            assert len(pods(deployment, deployment.agents)) == before + max(more, 0)
        load.assert_unharmed("scaling")


class Upgrades:
    """From a release and back."""

    def test_an_upgrade_from_an_earlier_release_and_a_rollback(self, deployment, tmp_path_factory):
        namespace, old_image = deployment.namespace, setting("OLD_IMAGE")
        version = old_image.rpartition(":")[2]
        manifests = checked_out(version, tmp_path_factory, ["deploy"]) / "deploy"
        is_chart, deployment.pace = isinstance(deployment, Release), LONG
        deployment.apply(old_image, manifests / ("helm/dhp-sidecar" if is_chart else ""))
        namespace.settle()
        load = Load(deployment)
        with one_voter_at_a_time(deployment):
            deployment.apply()
        self.await_upgrade(deployment, load)
        assert self._images(deployment) == {setting("IMAGE")}
        with one_voter_at_a_time(deployment):
            if is_chart:
                namespace.helm("rollback", NAME)
            else:
                namespace.kubectl("rollout", "undo", f"deployment/{NAME}")
        load.assert_unharmed("the rollback")
        assert self._images(deployment) == {old_image}

    def await_upgrade(self, deployment, load):
        load.assert_unharmed("the upgrade")

    def _images(self, deployment):
        found = deployment.namespace.get("pods", "-l", deployment.agents)["items"]
        return {each["spec"]["initContainers"][0]["image"] for each in found}


class TestPeers(Peers, Disruptions):
    pass


class TestPeersWithAVoterDown(Peers, Loaded):
    """On a deployment of its own, because a host that was just removed still counts for some new tasks."""

    def test_an_upgrade_waits_while_a_voter_is_down(self, deployment, load):
        namespace, first_replaced = deployment.namespace, f"{NAME}-2"
        with one_voter_at_a_time(deployment), voter_down(namespace, f"{NAME}-0", setting("IMAGE")):
            deployment.apply(podAnnotations={"changed": "1"})
            until(lambda: "deletionTimestamp" in namespace.get("pod", first_replaced)["metadata"], "its deletion")
            time.sleep(HELD_S)
            held = namespace.get("pod", first_replaced)
            assert sidecar_runs(held)
            assert "deletionTimestamp" in held["metadata"]
        load.assert_unharmed("an upgrade with a voter down")


class TestPostgres(Postgres, Disruptions):
    def test_an_upgrade(self, deployment, load):
        deployment.apply(podAnnotations={"changed": "1"})
        load.assert_unharmed("an upgrade")


class TestComponent(Kustomized, Disruptions):
    pass


class TestPeersUpgrade(Peers, Upgrades):
    pass


class TestPostgresUpgrade(Postgres, Upgrades):
    pass


class TestComponentUpgrade(Kustomized, Upgrades):
    """The new example turns on ``unrecorded=review``, and the old one has not observed the runs that move."""

    def await_upgrade(self, deployment, load):
        deployment.namespace.settle()
        pod, reasons = pods(deployment, deployment.agents)[0], []
        review = partial(
            deployment.namespace.kubectl, "exec", pod, "-c", "dhp-sidecar", "--", "dhp-sidecar", "review"
        )

        def allow_reruns():
            for each in map(json.loads, review("list", "--json").splitlines()):
                reasons.append((each["reason"], "unobserved" in each))
                review("resolve", each["task"], "--review", str(each["number"]))

        load.assert_unharmed("the upgrade", meanwhile=allow_reruns)
        assert {*reasons} == {("unrecorded", True)}
        assert len(reasons) <= CLIENTS


class TestComponentUpgradeInSteps(Kustomized):
    def test_the_documented_order_needs_no_review(self, deployment, tmp_path_factory):
        old_image, deployment.pace = setting("OLD_IMAGE"), LONG
        released = checked_out(old_image.rpartition(":")[2], tmp_path_factory, ["deploy"])
        deployment.apply(old_image, released / "deploy")
        deployment.namespace.settle()
        load = Load(deployment)
        deployment.apply(components=[])
        load.assert_unharmed("the upgrade")
        deployment.apply(components=["../dhp-attach"])
        load.assert_unharmed("attaching")
        deployment.apply()
        load.assert_unharmed("turning on reviews")


def test_required_spreading_puts_no_two_voters_on_one_node(namespace):
    release = Release(namespace)
    release.apply(spread={"required": True}, gateway={"enabled": False})

    def judged():
        found = namespace.get("pods", "-l", release.agents)["items"]
        return len(found) == 3 and all(each["status"].get("conditions") for each in found) and found

    nodes = [each["spec"].get("nodeName") for each in until(judged, "the scheduler has seen all pods")]
    assert len({*filter(None, nodes)}) == 3 - nodes.count(None) > 0
