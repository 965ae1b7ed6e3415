"""The hook in an image that has Python and nothing of ours: a killed agent's payments are not repeated."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from tests.kubernetes.cluster.deployments import NAME, Component, Release, database
from tests.kubernetes.cluster.namespace import RESTRICTED, container, script, setting, until
from tests.kubernetes.tools import DEPLOY

pytestmark = pytest.mark.timeout(3600)
SEND = """
import httpx, os, sys
headers = {"Authorization": "Bearer " + os.environ["KEY"], "A2A-Version": "1.0"}
headers["Content-Type"] = "application/json"
print(httpx.post(sys.argv[1], content=input(), headers=headers, timeout=60).text)
"""


def start_tools(deployment):
    """Starts the tools, in a pod that is also the client. Returns their address, and the agent's container."""
    namespace, image = deployment.namespace, setting("AGENT_IMAGE")
    namespace.start_pod("tools", [container("tools", [*script("caller.py"), "tools"], env=deployment.client_env)])
    address = f"{namespace.get('pod', 'tools')['status']['podIP']}:9000"
    command = ["sh", "-c", '"$@" & trap "kill $!" TERM; wait $!', "sh", *script("caller.py")]
    env = [{"name": "BANK_URL", "value": f"http://{address}/bank"}]
    return address, {"image": image, "command": command, "env": env, "securityContext": RESTRICTED}


def assert_paid_once(deployment):
    namespace = deployment.namespace
    namespace.settle()
    [pod] = (each["metadata"]["name"] for each in namespace.get("pods", "-l", deployment.agents)["items"])

    def in_agent(command):
        return namespace.kubectl(
            "exec", pod, "-c", deployment.agent_container, "--", "sh", "-c", command, check=False
        )

    def call(method, params):
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        command = ("exec", "-i", "tools", "--", "python", "-c", SEND, deployment.url)
        return json.loads(namespace.kubectl(*command, given=request))["result"]

    assert "No module named 'sidecar'" in in_agent("python -c 'import sidecar'")
    in_agent("touch /tmp/hold")
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "pay"}]}
    task = call("SendMessage", {"message": message, "configuration": {"returnImmediately": True}})["task"]
    until(lambda: in_agent("cat /tmp/called").isdigit(), "the agent has paid", 120)
    in_agent("kill -STOP $(cat /tmp/called); rm /tmp/hold; kill -KILL $(cat /tmp/called)")
    until(lambda: namespace.get("pod", pod)["status"]["containerStatuses"][0]["restartCount"], "a restart")
    namespace.settle()
    artifacts = until(lambda: call("GetTask", {"id": task["id"]}).get("artifacts"), "the re-run ends", 120)
    assert json.loads(artifacts[0]["parts"][0]["text"]) == [1, 2]


def test_the_chart_loads_the_hook(namespace):
    with database(namespace) as url:
        release = Release(namespace, url)
        release.apply(replicas=0, agent={"attach": False}, gateway={"enabled": False})  # for its keys
        address, agent = start_tools(release)
        record = {"routes": {"shop": f"http://{address}/shop"}, "hosts": [address]}
        options = release.values.get("options", {}) | {"record": record}
        release.apply(replicas=1, agent=agent | {"hook": True}, options=options)
        assert_paid_once(release)


def test_the_component_loads_the_hook_with_the_patch_in_the_docs(namespace):
    page = (DEPLOY.parent / "docs" / "kubernetes.md").read_text()
    [documented] = yaml.safe_load(re.search(r"```yaml\n(containers:.*?)```", page, re.DOTALL)[1])["containers"]
    with database(namespace) as url:
        component = Component(namespace, url)
        address, agent = start_tools(component)
        agent = documented | agent | {"env": documented["env"] + agent["env"]}
        variables = [f"DHP_SIDECAR_RECORD=shop=http://{address}/shop", f"DHP_SIDECAR_RECORD__HOSTS={address}"]
        component.apply(agent=agent, variables=variables, components=["../dhp-hook"])
        namespace.kubectl("scale", "deployment", NAME, "--replicas=1")
        assert_paid_once(component)
