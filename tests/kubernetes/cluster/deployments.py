"""The chart and the component in a namespace, and clients that keep them busy."""

from __future__ import annotations

import json
import os
import secrets
import shutil
from contextlib import contextmanager

import yaml

from sidecar.relay.front.auth.tokens import add_key
from tests.kubernetes.cluster.namespace import CPU, container, script, setting, until
from tests.kubernetes.tools import CHART, DEPLOY

NAME = "writer"
CLIENTS = int(os.environ.get("DHP_KUBE_CLIENTS", "6"))
LEASE_MS = os.environ.get("DHP_KUBE_LEASE_MS")
SHORT, LONG = 0.06, 0.2
"""Paces of the example agent. Its story takes 10 s, or 32 s as in the chart."""


def agent_command(pace):
    """Nothing inside a container can kill its process 1, so that is a shell."""
    writer = f"python -m sidecar.tools.demo.slow_writer --pace {pace} --port 9000"
    return ["sh", "-c", f'{writer} & echo $! > /tmp/pid; trap "kill $!" TERM; wait $!']


def image_values(image):
    repository, _, tag = image.rpartition(":")
    return {"repository": repository, "tag": tag}


@contextmanager
def database(namespace):
    """Yields the URL of a schema of the namespace's own, and drops that."""
    server, schema = setting("POSTGRES_URL"), namespace.name.replace("-", "_")
    url = f"{server}{'&' if '?' in server else '?'}schema={schema}"
    try:
        yield url
    finally:
        for pod in namespace.get("pods")["items"]:  # a stopping gateway would serve their streams for ten minutes
            if (name := pod["metadata"]["name"]).startswith("clients"):
                namespace.kubectl("delete", "pod", name)
        namespace.kubectl("delete", "deployments", "--all", "--cascade=foreground")
        namespace.start_pod("cleaner", [container("cleaner", ["sleep", "infinity"])])
        drop = f"DROP SCHEMA IF EXISTS {schema} CASCADE"
        code = f"import psycopg; psycopg.connect(input(), autocommit=True).execute('{drop}')"
        namespace.kubectl("exec", "-i", "cleaner", "--", "python", "-c", code, given=server.encode())


class Release:
    """The chart. It has peers, unless it is given a database."""

    agents = "app.kubernetes.io/component=agent"
    gateways = "app.kubernetes.io/component=gateway"
    agent_container, pace = "agent", SHORT

    def __init__(self, namespace, postgres_url=""):
        self.namespace, self.has_peers = namespace, not postgres_url
        self.url = f"http://{NAME}.{namespace.name}.svc:8470"
        self.client_env = [{"name": "KEY", "valueFrom": {"secretKeyRef": {"name": NAME, "key": "client-key"}}}]
        self.values = {"fullnameOverride": NAME}
        if LEASE_MS:
            self.values |= {"options": {"lease": {"ttl_ms": int(LEASE_MS)}}}
        if postgres_url:
            self.values |= {"shape": "postgres", "replicas": 2, "postgres": {"url": postgres_url}}

    def apply(self, image="", chart=CHART, *, check=True, **values):
        """Installs or upgrades the release, without waiting for its pods."""
        image = image or setting("IMAGE")
        self.values |= values
        given = {
            "image": image_values(image),
            "agent": {"image": image, "command": agent_command(self.pace), **CPU},
        } | self.values
        return self.namespace.helm("upgrade", "--install", NAME, chart, "-f", "-", given=given, check=check)

    def scale(self, more):
        """Adds or removes a pod as docs/kubernetes.md says."""
        replicas = self.values.get("replicas", 3) + more
        if self.has_peers and more < 0:
            self._change_members("remove", f"{NAME}-{replicas}")
        self.apply(replicas=replicas)
        if self.has_peers and more > 0:
            self._change_members(
                "add", f"http://{NAME}-{replicas - 1}.{NAME}-peers.{self.namespace.name}.svc:8473"
            )

    def _change_members(self, action, member):
        def cluster(*arguments):
            command = ("exec", f"{NAME}-0", "-c", "dhp-sidecar", "--", "dhp-sidecar", "cluster", *arguments)
            return self.namespace.kubectl(*command, check=False)

        until(lambda: "exit code" not in cluster(action, member), f"cluster {action}", 300)
        until(lambda: "exit code" not in cluster("show"), "the tasks have their new voters", 300)


class Component:
    """The example of the kustomize component. It has no gateway, so its clients send a message again."""

    agents, agent_container, pace = f"app={NAME}", NAME, SHORT

    def __init__(self, namespace, postgres_url):
        self.namespace, self.url = namespace, f"http://{NAME}"
        self.directory = shutil.copytree(DEPLOY / "kustomize", namespace.directory / "kustomize") / "example"
        key = add_key(str(callers := namespace.directory / "callers"), "alice")
        self.client_env = [{"name": "KEY", "value": key}, {"name": "RETRY", "value": "1"}]
        keys = {"secret-key": secrets.token_hex(), "operator-token": secrets.token_hex()}
        keys |= {"callers": callers.read_text(), "postgres-url": postgres_url}
        namespace.apply(
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "dhp-sidecar"}, "stringData": keys}
        )

    def apply(self, image="", source=DEPLOY, agent=None, variables=(), components=None):
        """Applies the example of a source tree, with some fields of its agent's container replaced."""
        shutil.copytree(source / "kustomize", self.directory.parent, dirs_exist_ok=True)
        file, values = self.directory / "kustomization.yaml", image_values(image or setting("IMAGE"))
        kustomization = yaml.safe_load(file.read_text())
        kustomization["images"] = [
            {"name": "dhp-sidecar", "newName": values["repository"], "newTag": values["tag"]}
        ]
        if components is not None:  # a re-run would need a review if its task began unattached
            kustomization["components"][1:] = components
            kustomization["configMapGenerator"][0]["literals"].remove("DHP_SIDECAR_UNRECORDED=review")
        lease = [f"DHP_SIDECAR_LEASE__TTL_MS={LEASE_MS}"] if LEASE_MS else []
        kustomization["configMapGenerator"][0]["literals"] += [*lease, *variables]
        pod = {
            "spec": {"containers": [{"name": NAME, "command": agent_command(self.pace), **CPU, **(agent or {})}]}
        }
        patch = {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": NAME},
            "spec": {"template": pod},
        }
        kustomization["patches"].append({"patch": json.dumps(patch)})
        file.write_text(yaml.safe_dump(kustomization))
        self.namespace.kubectl("apply", "-k", self.directory)

    def scale(self, more):
        replicas = self.namespace.get("deployment", NAME)["spec"]["replicas"] + more
        self.namespace.kubectl("scale", "deployment", NAME, f"--replicas={replicas}")


class Load:
    """A pod of clients; see ``in_pod/clients.py``."""

    def __init__(self, deployment, **variables):
        self.namespace, self.name = deployment.namespace, f"clients-{secrets.token_hex(2)}"
        self._may_retry, self._judged = isinstance(deployment, Component), 0
        variables |= {"URL": deployment.url, "CLIENTS": str(CLIENTS)}
        env = [*deployment.client_env, *({"name": name, "value": value} for name, value in variables.items())]
        self.namespace.start_pod(self.name, [container("clients", script("clients.py"), env=env)])
        until(lambda: len(self._values("began")) >= CLIENTS, "all clients are at work")

    def assert_unharmed(self, event, meanwhile=lambda: None):
        """Waits for the rollout and for every task begun so far. None may be lost, nor fail at a gateway."""
        self.namespace.settle()
        begun = {*self._values("began")}

        def have_ended():
            meanwhile()
            return begun <= {*self._values("ended")}

        until(have_ended, "the tasks end")
        lines = self._lines()
        new, self._judged = lines[self._judged :], len(lines)
        errors, ended = ([each for each in new if key in each] for key in ("error", "ended"))
        whole = [each for each in ended if each["task"]]
        print(f"\n{event}: {len(whole)} of {len(ended)} tasks whole, {len(errors)} errors")  # noqa: T201
        assert whole == ended != [], errors
        assert self._may_retry or not errors

    def stop(self):
        self.namespace.kubectl("exec", self.name, "--", "touch", "/tmp/stop")

    def _lines(self):
        log = self.namespace.kubectl("logs", self.name)
        return [json.loads(line) for line in log.splitlines() if line.startswith('{"at"')]

    def _values(self, key):
        return [each[key] for each in self._lines() if key in each]
