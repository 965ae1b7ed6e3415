"""Agents in Java and Go: what the start says, and what a kill costs them beside a control."""

import asyncio
import json
import os
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from bridge.journal import Kind
from sidecar import hook
from sidecar.base.net.certs import write_files
from sidecar.launch import advice
from sidecar.testing.processes import free_port, wait_for
from tests import runtimes
from tests.integration.support.origin import Handler, origin
from tests.integration.support.stage import message

matrix = pytest.mark.matrix
SOURCES = Path(__file__).with_name("unhooked")
HOOKED = {"PATH": "/bin", "DHP_PROXY": "set", **hook.environment({})}


@pytest.mark.parametrize(
    ("command", "changes", "cause"),
    [
        ("python3.12 -u agent.py -S", {}, ""),
        ("python -m agent -I", {}, ""),
        ("node agent.js", {}, ""),
        ("python -uI agent.py", {}, "the option -uI"),
        ("python3.8 agent.py", {}, "Python 3.9"),
        ("python agent.py", {"PYTHONPATH": "."}, "replaced PYTHONPATH"),
        ("python agent.py", {"DHP_PROXY": None}, "env -i"),
        ("node agent.js", {"NODE_OPTIONS": ""}, "replaced NODE_OPTIONS"),
        ("bun agent.ts", {}, None),
        ("java -jar agent.jar", {}, None),
    ],
)
def test_the_serving_process_shows_why_it_lacks_the_hook(command, changes, cause):
    env = {name: value for name, value in (HOOKED | changes).items() if value is not None}
    found = advice.why_unhooked(command.split()[0], command.split(), env, is_injected=False)
    assert cause in found if cause else found == cause


def test_another_sitecustomize_that_comes_first_is_named(tmp_path):
    env = HOOKED | {"PYTHONPATH": f"{tmp_path}:{HOOKED['PYTHONPATH']}"}
    assert advice.why_unhooked("python", ["python", "agent.py"], env, is_injected=False) == ""
    (tmp_path / "sitecustomize.py").touch()
    assert str(tmp_path) in advice.why_unhooked("python", ["python", "agent.py"], env, is_injected=False)


def advised(sidecar):
    return [each for each in (advice.JVM, advice.CONCURRENCY, advice.LOOPBACK) if sidecar.logged(each)]


class World(Handler):
    """A model and a shop. The model holds its answer to a receipt until it is released."""

    def answer(self):
        if self.path == "/pay":
            answer = {"receipt": f"receipt-{len(self.server.seen)}"}
        else:
            prompt = json.loads(self.body)["messages"][0]["content"]
            if "receipt" in prompt:
                self.server.held.append(prompt)
                self.server.released.wait(120)
            answer = {"model": "gpt-4o", "choices": [{"message": {"content": f"Done: {prompt}"}}]}
        self.respond(json.dumps(answer).encode(), content_type="application/json")


@pytest.fixture
def world(tmp_path, monkeypatch):
    write_files(tmp_path / "ca", ["localhost"])
    with ExitStack() as stack:
        model, shop = stack.enter_context(origin(World)), stack.enter_context(origin(World, tmp_path / "ca"))
        model.held, model.released = [], threading.Event()
        stack.callback(model.released.set)
        monkeypatch.setenv("OPENAI_BASE_URL", f"{model.url}/v1")
        monkeypatch.setenv("SHOP", shop.url)
        yield SimpleNamespace(model=model, shop=shop, ca=tmp_path / "ca" / "ca.pem")


@pytest.fixture
def java(world, tmp_path):
    """The Java agent's command, without its port."""
    programs, store = runtimes.jdk(17), tmp_path / "trust store"
    add = ["-importcert", "-noprompt", "-file", world.ca, "-keystore", store, "-storepass", "password"]
    subprocess.run([programs / "keytool", *add], check=True, capture_output=True)
    trust = [f"-Djavax.net.ssl.trustStore={store}", "-Djavax.net.ssl.trustStorePassword=password"]
    return [str(programs / "java"), *trust, str(SOURCES / "Agent.java")]


@pytest.fixture(scope="module")
def go_program(tmp_path_factory):
    program = tmp_path_factory.mktemp("go") / "agent"
    env = os.environ | {"CGO_ENABLED": "0", "GOTOOLCHAIN": "local", "GOPROXY": "off"}
    subprocess.run([runtimes.go(), "build", "-o", program, SOURCES / "agent.go"], check=True, env=env)
    return program


@pytest.fixture
def go(go_program, world, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(world.ca))
    return [go_program]


async def killed(stage, sidecar, world, *, is_recorded):
    """Kills the agent after its payment. The task completes, or waits for a review if that is not recorded."""
    await stage.ready()
    sending = asyncio.ensure_future(stage.rpc(sidecar, "SendMessage", message("Buy a lamp."), 120))
    await wait_for(lambda: world.model.held and (is_recorded or sidecar.logged("is not recorded")), 60)
    for process in sidecar.family():
        with suppress(psutil.Error):
            if process.name() in ("java", "agent"):
                process.kill()
    await wait_for(lambda: sidecar.logged("restarting it"))
    world.model.released.set()
    if is_recorded:
        assert (await sending)["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
    else:
        await wait_for(lambda: sidecar.logged("needs review: unrecorded"), 60)
        sending.cancel()
    assert (len(world.shop.seen), len(world.model.seen)) == (1, 2)


@matrix
@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("", [advice.CONCURRENCY, advice.LOOPBACK]),
        ('"$@"; exit', [advice.CONCURRENCY, advice.LOOPBACK]),
        ('JAVA_TOOL_OPTIONS=-Xss1m exec "$@"', [advice.JVM, advice.CONCURRENCY]),
    ],
    ids=["plain", "script", "replaced"],
)
async def test_a_killed_java_agent_pays_once(stage, launch, java, world, script, expected):
    sidecar = launch([*(["bash", "-c", script, "start"] if script else []), *java, free_port()])
    await killed(stage, sidecar, world, is_recorded=advice.JVM not in expected)
    assert advised(sidecar) == expected


@matrix
@pytest.mark.parametrize("has_route", [False, True])
async def test_gos_payment_at_loopback_is_replayed_only_through_a_route(stage, launch, go, world, has_route):
    sidecar = launch([*go, free_port()], *(["--record", f"shop={world.shop.url}"] if has_route else []))
    await killed(stage, sidecar, world, is_recorded=has_route)
    assert advised(sidecar) == [advice.CONCURRENCY, advice.LOOPBACK]


async def uses_by_round(stage, sidecar, world):
    """Runs a task. Returns its unrecorded uses, each after the number of model calls before it."""
    await stage.ready()
    world.model.released.set()
    task = (await stage.rpc(sidecar, "SendMessage", message("Buy a lamp."), 120))["task"]["id"]
    found, number = [], 0
    for body in (json.loads(entry.body) for entry in await stage.journal(task) if entry.kind is Kind.CALL):
        number += body["phase"] == "intent" and body.get("api") == "openai_chat"
        if body["phase"] in ("unrecorded", "outside"):
            found.append((number, body.get("address") or body["use"]))
    return found


@matrix
async def test_gos_direct_connection_counts_for_the_round_that_pays(stage, launch, go, world):
    sidecar, shop = launch([*go, free_port()]), world.shop.url.rpartition(":")[2]
    for _ in range(2):  # the second task reuses the connection
        [(number, address)] = await uses_by_round(stage, sidecar, world)
        assert (number, address.rpartition(":")[2]) == (1, shop)


@matrix
async def test_a_java_agent_whose_calls_are_recorded_has_no_unrecorded_use(stage, launch, java, world):
    assert (await uses_by_round(stage, launch([*java, free_port()]), world), len(world.shop.seen)) == ([], 1)
