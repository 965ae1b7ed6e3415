"""The agents of ``tests/container`` in the chart, and their faults. The tests must run on the cluster's only node.

``python -m tests.kubernetes.cluster.shop`` builds the agents' images, and prints their names.
"""

from __future__ import annotations

import asyncio
import json
import re
import tempfile
from functools import partial
from pathlib import Path

from sidecar.testing import wait_for
from tests.container.conversation import Conversation
from tests.container.engine import find, run_command
from tests.container.images import UID, Agent
from tests.kubernetes.cluster.deployments import Release
from tests.kubernetes.cluster.namespace import CPU, WAIT_S, setting, until

OWN_LIBRARY = "libm.so.6"
GET_PID = (
    r"""exec 3<>/dev/tcp/127.0.0.1/9000; printf 'GET /about HTTP/1.0\r\n\r\n' >&3; grep -oP 'pid":\K\d+' <&3"""
)


class Shop(Release):
    """A release whose agent keeps its image's command and user, and has an ``LD_PRELOAD`` of its own."""

    def __init__(self, namespace, world, language, *, has_peers):
        database = "" if has_peers else world.postgres.create_database().replace("127.0.0.1", world.host)
        super().__init__(namespace, database)
        self.world = world
        variables = world.env | {"PORT": "9000", "LD_PRELOAD": OWN_LIBRARY}
        for name, data in {"shop": variables, "ca": {"ca.pem": world.authority.pair.cert.decode()}}.items():
            namespace.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
        agent = {
            "image": setting(f"{language.upper()}_SHOP_IMAGE"),
            "envFrom": [{"configMapRef": {"name": "shop"}}],
            "volumeMounts": [{"name": "ca", "mountPath": "/shop/ca.pem", "subPath": "ca.pem"}],
        }
        options = {"auth": {"mode": "none"}, "insecure": True, "unrecorded": "review"}
        self.values |= {
            "agent": agent | CPU,
            "options": self.values.get("options", {}) | options,
            "volumes": [{"name": "ca", "configMap": {"name": "ca"}}],
            "podSecurityContext": {"runAsUser": UID},
            "gateway": {"replicas": 1},
        }

    def pods(self, selector=Release.agents):
        """Returns the pods' names by their addresses."""
        found = self.namespace.get("pods", "-l", selector)["items"]
        return {each["status"].get("podIP"): each["metadata"]["name"] for each in found}

    def pod_of(self, talk):
        return self.pods()[self.world.callers[talk.order]]

    def in_agent(self, pod, script):
        return self.namespace.kubectl("exec", pod, "-c", "agent", "--", "bash", "-c", script).strip()

    def kill(self, pod, part):
        """Sends SIGKILL to the agent's "process", to the container of that name, or to the whole "pod"."""
        if part == "process":
            self.in_agent(pod, f"kill -KILL $({GET_PID})")
            return
        victims = {name: each for name, each in self._containers(pod).items() if part in (name, "pod")}
        for each in victims.values():
            container = each["containerID"].removeprefix("containerd://")
            run_command("ctr", "--namespace=k8s.io", "tasks", "kill", "--all", "--signal=KILL", container)
        if part == "pod":
            self.namespace.kubectl("delete", "pod", pod, "--force", "--grace-period=0")
        else:
            until(lambda: self._containers(pod)[part]["state"] != victims[part]["state"], "the kubelet sees it")

    def _containers(self, pod):
        status = self.namespace.get("pod", pod)["status"]
        return {each["name"]: each for each in (*status["initContainerStatuses"], *status["containerStatuses"])}

    async def settle(self):
        await asyncio.to_thread(self.namespace.settle)

    async def talk_until(self, step):
        """Returns a new conversation, whose second turn waits at a step."""
        talk = Conversation(self.world, self.url, step)
        await talk.take_turn()
        await talk.send_until(step)
        return talk

    async def finish(self, talk):
        """Waits for the end of a turn. If its payment needs a review, confirms it."""
        await wait_for(lambda: talk.seen.done or "review" in talk.notices(), WAIT_S, talk.order)
        if not talk.seen.done:
            await asyncio.to_thread(self._confirm_payment, talk)
        await talk.seen.ended(WAIT_S)

    def _confirm_payment(self, talk):
        self.namespace.settle()
        pod, [receipt] = min(self.pods().values()), self.world.answers["payment", talk.order]
        review = partial(self.namespace.kubectl, "exec", pod, "--", "dhp-sidecar", "review")
        listed = review("show", talk.seen.task_id)
        assert "/payments" in listed, listed
        [step] = {*re.findall(r"--no (call-\d+)", listed)}
        [number] = {*re.findall(r"--review (\d+)", listed)} or {"1"}
        review(
            "resolve",
            talk.seen.task_id,
            "--review",
            number,
            "--done",
            f"{step}={json.dumps({'receipt': receipt})}",
        )


if __name__ == "__main__":
    (engine := find()).build()
    for each in ("python", "node"):
        with tempfile.TemporaryDirectory() as directory:
            print(Agent(each, Path(directory), ca=b"").image(engine))  # noqa: T201
