"""The chart and the component, as a real API server and the sidecar's own parser judge them."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex

import pytest
import yaml

import sidecar
from sidecar.base.config import load
from tests.architecture.sources import ROOT
from tests.hosts.support.release import checked_out
from tests.kubernetes.tools import CHART, EXAMPLE, api_server, named, workloads
from tests.matrix import matrix

pytestmark = pytest.mark.xdist_group("api-server")

POSTGRES = {"shape": "postgres", "postgres": {"url": "postgresql://dhp:pass%22word@db.example/tasks"}}
AUTOSCALED = POSTGRES | {"autoscaling": {"enabled": True}, "options": {"queue": {"running_max": 4}}}
EVERYTHING = {
    "agent": {
        "image": "registry.example/agent:1", "port": 8080, "args": ["--serve"], "attach": True,
        "envFrom": [{"secretRef": {"name": "own"}}],
        "env": [{"name": "OPENAI_BASE_URL", "value": "http://127.0.0.1:8475/openai"}],
        "volumeMounts": [{"name": "scratch", "mountPath": "/tmp"}],
        "lifecycle": {"preStop": {"exec": {"command": ["/own-hook"]}}},
    },
    "replicas": 5, "existingSecret": "keys", "tls": {"secretName": "tls"}, "storage": {"className": "fast"},
    "env": [{"name": "DHP_SIDECAR_GROUP", "value": "mine"}], "volumes": [{"name": "scratch", "emptyDir": {}}],
    "podLabels": {"team": "a"}, "podAnnotations": {"a": "b"}, "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}], "imagePullSecrets": [{"name": "pull"}],
    "service": {"type": "LoadBalancer", "annotations": {"a": "b"}}, "gateway": {"enabled": False},
    "fullnameOverride": "a.very-long-name-" * 5,
}  # fmt: skip


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with api_server(tmp_path_factory.mktemp("api")) as tools:
        yield tools


@pytest.fixture
def namespace(server):
    """A new namespace that admits only pods of the Pod Security level "restricted"."""
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    metadata = {"name": f"test-{secrets.token_hex(4)}", "labels": labels}
    apply(server, "default", [{"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}])
    return metadata["name"]


def apply(server, namespace, objects, *, check=True):
    strict = ("--server-side", "--validate=strict", "--warnings-as-errors")
    given = {"apiVersion": "v1", "kind": "List", "items": objects}
    return server.run("kubectl", "apply", "-n", namespace, *strict, "-f", "-", given=given, check=check)


def pods(objects):
    """Returns a pod of each workload, as its controller would create it: Pod Security judges only pods."""
    found = []
    for workload in workloads(objects):
        metadata, spec = (workload["spec"]["template"][part] for part in ("metadata", "spec"))
        claims = [each["metadata"]["name"] for each in workload["spec"].get("volumeClaimTemplates", ())]
        volumes = [{"name": each, "persistentVolumeClaim": {"claimName": each}} for each in claims]
        metadata = metadata | {"name": workload["metadata"]["name"]}
        spec = spec | {"volumes": spec["volumes"] + volumes}
        found.append({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    return found


@pytest.mark.parametrize(
    "values",
    matrix([{}, POSTGRES, AUTOSCALED, EVERYTHING], ci=[{}, EVERYTHING]),
    ids=["peers", "postgres", "autoscaled", "everything"],
)
def test_the_api_server_accepts_the_chart_and_its_pods_as_restricted(server, namespace, values):
    objects = server.template(values, namespace=namespace)
    apply(server, namespace, [*objects, *pods(objects)])
    for pod in pods(objects):
        for container in (*pod["spec"].get("initContainers", ()), *pod["spec"]["containers"]):
            assert container["securityContext"]["readOnlyRootFilesystem"]


def test_the_api_server_accepts_the_component_and_its_pods_as_restricted(server, namespace):
    objects = server.kustomize()
    apply(server, namespace, [*objects, *pods(objects)])


@pytest.mark.matrix
def test_the_keys_outlive_an_upgrade_and_a_new_installation(server, namespace):
    def install(values):
        server.run("helm", "upgrade", "--install", "dhp-sidecar", CHART, "-n", namespace, "-f", "-", given=values)
        return server.run("kubectl", "get", "secret", "dhp-sidecar", "-n", namespace, "-o=jsonpath={.data}").stdout

    keys = install(POSTGRES)
    assert "secret-key" in keys
    assert install(POSTGRES | {"replicas": 4}) == keys
    server.run("helm", "uninstall", "dhp-sidecar", "-n", namespace)
    assert install({}) == keys


def test_options_reach_the_sidecar_as_they_are_written_in_its_file(tools):
    record = {
        "routes": {"a": "https://a.example/v1", "b": "http://b.example"},
        "hosts": ["c.example", "d.example"],
    }
    options = {"journal": {"task_bytes_max": 300_000_000}, "lease.ttl_ms": 5000, "record": record}
    options |= {"auth": {"mode": "agent"}, "agent": {"keep_credentials": False}, "drain_s": 1.5}
    [container] = named(tools.template({"options": options}), "StatefulSet")["spec"]["template"]["spec"][
        "initContainers"
    ]
    config = load(
        {}, {each["name"]: each.get("value", "").replace("$(POD_IP)", "pod") for each in container["env"]}
    )
    assert (config.journal.task_bytes_max, config.lease.ttl_ms, config.drain_s) == (300_000_000, 5000, 1.5)
    assert (config.auth.token_file, config.agent.keep_credentials) == ("", False)
    assert config.record.hosts == "c.example,d.example"
    assert config.record.routes == "a=https://a.example/v1,b=http://b.example"


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"shape": "postgress"}, "shape"),
        (POSTGRES | {"autoscaling": {"enabled": True}}, "running_max"),
        ({"autoscaling": {"enabled": True}}, "needs shape=postgres"),
        ({"replicas": 2}, "at least 3 replicas"),
        ({"postgres": POSTGRES["postgres"]}, "set shape=postgres"),
        ({"agent": {"port": 8470}}, "/agent/port"),
    ],
)
def test_values_that_cannot_work_are_refused(tools, values, said):
    assert said in tools.run("helm", "template", CHART, "-f", "-", given=values, check=False).stderr


def test_clients_reach_only_the_gateways_and_an_empty_list_admits_nobody(tools):
    clients = [{"namespaceSelector": {"matchLabels": {"name": "clients"}}}]
    objects = tools.template({"networkPolicy": {"clients": clients, "operators": []}})
    agents, gateways = (
        named(objects, "NetworkPolicy", f"writer-dhp-sidecar-{each}")["spec"] for each in ("agent", "gateway")
    )
    [own] = agents["ingress"]
    assert own["ports"] == [{"port": 8470}, {"port": 8473}]
    assert gateways["ingress"] == [own, {"ports": [{"port": 8470}, {"port": 8474}], "from": clients}]
    service = named(objects, "Service", "writer-dhp-sidecar")["spec"]
    assert service["selector"] == gateways["podSelector"]["matchLabels"]


def test_the_component_leaves_the_agent_and_excluded_deployments_as_they_are(tools, tmp_path):
    agent, other = (next(yaml.safe_load_all((EXAMPLE / "agent.yaml").read_text())) for _ in range(2))
    other["metadata"] = {"name": "other", "labels": {"dhp-sidecar": "disabled"}}
    (tmp_path / "all.yaml").write_text(yaml.safe_dump_all([agent, other]))
    component = os.path.relpath(EXAMPLE.parent / "dhp-sidecar", tmp_path)
    (tmp_path / "kustomization.yaml").write_text(f"resources: [all.yaml]\ncomponents: [{component}]")
    objects = tools.kustomize(tmp_path)
    assert named(objects, "Deployment", "other") == other
    patched = named(objects, "Deployment", "writer")["spec"]["template"]["spec"]
    assert patched["containers"] == agent["spec"]["template"]["spec"]["containers"]
    assert [each["image"] for each in patched["initContainers"]] == [f"dhp-sidecar:{sidecar.__version__}"]


def test_the_guides_first_command_installs_the_chart(server, namespace):
    page = (ROOT / "docs" / "kubernetes.md").read_text(encoding="utf-8").replace("\\\n", "")
    command = shlex.split(re.search(r"(?m)^\$ (helm install .*)", page)[1])
    server.run(*(str(CHART) if each.startswith("deploy/") else each for each in command), "-n", namespace)
    installed = server.run("kubectl", "get", "statefulset", "-n", namespace, "-o", "yaml").stdout
    assert "image: registry.example/my-agent:1" in installed
    assert "value: /dhp/attach.so" in installed
    assert re.search(r"DHP_SIDECAR_UNRECORDED\s+value: review", installed)


HOOKED = {"agent": {"hook": True}, "options": {"record": {"hosts": ["api.example"]}}}
MOUNT = {"name": "dhp-attach", "mountPath": "/dhp", "readOnly": True}


def variables(container):
    return {each["name"]: each.get("value") for each in container.get("env", ())}


def agents_pod(objects):
    return named(objects, "StatefulSet")["spec"]["template"]["spec"]


@pytest.fixture(scope="module")
def released_chart(tmp_path_factory):
    return checked_out("0.4.0", tmp_path_factory, ["deploy"]) / CHART.relative_to(ROOT)


@pytest.fixture
def install(server, namespace):
    """Installs or upgrades a release, and returns its agents' pod. The notes name the value if it is off."""

    def run(values, *flags, chart=CHART):
        done = server.run("helm", "upgrade", "-i", "a", chart, "-n", namespace, *flags, "-f", "-", given=values)
        found = server.run("kubectl", "get", "statefulsets", "-n", namespace, "-o=json").stdout
        pod = agents_pod(json.loads(found)["items"])
        assert chart != CHART or attaches(pod) != ("--set agent.attach=true" in done.stdout)
        return pod

    return run


def attaches(pod):
    is_awaited = "DHP_SIDECAR_ATTACH" in variables(pod["initContainers"][0])
    assert is_awaited == ("LD_PRELOAD" in variables(pod["containers"][0]))
    return is_awaited


def test_a_new_release_attaches_until_its_user_turns_that_off(install):
    assert attaches(pod := install({}))
    assert pod["containers"][0]["volumeMounts"] == [MOUNT, {"name": "agent-tmp", "mountPath": "/tmp"}]
    assert variables(pod["containers"][0]) == {"LD_PRELOAD": "/dhp/attach.so"}
    assert install({}, "--reuse-values") == pod
    assert attaches(install(HOOKED))
    assert not attaches(install({"agent": {"attach": False}}))
    assert not attaches(install({}, "--reset-values"))


def test_an_agent_with_only_the_hook_must_attach_in_its_upgrade(install, released_chart):
    install(HOOKED, chart=released_chart)
    with pytest.raises(AssertionError, match=r"set agent\.attach=true"):
        install({}, "--reuse-values")
    assert attaches(after := install({"agent": {"attach": True}}, "--reuse-values"))
    assert "hook" not in json.dumps(after)


def with_plain_drain(pod):
    """Returns a released chart's pod without the fallback that its drain had for old images."""
    stop = pod["initContainers"][0]["lifecycle"]["preStop"]["exec"]
    stop["command"] = stop["command"][2].partition(" || ")[0].split()
    return pod


def test_an_upgrade_keeps_the_pod_until_one_value_attaches_it(install, released_chart):
    values = {"image": {"tag": "own"}}
    before = with_plain_drain(install(values, chart=released_chart))
    assert install({}, "--reuse-values") == before
    assert install(values) == before
    assert attaches(after := install({"agent": {"attach": True}}, "--reuse-values"))
    assert install(values) == after


def memory(pod):
    resources = pod.get("initContainers", pod["containers"])[0]["resources"]
    return tuple(resources.get(each, {}).get("memory") for each in ("requests", "limits"))


@pytest.mark.parametrize("values", [{}, POSTGRES], ids=["peers", "postgres"])
def test_an_upgrade_keeps_the_request_of_an_earlier_release(server, namespace, released_chart, values):
    for chart, *flags in ([released_chart], [CHART, "--reuse-values"], [CHART], [CHART, "--reset-values"]):
        server.run("helm", "upgrade", "-i", "a", chart, "-n", namespace, *flags, "-f", "-", given=values)
        found = server.run("kubectl", "get", "statefulsets,deployments", "-n", namespace, "-o=json").stdout
        assert [memory(each["spec"]) for each in pods(json.loads(found)["items"])] == [("1Gi", "1Gi")] * 2


def fixed_ids(objects):
    return {int(each) for each in re.findall(r'"(?:runAsUser|runAsGroup|fsGroup)": (\d+)', json.dumps(objects))}


@pytest.fixture
def openshift(server):
    """Makes the server offer OpenShift's API for security constraints. Nothing enforces them."""
    plural, group = "securitycontextconstraints", "security.openshift.io"
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": plural, "kind": "SecurityContextConstraints"}
    definition = {
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {"group": group, "scope": "Cluster", "names": names, "versions": [version]},
    }  # fmt: skip
    apply(server, "default", [definition])
    server.run("kubectl", "wait", "--for=condition=Established", "-f", "-", given=definition)
    yield
    server.run("kubectl", "delete", "-f", "-", given=definition)


@pytest.mark.usefixtures("openshift")
def test_on_openshift_a_new_release_fixes_no_id_unless_its_user_does(install):
    assert not fixed_ids([install({}), install({}, "--reuse-values"), install({})])
    assert fixed_ids(install({"podSecurityContext": {"runAsUser": 1000}})) == {1000, 10001}
    assert fixed_ids(install({"assignedUser": False})) == {10001}


@pytest.mark.usefixtures("openshift")
def test_on_openshift_an_upgrade_keeps_the_user_until_one_value_drops_it(install, released_chart):
    before = install({}, chart=released_chart)["securityContext"]
    assert install({}, "--reuse-values")["securityContext"] == install({})["securityContext"] == before
    assert not fixed_ids([install({"assignedUser": True}, "--reuse-values"), install({}, "--reset-values")])


def test_the_chart_keeps_the_agents_own_preload(tools):
    source = {"valueFrom": {"configMapKeyRef": {"name": "own", "key": "library"}}}
    objects = tools.template({"agent": {"attach": True, "env": [{"name": "LD_PRELOAD", **source}]}})
    own, joined = agents_pod(objects)["containers"][0]["env"]
    assert own["valueFrom"] == source["valueFrom"]
    assert joined == {"name": "LD_PRELOAD", "value": f"/dhp/attach.so:$({own['name']})"}

    objects = tools.template({"agent": {"attach": True, "envFrom": [{"secretRef": {"name": "own"}}]}})
    [agent] = agents_pod(objects)["containers"]
    assert variables(agent) == {"LD_PRELOAD": "/dhp/attach.so:$(LD_PRELOAD)"}
    assert named(objects, "ConfigMap", agent["envFrom"][0]["configMapRef"]["name"])["data"] == {"LD_PRELOAD": ""}


def test_the_component_attaches_the_first_container_and_keeps_its_own_preload(tools, tmp_path):
    agent, other = (next(yaml.safe_load_all((EXAMPLE / "agent.yaml").read_text())) for _ in range(2))
    other["metadata"] = {"name": "other", "labels": {"dhp-sidecar": "disabled"}}
    containers, mount = agent["spec"]["template"]["spec"]["containers"], {"name": "own", "mountPath": "/own"}
    containers[0] |= {"env": [{"name": "LD_PRELOAD", "value": "/own.so"}], "volumeMounts": [mount]}
    containers.append({"name": "logs", "image": "logs"})
    (tmp_path / "all.yaml").write_text(yaml.safe_dump_all([agent, other]))
    components = [os.path.relpath(EXAMPLE.parent / each, tmp_path) for each in ("dhp-sidecar", "dhp-attach")]
    (tmp_path / "kustomization.yaml").write_text(f"resources: [all.yaml]\ncomponents: {components}")
    objects = tools.kustomize(tmp_path)
    assert named(objects, "Deployment", "other") == other
    assert attaches(pod := named(objects, "Deployment", "writer")["spec"]["template"]["spec"])
    assert variables(pod["containers"][0]) == {"LD_PRELOAD": "/dhp/attach.so:/own.so"}
    assert pod["containers"][0]["volumeMounts"] == [mount, MOUNT]
    assert pod["containers"][1:] == containers[1:]
