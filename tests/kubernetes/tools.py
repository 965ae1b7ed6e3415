"""Helm, kustomize and kubectl, and an API server on loopback for them."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import yaml

from sidecar.base.net.certs import write_files
from sidecar.testing import Process, free_port

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
CHART, EXAMPLE = DEPLOY / "helm" / "dhp-sidecar", DEPLOY / "kustomize" / "example"
START_S = 120


def program(name):
    return shutil.which(name) or pytest.skip(f"{name} is not installed; .ci/setup installs it")


class Tools:
    """Runs the clients with a kubeconfig and a home of their own, so that they never see the user's cluster."""

    def __init__(self, directory):
        self.directory, self.kubeconfig = directory, directory / "kubeconfig"
        self.kubeconfig.touch(0o600)

    def run(self, name, *arguments, given=None, check=True):
        explicit = [] if name == "kustomize" else ["--kubeconfig", self.kubeconfig]
        done = subprocess.run(
            [program(name), *explicit, *arguments], input=json.dumps(given), capture_output=True, text=True,
            env={"HOME": str(self.directory), "PATH": os.environ["PATH"]}, check=False,
        )  # fmt: skip
        assert not (check and done.returncode), done.stderr
        return done

    def template(self, values, release="writer", namespace="agents"):
        done = self.run("helm", "template", release, CHART, "-n", namespace, "-f", "-", given=values)
        return [*filter(None, yaml.safe_load_all(done.stdout))]

    def kustomize(self, directory=EXAMPLE):
        return [*yaml.safe_load_all(self.run("kustomize", "build", directory).stdout)]


@contextmanager
def api_server(directory):
    """Starts etcd and kube-apiserver, and yields clients of them. There is no controller and no kubelet."""
    write_files(directory, ["api"], [])
    token, port = secrets.token_hex(), free_port()
    (directory / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    cert, key = directory / "api.pem", directory / "api.key"
    clients, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    commands = {
        "etcd": [
            f"--data-dir={directory}/etcd", f"--initial-cluster=default={peers}",
            f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}",
        ],
        "kube-apiserver": [
            f"--etcd-servers={clients}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            f"--secure-port={port}", f"--tls-cert-file={cert}", f"--tls-private-key-file={key}",
            f"--token-auth-file={directory}/tokens", "--authorization-mode=RBAC",
            f"--service-account-key-file={cert}", f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://127.0.0.1", "--service-cluster-ip-range=10.96.0.0/24",
            "--endpoint-reconciler-type=none",  # it refuses a loopback address
            "--disable-admission-plugins=ServiceAccount",  # no controller creates the default account
        ],
    }  # fmt: skip
    tools = Tools(directory)
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(directory / "ca.pem")}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    tools.kubeconfig.write_text(yaml.safe_dump(kubeconfig))
    with ExitStack() as stack:
        servers = []
        for name, arguments in commands.items():
            servers.append(Process(name, [program(name), *arguments], {}, directory, ""))
            stack.callback(servers[-1].kill)
        deadline = time.monotonic() + START_S
        while tools.run("kubectl", "get", "--raw", "/readyz", check=False).returncode:
            running = all(each.alive for each in servers) and time.monotonic() < deadline
            assert running, [each.lines()[-5:] for each in servers]
            time.sleep(0.5)
        yield tools


def named(objects, kind, name=""):
    """Returns the only object of a kind, or the one with this name."""
    [found] = (each for each in objects if each["kind"] == kind and name in ("", each["metadata"]["name"]))
    return found


def workloads(objects):
    return [each for each in objects if each["kind"] in ("Deployment", "StatefulSet")]
