"""The start and stop order of the rendered pods, with real processes."""

from __future__ import annotations

import asyncio
import re
import secrets
import shutil

import pytest

from sidecar.base.net.certs import write_files
from sidecar.relay.front.auth.tokens import add_key
from sidecar.testing import Stage, message, wait_for
from sidecar.tools.demo.slow_writer import STORY
from tests.kubernetes.kubelet import pods_of, read_secret, secret
from tests.kubernetes.tools import EXAMPLE, named
from tests.matrix import matrix

NAME = "writer-dhp-sidecar"
AT_ONCE, FOR_MINUTES = ("--pace", "0"), ("--pace", "1")
# A task becomes a dead letter as soon as one lost run counts against it. The long lease is for a busy machine.
OPTIONS = {"takeover": {"attempts_max": 1}, "lease": {"ttl_ms": 15000}}


@pytest.fixture
async def stage(tmp_path):
    async with Stage(tmp_path) as stage:
        yield stage


def ask_for_story(stage, pod, key):
    return stage.stream(pod, "SendStreamingMessage", message("a story"), Authorization=f"Bearer {key}")


async def begin_story(stage, pod, key):
    seen = ask_for_story(stage, pod, key)
    await wait_for(lambda: seen.text or seen.done)
    assert not seen.done, seen
    return seen


async def assert_whole(seen):
    await seen.ended()
    assert seen.completed, seen.statuses
    assert seen.text.split() == STORY.split()


@pytest.mark.parametrize("shape", matrix(["peers", "postgres"]))
async def test_a_deleted_pod_hands_its_task_over_without_using_an_attempt(
    stage, tools, shape, request, monkeypatch
):
    values = {"shape": shape, "gateway": {"replicas": 1}, "tls": {"secretName": "tls"}, "options": OPTIONS}
    values |= {"agent": {"attach": True}}
    if shape == "postgres":
        values |= {"replicas": 2, "postgres": {"url": request.getfixturevalue("postgres_url")}}
    write_files(certs := stage.directory / "certs", ["host"], [])
    files = {"tls.crt": "host.pem", "tls.key": "host.key", "ca.crt": "ca.pem"}
    objects = [*tools.template(values), secret("tls", **{key: (certs / files[key]).read_text() for key in files})]
    monkeypatch.setenv("SSL_CERT_FILE", str(certs / "ca.pem"))
    pods = pods_of(stage, objects)
    gateway = pods.pop(f"{NAME}-gateway-0")
    first, *others = pods.values()

    await first.start_sidecar()  # with no agent and no other pod
    assert await first.passes("livenessProbe")
    assert not await first.passes("readinessProbe")
    first.start_agent(*FOR_MINUTES)
    await asyncio.gather(*(each.start_sidecar() for each in (*others, gateway)))
    await asyncio.gather(first.ready(), gateway.ready())
    assert gateway.url.startswith("https:")
    key = read_secret(objects, NAME)["client-key"]
    seen = await begin_story(stage, gateway, key)
    assert "cannot be routed" not in gateway.processes["dhp-sidecar"].log.read_text()
    others[0].start_agent(*AT_ONCE)
    await others[0].ready()

    assert not seen.done
    deleted = asyncio.gather(first.delete(), gateway.delete())
    await wait_for(lambda: "draining by order" in gateway.processes["dhp-sidecar"].log.read_text(), 60)
    late = ask_for_story(stage, gateway, key)  # the Service has not dropped the pod yet
    await deleted
    await assert_whole(seen)
    await assert_whole(late)
    assert "released to another one" in first.processes["dhp-sidecar"].log.read_text()

    if shape == "peers":  # it must find its vote on its volume
        await first.start_sidecar()
        first.start_agent()
        await first.ready()


def unattached_example(directory):
    """Returns a copy of the example as it was in 0.4.0."""
    file = shutil.copytree(EXAMPLE.parent, directory / "kustomize") / EXAMPLE.name / "kustomization.yaml"
    file.write_text(re.sub(r".*(dhp-attach|UNRECORDED).*\n", "", file.read_text()))
    return file.parent


@pytest.mark.parametrize("attaches", [False, True])
async def test_the_component_drains_although_the_agent_has_exited_before_any_hook(
    stage, tools, postgres_url, attaches
):
    example = EXAMPLE if attaches else unattached_example(stage.directory)
    key = add_key(str(callers := stage.directory / "callers"), "alice")
    keys = {"secret-key": secrets.token_hex(), "operator-token": secrets.token_hex(), "postgres-url": postgres_url}
    objects = [*tools.kustomize(example), secret("dhp-sidecar", callers=callers.read_text(), **keys)]
    first, second = pods_of(stage, objects).values()
    defaults = named(objects, "ConfigMap", first.sidecar["envFrom"][0]["configMapRef"]["name"])["data"]
    defaults["DHP_SIDECAR_AGENT__EXIT_WAIT_S"] += "0"  # ten times as long, for a busy machine
    defaults |= {"DHP_SIDECAR_TAKEOVER__ATTEMPTS_MAX": "1", "DHP_SIDECAR_LEASE__TTL_MS": "15000"}
    await asyncio.gather(first.start_sidecar(), second.start_sidecar())
    first.start_agent(*FOR_MINUTES)
    second.start_agent(*AT_ONCE)
    await asyncio.gather(first.ready(), second.ready())
    seen = await begin_story(stage, first, key)

    await first.stop_agent()
    if attaches:  # its keeper has begun the drain
        await seen.ended()
    else:
        assert not seen.done
    await first.delete()
    await assert_whole(seen)
