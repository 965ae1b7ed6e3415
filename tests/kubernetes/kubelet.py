"""Runs the pods of rendered manifests as local processes, in the order in which the kubelet starts and stops them.

Commands, variables, mounted Secrets, probes and hooks come from the manifests. Only places are translated: a mount
becomes a directory, and each port of a pod a free port on loopback. ``exec --attach`` stands in for ``attach.so``,
which only the image has.
"""

from __future__ import annotations

import asyncio
import base64
import os
import re
import signal
import sys
from pathlib import Path

from sidecar.base.config import load, validate_for_run
from sidecar.testing import Process, free_port, wait_for
from tests.kubernetes.tools import named, workloads

PORTS = {"PORT": 8470, "CONTROL_PORT": 8472, "PEER_PORT": 8473, "GRPC_PORT": 8474, "RECORD_PORT": 8475}
AGENT_PORT = 9000
IMAGE_VARIABLES = {"DHP_SIDECAR_RECORD__DIRECTORY": "/var/lib/dhp-sidecar/record"}
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"


def secret(name, **texts):
    data = {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}
    return {"kind": "Secret", "metadata": {"name": name}, "data": data}


def read_secret(objects, name):
    return {key: base64.b64decode(each).decode() for key, each in named(objects, "Secret", name)["data"].items()}


def pods_of(stage, objects):
    """Returns all pods of the manifests by name, not started. The stage kills their processes at its end."""
    addresses, pods = {}, {}
    for workload in workloads(objects):
        spec, metadata = workload["spec"], workload["metadata"]
        for number in range(spec["replicas"]):
            name = f"{metadata['name']}-{number}"
            pods[name] = pod = Pod(stage, objects, name, spec, addresses)
            if "serviceName" in spec:
                service = named(objects, "Service", spec["serviceName"])["spec"]
                assert (service["clusterIP"], service["publishNotReadyAddresses"]) == ("None", True)
                host = f"{name}.{spec['serviceName']}.{metadata['namespace']}.svc"
                addresses[f"{host}:8473"] = f"127.0.0.1:{pod.ports[8473]}"
    return pods


class Pod:
    """A pod with a sidecar and an agent, or with a gateway. Clients of a ``Stage`` can call it."""

    rpc_path = "/a2a"

    def __init__(self, stage, objects, name, workload, addresses):
        self.stage, self.objects, self.name, self.addresses = stage, objects, name, addresses
        self.spec = workload["template"]["spec"]
        self.sidecar, *others = (*self.spec.get("initContainers", ()), *self.spec["containers"])
        self.agent = others[0] if others else None
        self.ports = {port: free_port() for port in (*PORTS.values(), AGENT_PORT)}
        self.processes = {}
        claims = [each["metadata"] for each in workload.get("volumeClaimTemplates", ())]
        for volume in (*self.spec["volumes"], *claims):
            (directory := stage.directory / name / volume["name"]).mkdir(parents=True)
            files = read_secret(objects, volume["secret"]["secretName"]) if "secret" in volume else {}
            for file, text in files.items():
                (directory / file).write_text(text)

    @property
    def url(self):
        scheme = load({}, self._variables(self.sidecar)).tls.scheme("a2a")
        return f"{scheme}://127.0.0.1:{self.ports[8470]}"

    async def start_sidecar(self):
        """Starts the sidecar and waits for its startup probe, before which the kubelet starts no agent."""
        assert not self.agent or self.sidecar["restartPolicy"] == "Always"
        # On loopback the product demands less, so first check the settings as they are in a cluster.
        assert validate_for_run(load({}, self._variables(self.sidecar))).host == "0.0.0.0"
        process = self._start(self.sidecar, self.sidecar["command"])

        async def started():
            assert process.alive, process.lines()
            return await self.passes("startupProbe")

        await wait_for(started, 60)

    def start_agent(self, *more_arguments):
        library = self._variables(self.agent).get("LD_PRELOAD")
        keeper = ["dhp-sidecar", "exec", "--attach", str(Path(library).parent), "--"] if library else []
        self._start(self.agent, [*keeper, *self.agent["command"], *more_arguments])

    async def passes(self, probe):
        return await self._get(self.sidecar[probe]["httpGet"]) == 200

    async def ready(self):
        await wait_for(lambda: self.passes("readinessProbe"), 60, f"{self.name} is ready")

    async def delete(self):
        """Runs all hooks at once. Each container gets SIGTERM after its hook, and the sidecar after the agent."""
        async with asyncio.timeout(self.spec.get("terminationGracePeriodSeconds", 30)):
            await asyncio.gather(self._pre_stop(self.sidecar), self.stop_agent())
            assert await self._terminate(self.sidecar) == 0

    async def stop_agent(self):
        if self.agent:
            await self._pre_stop(self.agent)
            await self._terminate(self.agent)

    async def _terminate(self, container):
        process = self.processes[container["name"]]
        process.signal(signal.SIGTERM)
        return await process.exited()

    async def _pre_stop(self, container):
        match container.get("lifecycle", {}).get("preStop"):
            case {"httpGet": request}:
                assert await self._get(request) == 200
            case {"exec": {"command": command}}:
                hook = self._start(container, command, "-hook")
                assert await hook.exited(60) == 0, hook.lines()
            case other:
                assert other is None

    async def _get(self, request):
        url = f"http://127.0.0.1:{self.ports[request['port']]}{request['path']}"
        headers = {each["name"]: each["value"] for each in request["httpHeaders"]}
        return (await self.stage.web.get(url, headers=headers, timeout=60)).status_code

    def _start(self, container, command, suffix=""):
        env = {name: self._on_loopback(value) for name, value in self._variables(container).items()}
        env |= {f"DHP_SIDECAR_{name}": str(self.ports[port]) for name, port in PORTS.items()} | {"PATH": PATH}
        env.pop("LD_PRELOAD", None)
        name = container["name"] + suffix
        process = Process(f"{self.name}-{name}", map(self._on_loopback, command), env, self.stage.directory, "")
        self.processes[name] = process
        self.stage.processes.append(process)
        return process

    def _variables(self, container):
        env = dict(IMAGE_VARIABLES) if container is self.sidecar else {}
        for source in container.get("envFrom", ()):
            env |= named(self.objects, "ConfigMap", source["configMapRef"]["name"])["data"]
        for entry in container.get("env", ()):
            match entry.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    value = {"metadata.name": self.name, "status.podIP": "127.0.0.1"}[path]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = read_secret(self.objects, name)[key]
                case {"configMapKeyRef": {"name": name, "key": key}}:
                    value = named(self.objects, "ConfigMap", name)["data"][key]
                case _:
                    value = re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], entry["value"])
            env[entry["name"]] = value
        for mount in container.get("volumeMounts", ()):
            if mount["mountPath"] != "/tmp":
                directory = str(self.stage.directory / self.name / mount["name"])
                path = rf"(^|(?<=:///)){mount['mountPath']}(?=/|$)"
                env = {name: re.sub(path, directory, value) for name, value in env.items()}
        return env

    def _on_loopback(self, text):
        for name, address in self.addresses.items():
            text = text.replace(name, address)
        own = r"(^|(?<=//127\.0\.0\.1:))(8470|9000)$"
        return re.sub(own, lambda found: str(self.ports[int(found[0])]), text).replace("0.0.0.0", "127.0.0.1")
